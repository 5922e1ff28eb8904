"""The texts of `mdcadm --help` and `--version`."""

from typing import Final

from mdcluster.tools.cli.options import Mode, Option, OptionKind
from mdcluster.tools.cli.table import OPTION_GROUPS, OPTIONS, option_by_letter
from mdcluster.tools.output import PROGRAM_NAME

_OVERVIEW: Final = """\
mdcadm manages md arrays shared by a cluster, with mdadm's syntax.
ARRAY is /dev/md/NAME. Changes take effect on every node.

Create, start and stop:
  mdcadm --create ARRAY --level=1|10 --raid-devices=N DEVICE...
  mdcadm --assemble|--stop ARRAY    add --local for this node only
  mdcadm --exclusive|--activate|--deactivate ARRAY    one node at a time
  mdcadm --adopt DEVICE...      convert a stopped mdadm array; with --force,
                                data is corrupted if another host still writes
  mdcadm --release ARRAY        convert it back
  mdcadm --shared|--forget|--resolve-fork|--wait-ready|--serve ARRAY
Manage disks:
  mdcadm ARRAY --fail|--remove|--add|--re-add|--replace DEVICE...
  mdcadm --grow ARRAY --raid-devices=N|--size=SIZE
  mdcadm --action=check|--pause|--resume|--wait ARRAY
  mdcadm --sync-speed=SIZE|--sync-budget|--scheduled-check
  mdcadm --split ARRAY --name=SNAP|--rejoin SNAP      a snapshot for backups
Show status:
  mdcadm --doctor               check all nodes; --report FILE for support
  mdcadm --detail ARRAY         an array; --mdstat for all of them
  mdcadm --examine DEVICE       a member's superblock
  mdcadm --cluster              nodes, quorum and the writer (elected leader)
  mdcadm --why                  what is blocked, and how to unblock it
  mdcadm --watch|--history|--events|--monitor
Manage nodes:
  mdcadm --setup HOST...|--add-node HOST|--remove-node NODE    over ssh
  mdcadm --reload|--shutdown    reload the configuration; stop all daemons
  mdcadm --check-timing|--test-fencing|--fence-drill NODE
  mdcadm --continue-without NODE    two nodes, no witness: go on alone
  mdcadm --transfer|--admit NODE    move the writer role; restore a vote
  mdcadm --init-quorum-disk DEV format the witness of a two-node cluster
  mdcadm --fence-ack NODE       declare NODE fenced; data may be corrupted
                                if it can still write

Add --dry-run to preview a change, or --json for scripts.
Exit codes: 0 done, 1 failed, 2 usage error.
More: mdcadm --create --help (or another mode), --help-options, mdcadm(8).

Example:
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc
"""
_USAGE_BY_MODE: Final = {
    Mode.CREATE: (
        "--create /dev/md/NAME --level=LEVEL --raid-devices=N [options] devices...",
        """\
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc
  mdcadm --create /dev/md/fast -l10 -n2 -x1 /dev/sdb /dev/sdc /dev/sdd
  mdcadm --create /dev/md/half -l1 -n2 /dev/sdb missing
""",
    ),
    Mode.ASSEMBLE: (
        "--assemble /dev/md/NAME [options] [devices...] | --assemble --scan",
        """\
  mdcadm --assemble /dev/md/data
  mdcadm --assemble --scan
""",
    ),
    Mode.MANAGE: (
        "[--manage] /dev/md/NAME --fail|--remove|--add|--re-add|--replace devices...",
        """\
  mdcadm /dev/md/data --fail /dev/sdb --remove /dev/sdb --add /dev/sdd
  mdcadm /dev/md/data --add /dev/sdd --replace /dev/sdb --with /dev/sdd
  mdcadm /dev/md/data --remove faulty
""",
    ),
    Mode.GROW: (
        "--grow /dev/md/NAME --raid-devices=N [--add devices...] | --size=SIZE",
        """\
  mdcadm --grow /dev/md/data --raid-devices=3 --add /dev/sdd
  mdcadm --grow /dev/md/data --size=max
""",
    ),
    Mode.MISC: (
        "ACTION [options] arrays or devices...",
        """\
  mdcadm --detail /dev/md/data
  mdcadm --detail --scan
  mdcadm --wait /dev/md/data
  mdcadm --examine /dev/sdb /dev/sdc
  mdcadm --stop --scan
""",
    ),
    Mode.MONITOR: (
        "--monitor --scan|arrays... [options]",
        """\
  mdcadm --monitor --scan --mail=root --daemonise
  mdcadm --monitor --scan --oneshot --test --program=/usr/local/sbin/alert
""",
    ),
    Mode.BUILD: (
        "--build device --level=LEVEL --raid-devices=N devices...",
        "  mdcadm --build /dev/md9 --level=1 --raid-devices=2 /dev/sdb /dev/sdc\n",
    ),
    Mode.INCREMENTAL: ("--incremental device", "  mdcadm --incremental /dev/sdb\n"),
}
_PASS_THROUGH_TEXT: Final = """\
This is not supported for cluster arrays: {why}.
For other arrays the command is passed to mdadm unchanged; see mdadm --{mode} --help.
"""
CONFIG_TEXT: Final = """\
--check-timing reads mdcluster.toml (mdcluster.toml(5)). Arrays and members need no configuration
file: the cluster knows them, and finds its members by their superblocks. With --assemble,
--examine --scan and --monitor, --config names an mdadm.conf(5) or a directory of *.conf files.
"""


def help_text(mode: Mode | None) -> str:
    if mode not in _USAGE_BY_MODE:
        return _OVERVIEW
    usage, example = _USAGE_BY_MODE[mode]
    option = OPTIONS[mode]
    text = f"Usage: mdcadm {usage}\n\n{option.help_text[0].upper()}{option.help_text[1:]}.\n"
    if why := option.refusal(mode):
        text += _PASS_THROUGH_TEXT.format(why=why, mode=mode)
    else:
        text += f"\nOptions of {mode} mode:\n{_option_lines(mode)}"
    return f"{text}\nExample:\n{example}"


def options_text() -> str:
    return "\n".join(
        f"{title}:\n"
        + "".join(_option_line(option, None) for option in group if _is_shown_in_help(option, None))
        for title, group in OPTION_GROUPS.items()
    )


def _option_lines(mode: Mode) -> str:
    return "".join(
        _option_line(option, mode) for option in OPTIONS.values() if _is_shown_in_help(option, mode)
    )


def _is_shown_in_help(option: Option, mode: Mode | None) -> bool:
    """Return whether the help for `mode` lists the option. None means the help for all modes."""
    if mode is not None and (
        option.kind is OptionKind.MODE or option.required_mode not in (None, mode)
    ):
        return False
    return any(not option.refusal(one) for one in option.modes if mode in (None, one))


def version_text() -> str:
    """Return the version line. It names an mdadm version too, because libblockdev parses that."""
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415

    try:
        own = f"v{version('mdcluster')}"
    except PackageNotFoundError:
        own = "not installed as a package"
    return f"{PROGRAM_NAME} - {own} (with the command line of mdadm - v4.2)\n"


def _option_line(option: Option, mode: Mode | None) -> str:
    modes = option.modes if mode is None else (mode,)
    has_letter = any(option_by_letter(option.letter, one) is option for one in modes)
    short = f"-{option.letter}" if option.letter and has_letter else ""
    long = f"--{option.name}" + (f"={option.metavar}" if option.metavar else "")
    return f"  {long:<24} {short:<3} : {option.help_text}\n"
