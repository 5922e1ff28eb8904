"""Validation of a parsed command line, following mdadm 4.6 (mdadm.c, Create.c and Manage.c)."""

from collections.abc import Sequence
from typing import Final

from mdcluster.tools.cli import failover, values
from mdcluster.tools.cli.command import (
    DEVICE_KEYWORDS,
    MEMBER_ACTIONS,
    MISC_ACTIONS,
    OPTIONAL_ARRAY_ACTIONS,
    Command,
    Step,
)
from mdcluster.tools.cli.options import CliMode, OptionSupport
from mdcluster.tools.cli.table import OPTIONS
from mdcluster.tools.cli.values import UsageError

REFUSED_EXIT: Final = 1

_DEVICE_ACTIONS: Final = ("examine", "examine-bitmap", "examine-badblocks", "zero-superblock")
"""Misc-mode actions whose arguments are member devices."""
_READ_ONLY_ACTIONS: Final = {
    *("detail", "examine", "examine-bitmap", "examine-badblocks", "detail-platform", "query"),
    *("cluster", "mdstat", "why", "check-timing", "test-fencing", "events", "watch", "history"),
    *("wait", "wait-clean", "wait-ready", "udev-rules", "dump", "doctor", "report", "what-if"),
}
ARRAY_ACTIONS: Final = {
    *("detail", "stop", "run", "readonly", "readwrite", "rejoin"),
    *("action", "wait", "wait-clean", "release", "forget", "pause", "resume"),
    *("wait-ready", "exclusive", "shared", "activate", "deactivate", "serve", "resolve-fork"),
    *("failover", "failover-suspend", "failover-resume", "failover-stop", "failover-remove"),
    *(action for action in OPTIONAL_ARRAY_ACTIONS if action != "what-if"),
}
"""Misc-mode actions whose arguments are always arrays."""
_SCAN_ACTIONS: Final = ("detail", "examine", "stop", "wait", "wait-clean", "detail-platform")
_TOLERATED_OPTIONS: Final = ("test", "config", "metadata", "scan")
"""Options that mdadm accepts with any of its actions, and ignores where they do not apply."""
SETUP_ACTIONS: Final = ("setup", "add-node", "remove-node")
CACHE_OPTIONS: Final = ("protected-cache", "volatile-cache")
_ALL_ARRAYS_BY_DEFAULT: Final = ("pause", "resume")


def check(command: Command) -> None:
    """Normalize the command's array names. Raise UsageError if it is invalid or unsupported."""
    _check_supported(command)
    _check_option_conflicts(command)
    _check_fix(command)
    _check_node_scope(command)
    _check_caches(command)
    if command.array:
        command.array = values.array_name(command.array)
    _CHECK_BY_MODE[command.mode](command)


def _check_supported(command: Command) -> None:
    mode = command.mode
    actions = dict.fromkeys(step.action for step in command.steps)
    for name in (mode, *actions, *command.options):
        why = OPTIONS[name].refusal(mode) if name in OPTIONS else None
        if why:
            raise UsageError(f"--{name} is not supported for cluster arrays: {why}", REFUSED_EXIT)
    if command.options.get("update", "name") != "name":
        why_not = OPTIONS["update"].note
        raise UsageError(f"--update is not supported for cluster arrays: {why_not}", REFUSED_EXIT)


def _check_fix(command: Command) -> None:
    if not command.has("fix"):
        return
    if {step.action for step in command.steps} not in ({"doctor"}, {"setup"}, {"add-node"}):
        raise UsageError("--fix is only meaningful with --doctor, --setup or --add-node")
    if command.has("socket"):
        raise UsageError("--fix acts on the cluster of /etc/clusterips: leave out --socket")


def _check_caches(command: Command) -> None:
    for name in filter(command.has, CACHE_OPTIONS):
        if "" in command.options[name].split("\0"):
            raise UsageError(f"--{name} needs a device: --{name}=DEVICE")
    if both := set(command.paths_of("protected-cache")) & set(command.paths_of("volatile-cache")):
        raise UsageError(f"{min(both)} is given to both --protected-cache and --volatile-cache")
    if command.has("protected-cache") and command.mode is CliMode.GROW and not command.steps:
        raise UsageError("with --grow, --protected-cache is only meaningful with --add")


