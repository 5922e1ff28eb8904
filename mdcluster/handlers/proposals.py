"""Control requests that the writer must commit: proposal, retry and dry run.

Each request carries the client's proposal ID, so a retry never executes it twice. This node caches
the changes that an ID stood for, and the commits record which IDs were executed.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final
from uuid import uuid4

from mdcluster.control import verbs
from mdcluster.control.dry_run import DryRunData
from mdcluster.control.json_records import to_json
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import Args, ManageArgs, ManageResult, Verb
from mdcluster.core.effects import ClientReply
from mdcluster.core.events import ChangeRequested, DryRunRequested
from mdcluster.core.model import refusal_texts
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import (
    AdoptArray,
    CreateArray,
    SetBitmap,
    SetSize,
    StartArray,
    TransferWriter,
)
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt
from mdcluster.handlers.forecast.lookout import Lookout
from mdcluster.handlers.fork_monitor import ForkMonitor
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.handlers.snapshots import LocalSnapshots
from mdcluster.md.kernel import udev
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.requests.build import DEVICE_KEYWORDS
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.exclusive import deactivation_note
from mdcluster.requests.names import find_array
from mdcluster.requests.requests import RequestBuilder
from mdcluster.status import dry_run, views

CACHED_REQUESTS_MAX: Final = 256
TAKE_EFFECT_TIMEOUT_S = 20.0
"""How long a command waits for a second commit that completes it, such as this node's join."""
TRANSFER_SETTLE_TIMEOUT_S: Final = 2.0


