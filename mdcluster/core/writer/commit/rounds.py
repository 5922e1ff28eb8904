"""Prepare and probe rounds, in which nodes act locally before a change is committed.

* `CLAIM`: every node that will use a new device reads back the writer's nonce, which exposes clones
  and wrong paths. So does the node where the user named it, since paths differ between hosts.
* `OPEN`: a node opens the members of an array that it will run, and reports their commit versions.
* `RESHAPE`: every node that runs the array checks that its md can reshape it now.
* `SPLIT`: before and after a split, every node checks that no write is stuck on a member.
* `CHECK_UNUSED`: before a `STOP` or `READONLY` round, every node reports whether the array is open.
* `STOP`: every node that runs the array stops it, or reports that it is in use.
* `READONLY`: every node that runs the array admits no more writes, or reports that it is in use.
* `PROBE`: the other nodes test a member that failed on one node.
* `ERASE`: the writer erases the superblock of a device that is in no array.

A round waits for its participants until its deadline, but not for fenced incarnations. A failed
round is abandoned on all nodes, and its nonces are removed.

A node gets no `Prepare` until it has applied any commit that stops the array there. Otherwise it
would conclude that the stop was abandoned, and a delayed older commit could restart the array.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import StrEnum

from mdcluster.core.backoff import doubled
from mdcluster.core.effects import DropNonces, EraseSuperblock, WriteNonces
from mdcluster.core.env import Env
from mdcluster.core.events import Erased, NoncesWritten
from mdcluster.core.messages import Abandon, Prepare, PrepareReply, Probe, ProbeReply
from mdcluster.core.model.changes import AdoptArray, DeviceClaim, EraseDevice, NewMember
from mdcluster.core.model.ids import (
    ENDED_ROUNDS_KEPT_MAX,
    ZERO_VERSION,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Code, Refusal

TIMER = "round"
OPENS_PER_DEADLINE = 8
"""A node works on all its `OPEN` rounds by turns. So for each this many that it has at once, all of
them get another `prepare_deadline_ms`."""


class RoundKind(StrEnum):
    CLAIM = "claim"
    OPEN = "open"
    RESHAPE = "reshape"
    SPLIT = "split"
    CHECK_UNUSED = "unused"
    STOP = "stop"
    READONLY = "readonly"
    PROBE = "probe"
    ERASE = "erase"


@dataclass(frozen=True, slots=True)
class RoundReply:
    problem: str
    found: tuple[tuple[DeviceId, CommitVersion], ...] = ()
    missing: tuple[tuple[DeviceId, str], ...] = ()
    pause_ms: int = 0
    is_misplaced: bool = False  # `problem` is that the node sees an old copy, unlike another node


@dataclass(slots=True)
class Round:
    round_id: int
    kind: RoundKind
    array: ArrayId
    participants: set[Incarnation]
    on_done: OnRoundDone
    began_ms: int
    deadline_ms: int
    resend_ms: int
    message: Prepare | Probe | None = None
    claims: tuple[DeviceClaim, ...] = ()
    requesting_node: NodeId | None = None
    replies: dict[Incarnation, RoundReply] = field(default_factory=dict)
    # The superblocks' commit version when the round began. Members below it are outdated.
    on_members: CommitVersion = ZERO_VERSION


OnRoundDone = Callable[[Round, Refusal | None], None]
"""A round's callback, called once with None if all participants replied, or with the reason."""


def prepare_failed(cause: str) -> Refusal:
    return Refusal(Code.PREPARE_FAILED, cause)