def _is_doctor_fix(command: Command) -> bool:
    return command.has("fix") and command.action == "doctor"


def _check_node_scope(command: Command) -> None:
    given = [name for name in ("local", "all-nodes") if command.has(name)]
    if len(given) > 1:
        raise UsageError("--local and --all-nodes contradict each other: give one of them")
    if not given or command.mode is CliMode.ASSEMBLE or _is_doctor_fix(command):
        return
    actions = {step.action for step in command.steps}
    actions |= {"stop", "run", "readonly", "readwrite"} & set(command.options)
    others = actions - {"stop", "run", "wait", "wait-clean"}
    if (
        command.mode not in (CliMode.MISC, CliMode.MANAGE)
        or others
        or not actions & {"stop", "run"}
    ):
        raise UsageError(f"--{given[0]} is only meaningful with --assemble, --run or --stop")


def _check_option_conflicts(command: Command) -> None:
    formats = [name for name in ("brief", "export", "json") if command.has(name)]
    if len(formats) > 1 and command.has("json"):
        raise UsageError(f"--{formats[0]} and --json contradict each other: give one of them")
    actions = {step.action for step in command.steps}
    for name in ("brief", "export"):
        if command.has(name) and OPTIONS[command.action].support is OptionSupport.MDCADM_ONLY:
            raise UsageError(f"--{name} is only meaningful with --detail or --examine")
    if command.has("dry-run") and not _is_change(command, actions):
        raise UsageError("--dry-run is only meaningful with a change")
    if command.has("accept-risk") and not _is_change(command, actions):
        raise UsageError("--accept-risk is only meaningful with a change")
    if command.has("json") and len(command.split_by_action()) > 1:
        raise UsageError("--json prints one document: give one action")
    if command.has("readonly") and command.has("readwrite"):
        raise UsageError("Cannot set both readonly and readwrite")
    if command.has("run") and command.has("stop"):
        raise UsageError("Cannot both Stop and Run an array")


def _is_change(command: Command, actions: set[str]) -> bool:
    if command.mode is CliMode.MISC:
        return not actions & _READ_ONLY_ACTIONS or _is_doctor_fix(command)
    return command.mode is not CliMode.MONITOR


def _check_misc(command: Command) -> None:
    action, device = command.steps[-1].action, command.steps[-1].device
    _check_misc_options(command, action)
    if action == "report" and not device:
        raise UsageError("--report needs the name of a new file, such as report.tar.gz")
    if action == "setup" and not device:
        raise UsageError("--setup needs the hosts, as in --setup alpha beta gamma")
    if action == "migrate-guest" and len(command.named_devices) != 2:
        raise UsageError("give one guest and one node: --migrate-guest GUEST NODE")
    _check_sync_options(command, action)
    _check_what_if(command, action)
    failover.check(command, action)
    if action in MISC_ACTIONS and not device:
        if action in ("examine", "adopt") and not command.has("scan"):
            raise UsageError(f"No devices to {action}")
        if action in _ALL_ARRAYS_BY_DEFAULT:
            return
        if not command.has("scan") or action not in _SCAN_ACTIONS:
            raise UsageError("No devices given.")
    if action == "split":
        _check_split(command)
    if action == "resolve-fork" and (len(command.steps) > 1 or not command.options.get("keep")):
        raise UsageError("give one array and the half to keep: --resolve-fork ARRAY --keep=MEMBER")
    if action in ("adopt", "import-clone"):
        _check_adoption(command, action)
    command.steps = tuple(
        Step(step.action, values.array_name(step.device), step.device)
        if step.device and step.action in ARRAY_ACTIONS and not _names_guest(step)
        else step
        for step in command.steps
    )


def _names_guest(step: Step) -> bool:
    return step.action in failover.GUEST_ACTIONS and bool(failover.qualified_guest(step.device))


