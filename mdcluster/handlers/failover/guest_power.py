"""`--failover-stop GUEST` and `--failover-resume GUEST`.

The guest's host makes the call to libvirt, as an administrator could with virsh. Its hook decides
whether the guest may start there, and the cluster records the result as it records any other.
"""

import time
from typing import Final

from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.control.failover import FailoverInfo, GuestInfo, state_text
from mdcluster.control.routine_waits import ROUTINE_MS
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import GuestArgs, Verb
from mdcluster.core.model.cures import Hint, mdcadm, run_first
from mdcluster.core.model.failover import GuestState, GuestSubstate, Mode, Stage
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.failover.model.guests import GuestRequest, PowerRequest
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.requests.failover import require_guests
from mdcluster.runtime.calls import GUEST_POWER, GUESTS_RUNNING_XML
from mdcluster.status.failover.reports import info_of

GUEST_VERBS: Final = (Verb.GUEST_STOP, Verb.GUEST_START)
_CALL_TIMEOUT_S: Final = 150.0
_SHUTDOWN_TIMEOUT_S = 300.0
_REPEAT_S = 10.0
"""A guest that is still booting ignores its power button, so it is pressed again."""
_RECORD_TIMEOUT_S = 30.0
_DOWN_STATES: Final = (
    *(GuestState.OFF, GuestState.CRASHED, GuestState.UNSTARTED),
    *(GuestSubstate.RESTARTING, GuestSubstate.ENDED, Stage.STARTING),
)


class GuestPower:
    def __init__(self, node: NodeAccess) -> None:
        self._node, self._view = node, node.view_without_waits

    async def plan(self, verb: Verb, args: GuestArgs, _: ReplySink) -> DryRunData:
        _key, guest, _host = self._locate(args)
        writer, is_stop = self._node.names().writer, verb is Verb.GUEST_STOP
        if guest.state == (GuestState.OFF if is_stop else GuestState.RUNNING):
            return DryRunData(writer, ())
        action = "starts" if not is_stop else "turns off" if args.force else "shuts down"
        steps = (NodePlan(guest.node, (f"{action} the guest {guest.name}",)),)
        risks = (f"{guest.name} loses what it has not saved",) if is_stop and args.force else ()
        change = ChangePlan("StopGuest" if is_stop else "StartGuest", steps)
        return DryRunData(writer, (change,), risks=risks)

    async def answer(self, verb: Verb, args: GuestArgs, sink: ReplySink) -> None:
        key, guest, host = self._locate(args)
        if verb is Verb.GUEST_STOP:
            await self._stop(args, key, guest, host, sink)
        else:
            await self._start(key, guest, host, sink)
        sink.done("", {"failovers": [info] if (info := info_of(self._view(), key)) else []})

    def _locate(self, args: GuestArgs) -> tuple[ArrayId, GuestInfo, NodeId]:
        """Return the failover's key, the guest and its host. Refuse a guest that has no host."""
        view, state = self._view(), self._node.array(args.array)
        require_guests(view, state, (args.guest,))
        failover, info = failover_of(view.cluster, state.uuid), info_of(view, state.uuid)
        assert failover is not None and info is not None
        guest = next(one for one in info.guests if one.name == args.guest)
        voter = view.cluster.voter_named(guest.node)
        if refusal := _refusal(info, guest):
            raise RequestError(refusal)
        if not (voter and voter.node):
            cause = f"the guest {guest.name} has no host at present"
            raise RequestError(Refusal(Code.BUSY, cause, Hint("see ", mdcadm("--why"))))
        return failover.key, guest, voter.node

    def _recorded(self, key: ArrayId, name: str) -> GuestInfo | None:
        info = info_of(self._view(), key)
        return next((one for one in info.guests if one.name == name), None) if info else None

    async def _switch(self, host: NodeId, guest: GuestInfo, request: PowerRequest) -> None:
        calls, verb = self._node.runtime.remote_calls, "start" if request.is_on else "stop"
        try:
            why = await calls.call(host, GUEST_POWER, request, _CALL_TIMEOUT_S)
        except MdclusterError as error:
            cause = f"{guest.node} has not confirmed the {verb} of {guest.name}: {error}"
            hint = Hint("see ", mdcadm("--why"))
            raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, hint)) from None
        if why:
            cause = f"cannot {verb} {guest.name} on {guest.node}: {why}"
            raise RequestError(Refusal(Code.FAILED, cause))

    async def _start(self, key: ArrayId, guest: GuestInfo, host: NodeId, sink: ReplySink) -> None:
        if guest.state in _DOWN_STATES:
            sink.waiting(f"{guest.name} is starting on {guest.node}")
        await self._switch(host, guest, PowerRequest(key, guest.name, is_on=True))
        # Until the cluster has recorded the start, a takeover would leave the guest off.
        deadline_s = time.monotonic() + _RECORD_TIMEOUT_S
        while (now := self._recorded(key, guest.name)) and now.state in _DOWN_STATES:
            if time.monotonic() > deadline_s:
                cause = f"{guest.name} was started on {guest.node}, but is recorded as {now.state}"
                cause += f": {now.detail}" if now.detail else ""
                raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, "see mdcadm --why"))
            await self._node.next_event()

    async def _stop(
        self, args: GuestArgs, key: ArrayId, guest: GuestInfo, host: NodeId, sink: ReplySink
    ) -> None:
        request = PowerRequest(key, guest.name, is_on=False, is_forced=args.force)
        await self._switch(host, guest, request)
        began_s = pressed_s = time.monotonic()
        text = f"{guest.name} is shutting down on {guest.node}"
        while not await self._is_off(key, guest, host):
            if (now_s := time.monotonic()) - began_s > _SHUTDOWN_TIMEOUT_S:
                cause = f"{guest.name} has not shut down within {_SHUTDOWN_TIMEOUT_S:g} s"
                cure = mdcadm(
                    "--failover-stop", f"{args.array}/{guest.name}", "--force", risky=True
                )
                hint = Hint("it may still do so; to turn it off without saving, run ", cure)
                raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, cause, hint))
            if now_s - began_s >= ROUTINE_MS / 1000:
                sink.waiting(text)
            if now_s - pressed_s >= _REPEAT_S:
                await self._switch(host, guest, request)
                pressed_s = time.monotonic()
            await self._node.next_event()

    async def _is_off(self, key: ArrayId, guest: GuestInfo, host: NodeId) -> bool:
        if (now := self._recorded(key, guest.name)) is None:
            return True  # libvirt deletes a transient guest as it stops.
        if now.state != GuestState.OFF:
            if now.node != guest.node:
                cause = f"{guest.name} has left {guest.node} before it was off"
                raise RequestError(Refusal(Code.FAILED, cause, "repeat the command"))
            return False
        if guest.state != GuestState.OFF:
            return True
        # The record said so before the command too, and may have missed a recent start.
        calls, request = self._node.runtime.remote_calls, GuestRequest(key, guest.name)
        return not await calls.call(host, GUESTS_RUNNING_XML, request, _CALL_TIMEOUT_S)


def _refusal(info: FailoverInfo, guest: GuestInfo) -> Refusal | None:
    if info.mode not in (Mode.AUTOMATIC, Mode.SUSPENDED):
        cause = (
            f"the failover of {info.name}, which has the guest {guest.name}, is {state_text(info)}"
        )
        return Refusal(Code.CONFLICT, cause, run_first("--failover-resume", info.name))
    if guest.is_moving:
        return Refusal(Code.BUSY, f"the guest {guest.name} is moving", "try again afterwards")
    return None
