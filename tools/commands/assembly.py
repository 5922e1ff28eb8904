"""`mdcadm --assemble`, `--run` and `--stop`, and the selection of arrays through mdadm.conf.

As in mdadm, a `--config` file restricts the selection, unless the command line names an array that
the file omits. The default mdadm.conf is not binding: it need not list the cluster's arrays, and
its DEVICE lines may deliberately hide their members from mdadm.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from glob import iglob
from itertools import islice

from mdcluster.control.arrays import ArrayList, ArraySummary
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.verbs import AssembleArgs, NoArgs, RenameArgs, Scope, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.host import mdadmconf
from mdcluster.host.mdadmconf import ArrayLine
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.cli.options import CliMode
from mdcluster.tools.commands.changes import ChangeRunner, new_proposal_id, started_text
from mdcluster.tools.output import Output, array_path
lazy from mdcluster.metadata.scan import MAX_DEVICES, read_member


def assemble(runner: ChangeRunner) -> None:
    runner.check_home_cluster()
    if runner.command.has("update"):
        _rename_and_start(runner)
        return
    if not runner.command.has("scan"):
        _check_name_matches_device(runner)
    selector = AssemblySelector(runner.command, runner.client, runner.output)
    for name in selector.arrays_to_start():
        with runner.reporting_refusals(array=name):
            _start(runner, *selector.resolve_array(name))


def start_degraded(runner: ChangeRunner, step: Step) -> None:
    _start(runner, step.device, (), run=True)


def _rename_and_start(runner: ChangeRunner) -> None:
    """Carry out `--update=name`. As in mdadm, the device's name is the default for `--name`."""
    command, given = runner.command, runner.command.options
    wanted = given.get("name", command.array)
    name = values.without_host(wanted)
    with runner.reporting_refusals(array=command.array):
        old = queries.detail(runner.client, _array_to_rename(command))
        set_name = values.superblock_name(wanted, given.get("homehost"), name)
        reply = runner.send(Verb.RENAME, RenameArgs(new_proposal_id(), old.uuid, name, set_name))
        change = f"{array_path(old.name)} to {array_path(name)}"
        runner.report_done(Verb.RENAME, reply, f"renamed {change}", f"rename {change}", array=name)
        scope = Scope.NODE if old.exclusive else None
        _start(runner, old.name if runner.dry_run else name, command.daemon_paths, scope=scope)


def _array_to_rename(command: Command) -> str:
    """Return the UUID that `--uuid` and the listed devices agree on, or else the device's name."""
    found = {values.uuid(command.options["uuid"])} if command.has("uuid") else set()
    for path in command.daemon_paths:
        if (superblock := read_member(path, with_rings=False).superblock) is None:
            raise _assemble_refusal(f"{path} has no md superblock that can be read")
        found.add(str(superblock.set_uuid))
    if len(found) > 1:
        raise _assemble_refusal("the devices and --uuid name several arrays; rename one at a time")
    return found.pop() if found else command.array


def _start(
    runner: ChangeRunner,
    array: str,
    devices: tuple[str, ...],
    run: bool = False,
    scope: Scope | None = None,
) -> None:
    command = runner.command
    args = AssembleArgs(
        new_proposal_id(),
        array,
        devices,
        values.uuid(command.options["uuid"]) if command.has("uuid") else None,
        command.has("force"),
        run or command.has("run"),
        command.has("readonly") and command.mode is CliMode.ASSEMBLE,
        scope=scope or scope_of(command),
        run_after_wait=command.has("run-after-wait"),
    )
    reply = runner.send(Verb.ASSEMBLE, args)
    text = f"{array_path(array)} started" if runner.dry_run else started_text(array, reply)
    runner.report_done(Verb.ASSEMBLE, reply, text, array=array)


def stop(runner: ChangeRunner, step: Step) -> None:
    target = array_path(step.device)
    if runner.command.has("local"):
        target += " on this node"
    reply = runner.send_step(step, scope=scope_of(runner.command))
    runner.report_step(step, reply, f"stopped {target}", f"stop {target}")


def _check_name_matches_device(runner: ChangeRunner) -> None:
    wanted, device = runner.command.options.get("name"), runner.command.array
    if wanted in (None, device):
        return
    name = values.without_host(str(wanted))
    found = queries.detail(runner.client, name).name
    if found != device:
        raise values.UsageError(
            f"--name={wanted} is {array_path(found)} in this cluster, not {array_path(device)}", 1
        )