def _check_sync_options(command: Command, action: str) -> None:
    if action == "sync-speed":
        values.speed_kib(command.options[action])
    if action == "sync-budget":
        values.sync_budget(command.options)
    if action == "action" and command.options[action] != "repair":
        for name in filter(command.has, ("trust", "listed-only")):
            raise UsageError(f"--{name} is only meaningful with --action=repair")
    if command.has("trust") and (len(command.steps) > 1 or not command.options["trust"]):
        raise UsageError("give one array and one member: --action=repair --trust=MEMBER ARRAY")


def _check_what_if(command: Command, action: str) -> None:
    if action == "what-if" and len(command.steps) > 1:
        raise UsageError(
            "--what-if takes one node, site or array, since it forecasts single losses"
        )


def _check_adoption(command: Command, action: str) -> None:
    _refuse_duplicates(command.devices)
    if command.has("exclusive") and command.has("shared"):
        raise UsageError("--exclusive and --shared contradict each other: give one of them")
    if command.has("name"):
        values.check_new_name(command.options["name"])
    elif action == "import-clone":
        raise UsageError("the new array needs a name: --import-clone --name=NAME DEVICE...")


def _check_split(command: Command) -> None:
    if len(command.steps) > 2 or not command.has("name"):
        raise UsageError("--split takes an array and a name: --split ARRAY --name=SNAP [MEMBER]")
    values.check_new_name(values.array_name(command.options["name"]))


def _check_misc_options(command: Command, action: str) -> None:
    for name, actions in (
        ("test", ("detail", "cluster")),
        *((name, ("scheduled-check",)) for name in ("older-than", "duration")),
        ("config", ("check-timing", "test-fencing", "serve", "migrate-guest", "examine", "detail")),
        ("metadata", _DEVICE_ACTIONS),
        ("name", ("adopt", "import-clone", "split", "update-subarray", "setup")),
        ("protected-cache", ("adopt", "import-clone")),
        ("witness", ("setup",)),
        ("sites", ("setup",)),
        ("fence-agent", ("setup",)),
        ("short-timings", ("setup",)),
        ("yes", SETUP_ACTIONS),
        ("sparc2.2", ("examine",)),
        ("timeout", ("wait-ready", "activate")),
        ("migrate", ("activate",)),
        ("run-after-wait", ("activate",)),
        ("keep", ("resolve-fork",)),
        *((name, ("action",)) for name in ("trust", "listed-only")),
        *((name, ("sync-budget",)) for name in ("total-speed", "max-syncs", "same-disk")),
        *((name, ("failover",)) for name in failover.SETTING_OPTIONS),
        ("cold", ("failover-move", "drain")),
        ("owner-only", ("failover-move",)),
        ("pull-cables", ("test-storage",)),
        ("listen", ("serve",)),
        ("tls-creds", ("serve",)),
        ("kinds", ("events",)),
        ("scan", _SCAN_ACTIONS),
    ):
        if name in _TOLERATED_OPTIONS and OPTIONS[action].support is not OptionSupport.MDCADM_ONLY:
            continue
        if name == "yes" and _is_doctor_fix(command):
            continue
        if command.has(name) and action not in actions:
            fitting = " or ".join(f"--{one}" for one in actions)
            raise UsageError(f"--{name} is only meaningful with {fitting}")
    for name, check_value in (
        ("metadata", values.parse_metadata_version),
        ("duration", values.duration_s),
        ("action", values.parse_sync_action),
    ):
        # `--examine` accepts any `--metadata`, as it can run the real mdadm, except with `--json`.
        if command.has(name) and (action != "examine" or command.has("json")):
            check_value(command.options[name])


