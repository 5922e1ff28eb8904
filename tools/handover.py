"""What is not the cluster's goes to the real mdadm, with the words as they are.

An array is this host's own if md runs it here, without the cluster's metadata, and the daemon
knows no array of that name. Nothing that writes is handed over where a device could be the
cluster's: its superblock has the guard bit, or it has a cluster's area or nonce, or cannot be read.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from mdcluster.tools.cli import values
from mdcluster.tools.cli.checks import ON_ARRAYS
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.cli.options import Mode, Standing
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.output import Output

if TYPE_CHECKING:
    from mdcluster.tools.mdadmconf import ArrayLine

MDADM_ENV: Final = "MDCADM_MDADM"
"""Names the program in place of ``mdadm``; for tests, and where it is not in the path."""
_HANDED_ENV: Final = "MDCADM_HANDED_OVER"
SYS = "/sys"
REFUSED_EXIT: Final = 1

_ALWAYS: Final = ("auto-detect", "detail-platform", "udev-rules", "dump")
"""These write to no array, or to none of a kind that the cluster could have."""
_LOOKING: Final = {"detail", "wait", "wait-clean"}
_OF_ARRAYS: Final = (
    *("detail", "wait", "wait-clean", "stop", "run", "readonly", "readwrite", "action"),
    *("kill-subarray", "update-subarray"),
)
_OF_DEVICES: Final = ("zero-superblock", "restore")


def hand_over(command: Command, words: list[str], output: Output) -> int:
    """Become mdadm if the command is for it.

    Misc mode takes each device by itself: mdadm does those that are its own, which are then taken
    out of the command. Returns its exit code, 0 if there were none.
    """
    if command.mode is Mode.CREATE:
        _refuse_taken(command.array)
    if command.mode is Mode.CREATE or any(map(_own, (command.action, *command.given))):
        return 0
    if command.mode is Mode.MISC and command.action not in _ALWAYS:
        theirs = _theirs(command)
        if not theirs:
            return 0
        if len(theirs) < len(command.steps):
            return _share(command, theirs, output)
    elif not wanted(command):
        return 0
    output.out.flush()
    program, env = real_mdadm()
    try:
        os.execvpe(program, [program, *words], env)
    except OSError as error:
        raise _cannot_run(program, error) from None


def _share(command: Command, theirs: list[Step], output: Output) -> int:
    import subprocess  # noqa: PLC0415

    code = 0
    program, env = real_mdadm()
    for part in command.only(theirs).parts():
        output.out.flush()
        try:
            code |= subprocess.run([program, *part.words()], env=env, check=False).returncode
        except OSError as error:
            raise _cannot_run(program, error) from None
    command.steps = tuple(step for step in command.steps if step not in theirs)
    return code


def real_mdadm() -> tuple[str, dict[str, str]]:
    """The program and its environment."""
    program = os.environ.get(MDADM_ENV) or "mdadm"
    if os.environ.get(_HANDED_ENV):
        raise UsageError(f"{program} leads back to mdcadm; set {MDADM_ENV} to the real mdadm", 1)
    return program, {**os.environ, _HANDED_ENV: "1"}


def _cannot_run(program: str, error: OSError) -> UsageError:
    return UsageError(
        f"this command is for mdadm, but {program} cannot be run: {error.strerror}", 1
    )


def _theirs(command: Command) -> list[Step]:
    """What misc mode is to do with this host's own arrays, and with devices of no cluster."""
    arrays = {s.device: _runs_here(s.device) for s in command.steps if s.action in _OF_ARRAYS}
    known = _known_arrays(command) if any(arrays.values()) else None
    theirs = []
    for step in command.steps:
        if step.action in _OF_DEVICES:
            if step.device and not could_be_ours(step.device):
                theirs.append(step)
        elif step.action in ("examine-bitmap", "examine-badblocks", "query"):
            if _has_other_metadata(step.device):
                theirs.append(step)
        elif arrays.get(step.device) and not _among(step.device, known):
            if step.action not in _LOOKING:
                _refuse_members(_members(arrays[step.device]))
            theirs.append(step)
    return theirs


def _has_other_metadata(path: str) -> bool:
    """Whether it has an md superblock of a version that only mdadm reads."""
    from mdcluster.metadata.errors import UnsupportedError  # noqa: PLC0415
    from mdcluster.metadata.scan import read_member  # noqa: PLC0415

    if _is_clusters(_kernel_name(path)):
        return False  # reading it could wait for suspended writes
    member = read_member(path, with_rings=False)
    return not member.superblock and any(isinstance(p, UnsupportedError) for p in member.problems)