class AssemblySelector:
    def __init__(self, command: Command, client: Client, output: Output) -> None:
        self._command = command
        self._client = client
        self._output = output
        self._config_path = command.options.get("config")
        self._config_limits_selection = self._config_path not in (None, *mdadmconf.CONFIG_KEYWORDS)

    @cached_property
    def _array_list(self) -> ArrayList:
        return self._client.query(Verb.ARRAYS, NoArgs(), ArrayList)

    @property
    def _arrays(self) -> Sequence[ArraySummary]:
        return self._array_list.arrays

    @cached_property
    def _config_array_lines(self) -> list[ArrayLine]:
        return mdadmconf.read_arrays(self._config_path)

    def arrays_to_start(self) -> list[str]:
        """Return the arrays to start. A bare `--scan` selects all stopped, non-exclusive arrays."""
        command, given = self._command, self._command.options
        if not command.has("scan"):
            return [command.array]
        if command.steps:
            return list(command.devices)
        if "uuid" in given:
            return [values.uuid(given["uuid"])]
        if "name" in given:
            return [values.without_host(given["name"])]
        found, none = self._arrays, "No arrays found in the cluster"
        if self._config_limits_selection:
            found = [
                a for a in found if any(_line_matches(line, a) for line in self._config_array_lines)
            ]
            none = f"No arrays of the cluster found in config file {self._config_path}"
        if not found:
            raise values.UsageError(none, 1)
        found = [array for array in found if not array.exclusive]
        local = (scope_of(command) or self._array_list.default_scope) == Scope.NODE
        return [a.name for a in found if not a.active or (local and a.stopped_here)]

    def resolve_array(self, name: str) -> tuple[str, tuple[str, ...]]:
        """Return the array's name in the cluster and the allowed member paths (empty means any)."""
        command = self._command
        if command.array and command.steps:
            return name, command.daemon_paths
        if (command.array or command.steps) and not (command.has("uuid") or command.has("name")):
            return self._resolve_by_device(name)
        for array in self._arrays if self._config_limits_selection else ():
            if name in (array.name, array.uuid, values.without_host(array.set_name)):
                lines = (line for line in self._config_array_lines if _line_matches(line, array))
                return name, self._allowed_members(array, next(lines, None))
        return name, ()

    def _resolve_by_device(self, name: str) -> tuple[str, tuple[str, ...]]:
        device, file = array_path(name), self._config_path or "mdadm.conf"
        line = next((line for line in self._config_array_lines if line.matches_device(name)), None)
        if line is None:
            if self._config_limits_selection:
                self._output.info(
                    f"warning: {device} not identified in config file {file}; ignoring the file "
                    "and using the cluster's record of the array; add an ARRAY line"
                )
            return name, ()
        found = [array for array in self._arrays if _line_matches(line, array)]
        if len(found) != 1:
            raise _assemble_refusal(
                f"the ARRAY line for {device} in {file} matches {len(found) or 'no'} arrays of the "
                "cluster; compare it with mdcadm --examine --scan"
            )
        array = found[0]
        if array.name != name:
            text = f"{line.device} in {file} is {array_path(array.name)} in the cluster"
            if any(other.name == name for other in self._arrays):
                raise _assemble_refusal(
                    f"{text}, and {device} is another array; correct the ARRAY line"
                )
            self._output.error(f"{text}; use that name from here on")
        return array.name, self._allowed_members(array, line)

    def _allowed_members(self, array: ArraySummary, line: ArrayLine | None) -> tuple[str, ...]:
        limits = [line.devices] if line and line.devices else []
        words = (
            mdadmconf.device_patterns(self._config_path) if self._config_limits_selection else []
        )
        if words and "partitions" not in words:
            limits.append(tuple(words))
        if not limits:
            return ()
        paths = set.intersection(*(_members_matching(patterns, array) for patterns in limits))
        if not paths:
            raise _assemble_refusal(
                f"no member of {array_path(array.name)} is among the devices that "
                f"{self._config_path or 'mdadm.conf'} allows; check DEVICE and devices="
            )
        return tuple(sorted(paths))


def scope_of(command: Command) -> Scope | None:
    if command.has("local"):
        return Scope.NODE
    return Scope.CLUSTER if command.has("all-nodes") else None


def _assemble_refusal(text: str) -> RefusedError:
    return RefusedError(Verb.ASSEMBLE, Refusal(Code.FAILED, text))


def _line_matches(line: ArrayLine, array: ArraySummary) -> bool:
    if not (line.uuid or line.name):
        if line.devices:
            return bool(_members_matching(line.devices, array))
        return line.matches_device(array.name)
    names = ("", array.name, values.without_host(array.set_name))
    with suppress(values.UsageError):
        uuid = values.uuid(line.uuid) if line.uuid else array.uuid
        return uuid == array.uuid and values.without_host(line.name) in names
    return False


def _members_matching(patterns: Iterable[str], array: ArraySummary) -> set[str]:
    found = set()
    for path in islice((path for pattern in patterns for path in iglob(pattern)), MAX_DEVICES):
        superblock = read_member(path, with_rings=False).superblock
        if superblock is not None and str(superblock.set_uuid) == array.uuid:
            found.add(os.path.realpath(path))
    return found
