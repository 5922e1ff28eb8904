"""The best surviving copy stays usable.

* A disk with the array's older data becomes a recovery's target only after a source has been read.
  An idle array does not notice that its last current member is gone.
* If the source is lost afterwards, a re-added member still has every block, each old or current.
  It may then stand in for the source, on request.
* No command takes the only intact copy out of a stopped array, where no node fails a damaged one.
* Only a current copy keeps an array from being forgotten, so no older one has to be erased first.
"""

from collections.abc import Collection, Container

from mdcluster.core.model.array import Member, MemberState
from mdcluster.core.model.changes import ReleaseArray
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import CommitVersion, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.copies.older import with_way_back
from mdcluster.core.rules.copies.reads import distrusted
from mdcluster.core.rules.copies.records import Content, Copies
from mdcluster.core.rules.data_loss import loss_warning, risk_refusal
from mdcluster.core.rules.geometry import mirror_sets, survives_without
from mdcluster.core.rules.hints import with_syncs_allowed
from mdcluster.core.rules.old_copies import min_current_version

STAND_IN_WARNING = (
    "was being re-added, so it may have only some of the writes since it failed; check the file "
    "system"
)


def target_refusal(copies: Copies, target: str, since_ms: int) -> Refusal | None:
    """Refuse to overwrite `target`, unless sources for all data were read since `since_ms`."""
    state = copies.state
    read = {one.device for one in copies if one.was_intact_since(since_ms)}
    unread = [member.device for member in state.in_sync if member.device not in read]
    if survives_without(state, *unread):
        return None
    return Refusal(
        Code.LAST_COPY,
        f"{target} may be the best surviving copy of {state.name}, so it is left as it is: the "
        f"current data on {', '.join(unread)} cannot be read",
        with_way_back("restore access and try again", state, copy_seen=True),
    )


def failure_refusal(copies: Copies, device: DeviceId) -> Refusal | None:
    """Refuse to fail an intact member whose mirrors are in sync on record, but damaged or gone."""
    state, copy = copies.state, copies.get(device)
    damaged = [one.device for one in copies if one.content is Content.OVERWRITTEN]
    if copy is None or not copy.is_usable or copies.can_spare(device):
        return None
    if not survives_without(state, device):
        return None  # The writer refuses that, with its own advice.
    return Refusal(
        Code.LAST_COPY,
        f"{state.name}: cannot set {device} faulty: it has the last intact copy of some data; "
        f"overwritten, outdated or not found on this node: {', '.join(damaged)}",
        Hint(
            "use a node that sees the mirrors; if they are lost, run ",
            mdcadm(state.name, "--fail", *damaged),
            " instead",
        ),
    )


def erasure_refusal(copies: Copies, path: str, present: Container[DeviceId]) -> Refusal | None:
    """Refuse to erase a disk with the array's data, if the other `present` disks lack some."""
    state = copies.state
    if survives_without(state, *(one.device for one in copies if one.device not in present)):
        return None
    cause = (
        f"{path} may be the best surviving copy of {state.name}, whose current members are not "
        "all found here"
    )
    return risk_refusal(state.name, cause, "restore access to them, or use a node that sees them")


def release_refusal(copies: Copies) -> Refusal | None:
    """Refuse to hand known damage to plain md, which knows no trust, votes or unreadable list."""
    state, causes, cures = copies.state, list[str](), list[str]()
    if damage := release_warning(copies):
        causes.append(damage)
        cures.append(_repair_hint(copies))
    if lost := loss_warning(state, ReleaseArray(state.uuid)):
        causes.append(lost)
        cures.append("overwrite those sectors")
    if not causes:
        return None
    cure = Hint(cures[0], *(Hint(", and ", one) for one in cures[1:]))
    return risk_refusal(state.name, f"cannot release {state.name}: {', and '.join(causes)}", cure)


def release_warning(copies: Copies) -> str | None:
    if not (wrong := distrusted(copies)):
        return None
    roles = sorted(one.member.role for one in copies if one.device in wrong)
    return (
        f"raid device {', '.join(map(str, roles))} has unrepaired damage, which plain md may read "
        "and copy"
    )


def member_to_split(copies: Copies) -> Member:
    """Choose an undamaged member, and of those the last, since pinned reads use the first."""
    wrong = distrusted(copies)
    return max(copies.state.in_sync, key=lambda m: (m.device not in wrong, m.role))


def split_refusal(copies: Copies, member: Member, path: str) -> Refusal | None:
    """Refuse a snapshot from which a backup would have known damage."""
    if member.device not in distrusted(copies):
        return None
    cause = f"{path} is outvoted or distrusted, so a snapshot of it would have damaged data"
    return Refusal(Code.CONFLICT, cause, _repair_hint(copies))


def _repair_hint(copies: Copies) -> Hint:
    trust = [f"--trust={one.device}" for one in copies if one.is_trusted and one.is_usable]
    repair = mdcadm("--action=repair", *trust[:1], copies.state.name)
    return Hint("run ", with_syncs_allowed(copies.state, repair), " first")


def stand_ins(copies: Copies, present: Container[DeviceId]) -> Collection[DeviceId]:
    """Return the half re-added members that have data which no present current member has."""
    state, here = copies.state, [one for one in copies if one.device in present]
    roles = {one.member.role for one in here if one.is_usable}
    sets = mirror_sets(state.level, state.layout, state.raid_disks)
    chosen = []
    for one in sorted(here, key=lambda one: one.member.version_at_failure, reverse=True):
        is_whole = one.content is Content.OLD and one.member.state is MemberState.RECOVERING
        if is_whole and any(one.member.role in mirrors and not mirrors & roles for mirrors in sets):
            roles.add(one.member.role)
            chosen.append(one.device)
    return chosen


def forbids_forgetting(
    copies: Copies, device: DeviceId, shown: CommitVersion, on_members: CommitVersion
) -> bool:
    """Return whether a disk that shows this version proves that the array is not lost."""
    state, copy = copies.state, copies.get(device)
    if copy is None or state.released:
        return True
    return copy.is_usable and shown >= min_current_version(state, copy.member, on_members)
