"""The members of a read-only kernel array: making reads fail, and making a member readable.

md cannot suspend reads or stop an open array, and a backup would take `array_size=0` for the end of
the device. With `fail_last_dev`, every member can be set faulty, and reads then get EIO.

A read-only array runs no recovery. A member becomes in sync only if md returns it to its former
role while it has the `in_sync` flag (md.c, remove_and_add_spares). No step writes to a member.
"""

from contextlib import suppress

from mdcluster.md.kernel.device.array_device import ArrayDevice
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.device.member_table import MemberTable
from mdcluster.md.kernel.linux.page_cache import drop_page_cache
from mdcluster.md.kernel.linux.sysfs import MemberDir, SysfsError
from mdcluster.md.kernel.parts.read_policy import ReadPolicy
from mdcluster.md.results import DriverError


def block_reads(table: MemberTable) -> None:
    for member in table.members.values():
        if member.entry.role >= 0:
            fail_member(table.md, member)
    drop_page_cache(table.md.device_path)


def fail_member(md: ArrayDevice, member: AttachedMember) -> None:
    """Fail a member, even if no other member has its data."""
    member.failed = True
    set_faulty(md, member.dir, member.md_major_minor)


def set_faulty(md: ArrayDevice, member_dir: MemberDir, number: tuple[int, int]) -> None:
    try:
        if "faulty" not in member_dir.flags:
            md.dir.write("fail_last_dev", 1)
            # Once the last member has failed, md returns EBUSY but still sets the device faulty.
            with suppress(DriverError):
                md.set_faulty(number)
        if "faulty" not in member_dir.flags:
            raise DriverError(f"array {md.name}: md did not set {member_dir.name} faulty")
        if "blocked" in member_dir.flags:
            member_dir.write("state", "-blocked")
    except SysfsError:
        if member_dir.path.exists():  # Ignore the error if another thread removed the device.
            raise


def make_readable(reads: ReadPolicy, member: AttachedMember) -> None:
    """Make md read from an attached member, and drop any other member that has the same role."""
    md, role, member_dir = reads.md, member.entry.role, member.dir
    for other in reads.table.members.values():
        if other is not member and other.dir.slot == role and not other.entry.replacement:
            fail_member(md, other)
            _set_role(md, other.dir, -1)
    member.set_in_transition(True)
    try:
        with reads.resync_start_cleared():
            _set_role(md, member_dir, role)
            set_faulty(md, member_dir, member.disk_number)
            _set_role(md, member_dir, -1)
            member_dir.write("state", "insync")
            member_dir.write("state", "re-add")
            md.wait_until(
                lambda: member_dir.slot == role or reads.blocked,
                f"md did not take {member.path} back",
            )
    except DriverError:
        fail_member(md, member)  # The next attempt removes the member and starts afresh.
        raise
    finally:
        member.set_in_transition(False)
    if reads.blocked:  # Another thread has blocked reads meanwhile.
        fail_member(md, member)


def _set_role(md: ArrayDevice, member_dir: MemberDir, role: int) -> None:
    """Give a device `role`, or no role if it is -1. Retry, as md's thread changes roles too."""

    def moved() -> bool:
        with suppress(SysfsError):
            if role >= 0:  # An incomplete raid10 refuses a device that is not "insync".
                member_dir.write("state", "insync")
            member_dir.write("slot", role if role >= 0 else "none")
        return member_dir.slot == role

    md.wait_until(moved, f"md did not change the role of {member_dir.name}")
