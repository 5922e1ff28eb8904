"""The read-only commands of `mdcadm` that query the daemon, with mdadm's exit codes.

Each command imports its own modules, because `--detail` must start quickly.
"""

import os
import time

from mdcluster.control.arrays import ArrayDetail, MdstatData, SyncInfo, WaitResult
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import ArrayArgs, NoArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.layout import terminal_width, wrap
from mdcluster.tools.output import Output, array_path
lazy from mdcluster.config.settings import SETTINGS_FILE, load_settings
lazy from mdcluster.control import mdstat_text
lazy from mdcluster.control.status import WhyData
lazy from mdcluster.core.timing import safety_proof_text, violations
lazy from mdcluster.fence.build import describe_fencing
lazy from mdcluster.fence.checks import metadata_of
lazy from mdcluster.fence.hazards import host_hazards
lazy from mdcluster.fence.stall import describe_stall, longest_stall_ms
lazy from mdcluster.fence.watchdog.spared_wait import configured_spared_ms
lazy from mdcluster.tools import queries
lazy from mdcluster.tools.render import detail as detail_printer
lazy from mdcluster.tools.render import history as history_printer
lazy from mdcluster.tools.render.cluster import cluster_text, why_text
lazy from mdcluster.tools.render.health import health_problems
lazy from mdcluster.tools.render.progress import ProgressDisplay, make_progress

EXIT_TEST_ERROR = 4
"""Exit code of `--test` and `--doctor` when the query itself fails."""
_FIRST_CHECKS_WAIT_S = 5
EXIT_WAIT_ERROR = 2
"""Exit code of `--wait` and `--wait-clean` when the array cannot be queried."""


def detail(command: Command, client: Client, output: Output) -> int:
    """Run `--detail` on each array. As in mdadm, return the bitwise OR of their exit codes."""
    code, found = 0, []
    typed = {s.device: s.typed_name for s in command.steps if s.typed_name.startswith("/dev/")}
    for name in _selected_arrays(command.steps, client, include_stopped=command.has("json")):
        try:
            array = client.query(Verb.DETAIL, ArrayArgs(name, command.has("test")), ArrayDetail)
        except RefusedError as error:
            output.error(str(error))
            code |= EXIT_TEST_ERROR if command.has("test") else 1
            continue
        found.append(array)
        if command.has("test"):
            code |= detail_printer.test_exit_code(array)
        if command.has("json"):
            continue
        if command.has("export"):
            output.print(detail_printer.export_text(array))
        elif command.brief:
            output.print(
                detail_printer.brief_text(array, command.verbosity > 0, command.has("no-devices"))
            )
        else:
            output.print(
                detail_printer.detail_text(array, typed.get(name, ""), terminal_width(output.out))
            )
    if command.has("json"):
        output.print_json({"arrays": found})
    return code


def _selected_arrays(
    steps: tuple[Step, ...], client: Client, *, include_stopped: bool = False
) -> list[str]:
    if steps[0].device:
        return [step.device for step in steps]
    found = queries.arrays(client)
    return [array.name for array in found if array.active or include_stopped]


def _resolve_names(given: tuple[str, ...], client: Client) -> frozenset[str]:
    """Resolve array names or UUIDs to names. Raise RefusedError for an unknown array."""
    known = queries.arrays(client)
    names = {array.uuid: array.name for array in known} | {a.name: a.name for a in known}
    for name in given:
        if name not in names:
            cause = f"no array {name} in this cluster"
            raise RefusedError(Verb.WHY, Refusal(Code.NOT_FOUND, cause))
    return frozenset(names[name] for name in given)


def mdstat(command: Command, client: Client, output: Output) -> int:
    data = client.query(Verb.MDSTAT, NoArgs(), MdstatData)
    if command.has("json"):
        output.print_json(data)
    else:
        output.print(mdstat_text.mdstat(data.arrays))
    return 0


def cluster(command: Command, client: Client, output: Output) -> int:
    status, end_s = queries.status(client), time.monotonic() + _FIRST_CHECKS_WAIT_S
    # A host's first checks usually pass within a second, and a test should not fail for them.
    while command.has("test") and time.monotonic() < end_s:
        if {wait.cause for wait in status.problems} != {"unchecked"}:
            break
        time.sleep(0.2)
        status = queries.status(client)
    if command.has("json"):
        output.print_json(status)
    else:
        output.print(cluster_text(status, output))
    if not command.has("test"):
        return 0
    found = [*health_problems(status)]
    # The report has the problems too.
    is_shown = output.is_terminal and not command.has("json")
    for _, text in () if is_shown and output.err.isatty() else found:
        output.info(text)
    return max((code for code, _ in found), default=0)


_CLUSTER_WIDE_CAUSES = ("writer", "refused", "lease", "md_hangs", "state_directory")
"""Reasons for being stuck that affect every array, so `--why ARRAY` always shows them."""


