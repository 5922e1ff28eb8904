"""The choice of the round that precedes a commit, and the evaluation of the nodes' replies.

* A new device is used only after every node that will use it has read the writer's nonce from it.
* A member is re-added only if its superblock is at least as new as when it failed.
* A node runs an array only after it has opened every member and found none outdated.
* A stop is committed only after every affected node has stopped the array.
* When one node reports a failed member, the other nodes probe the member first.
* An array is reshaped only while no member is blocking a node.
* An erasure is committed only after the writer has erased the device.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from mdcluster.core.cures import Hint, mdcadm
from mdcluster.core.env import Env
from mdcluster.core.leader.commits import Commits
from mdcluster.core.leader.evaluation import state_of
from mdcluster.core.leader.ties import Stranded, Ties
from mdcluster.core.leader.tracks import Ask, Track
from mdcluster.core.ledger import Ledger, may_vote
from mdcluster.core.membership import Membership
from mdcluster.core.model import (
    ZERO,
    AddMember,
    AdoptArray,
    ArrayId,
    ArrayState,
    Change,
    CloseRanks,
    CreateArray,
    DeviceId,
    EraseDevice,
    FailMember,
    ForgetArray,
    JoinRunner,
    Life,
    Member,
    MemberState,
    NewMember,
    NodeId,
    ReAddMember,
    ReleaseArray,
    RestoreSuperblocks,
    SetBitmap,
    SetRaidDisks,
    SetReadonly,
    SetSize,
    SettleBitmap,
    SettleSplit,
    SplitMember,
    StartArray,
    StopArray,
)
from mdcluster.core.reasons import Code, Reason, prefixed
from mdcluster.core.rounds import Done, Kind, Reply, Round, Rounds
from mdcluster.core.rules.arrays import Refused, apply_change
from mdcluster.core.rules.exclusive import displaced
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.hints import destroy
from mdcluster.core.rules.old_copies import Accepted
from mdcluster.core.rules.re_add import SITES_LEVEL, needs_add
from mdcluster.core.rules.unowned import starts_for_check

Missing = dict[DeviceId, str]
AskNodes = Callable[[ArrayId, set[Life], Done], None]


@dataclass(frozen=True, slots=True)
class Opened:
    """The nodes that can run an array, and the member failures that the start must include."""

    runners: tuple[Life, ...]
    failures: tuple[FailMember, ...]


class Preparing:
    """Starts the round that a proposal needs, and reports the result to `Commits`."""

    def __init__(
        self,
        env: Env,
        ledger: Ledger,
        membership: Membership,
        rounds: Rounds,
        *,
        local_fault: str,
        note_missing: Callable[[str, Life, Missing, str], None],
    ) -> None:
        self._env = env
        self._ledger = ledger
        self._membership = membership
        self._rounds = rounds
        self._local_fault = local_fault
        self._note_missing = note_missing
        # `Node` sets these three attributes later, because the parts refer to each other.
        self.commits: Commits
        self.degraded_wait_ms: Callable[[], int] = lambda: 0
        self.late_writers: Callable[[], set[Life]] = set
        self._ties = Ties(env, rounds)
        # For each start that waits for members: its proposal ID, and when the wait began.
        self._short_since: dict[ArrayId, tuple[str, int]] = {}
        rounds.projected_at = ledger.projected_at
        rounds.missed_stop = self._missed_stop
        rounds.awaits_readonly = self._awaits_readonly

    def _awaits_readonly(self, array: ArrayId, life: Life) -> bool:
        track, entry = self.commits.tracks.get(array), self._ledger.entries.get(array)
        if track is None or entry is None or not isinstance(entry.state, ArrayState):
            return False
        return entry.state.readonly and track.applied_by.get(life, ZERO) < entry.stamp

    def _missed_stop(self, array: ArrayId, life: Life) -> bool:
        track = self.commits.tracks.get(array)
        return track is not None and self.commits.applied.missed_stop(track, life)

    def start(self, track: Track, ask: Ask) -> bool:
        """Start the round that this proposal needs. Return False if it needs none."""
        newest = state_of(track)
        state = newest if isinstance(newest, ArrayState) else None
        if isinstance(ask.change, StartArray) and state is not None and state.running:
            ask.force = False  # an old copy must never join members that are in use
        need = self.need(ask.change, state)
        if need is not None:
            self._begin(track, ask, state, *need)
        return need is not None

    def need(self, change: Change, state: ArrayState | None) -> tuple[Kind, set[Life]] | None:
        """Return the kind of round that the change needs and its participants, or None."""
        if isinstance(change, CreateArray | AdoptArray):
            return Kind.CLAIM, self.candidates()
        if isinstance(change, EraseDevice):
            return Kind.ERASE, {self._env.me}
        if isinstance(change, ForgetArray) and change.lost:
            return Kind.OPEN, self.candidates()
        if state is None:
            return None
        if isinstance(change, AddMember | ReAddMember | RestoreSuperblocks):
            return Kind.CLAIM, self._users(state)
        if isinstance(change, StartArray) and not _on_node(set(state.running), change.node):
            return Kind.OPEN, _on_node(self.candidates(), change.node)
        if isinstance(change, JoinRunner) and change.life not in self._running(state):
            return Kind.OPEN, {change.life}
        if isinstance(change, SetSize) and change.data_sizes:
            return Kind.RESHAPE, self._users(state)
        return self._need_of_runners(change, state)

    def _need_of_runners(self, change: Change, state: ArrayState) -> tuple[Kind, set[Life]] | None:
        if starts_for_check(state, change, self._ledger.cluster.level):
            return Kind.OPEN, {self._env.me}
        if isinstance(change, SplitMember | SettleSplit) and self._running(state):
            return Kind.SPLIT, self._running(state)
        # `SettleBitmap` needs the round because a node that left uncleanly still acknowledges
        # commits, but refuses a reshape.
        reshapes = isinstance(
            change, SetRaidDisks | CloseRanks | SetSize | SetBitmap | SettleBitmap
        )
        if reshapes and self._running(state):
            return Kind.RESHAPE, self._running(state)
        if isinstance(change, StopArray) and (lives := _on_node(self._running(state), change.node)):
            return Kind.STOP, lives
        if lives := self._running(state).intersection(displaced(state, change)):
            return Kind.STOP, lives
        if isinstance(change, ReleaseArray) and self._running(state):
            return Kind.STOP, self._running(state)
        if isinstance(change, SetReadonly) and change.on and self._running(state):
            return Kind.READONLY, self._running(state)
        if isinstance(change, FailMember) and (others := self._probers(state, change)):
            return Kind.PROBE, others
        return None

    def _begin(
        self, track: Track, ask: Ask, state: ArrayState | None, kind: Kind, lives: set[Life]
    ) -> None:
        change = ask.change
        if isinstance(change, CreateArray | AdoptArray | RestoreSuperblocks):
            self._claim(track, ask, change.members, lives)
            return
        if isinstance(change, EraseDevice):
            self._erase(track, ask, change)
            return
        if isinstance(change, ForgetArray):
            self._seek(track, change, lives)
            return
        assert state is not None
        if isinstance(change, AddMember):
            self._claim(track, ask, (change.member,), lives)
        elif isinstance(change, ReAddMember):
            self._claim(track, ask, (_known(state, change),), lives)
        elif kind is Kind.OPEN:
            self._open(track, ask, state, lives)
        elif kind is Kind.SPLIT:
            self._quiet(track, state, "split", self._noting_pause(ask), lives)
        elif kind is Kind.RESHAPE:
            size = change.size_sectors if isinstance(change, SetSize) and change.data_sizes else 0
            reshape = partial(self._rounds.reshape, size_sectors=size)
            self._quiet(track, state, "reshape", reshape, lives)
        elif kind is Kind.STOP:
            verb = "release" if isinstance(change, ReleaseArray) else "stop"
            self._quiet(track, state, verb, self._if_unused(self._rounds.stop), lives)
        elif kind is Kind.READONLY:
            self._quiet(track, state, "make read-only", self._if_unused(self._rounds.shut), lives)
        else:
            assert isinstance(change, FailMember)
            self._probe(track, ask, state, change, lives)

    # --- participants of rounds -----------------------------------------------------------

    def candidates(self) -> set[Life]:
        """Return the incarnations that could run an array: connected, live, unfenced voters."""
        lives, there = {self._env.me}, self._membership
        for node, life in there.lives.items():
            heard = node in there.up and there.alive(node)
            if heard and may_vote(self._ledger.cluster, node, None):
                lives.add(life)
        return {x for x in lives if x not in there.fenced}

    def _running(self, state: ArrayState) -> set[Life]:
        return {x for x in state.running if x not in self._membership.fenced}

    def _users(self, state: ArrayState) -> set[Life]:
        """Return the incarnations that run the array, or all candidates if none does."""
        return self._running(state) or self.candidates()

    # --- claiming, erasing and searching for devices --------------------------------------

    def _claim(
        self, track: Track, ask: Ask, members: tuple[NewMember, ...], lives: set[Life]
    ) -> None:
        def done(round_: Round, why: str) -> None:
            if why and round_.message is not None and isinstance(ask.change, ReAddMember):
                why += (
                    "; a member cannot be re-added until every node has applied its failure, see "
                    "--why"
                )
            problem = why or self._problem(round_) or self._old_copy(track, ask.change, round_)
            if problem:
                self._rounds.abandon(round_)
                self.commits.round_failed(track, "refused", problem)
            elif not self.commits.round_done(track, tuple(sorted(lives & set(round_.replies)))):
                self._rounds.abandon(round_)

        adopt = ask.change if isinstance(ask.change, AdoptArray) else None
        array = ask.change.array  # type: ignore[union-attr]
        asked = lives | self._named_on(ask)
        if not isinstance(ask.change, ReAddMember):
            asked |= self.late_writers()
        self._rounds.claim(array, members, asked, ask.origin, ask.force, done, adopt)

    def _named_on(self, ask: Ask) -> set[Life]:
        """Return the incarnation on which the user named the devices, as a set of at most one."""
        if ask.origin in (None, self._env.me.node):
            return {self._env.me} if ask.origin else set()
        life = self._membership.lives.get(ask.origin)
        return set() if life is None else {life}

    def _problem(self, round_: Round) -> str:
        """Return the first error in the round's replies, with the node's name, or ''."""
        if round_.named_on and round_.named_on not in {life.node for life in round_.replies}:
            name = self._env.name_of(round_.named_on)
            return f"lost the connection to node {name}, where the devices were named; try again"
        for life, reply in sorted(round_.replies.items()):
            name = self._env.name_of(life.node)
            if reply.problem:
                return f"node {name}: {reply.problem}"
            for device, why in reply.missing:
                return f"node {name} cannot use device {device}: {why}"
        return ""

    def _old_copy(self, track: Track, change: Change, round_: Round) -> str:
        """Refuse to re-add an old copy of a member. The bitmaps cover only later writes."""
        if not isinstance(change, ReAddMember):
            return ""
        assert track.committed is not None and isinstance(track.committed.state, ArrayState)
        member = _former(track.committed.state, change.device)
        for reply in round_.replies.values():
            for device, stamp in reply.found:
                if device == member.device and stamp < member.left_at:
                    cause = (
                        f"{change.path or device} is an old copy of the member: it has events "
                        f"{stamp.events}, but the member had events {member.left_at.events} when "
                        "it failed"
                    )
                    return Hint(needs_add(track.committed.state, device, cause))
        return ""

    def _erase(self, track: Track, ask: Ask, change: EraseDevice) -> None:
        def done(round_: Round, why: str) -> None:
            if why:
                self.commits.round_failed(track, "refused", why)
            else:
                self.commits.round_done(track, ())

        self._rounds.erase(change, ask.force, self._env.me, done)

    def _seek(self, track: Track, change: ForgetArray, lives: set[Life]) -> None:
        """Let `--forget` proceed only if no node can find any member of the array."""
        about = self.commits.tracks.get(change.array)
        state = about.committed.state if about is not None and about.committed else None
        assert isinstance(state, ArrayState)

        def done(round_: Round, why: str) -> None:
            self._rounds.abandon(round_)
            replies = sorted(round_.replies.items())
            found = [(life, device) for life, reply in replies for device, _ in reply.found]
            problem = why or next((reply.problem for _, reply in replies if reply.problem), "")
            if found:
                life, device = found[0]
                cause = f"node {self._env.name_of(life.node)} still sees member {device}"
                problem = Hint(cause, "; ", destroy(state.name))
            if problem:
                self.commits.round_failed(track, "refused", prefixed(state.name, problem))
            elif busy := self.commits.evaluation.unsettled(track, change):
                self.commits.round_failed(track, "waiting", busy)
            else:
                self.commits.round_done(track, ())

        self._rounds.open(state.uuid, _openable(state), lives, done, only_look=True)

    # --- opening the members for a start or a join ----------------------------------------

    def _open(self, track: Track, ask: Ask, state: ArrayState, lives: set[Life]) -> None:
        def done(round_: Round, why: str) -> None:
            missing = self._missing(round_, ask.force)
            for life, reply in round_.replies.items():
                self._note_missing(round_.array, life, missing.get(life, {}), reply.problem)
            found = self._opened(ask.change, state, round_, why, ask.force)
            if isinstance(found, Opened) and (waits := self._wait_for_members(ask, found)):
                self._rounds.abandon(round_)
                self.commits.round_failed(track, "waiting", f"{state.name}: {waits}")
            elif isinstance(found, Opened):
                ask.old_copies = self._old_copies(round_) if ask.force else ()
                self.commits.round_done(track, found.runners, found.failures)
            else:
                self._rounds.abandon(round_)
                self.commits.round_failed(track, "refused", found)

        self._rounds.open(state.uuid, _openable(state), lives, done)

    def _wait_for_members(self, ask: Ask, found: Opened) -> str:
        """Return why the start still waits for missing members (`degraded_wait_ms`), or ''."""
        change, now_ms = ask.change, self._env.now_ms
        if not isinstance(change, StartArray) or change.run or not change.run_after_wait:
            return ""
        proposal, since_ms = self._short_since.pop(change.array, ("", 0))
        since_ms = since_ms if proposal == ask.proposal else now_ms
        if not found.failures or now_ms - since_ms >= self.degraded_wait_ms():
            return ""
        self._short_since[change.array] = ask.proposal, since_ms
        missing = ", ".join(failure.device for failure in found.failures)
        return f"waiting up to {self.degraded_wait_ms()} ms (degraded_wait_ms) for {missing}"

    def _old_copies(self, round_: Round) -> Accepted:
        """Return the outdated members, each with the oldest commit version that a node saw."""
        shown = {pair for reply in round_.replies.values() for pair in reply.found}
        oldest = dict(sorted(shown, reverse=True))
        return tuple(sorted(pair for pair in oldest.items() if pair[1] < round_.projected))

    def try_open(
        self,
        change: StartArray,
        state: ArrayState,
        force: bool,
        done: Callable[["Opened | str"], None],
    ) -> None:
        """Dry-run a start: the nodes open the members and then close them again."""

        def tried(round_: Round, why: str) -> None:
            self._rounds.abandon(round_)
            done(self._opened(change, state, round_, why, force))

        self._rounds.open(
            state.uuid, _openable(state), _on_node(self.candidates(), change.node), tried
        )

    def _opened(
        self, change: Change, state: ArrayState, round_: Round, why: str, force: bool
    ) -> "Opened | str":
        """Turn the replies of an open round into an `Opened`, or into the reason for a refusal."""
        unlisted = _unlisted(change, state)
        found = {life: unlisted | lacks for life, lacks in self._missing(round_, force).items()}
        able = tuple(sorted(life for life, missing in found.items() if not missing))
        if able and isinstance(change, StartArray) and state.running and not state.exclusive:
            return Opened((), ())  # `Keeper` adds the node later, between two sync windows
        if able:
            return Opened(able, self._left_out(state, round_) if force else ())
        gone = _missing_everywhere(list(found.values())) if found else {}
        text = why or _why_not(found, self._env) or self._problem(round_)
        if unlisted and gone == unlisted:
            text = f"members not among the devices given: {', '.join(unlisted)}"
        text = text or "the node is not connected to the writer"
        if not isinstance(change, StartArray) or state.running or not round_.waits_for:
            return text
        failures = _failures(state, gone)
        if change.run_after_wait and not change.run and self._ledger.cluster.level >= 4:
            failures = tuple(replace(failure, io_error=True) for failure in failures)
        if failures and (change.run or change.run_after_wait):
            runners = [x for x, m in found.items() if set(m) <= set(gone)]
            if force:
                failures += self._left_out(state, round_, failures)
            return Opened(tuple(sorted(runners)), failures)
        cure = mdcadm("--assemble", *["--local"] * state.exclusive, "--run", state.name)
        hint: str = Hint("to start it without them, run ", cure)
        if found and not failures:
            hint = "no node can start it without them"
        return Hint(f"{state.name}: {text}; ", hint)

    def _left_out(
        self, state: ArrayState, round_: Round, first: tuple[FailMember, ...] = ()
    ) -> tuple[FailMember, ...]:
        """Return failures for the outdated members that a forced start can omit, oldest first."""
        for failure in first:
            after = apply_change(state, failure, others=())
            assert not isinstance(after, Refused)  # `_failures` has checked each failure
            state = after
        shown = {pair for reply in round_.replies.values() for pair in reply.found}
        failures = []
        for device, stamp in sorted(shown, key=lambda pair: (pair[1], pair[0])):
            member = state.member(device)
            if stamp >= round_.projected or member is None or member.state is MemberState.SPARE:
                continue
            failure = FailMember(state.uuid, device, "outdated; other members have newer data")
            after = apply_change(state, failure, others=())
            if not isinstance(after, Refused):
                state = after
                failures.append(failure)
        return tuple(failures)

    def _missing(self, round_: Round, force: bool) -> dict[Life, Missing]:
        """Return the members that each node lacks, omitting nodes that replied with an error."""
        return {
            life: self._lacks(round_, reply, force)
            for life, reply in sorted(round_.replies.items())
            if not reply.problem
        }

    def _lacks(self, round_: Round, reply: Reply, force: bool) -> Missing:
        """Return the members that a node cannot use. Outdated members count, unless `force`."""
        missing = dict(reply.missing)
        for device, stamp in reply.found:
            if stamp < round_.projected and not force:
                missing[device] = (
                    f"it is an old copy: its superblock has events {stamp.events}, expected at "
                    f"least {round_.projected.events}"
                )
        return missing

    # --- stop, read-only, split and reshape rounds ----------------------------------------

    def _if_unused(self, ask: AskNodes) -> AskNodes:
        """Precede a round with a check that the array is not open, so a refusal stops no node."""

        def check(array: ArrayId, lives: set[Life], done: Done) -> None:
            def checked(round_: Round, why: str) -> None:
                if why or self._problem(round_):
                    done(round_, why)
                else:
                    ask(array, round_.waits_for, done)

            if self._ledger.cluster.level >= 3:
                self._rounds.check_unused(array, lives, checked)
            else:
                ask(array, lives, done)

        return check

    def _noting_pause(self, ask: Ask) -> AskNodes:
        """Return a split round that records the longest write suspension in `SettleSplit`."""

        def begin(array: ArrayId, lives: set[Life], done: Done) -> None:
            def answered(round_: Round, why: str) -> None:
                if isinstance(ask.change, SettleSplit):
                    pauses_ms = (reply.pause_ms for reply in round_.replies.values())
                    ask.change = replace(ask.change, pause_ms=max(pauses_ms, default=0))
                done(round_, why)

            self._rounds.split(array, lives, answered)

        return begin

    def _quiet(
        self,
        track: Track,
        state: ArrayState,
        verb: str,
        ask: AskNodes,
        lives: set[Life],
    ) -> None:
        def done(round_: Round, why: str) -> None:
            problem = why or self._problem(round_)
            if problem:
                self._rounds.abandon(round_)
                self.commits.round_failed(
                    track, "refused", f"cannot {verb} {state.name}: {problem}"
                )
            elif not self.commits.round_done(track, ()):
                self._rounds.abandon(round_)  # the change was refused, so the nodes undo the round

        ask(state.uuid, lives, done)

    # --- probing a failed member ----------------------------------------------------------

    def _probers(self, state: ArrayState, change: FailMember) -> set[Life]:
        """Return the other nodes that should probe the member before it is failed, if any."""
        member = state.member(change.device)
        if change.seen_by is None or member is None or member.state is MemberState.FAULTY:
            return set()
        answering = self._running(state) - self._membership.fencing.keys()
        return {x for x in answering if x.node != change.seen_by}

    def _probe(
        self, track: Track, ask: Ask, state: ArrayState, change: FailMember, others: set[Life]
    ) -> None:
        last = not survives_without(state, change.device)
        in_sync = any(member.device == change.device for member in state.in_sync)

        def probed(round_: Round, why: str) -> None:
            users = {life for life, reply in round_.replies.items() if not reply.problem}
            fine = not why and bool(users) and len(users) == len(round_.replies)
            if users and change.unreachable and in_sync and not last:
                self._ties.find_stranded(state, change.device, users, lambda x: decide(fine, x))
            else:
                decide(fine, {})

        def decide(fine: bool, stranded: Stranded) -> None:
            referee = self._ties.referee(self._running(state) - self._membership.fencing.keys())
            if referee in stranded:
                self._keep_for(track, state, referee, stranded[referee])
                return
            self._ties.note_no_tie(state.uuid)
            if stranded and self._ledger.cluster.level >= SITES_LEVEL:
                ask.change = replace(change, site_loss=True)
            if fine and not stranded and (last or self._local_fault == "leave"):
                reason = "it is the last good member" if last else "policy local_fault = leave"
                text = f"the other nodes can use {change.device}, and {reason}"
                self.commits.round_failed(track, "refused", Reason(Code.LEAVE_ARRAY, text))
            else:
                self.commits.round_done(track, ())

        self._rounds.probe(state.uuid, change.device, others, probed)

    def _keep_for(
        self, track: Track, state: ArrayState, referee: Life, lost: frozenset[DeviceId]
    ) -> None:
        """Refuse to fail a member that the writer's site needs as its last copy.

        After `path_retry_ms`, fail the `lost` mirrors instead, which an idle site would not report.
        """
        name = self._env.name_of(referee.node)
        if self._ties.note_tie(state.uuid) >= (self.commits.outages.retry_ms or 0):
            for device in sorted(lost):
                why = f"{name} cannot reach it"
                self.commits.own(
                    FailMember(state.uuid, device, why, referee.node, False, True, unreachable=True)
                )
        text = f"{name}, on the writer's side, can reach no other copy"
        self.commits.round_failed(track, "refused", Reason(Code.BUSY, text))


def _on_node(lives: set[Life], node: NodeId | None) -> set[Life]:
    return {life for life in lives if node in (None, life.node)}


def _openable(state: ArrayState) -> tuple[DeviceId, ...]:
    return tuple(m.device for m in state.writable)


def _unlisted(change: Change, state: ArrayState) -> Missing:
    omit = change.omit if isinstance(change, StartArray) else ()
    return {device: "not listed in --assemble" for device in _openable(state) if device in omit}


def _former(state: ArrayState, device: DeviceId) -> Member:
    member = state.member(device) or state.former(device)
    assert member is not None  # the change was validated against this state
    return member


def _known(state: ArrayState, change: ReAddMember) -> NewMember:
    member = _former(state, change.device)
    return NewMember(
        change.device, change.path, member.data_offset_sectors, member.data_size_sectors
    )


def _missing_everywhere(all_missing: list[Missing]) -> Missing:
    first, *others = all_missing
    return {d: why for d, why in first.items() if all(d in missing for missing in others)}


def _failures(state: ArrayState, gone: Missing) -> tuple[FailMember, ...]:
    """Return a failure for each missing member, or () if the array cannot lose them all."""
    failures = tuple(FailMember(state.uuid, d, why) for d, why in sorted(gone.items()))
    for failure in failures:
        after = apply_change(state, failure, others=())
        if isinstance(after, Refused):
            return ()
        state = after
    return failures


def _why_not(missing: dict[Life, Missing], env: Env) -> str:
    parts = [
        f"node {env.name_of(life.node)} is missing {device} ({why})"
        for life, gone in sorted(missing.items())
        for device, why in sorted(gone.items())
    ]
    return "; ".join(parts[:4])
