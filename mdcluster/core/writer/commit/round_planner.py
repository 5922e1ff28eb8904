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

from mdcluster.core.env import Env
from mdcluster.core.liveness.failure_detector import FailureDetector
from mdcluster.core.model.array import ArrayState, Member, MemberState
from mdcluster.core.model.changes import (
    AddMember,
    AddRunningNode,
    AdoptArray,
    Change,
    CompactRoles,
    CompleteSplit,
    CreateArray,
    EraseDevice,
    FailMember,
    ForgetArray,
    NewMember,
    ReAddMember,
    ReleaseArray,
    RestoreSuperblocks,
    SetBitmap,
    SetRaidDisks,
    SetReadonly,
    SetSize,
    SplitMember,
    StartArray,
    StopArray,
    TrustBitmap,
)
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model.ids import ArrayId, CommitVersion, DeviceId, Incarnation, NodeId
from mdcluster.core.model.reasons import Code, Refusal, Waiting
from mdcluster.core.quorum.stable_state import StableState
from mdcluster.core.rules.arrays import apply_change
from mdcluster.core.rules.copies import survivors
from mdcluster.core.rules.copies.records import Copies
from mdcluster.core.rules.exclusive import nodes_to_stop
from mdcluster.core.rules.geometry import survives_without
from mdcluster.core.rules.old_copies import AcceptedOldCopies
from mdcluster.core.rules.re_add import full_recovery_refusal
from mdcluster.core.rules.sync.unowned import must_start_for_scrub
from mdcluster.core.writer.commit.commits import Commits
from mdcluster.core.writer.commit.evaluation import committed_state
from mdcluster.core.writer.commit.open_rounds import open_and_compare
from mdcluster.core.writer.commit.pipeline import Pipeline, Proposal
from mdcluster.core.writer.commit.rounds import (
    OnRoundDone,
    Round,
    RoundKind,
    RoundReply,
    Rounds,
    prepare_failed,
)
from mdcluster.core.writer.commit.site_tie_break import LostMirrorsByNode, SiteTieBreaker
from mdcluster.core.writer.former_writers import FormerWriters
from mdcluster.core.writer.memory import WriterMemory

MissingDevices = dict[DeviceId, str]
RoundStarter = Callable[[ArrayId, set[Incarnation], OnRoundDone], None]


@dataclass(frozen=True, slots=True)
class StartPlan:
    """The nodes that can run an array, and the member failures that the start must include."""

    nodes: tuple[Incarnation, ...]
    failures: tuple[FailMember, ...]


