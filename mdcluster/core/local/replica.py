"""What every node does with commits: persist and acknowledge, apply, release held writes.

Rules of this file:

* an entry is acknowledged to the writer only behind its Persist in the lane;
* Apply only stops the use of a failed member; held writes go on only after the writer's
  Release of that stamp, which it gives when every listed node has applied or is fenced;
* an array that was started here holds its writes (md: write-pending) until that Release, too:
  it never wrote to a member that others may still read;
* `active` (one bit that releases every held write) comes after `-blocked`, and only when
  two samples at least SAMPLE_GAP_MS apart showed that nothing is held by an unseen failure;
* while this node alone has not applied a failure, and only then, md may let go of the writes that
  wait for it before: where it moves a hold it can do nothing else first (Hasten);
* of an array that md ran before this process began nothing is known: it counts as just
  started, every faulty member as holding writes, until the first release here.
"""

import hashlib
from collections.abc import Callable, Iterable

from mdcluster.core.effects import Activate, Apply, Hasten, LeaveArray, SampleStates, Unblock
from mdcluster.core.env import Env
from mdcluster.core.events import Applied, Sampled
from mdcluster.core.ledger import Ledger
from mdcluster.core.messages import ApplyAck, ApplyEntry, Others, Release, Replicate, ReplicateAck
from mdcluster.core.model import (
    CLUSTER_KEY,
    ZERO,
    ArrayId,
    ArrayState,
    ClusterState,
    DeviceId,
    Entry,
    Gone,
    MemberState,
    NodeId,
    Stamp,
)
from mdcluster.core.rules.geometry import survives_without

TIMER = "release"
SAMPLE_GAP_MS = 100
"""md may still be handing a second failure up when the first sample is read."""


