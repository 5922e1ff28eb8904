"""Actions on an array, such as `--split`, that need more than the generic `changes.request`."""

from mdcluster.control.client import RefusedError
from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import SplitArgs, SyncActionName, Verb
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.reasons import Code
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Step
from mdcluster.tools.commands.changes import ChangeRunner, done_text, new_proposal_id, request
from mdcluster.tools.output import array_path
lazy from mdcluster.control.arrays import SnapshotInfo


def change_activation(runner: ChangeRunner, step: Step) -> None:
    """Change which nodes run an array. Build the message last, as the /dev path may change."""
    reply = runner.send_step(step)
    explained = step.action == "deactivate" and reply.text and not runner.dry_run
    runner.report_step(step, reply, reply.text if explained else done_text(step))


def sync_action(runner: ChangeRunner, step: Step) -> None:
    word, device = (
        values.parse_sync_action(runner.command.options["action"]),
        array_path(step.device),
    )
    trust, listed_only = runner.command.options.get("trust", ""), runner.command.has("listed-only")
    if trust and not values.is_member_id(trust):
        trust = values.absolute_path(trust)
    reply = runner.send_step(
        step, action=SyncActionName(word), trust=trust, listed_only=listed_only
    )
    plan = f"{'cancel the check or repair of' if word == 'idle' else word} {device}"
    text = f"started a {word} of {device}"
    if word == "idle":
        text = f"no requested check or repair runs on {device} now"
    runner.report_step(step, reply, text, plan)


def split(runner: ChangeRunner) -> None:
    command = runner.command
    array, name = map(values.array_name, (command.devices[0], command.options["name"]))
    member = "".join(command.daemon_paths[1:])
    args = SplitArgs(new_proposal_id(), array, name, member, command.has("force"))
    with runner.reporting_refusals(array=array):
        reply = runner.send(Verb.SPLIT, args)
        text = f"split snapshot {name} off {array_path(array)}"
        if runner.dry_run:
            runner.report_done(Verb.SPLIT, reply, text, text, array=array)
            return
        pause_ms = from_json(SnapshotInfo, reply.data, "answer to split", strict=False).pause_ms
        text += f"; writes paused for {pause_ms} ms."
        runner.report_done(Verb.SPLIT, reply, text, array=array)
        runner.results[-1]["snapshot"] = reply.data
        runner.output.info(Hint("to read it, run ", mdcadm("--assemble", name, node="any node")))


def resolve_fork(runner: ChangeRunner, step: Step) -> None:
    """Keep one half of a split-brain mirror. The first try omits `force`, to learn what is lost."""
    keep, loss = runner.command.options["keep"], ""
    path = values.absolute_path(keep)
    try:
        reply = runner.send_step(step, keep=path)
    except RefusedError as error:
        if error.code != Code.NEEDS_FORCE or not (runner.command.has("force") or runner.dry_run):
            raise
        runner.output.info(loss := error.refusal.cause)
        reply = runner.send_step(step, keep=path, force=True)
    device = array_path(step.device)
    plan = f"keep the half of {device} on {keep}"
    runner.report_step(step, reply, f"{device} keeps the half on {keep}", plan)
    runner.results[-1]["text"] = loss


def forget(runner: ChangeRunner, step: Step) -> None:
    request(runner, step, force=runner.command.has("force"))


def erase(runner: ChangeRunner, step: Step) -> None:
    """Run `--zero-superblock`. A refusal has mdadm's message and exit code (Kill.c)."""
    try:
        request(runner, step)
    except RefusedError as error:
        text = error.refusal.prefixed(f"Couldn't open {step.device} for write - not zeroing")
        runner.report_refusal(RefusedError(error.verb, text), device=step.device)
        runner.exit_code |= 2
