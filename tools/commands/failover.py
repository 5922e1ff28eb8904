"""`mdcadm --failover`, the commands that control a failover or its guests, and `--drain`."""

import os
from collections.abc import Sequence
from typing import NamedTuple

from mdcluster.control.checkup import Checkup, Topic
from mdcluster.control.client import RefusedError
from mdcluster.control.failover import FailoverInfo, guest_text, state_text, troubled_guests
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import CheckupArgs, FailoverMoveArgs, GuestArgs, Verb
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools import queries
from mdcluster.tools.cli.command import Step
from mdcluster.tools.cli.failover import settings
from mdcluster.tools.commands import what_if
from mdcluster.tools.commands.changes import ChangeRunner, done_text, new_proposal_id
from mdcluster.tools.commands.guest_names import Operand, resolve
from mdcluster.tools.commands.returns import returns
from mdcluster.tools.output import array_path, one_line

_WHY_REBOOT = "a host that is fenced, or cannot stop the services, stays out until it is rebooted"


class _Result(NamedTuple):
    failovers: tuple[FailoverInfo, ...] = ()


def configure(runner: ChangeRunner, step: Step) -> None:
    given, output = settings(runner.command), runner.output
    if "prefer" in runner.command.overridden_options:
        output.error("warning: only the last --prefer counts; give several nodes as --prefer=A,B")
    is_new = _is_new(runner, step.device)
    is_interactive = os.isatty(0) and output.err.isatty() and not runner.command.has("json")
    if is_new and given["reboot"] is None and is_interactive and not runner.dry_run:
        given["reboot"] = output.ask(_WHY_REBOOT, "Let such a host reboot itself? ")
    reply = runner.send_step(step, **given)
    _warn(runner, reply)
    for info in _report(runner, Verb.FAILOVER, reply, "", array=step.device):
        if info.state == "stopped":
            output.info(Hint("to start it, run ", mdcadm("--failover-resume", info.name)))
        if is_new and given["reboot"] is None:
            cure = mdcadm("--failover", info.name, "--reboot")
            output.info(Hint(_WHY_REBOOT, "; to let it reboot itself, run ", cure))
    if is_new:
        _warn_about_fencing(runner)
    if not (runner.dry_run or output.quiet or runner.command.has("json")):
        what_if.show_after_change(runner.client, output, step.device)


def move(runner: ChangeRunner) -> None:
    *words, node = runner.command.devices
    with runner.reporting_refusals(node=node):
        operands = resolve(runner.client, Verb.FAILOVER_MOVE, words)
        if refusal := _mixed_refusal(operands, is_owner_only=runner.command.has("owner-only")):
            raise RefusedError(Verb.FAILOVER_MOVE, refusal)
        for array in dict.fromkeys(one.array for one in operands):
            guests = dict.fromkeys(x.guest for x in operands if x.array == array and x.guest)
            with runner.reporting_refusals(array=array, node=node):
                _move(runner, array, tuple(guests), node)
            if guests:
                runner.results[-1]["guests"] = tuple(guests)


def _mixed_refusal(operands: list[Operand], *, is_owner_only: bool) -> Refusal | None:
    arrays = [one.array for one in operands if one.guest is None]
    if arrays and len(operands) > 1:
        cause = f"{arrays[0]} is an array, and only guests can be moved several at a time"
        return Refusal(Code.INVALID, cause, "for a guest of that name, write ARRAY/GUEST")
    if is_owner_only and not arrays:
        cause = f"--owner-only moves no guest, but {operands[0].guest} is one"
        return Refusal(Code.INVALID, cause, f"name its array, {operands[0].array}")
    return None


def _move(runner: ChangeRunner, array: str, guests: tuple[str, ...], node: str) -> None:
    force, cold, owner_only = map(runner.command.has, ("force", "cold", "owner-only"))
    args = FailoverMoveArgs(new_proposal_id(), array, node, force, cold, guests or None, owner_only)
    reply = runner.send(verb := Verb.FAILOVER_MOVE, args)
    _warn(runner, reply)
    if guests:
        plan = f"move {', '.join(guests)} to {node}"
        _report_guests(runner, verb, reply, guests, plan, array=array, node=node)
    elif owner_only:
        owner = f"the owner of {array_path(array)}"
        text, plan = f"{node} is {owner}.", f"make {node} {owner}"
        runner.report_done(verb, reply, text, plan, array=array, node=node)
        _record(runner, _infos(verb, reply))
    else:
        _report(runner, verb, reply, "", array=array, node=node)