def wanted(command: Command) -> bool:
    """Whether it is for the real mdadm as a whole. UsageError: for neither, or for both at once."""
    if command.action in _ALWAYS:
        return True
    if command.mode is Mode.INCREMENTAL:
        return _incremental(command)
    if command.mode in (Mode.ASSEMBLE, Mode.BUILD):
        return _starts(command)
    if command.mode in (Mode.MANAGE, Mode.GROW):
        return _hosts_array(command, (command.array,), _paths(command))
    return command.mode is Mode.MONITOR and _hosts_array(command, command.names, ())


def _own(name: str) -> bool:
    return name in OPTIONS and OPTIONS[name].standing is Standing.OWN


def _hosts_array(command: Command, arrays: tuple[str, ...], devices: tuple[str, ...]) -> bool:
    found = {array: _runs_here(array) for array in arrays}
    if not any(found.values()):
        return False
    known = _known_arrays(command)
    theirs = [array for array, kernel in found.items() if kernel and not _among(array, known)]
    if not theirs:
        return False
    if rest := [array for array in arrays if array not in theirs]:
        raise UsageError(
            f"{theirs[0]} is local to this host and {rest[0]} belongs to the cluster; use "
            "separate commands"
        )
    if command.mode is not Mode.MONITOR:
        members = [path for array in theirs for path in _members(found[array])]
        _refuse_members((*members, *devices))
    return True


def _starts(command: Command) -> bool:
    """--assemble and --build: by the members named, or by what is said of the array."""
    if not command.array:
        return False  # --assemble --scan: the cluster's arrays
    devices = _paths(command)
    known = _known_arrays(command)
    if _among(command.array, known):
        return False
    if devices:
        if command.mode is Mode.ASSEMBLE and all(could_be_ours(path) for path in devices):
            return False  # the daemon says which array they are of
        _refuse_members(devices)
        return True
    if known is None or command.mode is Mode.BUILD:
        return False
    uuid, name = command.given.get("uuid"), command.given.get("name")
    if uuid is None and name is None:
        return _configured(command, known)
    return not any(word and _among(word, known) for word in (uuid, name))


def _configured(command: Command, known: frozenset[str]) -> bool:
    """Whether mdadm's configuration file names the array, and means none of the cluster."""
    from mdcluster.tools.mdadmconf import ConfError, read_arrays  # noqa: PLC0415

    try:
        lines = read_arrays(command.given.get("config"))
    except ConfError as error:
        raise UsageError(str(error), REFUSED_EXIT) from None
    line = next((line for line in lines if line.is_for(command.array)), None)
    return line is not None and not _names_one_of(line, known)


def _names_one_of(line: ArrayLine, known: frozenset[str]) -> bool:
    from glob import iglob  # noqa: PLC0415

    if line.uuid or line.name:
        return _among(line.uuid or values.without_host(line.name), known)
    return any(could_be_ours(path) for pattern in line.devices for path in iglob(pattern))


def _incremental(command: Command) -> bool:
    """Never for what could be the cluster's: the daemon finds its members by itself.

    udev's rules take the failure that follows as "not for md", and do no more with the device.
    """
    if command.has("scan"):
        return not _clusters_arrays()  # it would start those that the daemon is setting up
    for word in command.devices:
        gone = command.has("fail") or command.has("remove")
        if gone and _is_attached(os.path.basename(word)):
            return False
        if could_be_ours(word) or _is_clusters(_kernel_name(word)):
            return False
    return True


def _is_attached(device: str) -> bool:
    """Whether the device of this kernel's name is in an array of the cluster, gone or not."""
    return any(device in _attached(array) for array in _clusters_arrays())


# --- arrays on this host ---------------------------------------------------------------------


def _runs_here(word: str) -> str:
    """The kernel's name of the array that md runs here under this name, not the cluster's."""
    paths = (word,) if word.startswith("/") else (f"/dev/md/{word}", f"/dev/{word}")
    for path in paths:
        kernel = _kernel_name(path)
        if kernel and os.path.isdir(f"{SYS}/block/{kernel}/md"):
            return "" if _is_clusters(kernel) else kernel
    return ""


def _kernel_name(path: str) -> str:
    """Of a block device; '' if it is none."""
    import stat  # noqa: PLC0415

    try:
        status = os.stat(path)
        if not stat.S_ISBLK(status.st_mode):
            return ""
        number = f"{os.major(status.st_rdev)}:{os.minor(status.st_rdev)}"
        return os.path.basename(os.readlink(f"{SYS}/dev/block/{number}"))
    except OSError:
        return ""


def _refuse_taken(word: str) -> None:
    """Who makes an array goes on with its device: that must not be another one. (One that is
    clear is none: an open(2) of its path has made it.)"""
    kernel = _runs_here(word)
    if kernel and _attribute(kernel, "array_state") != "clear":
        raise UsageError(f"{word} is in use by the local array {kernel}", REFUSED_EXIT)


