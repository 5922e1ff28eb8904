"""`mdcadm --failover`, the commands that control a failover, and `--drain`."""

import os
from typing import NamedTuple

from mdcluster.control.checkup import Checkup, Topic
from mdcluster.control.client import RefusedError
from mdcluster.control.failover import FailoverInfo, guest_text, state_text, troubled_guests
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import CheckupArgs, FailoverMoveArgs, Verb
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Step
from mdcluster.tools.cli.failover import settings
from mdcluster.tools.commands import what_if
from mdcluster.tools.commands.changes import ChangeRunner, done_text, new_proposal_id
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
    if reply.text and not runner.dry_run:
        output.error(f"warning: {reply.text}")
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
    array, node = values.array_name(runner.command.devices[0]), runner.command.devices[1]
    with runner.reporting_refusals(array=array, node=node):
        force, cold = runner.command.has("force"), runner.command.has("cold")
        args = FailoverMoveArgs(new_proposal_id(), array, node, force, cold)
        reply = runner.send(Verb.FAILOVER_MOVE, args)
        if reply.text and not runner.dry_run:
            runner.output.error(f"warning: {reply.text}")
        _report(runner, Verb.FAILOVER_MOVE, reply, "", array=array, node=node)


def control(runner: ChangeRunner, step: Step) -> None:
    verb = Verb(step.action.replace("-", "_"))
    subject = {"node" if verb in (Verb.DRAIN, Verb.UNDRAIN) else "array": step.device}
    reply = runner.send_step(step)
    if reply.text and not runner.dry_run:
        runner.output.error(f"warning: {reply.text}")
    _report(runner, verb, reply, done_text(step), **subject)


def _report(
    runner: ChangeRunner, verb: Verb, reply: Reply, text: str, **subject: str
) -> tuple[FailoverInfo, ...]:
    infos = from_json(_Result, reply.data, f"answer to {verb}", strict=False).failovers
    states = (f"{array_path(info.name)} is {state_text(info)}." for info in infos)
    runner.report_done(verb, reply, " ".join((text, *states)).strip(), **subject)
    for trouble in (guest_text(x, info) for info in infos for x in troubled_guests(info)):
        runner.output.error(f"warning: {one_line(trouble)}; see mdcadm --why")
    if not runner.dry_run:
        runner.results[-1]["failovers"] = infos
    return infos


def _is_new(runner: ChangeRunner, array: str) -> bool:
    try:
        detail = queries.detail(runner.client, array)
    except RefusedError:  # The request itself reports an unknown array.
        return False
    return detail.exclusive and detail.failover is None


def _warn_about_fencing(runner: ChangeRunner) -> None:
    args = CheckupArgs(queries.status(runner.client).node)
    try:
        findings = runner.client.query(Verb.CHECKUP, args, Checkup).findings
    except RefusedError as error:
        runner.output.error(f"warning: fencing was not checked: {error}; run mdcadm --doctor")
        return
    for finding in findings:
        if finding.topic == Topic.FENCING:
            runner.output.error(f"warning: failover depends on fencing: {finding.text}")
