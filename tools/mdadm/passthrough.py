"""Pass-through to the real mdadm, for commands on arrays and devices outside the cluster.

An array is local if md runs it on this host without mdcluster's metadata and the daemon knows no
array of that name. A command that writes is never passed on if a device may belong to a cluster,
meaning that the device has the guard bit, a cluster area or a nonce, or is unreadable.
"""

import os
import stat
from collections.abc import Iterable
from typing import Final
lazy import subprocess
lazy from glob import iglob

from mdcluster.errors import MdclusterError
from mdcluster.tools.cli import values
from mdcluster.tools.cli.checks import ARRAY_ACTIONS, REFUSED_EXIT
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.cli.options import CliMode, OptionSupport
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.output import Output
lazy from mdcluster.control.client import Client, socket_path
lazy from mdcluster.host.mdadmconf import ArrayLine, ConfError, read_arrays
lazy from mdcluster.members.discovery.device_scan import scan_device
lazy from mdcluster.metadata.errors import UnsupportedError
lazy from mdcluster.metadata.scan import read_member
lazy from mdcluster.tools import queries

MDADM_ENV: Final = "MDCADM_MDADM"
"""Environment variable that overrides the mdadm executable, for tests or if it is not in PATH."""
_LOOP_GUARD_ENV: Final = "MDCADM_HANDED_OVER"
SYS = "/sys"

_ALWAYS_MDADM_ACTIONS: Final = ("auto-detect", "detail-platform", "udev-rules", "dump")
"""Actions that are always passed to mdadm, because they cannot modify a cluster array."""
_READ_ONLY_ACTIONS: Final = {"detail", "wait", "wait-clean"}
_ARRAY_ACTIONS: Final = (
    *("detail", "wait", "wait-clean", "stop", "run", "readonly", "readwrite", "action"),
    *("kill-subarray", "update-subarray"),
)
_DEVICE_ACTIONS: Final = ("zero-superblock", "restore")


def pass_to_mdadm(command: Command, words: list[str], output: Output) -> int:
    """Replace this process with mdadm if the whole command is meant for mdadm.

    A misc-mode command can mix local and cluster devices. In that case, run mdadm on the local
    devices, remove them from `command`, and return mdadm's exit code. Return 0 if mdadm is not run.
    """
    if command.mode is CliMode.CREATE:
        _refuse_name_in_use(command.array)
        return 0
    if any(map(_is_mdcadm_option, (command.action, *command.options))):
        return 0
    if command.mode is CliMode.MISC and command.action not in _ALWAYS_MDADM_ACTIONS:
        theirs = _steps_for_mdadm(command)
        if not theirs:
            return 0
        if len(theirs) < len(command.steps):
            return _run_steps_with_mdadm(command, theirs, output)
    elif not is_for_mdadm(command):
        return 0
    output.out.flush()
    program, env = real_mdadm()
    try:
        os.execvpe(program, [program, *words], env)
    except OSError as error:
        raise _cannot_run_error(program, error) from None


def _run_steps_with_mdadm(command: Command, theirs: list[Step], output: Output) -> int:
    code = 0
    program, env = real_mdadm()
    for part in command.with_steps(theirs).split_by_action():
        output.out.flush()
        try:
            code |= subprocess.run([program, *part.to_argv()], env=env, check=False).returncode
        except OSError as error:
            raise _cannot_run_error(program, error) from None
    command.steps = tuple(step for step in command.steps if step not in theirs)
    return code


def real_mdadm() -> tuple[str, dict[str, str]]:
    """Return mdadm's path, and an environment marked so that mdcadm notices if it runs itself."""
    program = os.environ.get(MDADM_ENV) or "mdadm"
    if os.environ.get(_LOOP_GUARD_ENV):
        raise UsageError(f"{program} leads back to mdcadm; set {MDADM_ENV} to the real mdadm", 1)
    return program, {**os.environ, _LOOP_GUARD_ENV: "1"}


def _cannot_run_error(program: str, error: OSError) -> UsageError:
    return UsageError(
        f"this command is for mdadm, but {program} cannot be run: {error.strerror}", 1
    )


def _steps_for_mdadm(command: Command) -> list[Step]:
    arrays = {
        s.device: _local_array_name(s.device) for s in command.steps if s.action in _ARRAY_ACTIONS
    }
    known = _cluster_array_names(command) if any(arrays.values()) else None
    theirs = []
    for step in command.steps:
        if step.action in _DEVICE_ACTIONS:
            if step.device and not why_may_be_clustered(step.device):
                theirs.append(step)
        elif step.action in ("examine-bitmap", "examine-badblocks", "query"):
            if _has_unsupported_metadata(step.device):
                theirs.append(step)
        elif arrays.get(step.device) and not _names_cluster_array(step.device, known):
            if step.action not in _READ_ONLY_ACTIONS:
                _refuse_cluster_devices(_member_paths(arrays[step.device]))
            theirs.append(step)
    return theirs


