"""Manage mode: `--fail`, `--remove`, `--add` and the other changes of members (Manage.c)."""

import os

from mdcluster.control.client import RefusedError
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import ManageArgs, ManageResult, MemberStep, Verb
from mdcluster.core.model.reasons import Code, Refusal, ReplyState
from mdcluster.tools.cli import values
from mdcluster.tools.cli.actions import ACTIONS, ACTIONS_BY_VERB
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.commands.changes import ChangeRunner, new_proposal_id
from mdcluster.tools.output import array_path
lazy from mdcluster.tools.render import dry_run


def manage(runner: ChangeRunner) -> None:
    command = runner.command
    if command.steps:
        _change_members(runner, command.array)
        if command.has("test") and not runner.results:
            runner.exit_code = 2
            return
    elif command.has("protected-cache") or command.has("volatile-cache"):
        _declare_caches(runner)
    for action in filter(command.has, ("run", "readonly", "readwrite", "stop")):
        ACTIONS[action].load_function()(runner, Step(action, command.array))


def manage_args(command: Command) -> ManageArgs:
    spares = [step.daemon_path for step in command.steps if step.action == "with"]
    steps = []
    for step in command.steps:
        if step.action == "replace":
            by = spares.pop(0) if spares else None
            steps.append(MemberStep(Verb.REPLACE, step.daemon_path, by))
        elif step.action != "with":
            steps.append(MemberStep(Verb(ACTIONS[step.action].verb), step.daemon_path))
    added = [step for step in command.steps if step.action in ("add", "add-spare", "re-add")]
    flagged = tuple(step.daemon_path for step in added if step.write_mostly)
    cleared = tuple(step.daemon_path for step in added if step.write_mostly is False)
    if command.has("write-mostly") and not (flagged and all(x.startswith("/") for x in flagged)):
        raise values.UsageError("--write-mostly must precede the paths of devices to add or re-add")
    force = command.has("force")
    args = ManageArgs(new_proposal_id(), command.array, tuple(steps), force, flagged, cleared)
    return args._replace(
        accept_risk=command.accepted_risks,
        protected_cache=command.paths_of("protected-cache"),
        volatile_cache=command.paths_of("volatile-cache"),
    )


def _declare_caches(runner: ChangeRunner) -> None:
    args = manage_args(runner.command)
    facts = [f"the write cache of {path} as protected" for path in args.protected_cache]
    facts += [f"the write cache of {path} as volatile" for path in args.volatile_cache]
    text = f"recorded {', and '.join(facts)}"
    actions = (f"record {fact}" for fact in facts)
    runner.report_done(
        Verb.MANAGE, runner.send(Verb.MANAGE, args), text, *actions, array=args.array
    )


def _change_members(runner: ChangeRunner, array: str) -> None:
    """Send all member changes as one all-or-nothing request. Report each as it completes."""
    reported: list[MemberStep] = []

    def as_typed(path: str) -> str:
        return {step.daemon_path: step.device for step in runner.command.steps}.get(path, path)

    def message(step: MemberStep) -> str:
        template = ACTIONS_BY_VERB[step.verb].done_text
        text = template.format(device=as_typed(step.device), array=array_path(array))
        return f"{text} by {as_typed(step.by)}" if step.by else text

    def report(reply: Reply) -> None:
        if reply.data is None:
            runner.report_waiting(reply)
            return
        result = from_json(ManageResult, reply.data, "answer to manage", strict=False)
        for step in result.done[len(reported) :]:
            reported.append(step)
            subject = {"array": array, "device": as_typed(step.device)}
            done = reply._replace(state=ReplyState.DONE, data=None)
            runner.report_done(step.verb, done, message(step), **subject)

    args = manage_args(runner.command)
    try:
        reply = runner.client.call(Verb.MANAGE, args, report, dry_run=runner.dry_run)
    except RefusedError as error:
        if not _confirm_add(runner, args, error.refusal):
            raise
        args = args._replace(proposal=new_proposal_id(), force=True)
        reply = runner.client.call(Verb.MANAGE, args, report)
    if runner.dry_run:
        text = "; ".join(message(step) for step in args.steps)
        actions = (
            dry_run.describe_member_action(
                step.verb, as_typed(step.device), as_typed(step.by or "")
            )
            for step in args.steps
        )
        runner.report_done(Verb.MANAGE, reply, text, *actions, array=array)
    else:
        report(reply)


def _confirm_add(runner: ChangeRunner, args: ManageArgs, refusal: Refusal) -> bool:
    only_adds = all(step.verb in (Verb.ADD, Verb.ATTACH) for step in args.steps)
    may_ask = os.isatty(0) and not (runner.dry_run or runner.command.has("json"))
    if refusal.code != Code.NEEDS_CONFIRMATION or not (only_adds and may_ask):
        return False
    return bool(runner.output.ask(refusal.cause, "Overwrite and add? "))