class Replica:
    """The commit side of one node, writer or not.

    applied_hook sees each entry applied here, released_hook each state that all have applied.
    stays_out tells whether an array was left here: then it is not run, whatever a commit lists.
    """

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        applied_hook: Callable[[Entry], None],
        released_hook: Callable[[ArrayState], None],
        stays_out: Callable[[str], bool],
    ) -> None:
        self._env = env
        self._ledger = ledger
        self._applied_hook = applied_hook
        self._released_hook = released_hook
        self._stays_out = stays_out
        self.applied: dict[str, Stamp] = {}
        self.released: dict[str, Stamp] = {}
        self.states: dict[str, ArrayState] = {}  # as applied by the local driver
        self._changed: list[str] = []  # keys of `states`, since `take_changed`
        self.problems: dict[str, str] = {}
        self._applying: dict[str, Entry] = {}  # newest entry handed to the driver
        self._held_by: dict[str, set[DeviceId]] = {}  # failed, not yet released
        self._release_to: dict[str, Stamp] = {}
        self._unlocking: dict[str, int] = {}  # releases under way: clean samples so far
        self._samples_asked: dict[str, int] = {}  # SampleStates not yet answered
        # good in states that a newer one overtook, as the driver may have seen them
        self._passed: dict[str, set[DeviceId]] = {}
        self._leaving: set[str] = set()  # the driver is stopping them
        self._starting: set[str] = set()  # started here, writes held until the release
        self._inherited: set[str] = set()  # run since before this process, not yet applied here
        self._unsure: set[str] = set()  # inherited, not yet released here: anything may be held
        self._waiting_since_ms: dict[str, int] = {}  # see `unreleased`
        self._digest: int | None = None
        self._gone: dict[str, Stamp] = {}  # released arrays: nothing up to there is applied

    def inherit(self, arrays: Iterable[ArrayId]) -> None:
        """md runs these since before this process began, as an earlier one left them."""
        self._inherited.update(arrays)
        self._unsure.update(arrays)

    @property
    def inherited(self) -> frozenset[ArrayId]:
        """What md was found to run, as long as nothing was applied to it here."""
        return frozenset(ArrayId(key) for key in self._inherited)

    @property
    def catching_up(self) -> list[str]:
        """Inherited arrays that have not got the newest commit yet."""
        return sorted(key for key in self._inherited if key in self._ledger.entries)

    @property
    def unknown(self) -> list[str]:
        """Inherited arrays that no commit known here is about."""
        return sorted(key for key in self._inherited if key not in self._ledger.entries)

    # --- persist -------------------------------------------------------------------------

    def on_replicate(self, sender: NodeId, msg: Replicate) -> None:
        if self._ledger.store(msg.entry):
            self._ack(sender, msg)

    def _ack(self, sender: NodeId, msg: Replicate) -> None:
        self._env.send(sender, ReplicateAck(msg.term, msg.entry.key, msg.entry.stamp))

    # --- apply ---------------------------------------------------------------------------

    def on_apply(self, sender: NodeId, msg: ApplyEntry) -> None:
        """A committed entry: the whole state, so only the newest matters.

        A spectator stores it, too: it may be a voter next, and its answer counts for that already.
        """
        entry = msg.entry
        if entry.stamp <= self._gone.get(entry.key, ZERO):
            return  # late word of an array that was given back
        self._ledger.store(entry)
        self._ledger.note_projected(entry.key, msg.projected)
        if entry.stamp <= self.applied.get(entry.key, ZERO):
            self._answer(sender, entry.key, msg.term)
            return
        under_way = self._applying.get(entry.key)
        if under_way is None or under_way.stamp < entry.stamp:
            if under_way is not None and isinstance(under_way.state, ArrayState):
                self._passed.setdefault(entry.key, set()).update(_good(under_way.state))
            if isinstance(entry.state, ArrayState) and entry.key in self.states:
                self._note_waiting(entry.state.uuid)
            self._applying[entry.key] = entry
            self._start(entry)
            if self.applied.get(entry.key) == entry.stamp:
                self._answer(sender, entry.key, msg.term)
        else:
            if under_way == entry:
                self._hasten(entry.state, msg.others)
            if entry.key not in self.problems and entry.key not in self._leaving:
                self.answer(sender, entry.key, msg.term, "", under_way=under_way.stamp)

    def _hasten(self, state: ArrayState | ClusterState, others: Others) -> None:
        """The state may no longer show the failure that md waits for: the member can have been
        removed or re-added since, and the last good member is never failed."""
        if not isinstance(state, ArrayState) or others is Others.BEHIND:
            return
        failed = (*_failed(state), *self._removed(state))
        if failed or self.failures_pending(state.uuid):
            self._env.emit(Hasten(state.uuid, failed, free=others is Others.DONE))

    def _removed(self, new: ArrayState) -> list[DeviceId]:
        """Devices that md may still have here, and that are not members of the new state."""
        old = self.states.get(new.uuid)
        attached = {m.device for m in old.members} if old is not None else set()
        attached.update(self._passed.get(new.uuid, ()), self._held_by.get(new.uuid, ()))
        return sorted(device for device in attached if new.member(device) is None)

    def _start(self, entry: Entry) -> None:
        if entry.key in self._leaving:
            return  # what it is to be is known once the array has stopped
        if entry.key == CLUSTER_KEY or self._stays_out(entry.key):
            self.on_applied(Applied(entry.key, entry.stamp, ""))
        else:
            self._env.emit(Apply(entry))

    def take_gone(self, gone: tuple[Gone, ...]) -> list[ArrayId]:
        """Arrays that were released: nothing up to then counts any more. Those new here."""
        new = [g for g in gone if self._gone.get(g.array, ZERO) < g.stamp]
        self._gone = {g.array: g.stamp for g in gone}
        for one in new:
            if self._newest(one.array) <= one.stamp:
                self._forget(one)
        return [g.array for g in new]

    def is_gone(self, array: ArrayId) -> bool:
        """And has not come again, as a new one, since."""
        return array in self._gone and self._newest(array) <= self._gone[array]

    def _forget(self, gone: Gone) -> None:
        """Whoever missed its last commits (a spectator: nothing waits for it) stops it now."""
        array = gone.array
        state = self.states.get(array)
        if state is not None and state.running:
            self._env.emit(LeaveArray(array))
        for stamps in (self.applied, self.released, self._release_to):
            stamps.pop(array, None)
        self.problems.pop(array, None)
        self._passed.pop(array, None)
        self._applying.pop(array, None)
        self.left(array)
        self._digest = None

    def _newest(self, array: ArrayId) -> Stamp:
        """What is known of it here, applied or not: one that came again counts, too."""
        under_way = self._applying.get(array)
        stored, applied = self._ledger.stamp(array), self.applied.get(array, ZERO)
        return max(stored, applied, under_way.stamp if under_way else ZERO)

    def retry(self, key: str) -> None:
        """Hand an entry that could not be applied to the driver again."""
        entry = self._applying.get(key)
        if entry is not None and key in self.problems:
            del self.problems[key]
            self._start(entry)

    def is_applying(self, key: str) -> bool:
        return key in self._applying

    def apply_again(self, entry: Entry) -> None:
        """Hand the entry that was applied last to the driver once more."""
        self._applying[entry.key] = entry
        self._start(entry)

    def on_applied(self, ev: Applied) -> None:
        """The driver is done."""
        entry = self._applying.get(ev.key)
        if entry is None or entry.stamp != ev.stamp:
            return  # a newer one is under way, it will answer for both
        if ev.problem:
            self.problems[ev.key] = ev.problem
            return
        self.problems.pop(ev.key, None)
        del self._applying[ev.key]
        self._digest = None
        self.applied[ev.key] = ev.stamp
        if isinstance(entry.state, ArrayState) and not self._stays_out(ev.key):
            self._note_waiting(entry.state.uuid)
            self._note_start(entry.state)
            self._note_failures(entry.state)
            self.states[ev.key] = entry.state
            self._changed.append(ev.key)
        self._inherited.discard(ev.key)
        self._applied_hook(entry)
        self._try_release(ev.key)

    def take_changed(self) -> list[str]:
        changed, self._changed = self._changed, []
        return changed

    def _answer(self, writer: NodeId, key: str, term: int) -> None:
        self._env.send(writer, ApplyAck(term, key, self.applied[key], ""))

    def answer(
        self, writer: NodeId, key: str, term: int, problem: str, *, under_way: Stamp = ZERO
    ) -> None:
        """Tell the writer how far this node is with an entry."""
        applied = self.applied.get(key, ZERO)
        self._env.send(writer, ApplyAck(term, key, applied, problem, under_way))

    @property
    def digest(self) -> int:
        """63 bits over everything applied and released; equal digests: nothing to catch up."""
        if self._digest is None:
            self._digest = digest(self.applied, self.released)
        return self._digest

    # --- failures and release -------------------------------------------------------------

    def _note_start(self, new: ArrayState) -> None:
        """A started array holds its writes until the release: others may still apply a failure."""
        old = self.states.get(new.uuid)
        if self._env.me not in new.running:
            self._starting.discard(new.uuid)
            self._unsure.discard(new.uuid)
        elif old is None or self._env.me not in old.running:
            self._starting.add(new.uuid)

    def _note_failures(self, new: ArrayState) -> None:
        """Members whose use ends with this state: md holds writes until they are unblocked."""
        old = self.states.get(new.uuid)
        if self._env.me not in new.running:
            self._held_by.pop(new.uuid, None)
            return
        was_good = self._passed.pop(new.uuid, set()) | (_good(old) if old is not None else set())
        if new.uuid in self._inherited:
            was_good |= {m.device for m in new.members}
        for device in was_good - _good(new):
            self._held_by.setdefault(new.uuid, set()).add(device)

    def newest(self, array: ArrayId) -> ArrayState | None:
        """As far as it is known here, applied or not."""
        return self._ledger.array(array)

    def note_failed(self, array: ArrayId, device: DeviceId) -> None:
        """md failed a member here by itself: its writes are held."""
        self._note_waiting(array)
        self._held_by.setdefault(array, set()).add(device)
        if array in self._unlocking:
            self._unlocking[array] = 0
        if self.released.get(array, ZERO) == self.applied.get(array):
            self._unlock(array)  # it was committed before md noticed

    def give_up(self, array: ArrayId, device: DeviceId) -> None:
        """The member cannot be failed (the last good one): its held writes fail instead."""
        if device in self._held_by.get(array, set()):
            self._held_by[array].discard(device)
            self._begin_unlocking(array, {device})

    def follows(self, array: str) -> bool:
        """Whether md here is brought to each new state: not while it is being left, however long
        somebody keeps it open."""
        return array not in self._leaving

    def leaving(self, array: ArrayId) -> None:
        """The array is about to be left: nothing is applied to it until that is done."""
        self._leaving.add(array)

    def left(self, array: ArrayId) -> None:
        """The array no longer runs here."""
        self.states.pop(array, None)
        self._changed.append(array)
        self._held_by.pop(array, None)
        self._unlocking.pop(array, None)
        self._waiting_since_ms.pop(array, None)
        self._starting.discard(array)
        self._inherited.discard(array)
        self._unsure.discard(array)
        self._goes_on(array)

    def kept(self, array: ArrayId) -> None:
        """The array was to be left, and runs on after all."""
        self._goes_on(array)

    def _goes_on(self, array: ArrayId) -> None:
        self._leaving.discard(array)
        entry = self._applying.get(array)
        if entry is not None:
            self._start(entry)

    @property
    def busy(self) -> bool:
        """Whether md is brought to a state, stops an array, or runs what none was applied to."""
        return bool(self._applying or self._leaving or self._inherited)

    def runs(self, state: ArrayState) -> bool:
        """Whether this life runs the array."""
        return self._env.me in state.running and state.uuid in self.states

    @property
    def running(self) -> list[ArrayId]:
        """The arrays that this life runs, as was applied here."""
        return [state.uuid for state in self.states.values() if self.runs(state)]

    def failures_pending(self, array: ArrayId) -> bool:
        """Whether writes of this array are held by a failure here."""
        if array in self._unlocking or array in self._unsure:
            return True
        return bool(self._held_by.get(array))

    def _writes_wait(self, array: str) -> bool:
        pending = array in self._starting or self.failures_pending(ArrayId(array))
        return pending or self._drops_a_member(array)

    def _drops_a_member(self, array: str) -> bool:
        """In the entry being applied: md blocks writes from that step on, even if a later fails."""
        entry, before = self._applying.get(array), self.states.get(array)
        if entry is None or before is None or not isinstance(entry.state, ArrayState):
            return False
        in_use = _good(entry.state)
        dropped = any(m.role >= 0 and m.device not in in_use for m in before.writable)
        return dropped and self.runs(before) and self.runs(entry.state)

    def _note_waiting(self, array: ArrayId) -> None:
        """Before anything that may block writes."""
        if not self._writes_wait(array) or array not in self._waiting_since_ms:
            self._waiting_since_ms[array] = self._env.now_ms

    def unreleased(self) -> list[tuple[str, int]]:
        """The arrays whose writes wait for a Release, and for how long they have."""
        since = self._waiting_since_ms.items()
        return [(key, self._env.now_ms - at_ms) for key, at_ms in since if self._writes_wait(key)]

    def lacks_last_copy(self, array: ArrayId) -> bool:
        """Whether the entry being applied has some data only on members that failed here."""
        entry = self._applying.get(array)
        if entry is None or not isinstance(entry.state, ArrayState):
            return False
        return not survives_without(entry.state, *self._held_by.get(array, ()))

    def in_use(self, array: ArrayId, device: DeviceId) -> bool:
        """Whether md here has the device as a good member, or its failure was not released yet."""
        if array in self._unsure and array in self._ledger.entries:  # also before the first apply
            return True
        state = self.states.get(array)
        if state is None or self._env.me not in state.running:
            return False
        member = state.member(device)
        good = member is not None and member.state is not MemberState.FAULTY
        return good or device in self._held_by.get(array, set())

    def possibly_in_use(self, state: ArrayState) -> set[DeviceId]:
        """Failed members whose failure some node may not have applied."""
        array = state.uuid
        held = set(self._held_by.get(array, ()))
        runs = array in self.states and self.runs(self.states[array])
        witnessed = runs and array not in self._starting and array not in self._unsure
        if witnessed or self.released.get(array, ZERO) >= self._ledger.stamp(array):
            return held
        return held | set(_failed(state))

    def on_release(self, msg: Release) -> None:
        if msg.early:
            if msg.stamp >= self.applied.get(msg.key, ZERO) > ZERO:
                self._unlock(msg.key)
            return
        if msg.stamp > self._release_to.get(msg.key, ZERO):
            self._release_to[msg.key] = msg.stamp
        self._try_release(msg.key)

    def may_release(self, key: str) -> bool:
        """Only the writer's word releases, never the node's own apply."""
        return self._release_to.get(key, ZERO) >= self.applied.get(key, ZERO) > ZERO

    def _try_release(self, key: str) -> None:
        if not self.may_release(key) or self.released.get(key, ZERO) >= self.applied[key]:
            return
        self._digest = None
        self.released[key] = self.applied[key]
        state = self.states.get(key)
        if state is not None:
            self._released_hook(state)
        self._unlock(key)

    def _unlock(self, key: str) -> None:
        """-blocked on every failed member whose failure is committed and released."""
        state = self.states.get(key)
        if state is None:
            return
        held = self._held_by.setdefault(key, set())
        done = {
            device
            for device in held
            if (m := state.member(device)) is None or m.state is MemberState.FAULTY
        }
        started = key in self._starting
        unsure = key in self._unsure
        self._starting.discard(key)
        self._unsure.discard(key)
        if done or unsure or (started and held):
            held -= done
            self._begin_unlocking(state.uuid, done)
        elif started:
            self._env.emit(Activate(state.uuid))

    def _begin_unlocking(self, array: ArrayId, devices: set[DeviceId]) -> None:
        self._unlocking[array] = 0
        self._env.emit(Unblock(array, tuple(sorted(devices))))
        self._sample(array)

    def _sample(self, array: ArrayId) -> None:
        self._env.timers.cancel((TIMER, array))
        self._samples_asked[array] = self._samples_asked.get(array, 0) + 1
        self._env.emit(SampleStates(array))

    def on_sampled(self, ev: Sampled) -> None:
        """Two clean samples, a gap apart, and the held writes go on."""
        left = max(self._samples_asked.get(ev.array, 0) - 1, 0)
        self._samples_asked[ev.array] = left
        if ev.array not in self._unlocking or left:
            return  # asked for before the latest -blocked
        clean = self._unlocking[ev.array] = self._unlocking[ev.array] + 1 if ev.clean else 0
        waits = self._held_by.get(ev.array) or ev.array in self._starting
        if clean >= 2 and not waits:
            del self._unlocking[ev.array]
            self._env.emit(Activate(ev.array))
            return
        self._env.after((TIMER, ev.array), SAMPLE_GAP_MS)

    def on_timer(self, array: ArrayId) -> None:
        if array in self._unlocking:
            self._sample(array)


def _good(state: ArrayState) -> set[DeviceId]:
    return {m.device for m in state.writable}


def _failed(state: ArrayState) -> tuple[DeviceId, ...]:
    return tuple(m.device for m in state.members if m.state is MemberState.FAULTY)


def digest(applied: dict[str, Stamp], released: dict[str, Stamp]) -> int:
    """A 63-bit hash of two vectors of stamps."""
    h = hashlib.blake2b(digest_size=8)
    for vector in (applied, released):
        for key in sorted(vector):
            h.update(f"{key} {vector[key].term} {vector[key].seq};".encode())
        h.update(b"|")
    return int.from_bytes(h.digest(), "little") >> 1