def _check_create(command: Command) -> None:
    given = command.options
    if "raid-devices" not in given:
        raise UsageError("no raid-devices specified.", 1)
    if "level" not in given:
        raise UsageError("a RAID level is needed to create an array.", 1)
    level = values.level(given["level"])
    disks = values.parse_count(given["raid-devices"], "raid devices", 1)
    spares = values.parse_count(given.get("spare-devices", "0"), "spare-devices", 0)
    _check_disk_count(disks, given)
    if level == 1 and "chunk" in given:
        raise UsageError("specifying chunk size is forbidden for this level", 1)
    if level == 1 and "layout" in given:
        raise UsageError("layout not meaningful for raid1 arrays.")
    if level == 10 and disks < 2:
        raise UsageError("at least 2 raid-devices needed for level 10", 1)
    _check_create_values(given)
    _check_create_devices(command, disks, spares)
    values.check_new_name(command.array)
    if "name" in given:
        values.check_new_name(values.without_host(given["name"]))


def _check_create_values(given: dict[str, str]) -> None:
    for name, check in (
        ("chunk", values.chunk_sectors),
        ("layout", values.raid10_layout),
        ("size", values.device_sectors),
        ("bitmap", values.bitmap),
        ("bitmap-chunk", values.bitmap_chunk_sectors),
        ("metadata", values.parse_metadata_version),
        ("uuid", values.uuid),
        ("data-offset", values.data_offset),
        ("consistency-policy", values.check_consistency_policy),
        ("nodes", values.parse_node_count),
    ):
        if name in given:
            check(given[name])
    if "nodes" in given and given.get("bitmap") != "clustered":
        raise UsageError("--nodes argument only compatible with --bitmap=clustered", 1)
    _check_bitmap(given)


def _check_create_devices(command: Command, disks: int, spares: int) -> None:
    devices = command.devices
    if len(devices) > disks + spares:
        raise UsageError(
            f"You have listed more devices ({len(devices)}) than are in the array"
            f"({disks + spares})!",
            1,
        )
    if len(devices) < disks + spares:
        raise UsageError(
            "You haven't given enough devices (real or missing) to create this array: "
            f"{len(devices)} of {disks + spares}",
            1,
        )
    if all(device == "missing" for device in devices[:disks]):
        raise UsageError("Subdevs can't be all missing", 1)
    if "missing" in devices[disks:]:
        raise UsageError("a spare cannot be 'missing': give fewer spare-devices", 1)
    _refuse_duplicates([device for device in devices if device != "missing"])


def _check_assemble(command: Command) -> None:
    given = command.options
    if given.get("bitmap", "internal") not in ("internal", "clustered"):
        raise UsageError("--assemble takes no bitmap file: bitmaps are on the members")
    for name, check in (("uuid", values.uuid), ("metadata", values.parse_metadata_version)):
        if name in given:
            check(given[name])
    if command.has("update"):
        if command.has("scan"):
            raise UsageError("--update=name renames one array: leave out --scan")
        values.check_new_name(values.without_host(given.get("name", command.array)))
    if command.has("no-degraded") and not command.has("scan"):
        raise UsageError("--no-degraded not meaningful without a --scan assembly.", 1)
    if command.has("no-degraded") and command.has("run"):
        raise UsageError("--no-degraded and --run contradict each other: give one of them")
    if command.has("scan"):
        command.steps = tuple(
            Step("array", values.array_name(step.device)) for step in command.steps
        )
        if ("uuid" in given or "name" in given) and command.steps:
            raise UsageError("--scan with --uuid or --name takes no device name")
        return
    _refuse_missing_or_repeated(command)


def _check_manage(command: Command) -> None:
    others = ("stop", "run", "readonly", "readwrite", *CACHE_OPTIONS)
    if not command.steps and not any(map(command.has, others)):
        raise UsageError(f"nothing to do with {command.array}: give --add, --remove or --fail")
    words = {word for keywords in DEVICE_KEYWORDS.values() for word in keywords} | {"missing"}
    for step in command.steps:
        if step.device in words and step.device not in DEVICE_KEYWORDS.get(step.action, ()):
            fit = " or ".join(
                f"--{a}" for a, known in DEVICE_KEYWORDS.items() if step.device in known
            )
            raise UsageError(
                f"'{step.device}' only meaningful with {fit}, not --{step.action}; for a file of "
                f"that name use ./{step.device}"
            )
    actions = [step.action for step in command.steps]
    for count, action in enumerate(actions):
        before = actions[:count]
        if action == "with" and before.count("with") >= before.count("replace"):
            device = command.steps[count].device
            raise UsageError(
                f"--with {device}: give at most one spare device for each device of --replace"
            )
    for action in MEMBER_ACTIONS:
        _refuse_duplicates([step.device for step in command.steps if step.action == action])


