"""Converting a plain md array to a cluster array and back: `--adopt` and `--release`.

Only a consistent array that no node runs is adopted. An array is released only if its copies are
known to be equal, since a plain superblock cannot list the chunks that differ. A released array
stays in the cluster only until its superblocks are converted (docs/adr/members.md).
"""

from collections.abc import Iterable
from dataclasses import replace

from mdcluster.core.model.array import SCRUB_KINDS, ArrayState, BitmapSlot, SyncKind
from mdcluster.core.model.changes import AdoptArray, ArrayChange, ReleaseArray
from mdcluster.core.model.cluster import ArrayEntry
from mdcluster.core.model.cures import Hint
from mdcluster.core.model.ids import ARRAYS_MAX, Incarnation, NodeId
from mdcluster.core.model.labels import sync_label
from mdcluster.core.model.reasons import Code, Refusal, conflict
from mdcluster.core.rules.data_loss import loss_warning
from mdcluster.core.rules.geometry import has_redundancy, needs_sync
from mdcluster.core.rules.hints import restore_mirror_hint, wait_for_sync_hint
from mdcluster.core.rules.policy import Policy, policy_of
from mdcluster.core.rules.statecheck import validate

EVENT_COUNT_MAX = 1 << 63
"""Limit on an adopted array's event count, which leaves enough terms for future elections."""

ADOPTED_BITMAP_SLOT = BitmapSlot(0, Incarnation(NodeId("md-cluster"), "adopted"), dirty=True)
"""The slot that receives the dirty bits of an adopted md-cluster array, until their resync."""


def adoption_problem(change: AdoptArray, others: Iterable[ArrayState]) -> Refusal | None:
    state, known = change.state, tuple(others)
    problems = validate(state)
    if problems or state.uuid != change.array or len(change.paths) != len(state.members):
        return Refusal(
            Code.INVALID,
            f"cannot adopt the array: {'; '.join(problems) or 'the request is inconsistent'}",
        )
    name = f"cannot adopt {state.name!r}"
    slots = set(state.slots) - ({ADOPTED_BITMAP_SLOT} if change.clustered else set())
    was_in_cluster = state.running or slots or state.sync or state.released or not state.active
    if was_in_cluster or state.old_size_sectors is not None:
        return Refusal(Code.INVALID, f"{name}: the request does not describe a plain md array")
    if not 0 <= change.events < EVENT_COUNT_MAX:
        return Refusal(Code.INVALID, f"{name}: its event count {change.events} is implausible")
    if len(known) >= ARRAYS_MAX:
        return Refusal(
            Code.LIMIT,
            f"{name}: the cluster already has {len(known)} arrays; the limit is {ARRAYS_MAX}",
        )
    for other in known:
        if other.uuid == state.uuid:
            return Refusal(Code.CONFLICT, f"{name}: an array with UUID {state.uuid} already exists")
        if state.name in (other.name, other.snapshot and other.snapshot.name):
            return Refusal(
                Code.CONFLICT,
                f"{name}: the name is taken by another array of this cluster; choose one with "
                "--name",
            )
        for member, path in zip(state.members, change.paths, strict=True):
            if other.member(member.device):
                return Refusal(
                    Code.CONFLICT, f"{name}: {path} is already a member of array {other.name}"
                )
    return None


def stays_shared(change: AdoptArray, commits: Iterable[ArrayEntry]) -> bool:
    """Return whether several hosts have used the array, so that it may run on all nodes.

    `commits` are the last commits on its members, if it comes from a cluster. Any other array may
    hold a file system or volume group that a second host would corrupt.
    """
    own = (one for one in commits if one.key == change.array)
    if last := max(own, key=lambda one: one.version, default=None):
        return not (last.state.exclusive or last.state.released)  # A release forgets the mode.
    return change.clustered


def with_owner(change: AdoptArray, owner: NodeId | None) -> AdoptArray:
    """Return the adoption as an exclusive array that `owner` activates, or as a shared one."""
    state = replace(change.state, exclusive=bool(owner), started_on=(owner,) if owner else ())
    return replace(change, state=state)


def release_array(state: ArrayState, force: bool) -> ArrayState | Refusal:
    """Return the released state or a refusal. `force` allows missing members and bad sectors."""
    if state.released:
        return state
    refused = f"cannot release {state.name}"
    due = needs_sync(state)
    if due is SyncKind.BITMAP and not has_redundancy(state):
        # A single copy needs no bitmap resync, so check whether a recovery is pending instead.
        due = needs_sync(replace(state, slots=()))
    syncing = state.sync is not None and state.sync.kind not in SCRUB_KINDS
    if kind := state.sync.kind if state.sync is not None and syncing else due:
        return Refusal(
            Code.BUSY,
            f"{refused}: its members may differ until the pending {sync_label(kind)} finishes",
            wait_for_sync_hint(state),
        )
    objections: dict[str, str] = {}  # `--force` overrides every objection, so the refusal lists all
    if state.degraded:
        missing = f"it is degraded, {state.degraded} of {state.raid_disks} members are missing"
        objections[missing] = restore_mirror_hint(state)
    if lost := loss_warning(state, ReleaseArray(state.uuid)):
        objections[lost] = "overwrite those sectors"
    if objections and not force:
        hint = Hint(*(Hint(cure, ", ") for cure in objections.values()), "or use --force")
        return Refusal(Code.NEEDS_FORCE, f"{refused}: {', and '.join(objections)}", hint)
    return replace(
        state,
        suspect_ranges=(),
        unreadable=(),
        active=False,
        running=(),
        started_on=(),
        stopped_on=(),
        exclusive=False,
        slots=(),
        removed=(),
        released=True,
        sync=None,
        repair_sectors=None,
        readonly=False,
        paused_since_s=0,
    )


def release_refusal(state: ArrayState, change: ArrayChange) -> Refusal | None:
    if not state.released or Policy.ALLOWED_IF_RELEASED in policy_of(change):
        return None
    return conflict(f"{state.name} is being released; see mdcadm --why")
