"""The flow of a set-up command: show the plan, confirm it, run it, and finish with `--doctor`."""

import json
import sys
from typing import Any

from mdcluster.control.json_records import from_json
from mdcluster.control.provision import SetupError
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.commands import doctor
from mdcluster.tools.output import Output, one_line
from mdcluster.tools.setup import create, node_changes
from mdcluster.tools.setup.hosts import Sessions
from mdcluster.tools.setup.request import parse_hosts, requested_settings
from mdcluster.tools.setup.steps import SetupPlan


def run(command: Command, output: Output) -> int:
    report: dict[str, Any] = {"state": "failed", "text": "", "plan": {}, "steps": [], "done": 0}
    try:
        with Sessions() as sessions:
            plan = _plan(command, sessions, output)
            report["plan"] = {title: rows for title, rows in plan.sections.items() if rows}
            report["steps"] = [step.text for step in plan.steps]
            if not command.has("json"):
                output.print(_plan_text(report["plan"], report["steps"]))
                output.out.flush()
            if command.has("dry-run"):
                report["state"] = "planned"
            else:
                _confirm(command, output)
                _execute(plan, report, command, output)
    except SetupError as error:
        report["text"] = str(error)
        for line in str(error).splitlines():
            output.error(line)
    except KeyboardInterrupt:
        output.error("interrupted; run the same command again to finish")
        return 130
    if command.has("json"):
        output.print_json(report)
    return int(report["state"] == "failed")


def _plan(command: Command, sessions: Sessions, output: Output) -> SetupPlan:
    specs, force = parse_hosts(command.named_devices), command.has("force")
    requested = requested_settings(command.options)
    if command.action == "remove-node" and specs[0].target != command.named_devices[0]:
        raise UsageError("--remove-node takes only the node's name")
    output.info("examining the hosts")
    if command.action == "setup":
        return create.plan(sessions, specs, requested, force=force)
    if command.action == "add-node":
        return node_changes.plan_add(sessions, specs[0], force=force)
    return node_changes.plan_remove(sessions, specs[0].target)


def _plan_text(sections: dict[str, list[str]], steps: list[str]) -> str:
    numbered = [f"{number}. {text}" for number, text in enumerate(steps, start=1)]
    return "".join(
        f"{title}:\n" + "".join(f"  {one_line(row)}\n" for row in rows)
        for title, rows in (sections | {"Steps": numbered}).items()
    )


def _confirm(command: Command, output: Output) -> None:
    if command.has("yes"):
        return
    if command.has("json") or not sys.stdin.isatty():
        raise SetupError("nothing was changed; add --yes to carry out the plan")
    if not output.ask("replaced files are kept as *.bak", "Continue? (y/n) "):
        raise SetupError("nothing was changed")


def _execute(plan: SetupPlan, report: dict[str, Any], command: Command, output: Output) -> None:
    for step in plan.steps:
        output.info(f"[{report['done'] + 1}/{len(plan.steps)}] {step.text}")
        step.run()
        report["done"] += 1
    output.info("running the doctor")
    answer = json.loads(plan.doctor_host.run_mdcadm("--doctor", "--json", codes=(0, 1, 2)))
    report["doctor"] = found = from_json(doctor.Diagnosis, answer, "the doctor")
    if not command.has("json"):
        output.print(doctor.diagnosis_text(found))
        output.out.flush()
    if found.exit_code > 1:
        raise SetupError("all steps are done, but fix the doctor's errors before you store data")
    report["state"] = "done"