def _has_unsupported_metadata(path: str) -> bool:
    if _is_cluster_array(_kernel_name(path)):
        return False  # Reading a cluster array could block while its writes are suspended.
    device = read_member(path, with_rings=False)
    return not device.superblock and any(isinstance(p, UnsupportedError) for p in device.problems)


def is_for_mdadm(command: Command) -> bool:
    """Return whether mdadm should run the command. Refuse a mix of local and cluster arrays."""
    if command.action in _ALWAYS_MDADM_ACTIONS:
        return True
    if command.mode is CliMode.INCREMENTAL:
        return _may_pass_incremental(command)
    if command.mode in (CliMode.ASSEMBLE, CliMode.BUILD):
        return _starts_local_array(command)
    if command.mode in (CliMode.MANAGE, CliMode.GROW):
        return _targets_local_arrays(command, (command.array,), _device_paths(command))
    return command.mode is CliMode.MONITOR and _targets_local_arrays(
        command, command.named_devices, ()
    )


def _is_mdcadm_option(name: str) -> bool:
    return name in OPTIONS and OPTIONS[name].support is OptionSupport.MDCADM_ONLY


def _targets_local_arrays(
    command: Command, arrays: tuple[str, ...], devices: tuple[str, ...]
) -> bool:
    found = {array: _local_array_name(array) for array in arrays}
    if not any(found.values()):
        return False
    known = _cluster_array_names(command)
    theirs = [array for array in found if found[array] and not _names_cluster_array(array, known)]
    if not theirs:
        return False
    if rest := [array for array in arrays if array not in theirs]:
        raise UsageError(
            f"{theirs[0]} is local to this host and {rest[0]} belongs to the cluster; use "
            "separate commands"
        )
    if command.mode is not CliMode.MONITOR:
        members = [path for array in theirs for path in _member_paths(found[array])]
        _refuse_cluster_devices((*members, *devices))
    return True


def _starts_local_array(command: Command) -> bool:
    if not command.array:
        return False  # A bare `--assemble --scan` starts cluster arrays, not local ones.
    devices = _device_paths(command)
    known = _cluster_array_names(command)
    if _names_cluster_array(command.array, known):
        return False
    if devices:
        if command.mode is CliMode.ASSEMBLE and all(why_may_be_clustered(path) for path in devices):
            return False  # The daemon will identify the array that these devices belong to.
        _refuse_cluster_devices(devices)
        return True
    if known is None or command.mode is CliMode.BUILD:
        return False
    uuid, name = command.options.get("uuid"), command.options.get("name")
    if uuid is None and name is None:
        return _is_local_in_config(command, known)
    return not any(word and _names_cluster_array(word, known) for word in (uuid, name))


def _is_local_in_config(command: Command, known: frozenset[str]) -> bool:
    """Return whether mdadm.conf describes `command.array` as an array outside the cluster."""
    try:
        lines = read_arrays(command.options.get("config"))
    except ConfError as error:
        raise UsageError(str(error), REFUSED_EXIT) from None
    line = next((line for line in lines if line.matches_device(command.array)), None)
    return line is not None and not _line_matches_cluster(line, known)


def _line_matches_cluster(line: ArrayLine, known: frozenset[str]) -> bool:
    if line.uuid or line.name:
        return _names_cluster_array(line.uuid or values.without_host(line.name), known)
    return any(why_may_be_clustered(path) for pattern in line.devices for path in iglob(pattern))


def _may_pass_incremental(command: Command) -> bool:
    """Return whether mdadm may run `--incremental`. For a cluster member the command must fail,
    so that udev's rules leave the device to the daemon."""
    if command.has("scan"):
        return not _cluster_kernel_arrays()  # mdadm's scan could start half-built cluster arrays.
    for word in command.devices:
        gone = command.has("fail") or command.has("remove")
        if gone and _is_used_by_cluster(os.path.basename(word)):
            return False
        if why_may_be_clustered(word) or _is_cluster_array(_kernel_name(word)):
            return False
    return True


def _is_used_by_cluster(device: str) -> bool:
    """Return whether a cluster array uses `device` (a kernel name), even if it was unplugged."""
    return any(device in _member_kernel_names(array) for array in _cluster_kernel_arrays())


def _local_array_name(word: str) -> str:
    """Return the kernel name of the local, non-cluster array that `word` names, or ""."""
    paths = (word,) if word.startswith("/") else (f"/dev/md/{word}", f"/dev/{word}")
    for path in paths:
        kernel = _kernel_name(path)
        if kernel and os.path.isdir(f"{SYS}/block/{kernel}/md"):
            return "" if _is_cluster_array(kernel) else kernel
    return ""


