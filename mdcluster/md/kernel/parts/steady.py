"""The test of whether an inherited array may keep writing (`core/liveness/write_grace.py`).

Each step that an earlier daemon can have left half done shows in md, in a gate or in the takeover
file, or is a write that is still in flight. Most of them suspend the array's writes first.
"""

from mdcluster.core.liveness.write_grace import is_steady
from mdcluster.core.model.array import ArrayState
from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.error_gates.state import GatePhase
from mdcluster.md.kernel.parts.roles import MemberRoles
from mdcluster.md.kernel.parts.suspended_ranges import SuspendedRanges


def was_left_steady(
    stored: ArrayState,
    md: ArrayDevice,
    table: MemberTable,
    ranges: SuspendedRanges,
    roles: MemberRoles,
) -> bool:
    in_use = {m.device: "in_sync" in m.dir.flags for m in table.members.values() if not m.failed}
    shape = md.state.raid_disks, md.state.size_sectors, md.visible_sectors
    return (
        not md.read_only
        and not md.dir.has_earlier_move  # This comes first, as the move may end at any time.
        and not any(member.has_earlier_write for member in table.members.values())
        and is_steady(stored, in_use)
        and shape == (stored.raid_disks, stored.used_sectors, stored.block_device_sectors)
        and md.suspended_sectors == (0, 0)
        and md.dir.read("sync_action") == "frozen"
        and md.dir.read("sync_max") == "0"
        and md.dir.sync_completed_sectors is None
        and not (ranges.lacks_bitmap or roles.replaced_members())
        and not (table.failed_since_unblock or table.pending_failure())
        and all(map(_is_gate_at_rest, table.members.values()))
        and md.dir.state in ("active", "active-idle")
    )


def _is_gate_at_rest(member: AttachedMember) -> bool:
    at_rest = GatePhase.RELEASED if member.failed else GatePhase.IN_USE
    gate = member.gate
    return gate is None or (gate.phase is at_rest and not gate.device.redirects_reads)
