"""Prepare and probe rounds, in which nodes act locally before a change is committed.

* `CLAIM`: every node that will use a new device reads back the writer's nonce, which exposes clones
  and wrong paths. So does the node where the user named it, since paths differ between hosts.
* `OPEN`: a node opens the members of an array that it will run, and reports their commit versions.
* `RESHAPE`: every node that runs the array checks that its md can reshape it now.
* `SPLIT`: before and after a split, every node checks that no write is stuck on a member.
* `UNUSED`: before a `STOP` or `READONLY` round, every node reports whether the array is open.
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

from mdcluster.core.effects import DropNonces, EraseSuperblock, WriteNonces
from mdcluster.core.env import Env
from mdcluster.core.events import Erased, NoncesWritten
from mdcluster.core.messages import Abandon, Prepare, PrepareReply, Probe, ProbeReply
from mdcluster.core.model import (
    ARRAYS_MAX,
    ZERO,
    AdoptArray,
    ArrayId,
    Claim,
    DeviceId,
    EraseDevice,
    Life,
    NewMember,
    NodeId,
    Stamp,
)
from mdcluster.core.reasons import prefixed

TIMER = "round"
ROUNDS_MAX = 4 * ARRAYS_MAX


class Kind(StrEnum):
    CLAIM = "claim"
    OPEN = "open"
    RESHAPE = "reshape"
    SPLIT = "split"
    UNUSED = "unused"
    STOP = "stop"
    READONLY = "readonly"
    PROBE = "probe"
    ERASE = "erase"


@dataclass(frozen=True, slots=True)
class Reply:
    """One participant's reply: a problem, or the devices that it found and did not find."""

    problem: str
    found: tuple[tuple[DeviceId, Stamp], ...] = ()
    missing: tuple[tuple[DeviceId, str], ...] = ()
    pause_ms: int = 0


@dataclass(slots=True)
class Round:
    op: int
    kind: Kind
    array: ArrayId
    waits_for: set[Life]
    done: "Done"
    deadline_ms: int
    wait_ms: int
    message: Prepare | Probe | None = None
    claims: tuple[Claim, ...] = ()
    named_on: NodeId | None = None
    replies: dict[Life, Reply] = field(default_factory=dict)
    projected: Stamp = ZERO  # the superblocks' version at the start; commits continue in a dry run


Done = Callable[[Round, str], None]
"""A round's callback, called once with '' if all participants replied, or else with the reason."""


