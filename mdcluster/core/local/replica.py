"""The commit steps on every node: storing an entry, applying it, and unblocking writes.

A node acknowledges an entry only after it is durable, so a quorum's acknowledgements commit it.

No node reads an outdated member, because a write that failed on a member completes only after every
node has stopped using that member:

* `Apply` only drops the failed member. Blocked writes wait for the writer's `UnblockWrites`, which
  it sends once every node that runs the array has applied the commit or is fenced.
* A newly started array also blocks its writes (md's `write-pending`) until `UnblockWrites`, since
  it does not write to a failed member that other nodes may still read.
* md's `active` state unblocks all writes at once, including writes that wait for a second failure
  that the core has not seen. So `ResumeWrites` follows `UnblockMembers` only after two clean
  samples (no member blocks writes), taken `MEMBER_SAMPLE_INTERVAL_MS` apart.
* md may complete blocked writes earlier only if all other nodes have applied the failure
  (`FailEarly`). While md moves a suspended range, it can do nothing else until they complete.
* An array from an earlier daemon is in an unknown state. Until the first `UnblockWrites`, it counts
  as newly started, and every faulty member is assumed to block writes. A steady array is
  the exception: md blocks nothing there, and uses the stored state's members (`write_grace.py`).
"""

import hashlib
from collections.abc import Callable, Iterable

from mdcluster.core import effects, messages
from mdcluster.core.env import Env
from mdcluster.core.events import Applied, MemberStatesSampled
from mdcluster.core.model.array import ArrayState, MemberState
from mdcluster.core.model.cluster import (
    ClusterState,
    Entry,
    Tombstone,
    is_array_entry,
)
from mdcluster.core.model.ids import (
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    NodeId,
)
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.geometry import survives_without

TIMER = "release"
MEMBER_SAMPLE_INTERVAL_MS = 100
"""The time between two reads of md's member states. The first may miss a failure in progress."""