def _kernel_name(path: str) -> str:
    """Return a block device's kernel name, such as "md127", or "" for any other path."""
    try:
        status = os.stat(path)
        if not stat.S_ISBLK(status.st_mode):
            return ""
        number = f"{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}"
        return os.path.basename(os.readlink(f"{SYS}/dev/block/{number}"))
    except OSError:
        return ""


def _refuse_name_in_use(word: str) -> None:
    """Refuse to create an array with a local array's name, as writes would go to the wrong one.
    An array in state "clear" does not count: merely opening an md device node creates one."""
    kernel = _local_array_name(word)
    if kernel and _read_sysfs(kernel, "md/array_state") != "clear":
        raise UsageError(f"{word} is in use by the local array {kernel}", REFUSED_EXIT)


def _is_cluster_array(kernel: str) -> bool:
    return _read_sysfs(kernel, "md/metadata_version") == "external:mdcluster"


def _read_sysfs(kernel: str, name: str) -> str:
    try:
        with open(f"{SYS}/block/{kernel}/{name}") as file:
            return file.read(64).strip()
    except OSError:
        return ""


def _cluster_kernel_arrays() -> list[str]:
    return [name for name in _list_directory(f"{SYS}/block") if _is_cluster_array(name)]


def _member_paths(kernel: str) -> list[str]:
    return [f"/dev/{name}" for name in _member_kernel_names(kernel)]


def _member_kernel_names(kernel: str) -> list[str]:
    names = _list_directory(f"{SYS}/block/{kernel}/md")
    devices = (name.removeprefix("dev-") for name in names if name.startswith("dev-"))
    return [member for device in devices for member in _underlying_disks(device)]


def _underlying_disks(device: str) -> set[str]:
    """Return the disks below `device` if it is an error gate, and otherwise `{device}`."""
    if not _read_sysfs(device, "dm/name").startswith("mdcluster-gate-"):
        return {device}
    slaves = _list_directory(f"{SYS}/block/{device}/slaves")
    return {member for slave in slaves for member in _underlying_disks(slave)}


def _list_directory(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder))
    except OSError:
        return []


def expand_short_names(command: Command) -> None:
    """Rewrite a name like "md5" to "/dev/md/md5" if the cluster has array "md5" but not "5"."""

    def is_array(step: Step) -> bool:
        return command.mode is CliMode.MONITOR or step.action in ARRAY_ACTIONS

    words = (command.array, *(step.device for step in command.steps if is_array(step)))
    if command.mode is CliMode.CREATE or not any(map(values.is_short_md_name, words)):
        return
    known = _cluster_array_names(command) or frozenset()

    def expand(word: str) -> str:
        is_name = values.is_short_md_name(word) and word in known
        return f"/dev/md/{word}" if is_name and values.array_name(word) not in known else word

    command.array = expand(command.array)
    command.steps = tuple(
        Step(step.action, expand(step.device)) if is_array(step) else step for step in command.steps
    )


def _cluster_array_names(command: Command) -> frozenset[str] | None:
    """Return the names and UUIDs of the cluster's arrays, or None if the daemon is unreachable."""
    try:
        with Client(socket_path(command.options.get("socket"))) as client:
            arrays = queries.arrays(client)
    except MdclusterError:
        return None
    return frozenset(
        word
        for array in arrays
        for word in (array.name, array.uuid, values.without_host(array.set_name) or array.name)
    )


def _names_cluster_array(word: str, known: frozenset[str] | None) -> bool:
    """Return whether `word` names a cluster array. Raise UsageError if a local one matches too."""
    try:
        name = values.array_name(word)
    except UsageError:
        return False
    if known is None or name not in known:
        return False
    if os.path.basename(word) == _local_array_name(word):
        raise UsageError(
            f"{word} is a local array, and the cluster also has an array {name}; use "
            f"/dev/md/{name} for the cluster array, or mdadm for the local one",
            REFUSED_EXIT,
        )
    return True


def _device_paths(command: Command) -> tuple[str, ...]:
    return tuple(path for path in command.daemon_paths if path.startswith("/"))


def _refuse_cluster_devices(paths: Iterable[str]) -> None:
    for path in paths:
        if why := why_may_be_clustered(path):
            raise UsageError(
                f"{why}; refusing to pass a command that writes to mdadm", REFUSED_EXIT
            )


def why_may_be_clustered(path: str) -> str | None:
    """Return why the device may belong to a cluster, or None if it does not or is missing."""
    if not os.path.exists(path):
        return None
    seen = scan_device(path, probe=False)
    if seen.problem:
        return f"{seen.problem}; it may belong to the cluster"
    if seen.superblock is not None and seen.superblock.has_guard_bit:
        return f"{path} is a member of array {seen.superblock.set_name} of a cluster"
    if seen.superblock is None and seen.header is not None:
        return f"{path} has mdcluster metadata"
    if seen.witness_id:
        return f"{path} is the quorum disk of a cluster"
    if seen.nonce is not None:
        return f"{path} has been claimed by a cluster"
    return None