class RoundPlanner:
    """Decides what the nodes must prepare for a change, and whether their replies allow it."""

    def __init__(
        self,
        env: Env,
        stable_state: StableState,
        detector: FailureDetector,
        commits: Commits,
        rounds: Rounds,
        former_writers: FormerWriters,
        note_missing: Callable[[str, Incarnation, MissingDevices, str], None],
        memory: WriterMemory,
        *,
        note_old_copies: Callable[[ArrayId, Incarnation, frozenset[DeviceId]], None] = lambda *_: (
            None
        ),
    ) -> None:
        self._env = env
        self._stable_state = stable_state
        self._detector = detector
        self._rounds = rounds
        self._commits = commits
        self._former_writers = former_writers
        self._note_missing = note_missing
        self._note_old_copies = note_old_copies
        self._tie_breaker = SiteTieBreaker(env, rounds, memory.site_outages)
        self._degraded_start_waits = memory.degraded_start_waits

    def start(self, pipeline: Pipeline, proposal: Proposal) -> bool:
        """Start the round that this proposal needs. Return False if it needs none."""
        newest = committed_state(pipeline)
        state = newest if isinstance(newest, ArrayState) else None
        if isinstance(proposal.change, StartArray) and state is not None and state.running:
            proposal.force = False  # `--force` must not add an outdated member to a running array
        need = self.required_round(proposal.change, state)
        if need is not None:
            self._begin_round(pipeline, proposal, state, *need)
        return need is not None

    def required_round(
        self, change: Change, state: ArrayState | None
    ) -> tuple[RoundKind, set[Incarnation]] | None:
        if isinstance(change, CreateArray | AdoptArray):
            return RoundKind.CLAIM, self._detector.candidates()
        if isinstance(change, EraseDevice):
            return RoundKind.ERASE, {self._env.me}
        if isinstance(change, ForgetArray) and change.lost:
            return RoundKind.OPEN, self._detector.candidates()
        if state is None:
            return None
        if isinstance(change, AddMember | ReAddMember | RestoreSuperblocks):
            return RoundKind.CLAIM, self._running_or_eligible_nodes(state)
        if isinstance(change, StartArray) and not _filter_by_node(set(state.running), change.node):
            return RoundKind.OPEN, _filter_by_node(self._detector.candidates(), change.node)
        if isinstance(change, AddRunningNode) and change.incarnation not in self._running_nodes(
            state
        ):
            return RoundKind.OPEN, {change.incarnation}
        if isinstance(change, SetSize) and change.data_sizes:
            return RoundKind.RESHAPE, self._running_or_eligible_nodes(state)
        return self._round_for_running_nodes(change, state)

    def _round_for_running_nodes(
        self, change: Change, state: ArrayState
    ) -> tuple[RoundKind, set[Incarnation]] | None:
        if must_start_for_scrub(state, change):
            return RoundKind.OPEN, {self._env.me}
        if isinstance(change, SplitMember | CompleteSplit) and self._running_nodes(state):
            return RoundKind.SPLIT, self._running_nodes(state)
        # `TrustBitmap` needs every node to have added the new bitmap. A node that left the array
        # uncleanly acknowledges commits without adding it, and only this round detects that.
        reshapes = isinstance(
            change, SetRaidDisks | CompactRoles | SetSize | SetBitmap | TrustBitmap
        )
        if reshapes and self._running_nodes(state):
            return RoundKind.RESHAPE, self._running_nodes(state)
        if isinstance(change, StopArray) and (
            incarnations := _filter_by_node(self._running_nodes(state), change.node)
        ):
            return RoundKind.STOP, incarnations
        if incarnations := self._running_nodes(state).intersection(nodes_to_stop(state, change)):
            return RoundKind.STOP, incarnations
        if isinstance(change, ReleaseArray) and self._running_nodes(state):
            return RoundKind.STOP, self._running_nodes(state)
        if isinstance(change, SetReadonly) and change.on and self._running_nodes(state):
            return RoundKind.READONLY, self._running_nodes(state)
        if isinstance(change, FailMember) and (others := self._nodes_to_probe(state, change)):
            return RoundKind.PROBE, others
        return None

    def _begin_round(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        state: ArrayState | None,
        kind: RoundKind,
        incarnations: set[Incarnation],
    ) -> None:
        change = proposal.change
        if isinstance(change, CreateArray | AdoptArray | RestoreSuperblocks):
            self._start_claim_round(pipeline, proposal, change.members, incarnations)
            return
        if isinstance(change, EraseDevice):
            self._start_erase_round(pipeline, proposal, change)
            return
        if isinstance(change, ForgetArray):
            self._verify_members_gone(pipeline, change, incarnations)
            return
        assert state is not None
        if isinstance(change, AddMember):
            self._start_claim_round(pipeline, proposal, (change.member,), incarnations)
        elif isinstance(change, ReAddMember):
            self._start_claim_round(
                pipeline, proposal, (_as_new_member(state, change),), incarnations
            )
        elif kind is RoundKind.OPEN:
            self._start_open_round(pipeline, proposal, state, incarnations)
        elif kind is RoundKind.SPLIT:
            self._run_round(
                pipeline, state, "split", self._split_round_starter(proposal), incarnations
            )
        elif kind is RoundKind.RESHAPE:
            size = change.size_sectors if isinstance(change, SetSize) and change.data_sizes else 0
            reshape = partial(self._rounds.check_reshape, size_sectors=size)
            self._run_round(pipeline, state, "reshape", reshape, incarnations)
        elif kind is RoundKind.STOP:
            verb = "release" if isinstance(change, ReleaseArray) else "stop"
            self._run_round(
                pipeline,
                state,
                verb,
                self._with_unused_check(self._rounds.stop_array),
                incarnations,
            )
        elif kind is RoundKind.READONLY:
            self._run_round(
                pipeline,
                state,
                "write-protect",
                self._with_unused_check(self._rounds.make_readonly),
                incarnations,
            )
        else:
            assert isinstance(change, FailMember)
            self._start_probe_round(pipeline, proposal, state, change, incarnations)

    # --- participants of rounds -----------------------------------------------------------

    def _running_nodes(self, state: ArrayState) -> set[Incarnation]:
        return {x for x in state.running if x not in self._detector.fenced}

    def _running_or_eligible_nodes(self, state: ArrayState) -> set[Incarnation]:
        return self._running_nodes(state) or self._detector.candidates()

    # --- claiming, erasing and searching for devices --------------------------------------

    def _start_claim_round(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        members: tuple[NewMember, ...],
        incarnations: set[Incarnation],
    ) -> None:
        def done(round_: Round, why: Refusal | None) -> None:
            if why and round_.message is not None and isinstance(proposal.change, ReAddMember):
                hint = "a member cannot be re-added until every node has applied its failure"
                why = why._replace(hint=f"{hint}, see --why")
            problem = (
                why
                or self._first_error(round_)
                or self._why_too_old_to_re_add(pipeline, proposal.change, round_)
            )
            if problem:
                self._rounds.abandon(round_)
                self._refuse(pipeline, problem)
            elif not self._commits.round_done(
                pipeline, tuple(sorted(incarnations & set(round_.replies)))
            ):
                self._rounds.abandon(round_)

        adopt = proposal.change if isinstance(proposal.change, AdoptArray) else None
        array = proposal.change.array  # type: ignore[union-attr]
        participants = incarnations | self._requesting_node(proposal)
        if not isinstance(proposal.change, ReAddMember):
            participants |= self._former_writers.answering
        self._rounds.claim_devices(
            array, members, participants, proposal.origin, proposal.force, done, adopt
        )

    def _requesting_node(self, proposal: Proposal) -> set[Incarnation]:
        """Return the incarnation on which the user named the devices, as a set of at most one."""
        if proposal.origin in (None, self._env.me.node):
            return {self._env.me} if proposal.origin else set()
        incarnation = self._detector.incarnations.get(proposal.origin)
        return set() if incarnation is None else {incarnation}

    def _first_error(self, round_: Round) -> Refusal | None:
        if round_.requesting_node and round_.requesting_node not in {
            incarnation.node for incarnation in round_.replies
        }:
            name = self._env.name_of(round_.requesting_node)
            return prepare_failed(
                f"lost the connection to node {name}, where the devices were named; try again"
            )
        for incarnation, reply in sorted(round_.replies.items()):
            name = self._env.name_of(incarnation.node)
            if reply.problem:
                return prepare_failed(f"node {name}: {reply.problem}")
            for device, why in reply.missing:
                return prepare_failed(f"node {name} cannot use device {device}: {why}")
        return None

    def _why_too_old_to_re_add(
        self, pipeline: Pipeline, change: Change, round_: Round
    ) -> Refusal | None:
        """Return a refusal if the disk is older than at its failure: bitmaps miss those writes."""
        if not isinstance(change, ReAddMember):
            return None
        assert pipeline.committed is not None and isinstance(pipeline.committed.state, ArrayState)
        member = _returning_member(pipeline.committed.state, change.device)
        for reply in round_.replies.values():
            for device, version in reply.found:
                if device == member.device and version < member.version_at_failure:
                    cause = (
                        f"{change.path or device} is an old copy of the member: it has events "
                        f"{version.events}, but the member had events "
                        f"{member.version_at_failure.events} when it failed"
                    )
                    refusal = full_recovery_refusal(pipeline.committed.state, device, cause)
                    return prepare_failed(refusal.text)
        return None

    def _start_erase_round(
        self, pipeline: Pipeline, proposal: Proposal, change: EraseDevice
    ) -> None:
        def done(round_: Round, why: Refusal | None) -> None:
            if why:
                self._refuse(pipeline, why)
            else:
                self._commits.round_done(pipeline, ())

        # A host that does not answer may be frozen, with writes to this disk in its queues.
        voters = (voter.node for voter in self._stable_state.cluster.voters if voter.node)
        present = {x.node for x in self._detector.candidates()}
        absent = tuple(node for node in voters if node not in present)
        self._rounds.erase(change, proposal.force, absent, done)

    def _verify_members_gone(
        self, pipeline: Pipeline, change: ForgetArray, incarnations: set[Incarnation]
    ) -> None:
        about = self._commits.pipelines.get(change.array)
        state = about.committed.state if about is not None and about.committed else None
        assert isinstance(state, ArrayState)

        def done(round_: Round, why: Refusal | None) -> None:
            self._rounds.abandon(round_)
            replies = sorted(round_.replies.items())
            found = [
                (x, device)
                for x, reply in replies
                for device, shown in reply.found
                if survivors.forbids_forgetting(Copies(state), device, shown, round_.on_members)
            ]
            failed = (prepare_failed(reply.problem) for _, reply in replies if reply.problem)
            problem = why or next(failed, None)
            if found:
                incarnation, device = found[0]
                cause = f"node {self._env.name_of(incarnation.node)} still sees member {device}"
                erase = mdcadm("--zero-superblock", DEVICE, risky=True)
                hint = Hint("unmap it, or give up its data: ", erase)
                problem = Refusal(Code.PREPARE_FAILED, f"{cause}, which has current data", hint)
            if problem:
                self._refuse(pipeline, problem.prefixed(state.name))
            elif busy := self._commits.evaluator.retry_reason(pipeline, change):
                self._commits.round_failed(pipeline, Waiting(busy))
            else:
                self._commits.round_done(pipeline, ())

        self._rounds.open_members(
            state.uuid, _members_to_open(state), incarnations, done, scan_only=True
        )

    # --- opening the members for a start or a join ----------------------------------------

    def _start_open_round(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        state: ArrayState,
        incarnations: set[Incarnation],
    ) -> None:
        def done(round_: Round, why: Refusal | None) -> None:
            missing = self._missing_by_node(round_, proposal.force)
            for incarnation, reply in round_.replies.items():
                self._note_missing(
                    round_.array, incarnation, missing.get(incarnation, {}), reply.problem
                )
                if not reply.problem:
                    old = _refused_old_copies(round_, reply, proposal.force)
                    self._note_old_copies(round_.array, incarnation, frozenset(old))
            found = self._plan_start(proposal.change, state, round_, why, proposal.force)
            if isinstance(found, StartPlan) and (waits := self._why_await_members(proposal, found)):
                self._rounds.abandon(round_)
                self._commits.round_failed(pipeline, Waiting(f"{state.name}: {waits}"))
            elif isinstance(found, StartPlan):
                proposal.outdated_members = self._outdated_members(round_) if proposal.force else ()
                self._commits.round_done(pipeline, found.nodes, found.failures)
            else:
                self._rounds.abandon(round_)
                self._refuse(pipeline, found)

        self._open_members(state, incarnations, done)

    def _open_members(self, state: ArrayState, nodes: set[Incarnation], done: OnRoundDone) -> None:
        others = self._detector.candidates() - nodes
        open_and_compare(self._rounds, state, (nodes, others), self._env.name_of, done)

    def _why_await_members(self, request: Proposal, found: StartPlan) -> str | None:
        change, now_ms = request.change, self._env.now_ms
        if not isinstance(change, StartArray) or change.run or not change.run_after_wait:
            return None
        proposal, since_ms = self._degraded_start_waits.pop(change.array, ("", 0))
        since_ms = since_ms if proposal == request.proposal_id else now_ms
        wait_ms = self._env.config.degraded_wait_ms
        if not found.failures or now_ms - since_ms >= wait_ms:
            return None
        self._degraded_start_waits[change.array] = request.proposal_id, since_ms
        missing = ", ".join(failure.device for failure in found.failures)
        return f"waiting up to {wait_ms} ms (degraded_wait_ms) for {missing}"

    def _outdated_members(self, round_: Round) -> AcceptedOldCopies:
        """Return the outdated members, each with the oldest commit version that a node saw."""
        shown = {pair for reply in round_.replies.values() for pair in reply.found}
        oldest = dict(sorted(shown, reverse=True))
        return tuple(sorted(pair for pair in oldest.items() if pair[1] < round_.on_members))

    def dry_run_start(
        self,
        change: StartArray,
        state: ArrayState,
        force: bool,
        done: Callable[[StartPlan | Refusal], None],
    ) -> None:
        """Dry-run a start: the nodes open the members and then close them again."""

        def tried(round_: Round, why: Refusal | None) -> None:
            self._rounds.abandon(round_)
            done(self._plan_start(change, state, round_, why, force))

        self._open_members(state, _filter_by_node(self._detector.candidates(), change.node), tried)

    def _plan_start(
        self, change: Change, state: ArrayState, round_: Round, why: Refusal | None, force: bool
    ) -> StartPlan | Refusal:
        """Evaluate the replies of the nodes that opened the members."""
        unlisted = _omitted_members(change, state)
        found = {x: unlisted | lacks for x, lacks in self._missing_by_node(round_, force).items()}
        able = tuple(sorted(incarnation for incarnation, missing in found.items() if not missing))
        if able and isinstance(change, StartArray) and state.running and not state.exclusive:
            return StartPlan((), ())  # the array is running, so `Joins` adds the node later
        if able:
            return StartPlan(able, self._failures_for_outdated(state, round_) if force else ())
        gone = _missing_everywhere(list(found.values())) if found else {}
        text = str(why or _describe_missing(found, self._env) or self._first_error(round_) or "")
        if unlisted and gone == unlisted:
            text = f"members not among the devices given: {', '.join(unlisted)}"
        text = text or "the node is not connected to the writer"
        is_misplaced = not found and any(reply.is_misplaced for reply in round_.replies.values())
        if (
            is_misplaced
            or not isinstance(change, StartArray)
            or state.running
            or not round_.participants
        ):
            return prepare_failed(text)
        failures = _failures_for_missing(state, gone)
        if change.run_after_wait and not change.run:
            failures = tuple(replace(failure, io_error=True) for failure in failures)
        if failures and (change.run or change.run_after_wait):
            running_nodes = [x for x, m in found.items() if set(m) <= set(gone)]
            if force:
                failures += self._failures_for_outdated(state, round_, failures)
            return StartPlan(tuple(sorted(running_nodes)), failures)
        if not found:  # No node got as far as the members, so --run would change nothing.
            hint = "" if self._has_asked_all(round_) else "cure that, or try another node"
        else:
            hint = self._start_advice(
                state, round_, can_start=bool(failures), has_omitted=bool(unlisted)
            )
        return Refusal(Code.PREPARE_FAILED, f"{state.name}: {text}", hint)

    def _has_asked_all(self, round_: Round) -> bool:
        return self._detector.candidates() <= set(round_.participants)

    def _start_advice(
        self, state: ArrayState, round_: Round, *, can_start: bool, has_omitted: bool
    ) -> str:
        """Advise on missing members. The nodes that were not asked may well reach them."""
        if has_omitted and can_start:  # A command without devices would use the omitted members.
            return "to start it without them, repeat the command with --run"
        scope = ["--local"] if state.exclusive else []
        cure = mdcadm("--assemble", *scope, "--run", state.name)
        degraded = Hint("to start it without those members, run ", cure)
        if has_omitted or self._has_asked_all(round_):
            return degraded if can_start else "no node can start it without them"
        harmless = "restore that node's access, or try another node"
        return Hint(harmless, "; ", degraded) if can_start else harmless

    def _failures_for_outdated(
        self, state: ArrayState, round_: Round, first: tuple[FailMember, ...] = ()
    ) -> tuple[FailMember, ...]:
        """Return a `FailMember` for each outdated member that the array can spare, oldest first."""
        for failure in first:
            after = apply_change(state, failure, others=())
            assert not isinstance(after, Refusal)  # `_failures_for_missing` has checked the failure
            state = after
        shown = {pair for reply in round_.replies.values() for pair in reply.found}
        failures = []
        for device, version in sorted(shown, key=lambda pair: (pair[1], pair[0])):
            member = state.member(device)
            if version >= round_.on_members or member is None or member.state is MemberState.SPARE:
                continue
            failure = FailMember(state.uuid, device, "outdated; other members have newer data")
            after = apply_change(state, failure, others=())
            if not isinstance(after, Refusal):
                state = after
                failures.append(failure)
        return tuple(failures)

    def _missing_by_node(self, round_: Round, force: bool) -> dict[Incarnation, MissingDevices]:
        return {
            x: self._unusable_members(round_, reply, force)
            for x, reply in sorted(round_.replies.items())
            if not reply.problem
        }

    def _unusable_members(self, round_: Round, reply: RoundReply, force: bool) -> MissingDevices:
        missing = dict(reply.missing)
        for device, version in _refused_old_copies(round_, reply, force).items():
            missing[device] = (
                f"it is an old copy: its superblock has events {version.events}, expected at "
                f"least {round_.on_members.events}"
            )
        return missing

    # --- stop, read-only, split and reshape rounds ----------------------------------------

    def _with_unused_check(self, start_round: RoundStarter) -> RoundStarter:
        """Make the round first check that no node has the array open, so a refusal stops none."""

        def check(array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone) -> None:
            def checked(round_: Round, why: Refusal | None) -> None:
                if why or self._first_error(round_):
                    done(round_, why)
                else:
                    start_round(array, round_.participants, done)

            self._rounds.check_unused(array, incarnations, checked)

        return check

    def _split_round_starter(self, proposal: Proposal) -> RoundStarter:
        """Return a starter of `SPLIT` rounds that stores the longest write pause in the change."""

        def begin(array: ArrayId, incarnations: set[Incarnation], done: OnRoundDone) -> None:
            def answered(round_: Round, why: Refusal | None) -> None:
                if isinstance(proposal.change, CompleteSplit):
                    pauses_ms = (reply.pause_ms for reply in round_.replies.values())
                    proposal.change = replace(proposal.change, pause_ms=max(pauses_ms, default=0))
                done(round_, why)

            self._rounds.check_split(array, incarnations, answered)

        return begin

    def _run_round(
        self,
        pipeline: Pipeline,
        state: ArrayState,
        verb: str,
        start_round: RoundStarter,
        incarnations: set[Incarnation],
    ) -> None:
        def done(round_: Round, why: Refusal | None) -> None:
            problem = why or self._first_error(round_)
            if problem:
                self._rounds.abandon(round_)
                self._refuse(pipeline, problem.prefixed(f"cannot {verb} {state.name}"))
            elif not self._commits.round_done(pipeline, ()):
                self._rounds.abandon(round_)  # the change was refused, so the nodes undo the round

        start_round(state.uuid, incarnations, done)

    # --- probing a failed member ----------------------------------------------------------

    def _nodes_to_probe(self, state: ArrayState, change: FailMember) -> set[Incarnation]:
        member = state.member(change.device)
        if change.seen_by is None or member is None or member.state is MemberState.FAULTY:
            return set()
        answering = self._running_nodes(state) - self._detector.fencing.keys()
        return {x for x in answering if x.node != change.seen_by}

    def _start_probe_round(
        self,
        pipeline: Pipeline,
        proposal: Proposal,
        state: ArrayState,
        change: FailMember,
        others: set[Incarnation],
    ) -> None:
        last = not survives_without(state, change.device)
        in_sync = any(member.device == change.device for member in state.in_sync)

        def probed(round_: Round, why: Refusal | None) -> None:
            users = {x for x, reply in round_.replies.items() if not reply.problem}
            fine = not why and bool(users) and len(users) == len(round_.replies)
            if users and change.unreachable and in_sync and not last:
                self._tie_breaker.find_nodes_needing_member(
                    state, change.device, users, lambda x: decide(fine, x)
                )
            else:
                decide(fine, {})

        def decide(fine: bool, stranded: LostMirrorsByNode) -> None:
            referee = self._tie_breaker.node_at_writer_site(
                self._running_nodes(state) - self._detector.fencing.keys()
            )
            if referee in stranded:
                self._keep_writer_site_member(pipeline, state, referee, stranded[referee])
                return
            self._tie_breaker.clear_outage(state.uuid)
            if stranded:
                proposal.change = replace(change, site_loss=True)
            if fine and not stranded and (last or self._env.config.local_fault == "leave"):
                reason = "it is the last good member" if last else "policy local_fault = leave"
                text = f"the other nodes can use {change.device}, and {reason}"
                self._refuse(pipeline, Refusal(Code.LEAVE_ARRAY, text))
            else:
                self._commits.round_done(pipeline, ())

        self._rounds.probe(state.uuid, change.device, others, probed)

    def _keep_writer_site_member(
        self, pipeline: Pipeline, state: ArrayState, referee: Incarnation, lost: frozenset[DeviceId]
    ) -> None:
        """Refuse to fail a member that the writer's site needs as its last copy. After
        `path_retry_ms`, fail the `lost` mirrors instead: an idle site never reports them."""
        name = self._env.name_of(referee.node)
        if self._tie_breaker.note_outage(state.uuid) >= (self._env.config.path_retry_ms or 0):
            for device in sorted(lost):
                why = f"{name} cannot reach it"
                self._commits.propose_internal(
                    FailMember(state.uuid, device, why, referee.node, False, True, unreachable=True)
                )
        text = f"{name}, on the writer's side, can reach no other copy"
        self._refuse(pipeline, Refusal(Code.BUSY, text))

    def _refuse(self, pipeline: Pipeline, why: Refusal) -> None:
        self._commits.round_failed(pipeline, why)


