"""`mdcadm --import-clone`, which starts storage snapshots of members as a new array."""

from mdcluster.control.verbs import AdoptArgs, Verb
from mdcluster.tools.commands.changes import ChangeRunner, new_proposal_id, started_text
from mdcluster.tools.output import array_path


def run(runner: ChangeRunner) -> None:
    command = runner.command
    name, devices = command.options["name"], " ".join(command.devices)
    force = command.has("force")
    args = AdoptArgs(new_proposal_id(), command.daemon_paths, name, force, clone=True)
    with runner.reporting_refusals(array=name, devices=devices):
        reply = runner.send(Verb.ADOPT, args)
        text = "" if runner.dry_run else started_text(name, reply)
        plan = f"import {devices} as {array_path(name)}"
        runner.report_done(Verb.ADOPT, reply, text, plan, array=name, devices=devices)