def why(command: Command, client: Client, output: Output) -> int:
    data = client.query(Verb.WHY, NoArgs(), WhyData)
    if command.named_devices:
        wanted = _resolve_names(command.named_devices, client)
        found = (w for w in data.waiting if w.subject in wanted or w.cause in _CLUSTER_WIDE_CAUSES)
        problems = tuple(wait for wait in data.problems if wait.subject in wanted)
        data = data._replace(waiting=tuple(found), problems=problems)
    if command.has("json"):
        output.print_json(data)
    else:
        output.print(why_text(data, terminal_width(output.out)))
    return 0


def wait(command: Command, client: Client, output: Output) -> int:
    """Run `--wait`. Return 0 after waiting, 1 if an array had no sync, or 2 on an error."""
    code, results = 0, []
    for name in _selected_arrays(command.steps, client):
        try:
            waited, unfinished, was_requested = _wait(name, client, output)
        except RefusedError as error:
            output.error(str(error))
            code |= EXIT_WAIT_ERROR
            continue
        results.append({"array": name, "waited": waited})
        has_failed = unfinished and ((waited and was_requested) or command.has("test"))
        code |= EXIT_WAIT_ERROR if has_failed else int(not waited)
        if unfinished:
            output.error(f"{array_path(name)}: {unfinished}")
            results[-1]["unfinished"] = unfinished
    if command.has("json"):
        output.print_json({"results": results})
    return code


def _wait(name: str, client: Client, output: Output) -> WaitResult:
    progress: ProgressDisplay | None = None

    def show(reply: Reply) -> None:
        nonlocal progress
        if progress is None:
            progress = make_progress(array_path(name), output)
        sync = from_json(SyncInfo, reply.data, "wait", strict=False) if reply.data else None
        progress.show(sync, reply.text)

    try:
        return client.query(Verb.WAIT, ArrayArgs(name), WaitResult, show)
    finally:
        if progress is not None:
            progress.close()


def wait_clean(command: Command, client: Client, output: Output) -> int:
    """Run `--wait-clean`, and return 2 for an unknown array. There is nothing to wait for, because
    a cluster array tracks writes in flight in its bitmaps, not in its superblocks."""
    arrays = queries.arrays(client)
    known = {word for array in arrays for word in (array.name, array.uuid)}
    names = [step.device for step in command.steps if step.device] or [a.name for a in arrays]
    for name in names:
        if name not in known:
            output.error(f"no array {name} in this cluster")
    if command.has("json"):
        output.print_json({"results": [{"array": n, "clean": True} for n in names if n in known]})
    return 0 if known.issuperset(names) else EXIT_WAIT_ERROR


def check_timing(command: Command, output: Output) -> int:
    """Print the rules that this node's timeouts must obey for safety. Return 1 if any is broken."""
    path = command.options.get("config", str(SETTINGS_FILE))
    settings = load_settings(path, required=command.has("config"))
    timing, fencing = settings.timing, list(describe_fencing(settings))
    metadata = metadata_of(settings.fence.agent)
    stall_ms = longest_stall_ms(settings, metadata, hazards=host_hazards(settings))
    spared = configured_spared_ms(settings)
    proof_lines, broken = safety_proof_text(timing, spared), violations(timing)
    if command.has("json"):
        report = {"timing": timing, "proof": proof_lines, "fencing": fencing}
        output.print_json({**report, "violations": broken, "longest_stall_ms": stall_ms})
    else:
        verdict = f"The timings are {'NOT safe' if broken else 'safe'}."
        if not os.access(path, os.F_OK):
            verdict += f" These are the defaults, because {path} does not exist."
        heading = "The rest is the proof, which you need only if you change the [timing] settings."
        for text in (verdict, describe_stall(stall_ms), *fencing, "", heading, "", *proof_lines):
            output.print("\n".join(wrap(text, terminal_width(output.out), "", "    ")) + "\n")
    for text in broken:
        output.error(text)
    return 1 if broken else 0


def history(command: Command, client: Client, output: Output) -> int:
    found = history_printer.fetch(client)
    if command.named_devices:
        found = history_printer.filter_by_arrays(found, command.named_devices)
        recorded = {word for entry in found.entries for word in (entry.array, entry.array_uuid)}
        if unseen := tuple(x for x in command.named_devices if not {x, x.lower()} & recorded):
            _resolve_names(unseen, client)  # Refuse a name that no array has or had.
    if command.has("json"):
        output.print_json(found)
    else:
        output.print(history_printer.history_text(found))
    return 0


def failure_exit_code(command: Command) -> int:
    """Return the exit code for a command that failed as a whole, for example without a daemon."""
    actions = {step.action for step in command.steps}
    if actions & {"doctor", "what-if"} or (command.has("test") and actions & {"detail", "cluster"}):
        return EXIT_TEST_ERROR
    return EXIT_WAIT_ERROR if actions and actions <= {"wait", "wait-clean"} else 1