def _check_grow(command: Command) -> None:
    """Validate `--grow` by the rules of mdadm's Grow_reshape (Grow.c)."""
    given = command.options
    if "level" in given and not {"size", "raid-devices", "bitmap", "bitmap-chunk"} & set(given):
        raise UsageError("changing the level would require moving data", REFUSED_EXIT)
    if "bitmap" in given or "bitmap-chunk" in given:
        _check_grow_bitmap(command)
        return
    if "size" in given and "raid-devices" in given:
        raise UsageError(
            "cannot change component size at the same time as other changes. "
            "Change size first, then check data is intact before making other changes.",
            1,
        )
    if "size" not in given and "raid-devices" not in given:
        raise UsageError("no changes to --grow: give --raid-devices or --size", 1)
    if "size" in given:
        values.device_sectors(given["size"])
        if command.steps:
            raise UsageError(f"--size takes no device, but {command.steps[0].device} is given", 1)
        return
    _check_disk_count(values.parse_count(given["raid-devices"], "raid devices", 1), given)
    _refuse_missing_or_repeated(command)


def _check_grow_bitmap(command: Command) -> None:
    if command.steps or {"size", "raid-devices"} & set(command.options):
        raise UsageError(
            "--bitmap changes cannot be used with other geometry changes in --grow mode", 1
        )
    _check_bitmap(command.options)


def _check_bitmap(given: dict[str, str]) -> None:
    if values.bitmap_kind(given) == "none" and "bitmap-chunk" in given:
        raise UsageError("--bitmap=none and --bitmap-chunk contradict each other: give one of them")
    if "bitmap-chunk" in given:
        values.bitmap_chunk_sectors(given["bitmap-chunk"])


def _check_disk_count(disks: int, given: dict[str, str]) -> None:
    if disks == 1 and "force" not in given:
        raise UsageError(
            "'1' is an unusual number of drives for an array, so it is probably a mistake. "
            "If you really mean it you will need to specify --force."
        )


def _refuse_missing_or_repeated(command: Command) -> None:
    if "missing" in command.devices:
        raise UsageError("'missing' only meaningful with --create and --re-add")
    _refuse_duplicates(command.devices)


def _refuse_duplicates(devices: Sequence[str]) -> None:
    seen = set()
    for device in devices:
        if device in seen:
            raise UsageError(f"device {device} is given twice")
        seen.add(device)


def _check_monitor(command: Command) -> None:
    given = command.options
    if not command.steps and not command.has("scan"):
        raise UsageError("Cannot monitor: need --scan or at least one device", 1)
    if command.has("pid-file") and not command.has("daemonise"):
        raise UsageError("Cannot write a pid file when not in daemon mode", 1)
    if "delay" in given:
        values.parse_count(given["delay"], "seconds", 1, digits_max=6)
    for name in ("mail", "program"):
        if not given.get(name, "x").strip() or not given.get(name, "x").isprintable():
            raise UsageError(f"--{name} needs a printable value")
    command.steps = tuple(Step("array", values.array_name(step.device)) for step in command.steps)
    if (
        "increment" in given
        and values.parse_count(given["increment"], "percent for --increment", 1) > 99
    ):
        raise UsageError("please specify positive integer between 1 and 99 as rebuild increments.")


_CHECK_BY_MODE: Final = {
    CliMode.CREATE: _check_create,
    CliMode.ASSEMBLE: _check_assemble,
    CliMode.MANAGE: _check_manage,
    CliMode.GROW: _check_grow,
    CliMode.MISC: _check_misc,
    CliMode.MONITOR: _check_monitor,
}
"""The validator of each mode. Modes that cluster arrays never support have none."""
