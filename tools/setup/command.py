"""The flow of a set-up command: show the plan, confirm it, run it, and finish with `--doctor`."""

import json
import sys
from collections.abc import Iterator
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
from mdcluster.tools.setup.steps import SetupPlan, SetupStep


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
                _confirm(plan, command, output)
                plan.cures = list(_accepted_cures(plan, command, output))
                report["steps"] += [cure.text for cure in plan.cures]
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
    if command.action == "doctor":
        output.info("examining the hosts")
        return node_changes.plan_fix(sessions, local_only=command.has("local"))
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
        if rows
    )


def _confirm(plan: SetupPlan, command: Command, output: Output) -> None:
    if command.has("yes") or not (plan.steps or plan.cures):
        return
    if command.has("json") or not sys.stdin.isatty():
        raise SetupError("nothing was changed; add --yes to carry out the plan")
    if plan.steps and not output.ask("replaced files are kept as *.bak", "Continue? (y/n) "):
        raise SetupError("nothing was changed")


def _accepted_cures(plan: SetupPlan, command: Command, output: Output) -> Iterator[SetupStep]:
    """`--yes` alone accepts none of these cures, as they can affect the hosts' other disks."""
    if not command.has("yes"):
        for cure in plan.cures:
            if (answer := output.ask(cure.text, "Apply this cure? (y/n) ")) is None:
                return
            if answer:
                yield cure
    elif command.has("fix"):
        yield from plan.cures
    elif plan.cures:
        output.info("the optional cures are left out, because --fix is not given")


def _execute(plan: SetupPlan, report: dict[str, Any], command: Command, output: Output) -> None:
    failures = []
    for number, step in enumerate([*plan.steps, *plan.cures], start=1):
        output.info(f"[{number}/{len(report['steps'])}] {step.text}")
        try:
            step.run()
            report["done"] += 1
        except SetupError as error:
            if step not in plan.cures:
                raise
            failures.append(str(error))  # The other cures do not depend on this one.
    output.info("running the doctor")
    answer = json.loads(plan.doctor_host.run_mdcadm("--doctor", "--json", codes=(0, 1, 2)))
    report["doctor"] = found = from_json(doctor.Diagnosis, answer, "the doctor")
    if not command.has("json"):
        output.print(doctor.diagnosis_text(found))
        if command.action == "setup":
            forecast = plan.doctor_host.run_mdcadm("--what-if", codes=(0, 1, 2, 4))
            output.print(f"\n{forecast}" if forecast else "")
        output.out.flush()
    if failures:
        raise SetupError("\n".join(failures))
    if found.exit_code > 1:
        raise SetupError("all steps are done, but fix the doctor's errors before you store data")
    report["state"] = "done"
