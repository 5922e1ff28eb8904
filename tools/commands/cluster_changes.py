"""Actions on nodes and daemons that need more than the generic `changes.request`."""

import os
import time

from mdcluster.control.client import Client, RefusedError
from mdcluster.control.verbs import NodeArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Step
from mdcluster.tools.commands.changes import ChangeRunner, done_text, new_proposal_id

_WITNESS_WAIT_S = 10


def reload(runner: ChangeRunner, step: Step) -> None:
    reply = runner.send_step(step)
    rest = f"; {reply.text}" if reply.text and not runner.dry_run else "."
    runner.report_step(step, reply._replace(text=""), f"configuration reloaded{rest}")


def shut_down(runner: ChangeRunner, step: Step) -> None:
    reply = runner.send_step(step)
    runner.report_step(step, reply, "stop all daemons" if runner.dry_run else f"{reply.text}.")


def sync_speed(runner: ChangeRunner, step: Step) -> None:
    speed_kib = values.speed_kib(runner.command.options["sync-speed"])
    reply = runner.send_step(step, speed_max_kib=speed_kib)
    limit = {None: "as in the settings", 0: "unlimited"}.get(speed_kib, f"{speed_kib} KiB/s")
    rest = f", but {reply.text}" if reply.text and not runner.dry_run else ""
    runner.report_step(
        step, reply, f"the sync speed is now {limit}{rest}.", f"set the sync speed: {limit}"
    )


def sync_budget(runner: ChangeRunner, step: Step) -> None:
    reply = runner.send_step(step, **values.sync_budget(runner.command.options))
    runner.report_step(step, reply, "the sync budget is set.", "set the sync budget")


def fence_ack(runner: ChangeRunner, step: Step) -> None:
    """Declare a node fenced. On a terminal, ask first if the user typed only `--fence`."""
    node = step.device
    if runner.command.fence_ack_abbreviated and not runner.dry_run and os.isatty(0):
        cause = (
            f"--fence is short for --fence-ack, which does not stop {node} but declares it "
            "stopped; data is corrupted if it can still write"
        )
        if not runner.output.ask(cause, f"Is {node} powered off? "):
            text = f"{node} was not declared fenced; --fence-drill has the cluster fence it"
            raise RefusedError(Verb.FENCE_ACK, Refusal(Code.NEEDS_CONFIRMATION, text))
    reply = runner.send_step(step)
    text = f"{reply.text}." if reply.text and not runner.dry_run else done_text(step)
    runner.report_step(step, reply, text)


def fence_drill(runner: ChangeRunner, step: Step) -> None:
    """Fence a node as a test. If that node is the writer, first make the local node the writer.
    The request is never resent, because a repeat could fence the node twice."""
    node = step.device
    status, args = queries.status(runner.client), NodeArgs(new_proposal_id(), node)
    if status.writer == node and not runner.dry_run:
        runner.client.call(Verb.FENCE_DRILL, args, dry_run=True)
        runner.send(Verb.TRANSFER, NodeArgs(new_proposal_id(), status.node))
        # Wait for the witness, whose votes count again only once it acknowledges the new writer.
        deadline_s = time.monotonic() + _WITNESS_WAIT_S
        while queries.status(runner.client).quorum.alive < status.quorum.alive:
            if time.monotonic() > deadline_s:
                break
            time.sleep(0.1)
    with Client(runner.client.path, reconnect_timeout_s=0) as client:
        reply = client.call(Verb.FENCE_DRILL, args, runner.report_waiting, dry_run=runner.dry_run)
    text = f"fence {node}" if runner.dry_run else f"{reply.text}; power it on or reboot it."
    runner.report_step(step, reply, text)