class Proposals:
    """Submits changes to the writer. `flush_mdstat` brings the daemon's mdstat file up to date."""

    def __init__(
        self,
        node: NodeAccess,
        builder: RequestBuilder,
        flush_mdstat: Callable[[], Awaitable[None]],
        snapshots: LocalSnapshots,
        forks: ForkMonitor,
        lookout: Lookout,
    ) -> None:
        self._lookout = lookout
        self._node, self._builder, self._flush_mdstat = node, builder, flush_mdstat
        self._snapshots, self._forks = snapshots, forks
        self._changes_by_proposal: OrderedDict[str, tuple[tuple[Verb, Args], Changes]] = (
            OrderedDict()
        )
        self._tasks: set[asyncio.Task[ClientReply | None]] = set()
        # The caller of `propose` removes the request's task from here once it needs no outcome.
        self.submissions: dict[str, asyncio.Task[ClientReply | None]] = {}

    async def dry_run(
        self, verb: Verb, args: Args, sink: ReplySink, built: Changes = ()
    ) -> DryRunData | None:
        """Return the request's plan, or None after sending the writer's refusal to `sink`."""
        if not (requests := built or await self._builder.build_changes(verb, args)):
            return dry_run.empty_plan(self._node.names())
        changes, force = tuple(request.change for request in requests), requests[-1].force
        reply = await self._node.submit(DryRunRequested(f"dry-run/{uuid4()}", changes, force), sink)
        if reply.refusal:
            sink.refused(reply.refusal)
            return None
        assert reply.plan is not None
        plan = dry_run.describe_plan(changes, reply.plan, self._node.names())
        if verb is Verb.ADOPT and requests[0].warning:
            plan = plan._replace(risks=(*plan.risks, requests[0].warning))
        risks = (*plan.risks, *await self._review(args, requests))
        if note := await self._builder.switch_off_caches(verb, requests, dry_run=True):
            risks = (*risks, note)
        plan = plan._replace(moves=self._lookout.moves(requests))
        return plan._replace(waits=tuple(map(self._node.with_paths, plan.waits)), risks=risks)

    async def _review(self, args: Args, requests: Changes) -> list[str]:
        """Return how the changes would worsen the forecast, or raise RequestError."""
        force = bool(getattr(args, "force", False))
        return await self._lookout.review(requests, force=force)

    async def propose(
        self, verb: Verb, args: verbs.ChangeArgs, sink: ReplySink, built: Changes = ()
    ) -> None:
        """`built` has the request's changes if the caller has built them already."""
        proposal = args.proposal
        if proposal not in self._changes_by_proposal:
            await self._wait_for_earlier_attempt(proposal, sink)
        retried = proposal in self._changes_by_proposal
        if not retried and self._is_committed(proposal):  # An earlier attempt was committed.
            data = await self._snapshot_reply(verb, args, proposal)
            sink.done("already done", data or self._reply_data(args))
            return
        if not retried and self._node.runtime.persist_problem:
            # This node cannot send a proposal until its journal is writable again.
            cause = f"{self._node.runtime.persist_problem}; run the command on another node"
            raise RequestError(Refusal(Code.UNAVAILABLE, cause, refusal_texts.NOTHING_CHANGED))
        requests = await self._changes_for(verb, args, proposal, built)
        if len(requests) > 1 and not retried:
            await self._validate_all(proposal, requests, sink)
        await self._snapshots.before_commit(verb, args)
        starts = {x.change.array for x in requests if isinstance(x.change, StartArray)}
        states = self._node.states() if starts else ()
        stopped = {s.uuid for s in states if s.uuid in starts and self._node.stopped_here(s)}
        deactivates = verb is Verb.DEACTIVATE
        note = (
            deactivation_note(requests[0], self._node.view_without_waits()) if deactivates else None
        )
        note = note or "; ".join(request.warning for request in requests if request.warning)
        # The task is shielded so that a client's disconnection leaves no request half done.
        each = asyncio.create_task(self._propose_each(proposal, requests, sink))
        self._tasks.add(each)
        self.submissions[proposal] = each
        each.add_done_callback(self._tasks.discard)
        reply = await asyncio.shield(each)
        if reply is not None and reply.refusal:
            raise RequestError(reply.refusal)
        # Only the last step of `--grow` produces the state to wait for.
        for request in requests[-1:] if verb is Verb.GROW else requests:
            await self._wait_until_in_effect(request, stopped)
        if isinstance(self._node.driver, KernelDriver):
            me = self._node.runtime.me
            for name in (s.name for s in states if s.uuid in starts and me not in s.running):
                await udev.settle(name)
        if verb is Verb.RESOLVE_FORK:
            await self._forks.refresh()
        data = await self._snapshot_reply(verb, args, proposal)
        await self._flush_mdstat()
        sink.done(note, data or self._reply_data(args, requests))

    async def _snapshot_reply(self, verb: Verb, args: Args, proposal: str) -> Any:
        is_committed = partial(self._is_committed, proposal)
        return await self._snapshots.after_commit(verb, args, is_committed)

    async def _wait_until_in_effect(
        self, request: ChangeRequest, was_stopped: set[ArrayId]
    ) -> None:
        """Wait until this node runs the array or has a lease from the new writer, or until every
        node uses the array's new bitmap or size."""
        change, me = request.change, self._node.view_without_waits().me
        if isinstance(change, SetBitmap):
            if not await self._wait_for_state(change.array, lambda x: x.trusts_bitmap == change.on):
                name = self._node.array(change.array).name
                raise _outcome_unknown_error(f"not every node uses the new bitmap of {name} yet")
        elif isinstance(change, SetSize):
            if not await self._wait_for_state(change.array, partial(self._is_resized, change)):
                name = self._node.array(change.array).name
                raise _outcome_unknown_error(f"not every node shows the new size of {name} yet")
        elif isinstance(change, TransferWriter):
            await self._wait_for_new_writer()
        elif (
            isinstance(change, CreateArray | AdoptArray)
            and self._node.view_without_waits().role != "spectator"
        ):
            # A node that has only just started may have been left out, and joins next.
            await self._wait_for_state(
                change.array, lambda x: me in x.running or x.exclusive or not x.running
            )
        elif isinstance(change, StartArray) and (change.node or change.array in was_stopped):
            joined = await self._wait_for_state(change.array, lambda state: me in state.running)
            if change.node and not joined:
                name = self._node.array(change.array).name
                cancel = mdcadm("--stop", name, "--local")
                hint = Hint("it will start when it can: see mdcadm --why, or cancel with ", cancel)
                raise _outcome_unknown_error(f"{name} does not run on this node yet", hint)

    async def _wait_for_new_writer(self) -> None:
        """Wait briefly for a heartbeat that grants an I/O lease and no longer suspects this node.
        The first heartbeat of a term does neither, so a health check would fail until the next."""
        with suppress(TimeoutError):
            async with asyncio.timeout(TRANSFER_SETTLE_TIMEOUT_S):
                while (view := self._node.view_without_waits()).role != "spectator" and (
                    view.all_suspended or view.me.node in view.suspects
                ):
                    await self._node.next_event()

    def _is_resized(self, change: SetSize, state: ArrayState) -> bool:
        """Return whether the resize is complete and every node has applied it."""
        view = self._node.view_without_waits()
        unblocked, applied = dict(view.unblocked).get(state.uuid, ZERO_VERSION), dict(view.applied)
        is_everywhere = not state.running or unblocked >= applied.get(state.uuid, ZERO_VERSION)
        has_size = state.size_sectors == change.size_sectors and state.old_size_sectors is None
        return has_size and is_everywhere

    async def _wait_for_state(self, array: ArrayId, reached: Callable[[ArrayState], bool]) -> bool:
        """Return whether the local state satisfies `reached` within `TAKE_EFFECT_TIMEOUT_S`."""
        view = self._node.view_without_waits
        with suppress(TimeoutError):
            async with asyncio.timeout(TAKE_EFFECT_TIMEOUT_S):
                while not any(s.uuid == array and reached(s) for s in view().states):
                    await self._node.next_event()
                return True
        return False

    async def _validate_all(self, proposal: str, requests: Changes, sink: ReplySink) -> None:
        """Dry-run all the changes first, so that a late refusal leaves no request half done."""
        changes = tuple(request.change for request in requests)
        event = DryRunRequested(f"before/{proposal}", changes, requests[-1].force)
        reply = await self._node.submit(event, sink)
        if reply.refusal:
            self._changes_by_proposal.pop(proposal, None)
            raise RequestError(reply.refusal)

    async def _propose_each(
        self, proposal: str, requests: Changes, sink: ReplySink
    ) -> ClientReply | None:
        """Propose the changes in order until one is refused, and return the last answer."""
        reply: ClientReply | None = None
        for number, request in enumerate(requests):
            part = _step_proposal_id(proposal, len(requests) - 1 - number)
            event = ChangeRequested(part, request.change, request.force)
            reply = await self._node.submit(event, sink)
            if reply.refusal:
                break
            if request.step is not None and number < len(requests) - 1:
                sink.waiting("", _completed_steps(requests[: number + 1]))
        return reply

    def warnings_of(self, proposal: str) -> list[str]:
        _, requests = self._changes_by_proposal.get(proposal, (None, ()))
        return [request.warning for request in requests if request.warning]

    def is_cached(self, proposal: str) -> bool:
        return proposal in self._changes_by_proposal

    def is_cached_or_stored(self, proposal: str) -> bool:
        return proposal in self._changes_by_proposal or any(self._stored_proposal_ids(proposal))

    def _is_committed(self, proposal: str) -> bool:
        return (proposal, True) in self._stored_proposal_ids(proposal)

    def _stored_proposal_ids(self, proposal: str) -> Iterator[tuple[str, bool]]:
        """Yield each stored proposal ID of the request, and whether it is known to be committed.
        An entry that only this node has stored may never be committed."""
        view = self._node.view_without_waits()
        for entry in [e for e in view.entries if proposal in "".join(e.recent_proposals)]:
            committed = dict(view.applied).get(entry.key, ZERO_VERSION) >= entry.version
            for one in entry.recent_proposals:
                if one == proposal or one.startswith(f"{proposal}/"):
                    yield one, committed

    async def _wait_for_earlier_attempt(self, proposal: str, sink: ReplySink) -> None:
        """Wait until the writer commits or discards each locally stored entry with this ID."""
        while not all(committed for _, committed in self._stored_proposal_ids(proposal)):
            sink.waiting(
                "the change is stored on this node; a writer must confirm whether it was committed"
            )
            await self._node.next_event()

    async def _changes_for(self, verb: Verb, args: Args, proposal: str, built: Changes) -> Changes:
        """Return the request's changes. A retry gets the same changes as the first attempt."""
        if proposal not in self._changes_by_proposal:
            left = self._without_committed_steps(args)
            requests = built or await self._builder.build_changes(verb, left)
            warnings = await self._review(args, requests)
            if note := await self._builder.switch_off_caches(verb, requests, dry_run=False):
                warnings = [*warnings, note]
            if warnings:
                text = "; ".join(filter(None, (requests[-1].warning, *warnings)))
                requests = (*requests[:-1], replace(requests[-1], warning=text))
            self._changes_by_proposal[proposal] = ((verb, args), requests)
            while len(self._changes_by_proposal) > CACHED_REQUESTS_MAX:
                self._changes_by_proposal.popitem(last=False)
            return requests
        original, requests = self._changes_by_proposal[proposal]
        # The equality of the arguments would ignore their later fields, such as a drain's `force`.
        if to_json(original) != to_json((verb, args)):
            raise RequestError(
                f"proposal id {excerpt(proposal)} was used for another change; use a new one"
            )
        return requests

    def _without_committed_steps(self, args: Args) -> Args:
        """Drop the committed steps of a retried multi-step request, since their device names may no
        longer match. A keyword such as `faulty` matches only remaining members, so it is kept."""
        if not isinstance(args, ManageArgs) or _has_device_keywords(args):
            return args
        total = len(args.steps)
        ids = {n: _step_proposal_id(args.proposal, n) for n in range(1, total)}
        left = next((n for n, one in ids.items() if self._is_committed(one)), total)
        return args._replace(steps=args.steps[-left:])

    def _reply_data(self, args: Args, requests: Changes | None = None) -> Any:
        """Return the completed steps or the array's status. `requests` is None once uncached."""
        if isinstance(args, ManageArgs):
            if requests is None:
                return ManageResult(args.steps)
            done = _completed_steps(requests).done
            before = () if _has_device_keywords(args) else args.steps[: len(args.steps) - len(done)]
            return ManageResult((*before, *done))
        changes = (request.change for request in requests or ())
        adopted = [x.array for x in changes if isinstance(x, AdoptArray | CreateArray)]
        if adopted:
            name: str = adopted[0]
        elif isinstance(args, verbs.CreateArgs):
            name = args.name
        elif isinstance(args, verbs.AssembleArgs):
            name = args.array
        else:
            return None
        view = self._node.view_without_waits()
        with suppress(RequestError):  # Another request may have removed the array meanwhile.
            state = find_array(views.array_states(view), name)
            status = self._node.statuses((state.uuid,)).get(state.uuid)
            return views.assemble_reply(view, state, status)
        return None


def _outcome_unknown_error(cause: str, hint: str = "see mdcadm --why") -> RequestError:
    return RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, hint))


def _has_device_keywords(args: ManageArgs) -> bool:
    return any(step.device in DEVICE_KEYWORDS for step in args.steps)


def _completed_steps(requests: Changes) -> ManageResult:
    return ManageResult(tuple(request.step for request in requests if request.step is not None))


def _step_proposal_id(proposal: str, number: int) -> str:
    """Return the proposal ID for one change of a request. `number` counts back from the last
    change, which gets the request's own ID, so a commit of that ID means that all are done."""
    return f"{proposal}/{number}" if number else proposal