class Replica:
    """Stores and applies commits on one node, whether or not the node is the writer.

    `applied_hook` gets each entry applied here, and `unblocked_hook` each state that all nodes have
    applied. If `has_left_array` is true, the array is not run, even if a commit lists this node."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        applied_hook: Callable[[Entry], None],
        unblocked_hook: Callable[[ArrayState], None],
        has_left_array: Callable[[str], bool],
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._applied_hook = applied_hook
        self._unblocked_hook = unblocked_hook
        self._has_left_array = has_left_array
        self.applied: dict[str, CommitVersion] = {}
        self.unblocked_versions: dict[str, CommitVersion] = {}
        self.states: dict[str, ArrayState] = {}  # the states that the local driver has applied
        self._changed: list[str] = []  # the keys of `states` that changed since `take_changed_keys`
        self.apply_errors: dict[str, str] = {}
        self._old_copy_errors: set[str] = set()  # the keys whose last result was an old copy
        self._applying: dict[str, Entry] = {}  # the newest entry handed to the driver
        self._blocking_members: dict[str, set[DeviceId]] = {}  # failed members that block writes
        self._may_unblock_up_to: dict[str, CommitVersion] = {}
        self._clean_samples: dict[str, int] = {}  # successive checks that found no blocked member
        self._samples_in_flight: dict[str, int] = {}  # unanswered `SampleMemberStates` effects
        # Members that md may be using because of a commit that was superseded while being applied.
        self._members_of_superseded: dict[str, set[DeviceId]] = {}
        self._leaving: set[str] = set()  # arrays that the driver is stopping
        self._may_stay: set[str] = set()  # those of `_leaving` that keep running if they are in use
        self._newly_started_arrays: set[str] = set()  # their writes wait for `UnblockWrites`
        self._inherited: set[str] = set()  # inherited arrays, until a commit is applied to them
        self._blocked_inherited_arrays: set[str] = set()  # until their first `UnblockWrites`
        # For the steady ones among those arrays: the members that md used when this daemon started.
        self._steady_members: dict[str, set[DeviceId]] = {}
        self._blocked_since_ms: dict[str, int] = {}  # when each array's writes began to block
        self._digest: int | None = None
        # For each released array, the commit version up to which its entries are ignored.
        self._tombstones: dict[str, CommitVersion] = {}

    def inherit(self, arrays: Iterable[ArrayId], steady: Iterable[ArrayId] = ()) -> None:
        self._inherited.update(arrays)
        self._blocked_inherited_arrays.update(arrays)
        for state in filter(None, map(self._stable_state.array, steady)):
            self._steady_members[state.uuid] = _non_faulty_devices(state)

    def is_steady(self, array: str) -> bool:
        """Return whether the array was inherited steady, and has had no `UnblockWrites` since."""
        return array in self._steady_members

    def is_still_steady(self, array: str) -> bool:
        """Return whether `is_steady` holds, and no member has since failed here or been dropped."""
        stored = self._stable_state.array(ArrayId(array))
        if stored is None or not self.is_steady(array) or self._blocking_members.get(array):
            return False
        return self._steady_members[array] <= _non_faulty_devices(stored)

    @property
    def inherited(self) -> frozenset[ArrayId]:
        """The arrays from an earlier daemon to which no commit has been applied yet."""
        return frozenset(ArrayId(key) for key in self._inherited)

    @property
    def arrays_catching_up(self) -> list[str]:
        """The inherited arrays that have a stored entry, but no commit applied by this daemon."""
        return sorted(key for key in self._inherited if key in self._stable_state.entries)

    @property
    def unknown_arrays(self) -> list[str]:
        """The inherited arrays for which this node has no entry."""
        return sorted(key for key in self._inherited if key not in self._stable_state.entries)

    # --- storing entries -----------------------------------------------------------------

    def on_replicate(self, sender: NodeId, msg: messages.Replicate) -> None:
        if self._stable_state.store(msg.entry):
            self._ack(sender, msg)

    def _ack(self, sender: NodeId, msg: messages.Replicate) -> None:
        self._env.send(sender, messages.ReplicateAck(msg.term, msg.entry.key, msg.entry.version))

    # --- applying commits ----------------------------------------------------------------

    def on_apply(self, sender: NodeId, msg: messages.ApplyEntry) -> None:
        """Store and apply a committed entry, which supersedes all older ones. A spectator stores it
        too, because its acknowledgement counts as a stored copy if it becomes a voter."""
        entry = msg.entry
        if entry.version <= self._tombstones.get(entry.key, ZERO_VERSION):
            return  # a late message about an array that has been converted to plain md
        self._stable_state.store(entry)
        self._stable_state.note_version_on_members(entry.key, msg.on_members)
        if entry.version <= self.applied.get(entry.key, ZERO_VERSION):
            self._ack_applied(sender, entry.key, msg.term)
            return
        under_way = self._applying.get(entry.key)
        if under_way is None or under_way.version < entry.version:
            if under_way is not None and isinstance(under_way.state, ArrayState):
                self._members_of_superseded.setdefault(entry.key, set()).update(
                    _non_faulty_devices(under_way.state)
                )
            if isinstance(entry.state, ArrayState) and entry.key in self.states:
                self._note_blocked_since(entry.state.uuid)
            self._applying[entry.key] = entry
            self._begin_apply(entry)
            if self.applied.get(entry.key) == entry.version:
                self._ack_applied(sender, entry.key, msg.term)
        else:
            if under_way == entry:
                self._fail_members_early(entry.state, msg.peer_progress)
            if entry.key not in self.apply_errors and entry.key not in self._leaving:
                self.send_apply_ack(sender, entry.key, msg.term, "", under_way=under_way.version)

    def _fail_members_early(
        self, state: ArrayState | ClusterState, progress: messages.PeerProgress
    ) -> None:
        """Let md complete writes that a failed member blocks, unless another node lags behind. That
        member may not be faulty in `state`: it may be removed, re-added or the last good one."""
        if not isinstance(state, ArrayState) or progress is messages.PeerProgress.BEHIND:
            return
        failed = (*_faulty_devices(state), *self._removed_devices(state))
        if failed or self.failures_pending(state.uuid):
            self._env.emit(
                effects.FailEarly(
                    state.uuid, failed, applied_everywhere=progress is messages.PeerProgress.DONE
                )
            )

    def _removed_devices(self, new: ArrayState) -> list[DeviceId]:
        """Return the devices that md may still have here, but that are not members of `new`."""
        old = self.states.get(new.uuid)
        attached = {m.device for m in old.members} if old is not None else set()
        attached.update(
            self._members_of_superseded.get(new.uuid, ()), self._blocking_members.get(new.uuid, ())
        )
        return sorted(device for device in attached if new.member(device) is None)

    def _begin_apply(self, entry: Entry) -> None:
        if entry.key in self._leaving:
            return  # `_resume_applying` applies the entry once the array has stopped
        if not is_array_entry(entry) or self._has_left_array(entry.key):
            self.on_applied(Applied(entry.key, entry.version, ""))
        elif entry.key in self.states and self.runs(self.states[entry.key]):
            self._env.emit(effects.Apply(entry))
        else:
            self._env.emit(effects.Apply(entry, self._stable_state.version_on_members(entry.key)))

    def note_tombstones(self, tombstones: tuple[Tombstone, ...]) -> list[ArrayId]:
        new = [g for g in tombstones if self._tombstones.get(g.array, ZERO_VERSION) < g.version]
        self._tombstones = {g.array: g.version for g in tombstones}
        for one in new:
            if self._newest_version(one.array) <= one.version:
                self._forget(one)
        return [g.array for g in new]

    def is_released(self, array: ArrayId) -> bool:
        """Return whether the array was released and has not been adopted again since."""
        return array in self._tombstones and self._newest_version(array) <= self._tombstones[array]

    def _forget(self, tombstone: Tombstone) -> None:
        """Drop a released array, and stop it if it still runs here, as it can on a spectator."""
        array = tombstone.array
        state = self.states.get(array)
        if state is not None and state.running:
            self._env.emit(effects.LeaveArray(array))
        for versions in (self.applied, self.unblocked_versions, self._may_unblock_up_to):
            versions.pop(array, None)
        self.apply_errors.pop(array, None)
        self._old_copy_errors.discard(array)
        self._members_of_superseded.pop(array, None)
        self._applying.pop(array, None)
        self.on_stopped(array)
        self._digest = None

    def _newest_version(self, array: ArrayId) -> CommitVersion:
        under_way = self._applying.get(array)
        stored, applied = self._stable_state.version(array), self.applied.get(array, ZERO_VERSION)
        return max(stored, applied, under_way.version if under_way else ZERO_VERSION)

    def retry_apply(self, key: str) -> None:
        entry = self._applying.get(key)
        if entry is not None and key in self.apply_errors:
            del self.apply_errors[key]
            self._begin_apply(entry)

    def is_held_up_by_old_copy(self, key: str) -> bool:
        return key in self.apply_errors and key in self._old_copy_errors

    def is_applying(self, key: str) -> bool:
        return key in self._applying

    def entry_being_applied(self, key: str) -> Entry | None:
        return self._applying.get(key)

    def is_superseded(self, ev: Applied) -> bool:
        entry = self._applying.get(ev.key)
        return entry is not None and entry.version > ev.version

    def apply_again(self, entry: Entry) -> None:
        self._applying[entry.key] = entry
        self._begin_apply(entry)

    def on_applied(self, ev: Applied) -> None:
        entry = self._applying.get(ev.key)
        if entry is None or entry.version != ev.version:
            return  # a newer entry is being applied, and only its result matters
        if ev.found_old_copy:
            self._old_copy_errors.add(ev.key)
        else:
            self._old_copy_errors.discard(ev.key)
        if ev.problem:
            self.apply_errors[ev.key] = ev.problem
            return
        self.apply_errors.pop(ev.key, None)
        del self._applying[ev.key]
        self._digest = None
        self.applied[ev.key] = ev.version
        may_run = ev.key in self._may_stay or not self._has_left_array(ev.key)
        if isinstance(entry.state, ArrayState) and may_run:
            self._note_blocked_since(entry.state.uuid)
            self._note_array_start(entry.state)
            self._note_failures(entry.state)
            self.states[ev.key] = entry.state
            self._changed.append(ev.key)
        self._inherited.discard(ev.key)
        self._applied_hook(entry)
        self._try_unblock(ev.key)

    def take_changed_keys(self) -> list[str]:
        changed, self._changed = self._changed, []
        return changed

    def _ack_applied(self, writer: NodeId, key: str, term: int) -> None:
        self._env.send(writer, messages.ApplyAck(term, key, self.applied[key], ""))

    def send_apply_ack(
        self,
        writer: NodeId,
        key: str,
        term: int,
        problem: str,
        *,
        under_way: CommitVersion = ZERO_VERSION,
    ) -> None:
        applied = self.applied.get(key, ZERO_VERSION)
        self._env.send(writer, messages.ApplyAck(term, key, applied, problem, under_way))

    @property
    def digest(self) -> int:
        """A hash of this node's commit versions, by which the writer detects missed commits."""
        if self._digest is None:
            self._digest = digest(self.applied, self.unblocked_versions)
        return self._digest

    # --- member failures and unblocking writes --------------------------------------------

    def _note_array_start(self, new: ArrayState) -> None:
        """Note if `new` starts the array here, since its writes then wait for `UnblockWrites`."""
        old = self.states.get(new.uuid)
        if self._env.me not in new.running:
            self._newly_started_arrays.discard(new.uuid)
            self._blocked_inherited_arrays.discard(new.uuid)
            self._steady_members.pop(new.uuid, None)
        elif not self.is_steady(new.uuid) and (old is None or self._env.me not in old.running):
            self._newly_started_arrays.add(new.uuid)

    def _note_failures(self, new: ArrayState) -> None:
        """Note the members that `new` drops. md blocks writes until those members are unblocked."""
        old = self.states.get(new.uuid)
        if self._env.me not in new.running:
            self._blocking_members.pop(new.uuid, None)
            return
        was_good = self._members_of_superseded.pop(new.uuid, set()) | (
            _non_faulty_devices(old) if old is not None else set()
        )
        if new.uuid in self._inherited:
            was_good |= self._steady_members.get(new.uuid, {m.device for m in new.members})
        for device in was_good - _non_faulty_devices(new):
            self._blocking_members.setdefault(new.uuid, set()).add(device)

    def newest_state(self, array: ArrayId) -> ArrayState | None:
        """Return the array's newest stored state, which may be neither committed nor applied."""
        return self._stable_state.array(array)

    def is_blocking(self, array: ArrayId, device: DeviceId) -> bool:
        return device in self._blocking_members.get(array, ())

    def note_failed(self, array: ArrayId, device: DeviceId) -> None:
        """Note that md has failed a member by itself, and is blocking writes because of it."""
        self._note_blocked_since(array)
        self._blocking_members.setdefault(array, set()).add(device)
        if array in self._clean_samples:
            self._clean_samples[array] = 0
        if self.unblocked_versions.get(array, ZERO_VERSION) == self.applied.get(array):
            self._unblock_members(array)  # the failure may have been committed before md noticed it

    def fail_blocked_writes(self, array: ArrayId, device: DeviceId) -> None:
        """Let the blocked writes fail, because the last good member cannot be set faulty."""
        if device in self._blocking_members.get(array, set()):
            self._blocking_members[array].discard(device)
            self._begin_unblocking(array, {device})

    def accepts_commits(self, array: str) -> bool:
        return array not in self._leaving

    def on_stopping(self, array: ArrayId, *, may_stay: bool = False) -> None:
        """Apply no commits to the array until `on_stopped` or `on_stop_cancelled` is called.
        `may_stay` means that the stop can be cancelled. A commit that md is already applying is
        then still recorded, so that the writes which it blocks are unblocked later."""
        self._leaving.add(array)
        if may_stay:
            self._may_stay.add(array)

    def on_stopped(self, array: ArrayId) -> None:
        self.states.pop(array, None)
        self._changed.append(array)
        self._blocking_members.pop(array, None)
        self._clean_samples.pop(array, None)
        self._blocked_since_ms.pop(array, None)
        self._newly_started_arrays.discard(array)
        self._inherited.discard(array)
        self._blocked_inherited_arrays.discard(array)
        self._steady_members.pop(array, None)
        self._resume_applying(array)

    def on_stop_cancelled(self, array: ArrayId) -> None:
        self._resume_applying(array)

    def _resume_applying(self, array: ArrayId) -> None:
        self._leaving.discard(array)
        self._may_stay.discard(array)
        entry = self._applying.get(array)
        if entry is not None:
            self._begin_apply(entry)

    @property
    def has_pending_work(self) -> bool:
        """Whether a commit is being applied, an array is stopping, or a takeover is unfinished."""
        return bool(self._applying or self._leaving or self._inherited)

    def runs(self, state: ArrayState) -> bool:
        """Return whether `state` lists this incarnation, and the array has an applied state."""
        return self._env.me in state.running and state.uuid in self.states

    @property
    def running(self) -> list[ArrayId]:
        return [state.uuid for state in self.states.values() if self.runs(state)]

    def failures_pending(self, array: ArrayId) -> bool:
        """Return whether a member failure may be blocking the array's writes on this node."""
        if array in self._clean_samples or self._may_block_since_takeover(array):
            return True
        return bool(self._blocking_members.get(array))

    def _may_block_since_takeover(self, array: str) -> bool:
        return array in self._blocked_inherited_arrays and not self.is_steady(array)

    def _has_blocked_writes(self, array: str) -> bool:
        pending = array in self._newly_started_arrays or self.failures_pending(ArrayId(array))
        return pending or self._drops_a_member(array)

    def _drops_a_member(self, array: str) -> bool:
        """Return whether the entry being applied drops a member, which blocks writes at once."""
        entry, before = self._applying.get(array), self.states.get(array)
        if entry is None or before is None or not isinstance(entry.state, ArrayState):
            return False
        in_use = _non_faulty_devices(entry.state)
        dropped = any(m.role >= 0 and m.device not in in_use for m in before.writable)
        return dropped and self.runs(before) and self.runs(entry.state)

    def _note_blocked_since(self, array: ArrayId) -> None:
        """Record when writes began to block. Call this before any step that may block writes."""
        if not self._has_blocked_writes(array) or array not in self._blocked_since_ms:
            self._blocked_since_ms[array] = self._env.now_ms

    def blocked_arrays(self) -> list[tuple[str, int]]:
        """Return each array whose writes wait for `UnblockWrites`, with the wait so far in ms."""
        since = self._blocked_since_ms.items()
        return [
            (key, self._env.now_ms - at_ms) for key, at_ms in since if self._has_blocked_writes(key)
        ]

    def lacks_last_copy(self, array: ArrayId) -> bool:
        """Return whether the entry being applied has some data only on members that failed here."""
        entry = self._applying.get(array)
        if entry is None or not isinstance(entry.state, ArrayState):
            return False
        return not survives_without(entry.state, *self._blocking_members.get(array, ()))

    def in_use(self, array: ArrayId, device: DeviceId) -> bool:
        """Return whether the local md uses the member, or still blocks writes for its failure."""
        if array in self._blocked_inherited_arrays and array in self._stable_state.entries:
            return True  # md may be using any member of an inherited array
        state = self.states.get(array)
        if state is None or self._env.me not in state.running:
            return False
        member = state.member(device)
        good = member is not None and member.state is not MemberState.FAULTY
        return good or device in self._blocking_members.get(array, set())

    def failed_but_maybe_in_use(self, state: ArrayState) -> set[DeviceId]:
        """Return the failed members that some node may still use, having missed their failure."""
        array = state.uuid
        blocking = set(self._blocking_members.get(array, ()))
        runs = array in self.states and self.runs(self.states[array])
        witnessed = (
            runs
            and array not in self._newly_started_arrays
            and array not in self._blocked_inherited_arrays
        )
        if witnessed or self.unblocked_versions.get(
            array, ZERO_VERSION
        ) >= self._stable_state.version(array):
            return blocking
        return blocking | set(_faulty_devices(state))

    def on_unblock_writes(self, msg: messages.UnblockWrites) -> None:
        if msg.early:
            if msg.version >= self.applied.get(msg.key, ZERO_VERSION) > ZERO_VERSION:
                self._unblock_members(msg.key)
            return
        if msg.version > self._may_unblock_up_to.get(msg.key, ZERO_VERSION):
            self._may_unblock_up_to[msg.key] = msg.version
        self._try_unblock(msg.key)

    def may_unblock(self, key: str) -> bool:
        return (
            self._may_unblock_up_to.get(key, ZERO_VERSION)
            >= self.applied.get(key, ZERO_VERSION)
            > ZERO_VERSION
        )

    def _try_unblock(self, key: str) -> None:
        if (
            not self.may_unblock(key)
            or self.unblocked_versions.get(key, ZERO_VERSION) >= self.applied[key]
        ):
            return
        self._digest = None
        self.unblocked_versions[key] = self.applied[key]
        state = self.states.get(key)
        if state is not None:
            self._unblocked_hook(state)
        self._unblock_members(key)

    def _unblock_members(self, key: str) -> None:
        """Unblock each failed member whose failure all nodes have applied, and resume writes."""
        state = self.states.get(key)
        if state is None:
            return
        blocking = self._blocking_members.setdefault(key, set())
        done = {
            device
            for device in blocking
            if (m := state.member(device)) is None or m.state is MemberState.FAULTY
        }
        started = key in self._newly_started_arrays
        unsure = self._may_block_since_takeover(key)
        self._steady_members.pop(key, None)
        self._newly_started_arrays.discard(key)
        self._blocked_inherited_arrays.discard(key)
        if done or unsure or (started and blocking):
            blocking -= done
            self._begin_unblocking(state.uuid, done)
        elif started:
            self._env.emit(effects.ResumeWrites(state.uuid))

    def _begin_unblocking(self, array: ArrayId, devices: set[DeviceId]) -> None:
        self._clean_samples[array] = 0
        self._env.emit(effects.UnblockMembers(array, tuple(sorted(devices))))
        self._sample_member_states(array)

    def _sample_member_states(self, array: ArrayId) -> None:
        self._env.timers.cancel((TIMER, array))
        self._samples_in_flight[array] = self._samples_in_flight.get(array, 0) + 1
        self._env.emit(effects.SampleMemberStates(array))

    def on_sampled(self, ev: MemberStatesSampled) -> None:
        """Resume writes once two successive samples show no blocked member, or sample again."""
        left = self._samples_in_flight.get(ev.array, 0) - 1
        assert left >= 0, "each sample has one result"
        self._samples_in_flight[ev.array] = left
        if ev.array not in self._clean_samples or left:
            return  # no unblocking is under way, or the sample predates the last `UnblockMembers`
        clean = self._clean_samples[ev.array] = self._clean_samples[ev.array] + 1 if ev.clean else 0
        waits = self._blocking_members.get(ev.array) or ev.array in self._newly_started_arrays
        if clean >= 2 and not waits:
            del self._clean_samples[ev.array]
            self._env.emit(effects.ResumeWrites(ev.array))
            return
        self._env.set_timer_in((TIMER, ev.array), MEMBER_SAMPLE_INTERVAL_MS)

    def on_timer(self, array: ArrayId) -> None:
        if array in self._clean_samples:
            self._sample_member_states(array)


def _non_faulty_devices(state: ArrayState) -> set[DeviceId]:
    return {m.device for m in state.writable}


def _faulty_devices(state: ArrayState) -> tuple[DeviceId, ...]:
    return tuple(m.device for m in state.members if m.state is MemberState.FAULTY)


def digest(applied: dict[str, CommitVersion], unblocked: dict[str, CommitVersion]) -> int:
    h = hashlib.blake2b(digest_size=8)
    for vector in (applied, unblocked):
        for key in sorted(vector):
            h.update(f"{key} {vector[key].term} {vector[key].seq};".encode())
        h.update(b"|")
    return int.from_bytes(h.digest(), "little") >> 1