def _filter_by_node(incarnations: set[Incarnation], node: NodeId | None) -> set[Incarnation]:
    return {incarnation for incarnation in incarnations if node in (None, incarnation.node)}


def _members_to_open(state: ArrayState) -> tuple[DeviceId, ...]:
    return tuple(m.device for m in state.writable)


def _omitted_members(change: Change, state: ArrayState) -> MissingDevices:
    omit = change.omit if isinstance(change, StartArray) else ()
    return {
        device: "not listed in --assemble" for device in _members_to_open(state) if device in omit
    }


def _returning_member(state: ArrayState, device: DeviceId) -> Member:
    member = state.member(device) or state.removed_member(device)
    assert member is not None  # the change was validated against this state
    return member


def _as_new_member(state: ArrayState, change: ReAddMember) -> NewMember:
    member = _returning_member(state, change.device)
    return NewMember(
        change.device, change.path, member.data_offset_sectors, member.data_size_sectors
    )


def _refused_old_copies(
    round_: Round, reply: RoundReply, force: bool
) -> dict[DeviceId, CommitVersion]:
    """Return the members that a node has found, but may not use because they lack a commit."""
    return {} if force else {device: at for device, at in reply.found if at < round_.on_members}


def _missing_everywhere(all_missing: list[MissingDevices]) -> MissingDevices:
    first, *others = all_missing
    return {d: why for d, why in first.items() if all(d in missing for missing in others)}


def _failures_for_missing(state: ArrayState, gone: MissingDevices) -> tuple[FailMember, ...]:
    """Return a failure for each missing member, or () if the array cannot lose them all."""
    failures = tuple(FailMember(state.uuid, d, str(why)) for d, why in sorted(gone.items()))
    for failure in failures:
        after = apply_change(state, failure, others=())
        if isinstance(after, Refusal):
            return ()
        state = after
    return failures


def _describe_missing(missing: dict[Incarnation, MissingDevices], env: Env) -> str:
    parts = [
        f"node {env.name_of(x.node)} is missing {device} ({why})"
        for x, gone in sorted(missing.items())
        for device, why in sorted(gone.items())
    ]
    return "; ".join(parts[:4])
