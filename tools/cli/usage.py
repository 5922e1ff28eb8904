"""The texts of ``mdcadm --help`` and ``--version``."""

from __future__ import annotations

from typing import Final

from mdcluster.tools.cli.options import Kind, Mode, Option
from mdcluster.tools.cli.table import OPTIONS, by_letter
from mdcluster.tools.output import NAME

_HEAD: Final = """\
mdcadm manages the arrays that the nodes of a cluster share, in mdadm's grammar.
Usage: mdcadm --create /dev/md/NAME options... devices...
       mdcadm --assemble /dev/md/NAME [devices...]
       mdcadm /dev/md/NAME --fail|--remove|--add|--re-add devices...
       mdcadm /dev/md/NAME --replace devices... [--with devices...]
       mdcadm --grow /dev/md/NAME --raid-devices=N [--add devices...] | --size=SIZE
       mdcadm --detail|--stop|--wait|--action=WORD /dev/md/NAME...
       mdcadm --adopt [--name=NAME] devices...
       mdcadm --release /dev/md/NAME
       mdcadm --examine devices...
       mdcadm --cluster|--mdstat|--check-timing|--reload
       mdcadm --why|--events [/dev/md/NAME...]
       mdcadm --monitor [--scan] [--mail=ADDRESS] [--program=PROGRAM] [/dev/md/NAME...]
       mdcadm --transfer|--fence-ack|--admit NODE

"""
_EXAMPLE: Final = """
Example:
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc
  mdcadm --wait /dev/md/data
  mdcadm /dev/md/data --fail /dev/sdb --remove /dev/sdb --add /dev/sdd
  mdcadm --detail --json /dev/md/data | jq '.arrays[0].sync'

Sizes are in KiB, or end in K, M, G, T. The daemon is asked through /run/mdcluster/control.sock,
or what MDCLUSTER_SOCKET or --socket says. Exit codes: 0 done, 1 failed, 2 not understood;
--detail --test: 0 fine, 1 degraded, 2 not usable, 4 error; --wait: 1 nothing to wait for.
"""
_MODES: Final = {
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
"""Usage and examples of each mode that takes more than its name."""
_HANDED: Final = """\
It is refused for arrays of the cluster: {why}.
For others the command is handed over to mdadm as it is, see mdadm --{mode} --help.
"""
CONFIG_TEXT: Final = """\
--check-timing reads mdcluster.toml (mdcluster.toml(5)). Arrays and members need no configuration
file: the cluster knows them, and finds its members by their superblocks. With --assemble,
--examine --scan and --monitor, --config names an mdadm.conf(5) or a directory of *.conf files.
"""


def help_text(mode: Mode | None) -> str:
    """All options that the cluster can honour, or usage, options and examples of one mode."""
    if mode not in _MODES:
        return _HEAD + "Options:\n" + _lines(None) + _EXAMPLE
    usage, example = _MODES[mode]
    option = OPTIONS[mode]
    text = f"Usage: mdcadm {usage}\n\n{option.text[0].upper()}{option.text[1:]}.\n"
    if why := option.refusal(mode):
        text += _HANDED.format(why=why, mode=mode)
    else:
        text += f"\nOptions of {mode} mode:\n{_lines(mode)}"
    return f"{text}\nExample:\n{example}"


def _lines(mode: Mode | None) -> str:
    return "".join(_line(option, mode) for option in OPTIONS.values() if _honoured(option, mode))


def _honoured(option: Option, mode: Mode | None) -> bool:
    """Whether the cluster honours it (in this mode, if there is one that it does not set)."""
    if mode is not None and (option.kind is Kind.MODE or option.forces not in (None, mode)):
        return False
    return any(not option.refusal(one) for one in option.modes if mode in (None, one))


def version_text() -> str:
    """As ``mdadm --version``, of the installed package."""
    from importlib.metadata import PackageNotFoundError, version  # noqa: PLC0415

    try:
        return f"{NAME} - v{version('mdcluster')}\n"
    except PackageNotFoundError:
        return f"{NAME} - not installed as a package\n"


def _line(option: Option, mode: Mode | None) -> str:
    modes = option.modes if mode is None else (mode,)
    has_letter = any(by_letter(option.letter, one) is option for one in modes)
    short = f"-{option.letter}" if option.letter and has_letter else ""
    long = f"--{option.name}" + (f"={option.value}" if option.value else "")
    return f"  {long:<24} {short:<3} : {option.text}\n"