def _is_clusters(kernel: str) -> bool:
    """Whether md runs it for a daemon of ours."""
    return _attribute(kernel, "metadata_version") == "external:mdcluster"


def _attribute(kernel: str, name: str) -> str:
    """Of md's array; '' if it cannot be read."""
    try:
        with open(f"{SYS}/block/{kernel}/md/{name}") as file:
            return file.read(64).strip()
    except OSError:
        return ""


def _clusters_arrays() -> list[str]:
    return [name for name in _names(f"{SYS}/block") if _is_clusters(name)]


def _members(kernel: str) -> list[str]:
    return [f"/dev/{name}" for name in _attached(kernel)]


def _attached(kernel: str) -> list[str]:
    names = _names(f"{SYS}/block/{kernel}/md")
    devices = (name.removeprefix("dev-") for name in names if name.startswith("dev-"))
    return [member for device in devices for member in _past_gates(device)]


def _past_gates(device: str) -> set[str]:
    """The member under an error gate; any other device gives itself."""
    try:
        with open(f"{SYS}/block/{device}/dm/name") as file:
            is_gate = file.read(64).startswith("mdcluster-gate-")
    except OSError:
        is_gate = False
    if not is_gate:
        return {device}
    return {one for below in _names(f"{SYS}/block/{device}/slaves") for one in _past_gates(below)}


def _names(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder))
    except OSError:
        return []


# --- what the cluster has --------------------------------------------------------------------


def spell_out(command: Command) -> None:
    """`md5` is array 5, as the kernel has it; where there is none, it may be `/dev/md/md5`."""

    def is_array(step: Step) -> bool:
        return command.mode is Mode.MONITOR or step.action in ON_ARRAYS

    words = (command.array, *(step.device for step in command.steps if is_array(step)))
    if command.mode is Mode.CREATE or not any(map(values.is_short, words)):
        return
    known = _known_arrays(command) or frozenset()

    def whole(word: str) -> str:
        so_called = values.is_short(word) and word in known and values.array_name(word) not in known
        return f"/dev/md/{word}" if so_called else word

    command.array = whole(command.array)
    command.steps = tuple(
        Step(step.action, whole(step.device)) if is_array(step) else step for step in command.steps
    )


def _known_arrays(command: Command) -> frozenset[str] | None:
    """Names and UUIDs of the daemon's arrays; None if it cannot be asked."""
    from mdcluster.control.arrays import ArrayList  # noqa: PLC0415
    from mdcluster.control.client import Client, socket_path  # noqa: PLC0415
    from mdcluster.control.verbs import NoArgs, Verb  # noqa: PLC0415
    from mdcluster.errors import MdclusterError  # noqa: PLC0415

    try:
        with Client(socket_path(command.given.get("socket"))) as client:
            arrays = client.ask(Verb.ARRAYS, NoArgs(), ArrayList).arrays
    except MdclusterError:
        return None
    return frozenset(
        word
        for array in arrays
        for word in (array.name, array.uuid, values.without_host(array.set_name) or array.name)
    )


def _among(word: str, known: frozenset[str] | None) -> bool:
    """UsageError if it may as well be the host's: `/dev/md0` where that is not the cluster's 0."""
    try:
        name = values.array_name(word)
    except UsageError:
        return False
    if known is None or name not in known:
        return False
    if os.path.basename(word) == _runs_here(word):
        raise UsageError(
            f"{word} is a local array, and the cluster also has an array {name}; use "
            f"/dev/md/{name} for the cluster array, or mdadm for the local one",
            REFUSED_EXIT,
        )
    return True


def _paths(command: Command) -> tuple[str, ...]:
    return tuple(place for place in command.places if place.startswith("/"))


def _refuse_members(paths: Iterable[str]) -> None:
    for path in paths:
        if why := could_be_ours(path):
            raise UsageError(
                f"{why}; refusing to pass a command that writes to mdadm", REFUSED_EXIT
            )


def could_be_ours(path: str) -> str:
    """Why a device may belong to a cluster; '' if it does not, or is not there."""
    from mdcluster.members.look import look  # noqa: PLC0415

    if not os.path.exists(path):
        return ""
    seen = look(path, probe=False)
    if seen.problem:
        return f"{seen.problem}; it may belong to the cluster"
    if seen.superblock is not None and seen.superblock.guarded:
        return f"{path} is a member of array {seen.superblock.set_name} of a cluster"
    if seen.superblock is None and seen.header is not None:
        return f"{path} has mdcluster metadata"
    if seen.witness:
        return f"{path} is the quorum disk of a cluster"
    if seen.nonce is not None:
        return f"{path} has been claimed by a cluster"
    return ""