class Rounds:
    """Sends the requests of prepare and probe rounds, and collects replies until a deadline."""

    def __init__(
        self,
        env: Env,
        term: int,
        ended: dict[int, ArrayId | None],
        version_on_members: Callable[[ArrayId], CommitVersion],
        has_unapplied_stop: Callable[[ArrayId, Incarnation], bool],
        has_unapplied_readonly: Callable[[ArrayId, Incarnation], bool],
        last_start_ms: Callable[[Incarnation], int],
    ) -> None:
        self._env = env
        self._term = term
        self._last_round_id = term << 32  # no two writers use the same number for a round
        self._abandoned = ended
        self.version_on_members = version_on_members
        self.has_unapplied_stop = has_unapplied_stop
        self.has_unapplied_readonly = has_unapplied_readonly
        self._last_start_ms = last_start_ms
        self.rounds: dict[int, Round] = {}

    def close(self) -> None:
        """Remove the nonces of all rounds, since this writer will commit nothing more."""
        for round_ in self.rounds.values():
            if round_.kind is RoundKind.CLAIM:
                self._env.emit(DropNonces(round_.round_id))
        self._env.timers.cancel_all(TIMER)

    def claim_devices(
        self,
        array: ArrayId,
        members: tuple[NewMember, ...],
        incarnations: set[Incarnation],
        named_on: NodeId | None,
        force: bool,
        done: OnRoundDone,
        adopt: AdoptArray | None = None,
    ) -> None:
        """Write nonces to new devices, and then ask `incarnations` to find them. `named_on` is the
        node on which the user gave the paths. With `adopt`, the devices must still be the members
        of the plain array that it describes."""
        round_ = self._new_round(RoundKind.CLAIM, array, incarnations, done)
        paths = {m.device: m.path for m in members}
        round_.claims = tuple(DeviceClaim(d, p, b"") for d, p in paths.items())
        round_.requesting_node = named_on
        self._env.emit(WriteNonces(round_.round_id, array, members, force, adopt))

    def open_members(
        self,
        array: ArrayId,
        devices: tuple[DeviceId, ...],
        incarnations: set[Incarnation],
        done: OnRoundDone,
        *,
        scan_only: bool = False,
    ) -> None:
        """Have nodes open the members. With `scan_only`, nodes that left the array answer too."""
        round_ = self._new_round(RoundKind.OPEN, array, incarnations, done)
        self._allow_for_queue(incarnations)
        claims = tuple(DeviceClaim(d, "", b"") for d in devices)
        self._send_to_all(
            round_, Prepare(self._term, round_.round_id, array, claims, paths_are_local=scan_only)
        )

    def _allow_for_queue(self, incarnations: set[Incarnation]) -> None:
        opens = (one for one in self.rounds.values() if one.kind is RoundKind.OPEN)
        queue = [one for one in opens if incarnations & (one.participants - one.replies.keys())]
        limit_ms = self._env.timing.prepare_deadline_ms * (1 + len(queue) // OPENS_PER_DEADLINE)
        for one in queue:
            one.deadline_ms = max(one.deadline_ms, one.began_ms + limit_ms)

    def check_reshape(
        self,
        array: ArrayId,
        incarnations: set[Incarnation],
        done: OnRoundDone,
        size_sectors: int = 0,
    ) -> None:
        """Ask nodes whether the array can be reshaped, and its members fit `size_sectors`."""
        round_ = self._new_round(RoundKind.RESHAPE, array, incarnations, done)
        self._send_to_all(
            round_, Prepare(self._term, round_.round_id, array, (), size_sectors=size_sectors)
        )

    def check_split(
        self, array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone
    ) -> None:
        round_ = self._new_round(RoundKind.SPLIT, array, incarnations, done)
        self._send_to_all(round_, Prepare(self._term, round_.round_id, array, ()))

    def check_unused(
        self, array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone
    ) -> None:
        round_ = self._new_round(RoundKind.CHECK_UNUSED, array, incarnations, done)
        self._send_to_all(
            round_, Prepare(self._term, round_.round_id, array, (), check_unused=True)
        )

    def stop_array(self, array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone) -> None:
        round_ = self._new_round(RoundKind.STOP, array, incarnations, done)
        self._send_to_all(round_, Prepare(self._term, round_.round_id, array, (), stopping=True))

    def make_readonly(
        self, array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone
    ) -> None:
        round_ = self._new_round(RoundKind.READONLY, array, incarnations, done)
        self._send_to_all(round_, Prepare(self._term, round_.round_id, array, (), readonly=True))

    def probe(
        self, array: ArrayId, device: DeviceId, incarnations: set[Incarnation], done: OnRoundDone
    ) -> None:
        round_ = self._new_round(RoundKind.PROBE, array, incarnations, done)
        self._send_to_all(round_, Probe(self._term, round_.round_id, array, device))

    def erase(
        self, change: EraseDevice, force: bool, absent: tuple[NodeId, ...], done: OnRoundDone
    ) -> None:
        array, device, path = change.array, change.device, change.path
        round_ = self._new_round(RoundKind.ERASE, array, {self._env.me}, done)
        self._env.emit(EraseSuperblock(round_.round_id, array, device, path, force, absent))

    def _new_round(
        self, kind: RoundKind, array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone
    ) -> Round:
        self._last_round_id += 1
        timing, is_probe = self._env.timing, kind is RoundKind.PROBE
        deadline_ms = timing.probe_deadline_ms if is_probe else timing.prepare_deadline_ms
        wait_ms = 4 * timing.retry_min_ms
        round_ = Round(
            self._last_round_id,
            kind,
            array,
            set(incarnations),
            done,
            self._env.now_ms,
            self._env.now_ms + deadline_ms,
            wait_ms,
        )
        round_.on_members = self.version_on_members(array)
        self.rounds[self._last_round_id] = round_
        self._env.set_timer_in((TIMER, str(self._last_round_id)), min(wait_ms, deadline_ms))
        return round_

    def _send_to_all(self, round_: Round, message: Prepare | Probe) -> None:
        round_.message = message
        for incarnation in sorted(round_.participants):
            self._send(round_, incarnation, message)
        # An empty round is left to its timer, because `done` must not run before this call returns.
        if round_.participants:
            self._end_if_complete(round_)

    def _send(self, round_: Round, incarnation: Incarnation, message: Prepare | Probe) -> None:
        if isinstance(message, Prepare) and self.has_unapplied_stop(round_.array, incarnation):
            return  # the round's timer will retry
        if isinstance(message, Prepare) and incarnation.node == round_.requesting_node:
            message = replace(message, paths_are_local=True)
        self._env.send(incarnation.node, message)

    def on_nonces_written(self, ev: NoncesWritten) -> None:
        round_ = self.rounds.get(ev.op)
        if round_ is None:
            self._env.emit(DropNonces(ev.op))
            return
        if ev.problem:
            self._end_round(round_, ev.problem.prefixed(f"node {self._env.name}"))
            return
        nonces = dict(ev.nonces)
        claims = tuple(
            DeviceClaim(c.device, c.path, nonces.get(c.device, b"")) for c in round_.claims
        )
        self._send_to_all(round_, Prepare(self._term, round_.round_id, round_.array, claims))

    def on_erased(self, ev: Erased) -> None:
        round_ = self.rounds.get(ev.op)
        if round_ is not None:
            failure = prepare_failed(f"node {self._env.name}: {ev.problem}") if ev.problem else None
            self._end_round(round_, failure)

    def on_prepare_reply(self, sender: Incarnation, msg: PrepareReply) -> None:
        self._record_reply(
            sender, msg.op, RoundReply(msg.problem, msg.found, msg.missing, msg.pause_ms)
        )

    def on_probe_reply(self, sender: Incarnation, msg: ProbeReply) -> None:
        self._record_reply(sender, msg.op, RoundReply(msg.problem))

    def _record_reply(self, sender: Incarnation, op: int, reply: RoundReply) -> None:
        round_ = self.rounds.get(op)
        if round_ is not None and sender in round_.participants:
            round_.replies[sender] = reply
            self._end_if_complete(round_)
        elif op in self._abandoned:
            array = self._abandoned[op]
            # Send no `Abandon` to a node with a pending read-only commit: it would allow writes.
            if array is None or not self.has_unapplied_readonly(array, sender):
                self._env.send(sender.node, Abandon(self._term, op))  # the first may have been lost

    def on_fenced(self, incarnation: Incarnation) -> None:
        self._drop_participant(incarnation, list(self.rounds.values()))

    def drop_from_probe_rounds(self, incarnation: Incarnation) -> None:
        """Drop a node that is being fenced from probe rounds, which delay blocked writes."""
        self._drop_participant(
            incarnation, [one for one in self.rounds.values() if one.kind is RoundKind.PROBE]
        )

    def _drop_participant(self, incarnation: Incarnation, rounds: list[Round]) -> None:
        for round_ in rounds:
            if incarnation in round_.participants and round_.round_id in self.rounds:
                round_.participants.discard(incarnation)
                if round_.message is not None:
                    self._end_if_complete(round_)

    def on_peer_down(self, node: NodeId) -> None:
        """End the `OPEN` rounds in which only this node takes part. The node can join later."""
        for round_ in list(self.rounds.values()):
            if round_.kind is RoundKind.OPEN and {
                incarnation.node for incarnation in round_.participants
            } == {node}:
                self._end_round(
                    round_, prepare_failed(f"node {self._env.name_of(node)} disconnected")
                )

    def on_timer(self, op: int) -> None:
        round_ = self.rounds.get(op)
        if round_ is None:
            return
        missing = sorted(round_.participants - set(round_.replies))
        if round_.kind is RoundKind.OPEN and missing:
            # A node's scan queues behind its starts of other arrays.
            started_ms = min(map(self._last_start_ms, missing))
            renewed_ms = started_ms + self._env.timing.prepare_deadline_ms
            round_.deadline_ms = max(round_.deadline_ms, renewed_ms)
        if self._env.now_ms >= round_.deadline_ms:
            names = (
                ", ".join(self._env.name_of(x.node) for x in missing) or "the writer's own disks"
            )
            self._end_round(round_, prepare_failed(f"timed out waiting for {names}"))
            return
        if round_.message is not None:
            for incarnation in missing:
                self._send(round_, incarnation, round_.message)
            if not missing:
                self._end_round(round_, None)
                return
        left_ms = round_.deadline_ms - self._env.now_ms
        round_.resend_ms = doubled(round_.resend_ms, left_ms)
        self._env.set_timer_in((TIMER, str(op)), round_.resend_ms)

    def _end_if_complete(self, round_: Round) -> None:
        if round_.participants <= set(round_.replies):
            self._end_round(round_, None)

    def _end_round(self, round_: Round, why: Refusal | None) -> None:
        del self.rounds[round_.round_id]
        self._env.timers.cancel((TIMER, str(round_.round_id)))
        if round_.kind is RoundKind.READONLY:
            # Remember the round, so that a node that replies much later is told to undo it.
            self._remember_ended(round_.round_id, round_.array)
        round_.on_done(round_, why)

    def awaited_node_names(self, array: str) -> list[str]:
        incarnations = {
            x
            for round_ in self.rounds.values()
            if round_.array == array
            for x in round_.participants - set(round_.replies)
        }
        return sorted(self._env.name_of(incarnation.node) for incarnation in incarnations)

    def interrupt_for_failure(self, array: ArrayId) -> None:
        """End the array's `OPEN` and `SPLIT` rounds, so that a member failure commits first."""
        for round_ in list(self.rounds.values()):
            if round_.array == array and round_.kind in (RoundKind.OPEN, RoundKind.SPLIT):
                self._end_round(round_, prepare_failed("interrupted by a member failure"))

    def _remember_ended(self, op: int, array: ArrayId | None = None) -> None:
        self._abandoned[op] = array
        if len(self._abandoned) > ENDED_ROUNDS_KEPT_MAX:
            del self._abandoned[next(iter(self._abandoned))]

    def abandon(self, round_: Round) -> None:
        """Undo the round's preparations on all nodes, because its change will not be committed."""
        self._remember_ended(round_.round_id)
        if round_.kind is RoundKind.CLAIM:
            self._env.emit(DropNonces(round_.round_id))
        if round_.kind is not RoundKind.PROBE:
            for incarnation in sorted(round_.participants):
                self._env.send(incarnation.node, Abandon(self._term, round_.round_id))