def stop_or_resume(runner: ChangeRunner, step: Step) -> None:
    is_stop = step.action == "failover-stop"
    verb = Verb.FAILOVER_STOP if is_stop else Verb.FAILOVER_RESUME
    ((array, guest),) = resolve(runner.client, verb, [step.typed_name or step.device])
    if guest is None:
        control(runner, step)
        return
    verb, force = Verb.GUEST_STOP if is_stop else Verb.GUEST_START, runner.command.has("force")
    plan = "start" if not is_stop else "turn off" if force else "shut down"
    with runner.reporting_refusals(array=array):
        reply = runner.send(verb, GuestArgs(new_proposal_id(), array, guest, force and is_stop))
        _warn(runner, reply)
        _report_guests(runner, verb, reply, (guest,), f"{plan} the guest {guest}", array=array)
    runner.results[-1]["guests"] = (guest,)


def control(runner: ChangeRunner, step: Step) -> None:
    verb = Verb(step.action.replace("-", "_"))
    subject = {"node" if verb in (Verb.DRAIN, Verb.UNDRAIN) else "array": step.device}
    reply = runner.send_step(step)
    _warn(runner, reply)
    _report(runner, verb, reply, done_text(step), **subject)
    if verb is Verb.UNDRAIN and not runner.dry_run:
        _advise_returns(runner, step.device)


def _advise_returns(runner: ChangeRunner, word: str) -> None:
    status = queries.status(runner.client)
    node = next((one.name for one in status.nodes if one.uuid == word), word)
    for text in (advice := [one for info in status.failovers for one in returns(info, node)]):
        runner.output.info(text)
    if cures := [cure for one in advice for cure in one.cures]:
        runner.results[-1]["cures"] = cures


def _warn(runner: ChangeRunner, reply: Reply) -> None:
    if reply.text and not runner.dry_run:
        runner.output.error(f"warning: {reply.text}")


def _infos(verb: Verb, reply: Reply) -> tuple[FailoverInfo, ...]:
    return from_json(_Result, reply.data, f"answer to {verb}", strict=False).failovers


def _record(runner: ChangeRunner, infos: tuple[FailoverInfo, ...]) -> None:
    if not runner.dry_run:
        runner.results[-1]["failovers"] = infos


def _report_guests(
    runner: ChangeRunner, verb: Verb, reply: Reply, names: Sequence[str], plan: str, **subject: str
) -> None:
    infos = _infos(verb, reply)
    named = [(x, info) for info in infos for x in info.guests if x.name in names]
    troubled = [(x, info) for x, info in named if x in troubled_guests(info)]
    states = (
        f"{x.name} is on {x.node}."
        if (x, info) in troubled
        else f"{x.name} is {x.state} on {x.node}."
        for x, info in named
    )
    runner.report_done(verb, reply, " ".join(states), plan, **subject)
    for trouble in (guest_text(*one) for one in troubled):
        runner.output.error(f"warning: {one_line(trouble)}; see mdcadm --why")
    _record(runner, infos)


def _report(
    runner: ChangeRunner, verb: Verb, reply: Reply, text: str, **subject: str
) -> tuple[FailoverInfo, ...]:
    infos = _infos(verb, reply)
    states = (f"{array_path(info.name)} is {state_text(info)}." for info in infos)
    runner.report_done(verb, reply, " ".join((text, *states)).strip(), **subject)
    for trouble in (guest_text(x, info) for info in infos for x in troubled_guests(info)):
        runner.output.error(f"warning: {one_line(trouble)}; see mdcadm --why")
    _record(runner, infos)
    return infos


def _is_new(runner: ChangeRunner, array: str) -> bool:
    try:
        detail = queries.detail(runner.client, array)
    except RefusedError:  # The request itself reports an unknown array.
        return False
    return detail.exclusive and detail.failover is None


def _warn_about_fencing(runner: ChangeRunner) -> None:
    args = CheckupArgs(queries.status(runner.client).node, fencing_only=True)
    try:
        findings = runner.client.query(Verb.CHECKUP, args, Checkup).findings
    except RefusedError as error:
        runner.output.error(f"warning: fencing was not checked: {error}; run mdcadm --doctor")
        return
    for finding in findings:
        if finding.topic == Topic.FENCING:
            runner.output.error(f"warning: failover depends on fencing: {finding.text}")