class Rounds:
    """The writer's rounds in progress, indexed by operation number (`op`)."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self.projected_at: Callable[[ArrayId], Stamp] = lambda _array: ZERO
        self._term = 0
        self._op = 0
        self.rounds: dict[int, Round] = {}
        self.missed_stop: Callable[[ArrayId, Life], bool] = lambda _array, _life: False
        self.awaits_readonly: Callable[[ArrayId, Life], bool] = lambda _array, _life: False
        # Abandoned rounds map to None, and ended read-only rounds to their array, oldest first.
        self._abandoned: dict[int, ArrayId | None] = {}

    def begin_term(self, term: int) -> None:
        """Put `term` into the high bits of operation numbers, so that no two writers share one."""
        self._term = term
        self._op = term << 32
        self._abandoned = {}

    def end_term(self) -> None:
        """Drop all rounds and remove their nonces, since this writer will commit nothing more."""
        for round_ in self.rounds.values():
            if round_.kind is Kind.CLAIM:
                self._env.emit(DropNonces(round_.op))
        self.rounds = {}
        self._env.timers.cancel_all(TIMER)

    # --- starting a round ----------------------------------------------------------------

    def claim(
        self,
        array: ArrayId,
        members: tuple[NewMember, ...],
        lives: set[Life],
        named_on: NodeId | None,
        force: bool,
        done: Done,
        adopt: AdoptArray | None = None,
    ) -> None:
        """Write nonces to new devices, and then ask `lives` to find them.

        `named_on` is the node on which the user gave the paths. With `adopt`, the devices must
        still be the members of the plain array that it describes.
        """
        round_ = self._new(Kind.CLAIM, array, lives, done, self._env.timing.prepare_deadline_ms)
        paths = {m.device: m.path for m in members}
        round_.claims = tuple(Claim(d, p, b"") for d, p in paths.items())
        round_.named_on = named_on
        self._env.emit(WriteNonces(round_.op, array, members, force, adopt))

    def open(
        self,
        array: ArrayId,
        devices: tuple[DeviceId, ...],
        lives: set[Life],
        done: Done,
        *,
        only_look: bool = False,
    ) -> None:
        """Ask `lives` to open known members. With `only_look`, nodes that left also answer."""
        round_ = self._new(Kind.OPEN, array, lives, done, self._env.timing.prepare_deadline_ms)
        claims = tuple(Claim(d, "", b"") for d in devices)
        self._ask(round_, Prepare(self._term, round_.op, array, claims, named=only_look))

    def reshape(self, array: ArrayId, lives: set[Life], done: Done, size_sectors: int = 0) -> None:
        """Ask `lives` whether the array can be reshaped, and the members fit `size_sectors`."""
        round_ = self._new(Kind.RESHAPE, array, lives, done, self._env.timing.prepare_deadline_ms)
        self._ask(round_, Prepare(self._term, round_.op, array, (), size_sectors=size_sectors))

    def split(self, array: ArrayId, lives: set[Life], done: Done) -> None:
        """Ask `lives` to confirm that no write is stuck on a member."""
        round_ = self._new(Kind.SPLIT, array, lives, done, self._env.timing.prepare_deadline_ms)
        self._ask(round_, Prepare(self._term, round_.op, array, ()))

    def check_unused(self, array: ArrayId, lives: set[Life], done: Done) -> None:
        """Ask `lives` whether the array is open, without changing anything."""
        round_ = self._new(Kind.UNUSED, array, lives, done, self._env.timing.prepare_deadline_ms)
        self._ask(round_, Prepare(self._term, round_.op, array, (), check_unused=True))

    def stop(self, array: ArrayId, lives: set[Life], done: Done) -> None:
        round_ = self._new(Kind.STOP, array, lives, done, self._env.timing.prepare_deadline_ms)
        self._ask(round_, Prepare(self._term, round_.op, array, (), stopping=True))

    def shut(self, array: ArrayId, lives: set[Life], done: Done) -> None:
        """Ask `lives` to admit no more writes to the array."""
        round_ = self._new(Kind.READONLY, array, lives, done, self._env.timing.prepare_deadline_ms)
        self._ask(round_, Prepare(self._term, round_.op, array, (), readonly=True))

    def probe(self, array: ArrayId, device: DeviceId, lives: set[Life], done: Done) -> None:
        """Ask `lives` to test whether they can still write and read a member."""
        round_ = self._new(Kind.PROBE, array, lives, done, self._env.timing.probe_deadline_ms)
        self._ask(round_, Probe(self._term, round_.op, array, device))

    def erase(self, change: EraseDevice, force: bool, me: Life, done: Done) -> None:
        """Erase a device's metadata on the writer itself."""
        array, device, path = change.array, change.device, change.path
        round_ = self._new(Kind.ERASE, array, {me}, done, self._env.timing.prepare_deadline_ms)
        self._env.emit(EraseSuperblock(round_.op, array, device, path, force))

    def _new(
        self, kind: Kind, array: ArrayId, lives: set[Life], done: Done, deadline_ms: int
    ) -> Round:
        self._op += 1
        wait_ms = 4 * self._env.timing.retry_min_ms
        round_ = Round(
            self._op, kind, array, set(lives), done, self._env.now_ms + deadline_ms, wait_ms
        )
        round_.projected = self.projected_at(array)
        self.rounds[self._op] = round_
        self._env.after((TIMER, str(self._op)), min(wait_ms, deadline_ms))
        return round_

    def _ask(self, round_: Round, message: Prepare | Probe) -> None:
        round_.message = message
        for life in sorted(round_.waits_for):
            self._send(round_, life, message)
        # The timer ends a round without participants, as `done` must not run before this returns.
        if round_.waits_for:
            self._check(round_)

    def _send(self, round_: Round, life: Life, message: Prepare | Probe) -> None:
        if isinstance(message, Prepare) and self.missed_stop(round_.array, life):
            return  # the round's timer will retry
        if isinstance(message, Prepare) and life.node == round_.named_on:
            message = replace(message, named=True)
        self._env.send(life.node, message)

    # --- replies and timeouts ------------------------------------------------------------

    def on_nonces(self, ev: NoncesWritten) -> None:
        round_ = self.rounds.get(ev.op)
        if round_ is None:
            self._env.emit(DropNonces(ev.op))
            return
        if ev.problem:
            self._end(round_, prefixed(f"node {self._env.name}", ev.problem))
            return
        nonces = dict(ev.nonces)
        claims = tuple(Claim(c.device, c.path, nonces.get(c.device, b"")) for c in round_.claims)
        self._ask(round_, Prepare(self._term, round_.op, round_.array, claims))

    def on_erased(self, ev: Erased) -> None:
        round_ = self.rounds.get(ev.op)
        if round_ is not None:
            self._end(round_, ev.problem and f"node {self._env.name}: {ev.problem}")

    def on_prepare_reply(self, sender: Life, msg: PrepareReply) -> None:
        self._reply(sender, msg.op, Reply(msg.problem, msg.found, msg.missing, msg.pause_ms))

    def on_probe_reply(self, sender: Life, msg: ProbeReply) -> None:
        self._reply(sender, msg.op, Reply(msg.problem))

    def _reply(self, sender: Life, op: int, reply: Reply) -> None:
        round_ = self.rounds.get(op)
        if round_ is not None and sender in round_.waits_for:
            round_.replies[sender] = reply
            self._check(round_)
        elif op in self._abandoned:
            array = self._abandoned[op]
            # `Abandon` would make a node admit writes just before it applies the read-only commit.
            if array is None or not self.awaits_readonly(array, sender):
                self._env.send(sender.node, Abandon(self._term, op))  # in case the first was lost

    def on_fenced(self, life: Life) -> None:
        self._skip(life, list(self.rounds.values()))

    def skip_in_probes(self, life: Life) -> None:
        """Stop waiting for a node that is being fenced, since blocked writes wait for probes."""
        self._skip(life, [one for one in self.rounds.values() if one.kind is Kind.PROBE])

    def _skip(self, life: Life, rounds: list[Round]) -> None:
        for round_ in rounds:
            if life in round_.waits_for and round_.op in self.rounds:
                round_.waits_for.discard(life)
                if round_.message is not None:
                    self._check(round_)

    def on_peer_down(self, node: NodeId) -> None:
        """End the `OPEN` rounds that only this node takes part in. It can join when it is back."""
        for round_ in list(self.rounds.values()):
            if round_.kind is Kind.OPEN and {life.node for life in round_.waits_for} == {node}:
                self._end(round_, f"node {self._env.name_of(node)} disconnected")

    def on_timer(self, op: int) -> None:
        """Resend the request with backoff, or end the round if its deadline has passed."""
        round_ = self.rounds.get(op)
        if round_ is None:
            return
        missing = sorted(round_.waits_for - set(round_.replies))
        if self._env.now_ms >= round_.deadline_ms:
            names = (
                ", ".join(self._env.name_of(x.node) for x in missing) or "the writer's own disks"
            )
            self._end(round_, f"timed out waiting for {names}")
            return
        if round_.message is not None:
            for life in missing:
                self._send(round_, life, round_.message)
            if not missing:
                self._end(round_, "")
                return
        round_.wait_ms *= 2
        left_ms = round_.deadline_ms - self._env.now_ms
        self._env.after((TIMER, str(op)), min(round_.wait_ms, left_ms))

    def _check(self, round_: Round) -> None:
        if round_.waits_for <= set(round_.replies):
            self._end(round_, "")

    def _end(self, round_: Round, why: str) -> None:
        del self.rounds[round_.op]
        self._env.timers.cancel((TIMER, str(round_.op)))
        if round_.kind is Kind.READONLY:
            self._note_over(round_.op, round_.array)  # a much later reply will get an `Abandon`
        round_.done(round_, why)

    def awaited(self, array: str) -> list[str]:
        """Return the names of the nodes that have not replied in this array's rounds."""
        lives = {
            life
            for round_ in self.rounds.values()
            if round_.array == array
            for life in round_.waits_for - set(round_.replies)
        }
        return sorted(self._env.name_of(life.node) for life in lives)

    def give_way(self, array: ArrayId) -> None:
        """End the array's `OPEN` and `SPLIT` rounds, so that a member failure commits first."""
        for round_ in list(self.rounds.values()):
            if round_.array == array and round_.kind in (Kind.OPEN, Kind.SPLIT):
                self._end(round_, "interrupted by a member failure")

    def _note_over(self, op: int, array: ArrayId | None = None) -> None:
        self._abandoned[op] = array
        if len(self._abandoned) > ROUNDS_MAX:
            del self._abandoned[next(iter(self._abandoned))]

    def abandon(self, round_: Round) -> None:
        """Undo the round's preparations on all nodes, because its change will not be committed."""
        self._note_over(round_.op)
        if round_.kind is Kind.CLAIM:
            self._env.emit(DropNonces(round_.op))
        if round_.kind is not Kind.PROBE:
            for life in sorted(round_.waits_for):
                self._env.send(life.node, Abandon(self._term, round_.op))
