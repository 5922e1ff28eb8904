"""The texts of `mdcadm --help` and `--version`."""

from textwrap import TextWrapper
from typing import Final

from mdcluster.tools.cli.options import Mode, Option, OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTION_GROUPS, OPTIONS, option_by_letter
from mdcluster.tools.cli.verb_help import VERB_HELP, description, options_of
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
  mdcadm --release ARRAY        convert it back; --import-clone: SAN snapshots
  mdcadm --shared|--forget|--resolve-fork|--wait-ready|--serve ARRAY
  mdcadm --failover ARRAY --mount=DIR --unit=UNIT|--failover-move ARRAY NODE
  mdcadm --failover-suspend|--failover-resume|--failover-stop|--failover-remove
Manage disks:
  mdcadm ARRAY --fail|--remove|--add|--re-add|--replace DEVICE...
  mdcadm --grow ARRAY --raid-devices=N|--size=SIZE
  mdcadm --action=check|--pause|--resume|--wait ARRAY
  mdcadm --sync-speed=SIZE|--sync-budget|--scheduled-check
  mdcadm --split ARRAY --name=SNAP|--rejoin SNAP      a snapshot for backups
Show status:
  mdcadm --doctor               check all nodes; --report FILE for support
  mdcadm --detail ARRAY|--mdstat|--examine DEVICE    one array; all; a member
  mdcadm --cluster              nodes, quorum and the writer (elected leader)
  mdcadm --why                  what is blocked, and how to unblock it
  mdcadm --watch|--history|--events|--monitor
Manage nodes:
  mdcadm --setup HOST...|--add-node HOST|--remove-node NODE    over ssh
  mdcadm --reload|--shutdown    reload the configuration; stop all daemons
  mdcadm --check-timing|--test-fencing|--fence-drill NODE|--test-storage LUN...
  mdcadm --continue-without NODE    two nodes, no witness: go on alone
  mdcadm --transfer|--admit|--drain|--undrain NODE    writer; vote; maintenance
  mdcadm --init-quorum-disk DEV format the witness of a two-node cluster
  mdcadm --fence-ack NODE       declare NODE fenced; data may be corrupted
                                if it can still write

Add --dry-run to preview a change, or --json for scripts.
Exit codes: 0 done, 1 failed, 2 usage error.
More: mdcadm --create --help (or any other verb), --help-options, mdcadm(8).
Example:
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc
"""
_PASS_THROUGH_TEXT: Final = "For other arrays the command is passed to mdadm unchanged."
_WIDTH: Final = 79
CONFIG_TEXT: Final = """\
--check-timing reads mdcluster.toml (mdcluster.toml(5)). Arrays and members need no configuration
file: the cluster knows them, and finds its members by their superblocks. With --assemble,
--examine --scan and --monitor, --config names an mdadm.conf(5) or a directory of *.conf files.
"""


def help_text(mode: str | None) -> str:
    """Return the help for a mode or an action, or the overview for None."""
    if mode is None:
        return _OVERVIEW
    verb, entry = OPTIONS[mode], VERB_HELP.get(mode)
    parts = [_fill(f"Usage: mdcadm {entry.usage}", 7)] if entry else []
    if verb.support is OptionSupport.REFUSED:
        parts.append(_fill(f"{description(verb)} {_PASS_THROUGH_TEXT}"))
    else:
        parts.append(_fill(description(verb)))
        in_mode = Mode(mode) if verb.kind is OptionKind.MODE else None
        if lines := "".join(_option_line(option, in_mode) for option in options_of(mode)):
            parts.append(f"Options:\n{lines}")
    if entry and entry.exit_codes:
        parts.append(_fill(f"Exit codes: {entry.exit_codes}"))
    if entry:
        parts.append("Example:\n" + "".join(f"  mdcadm {words}\n" for words in entry.examples))
    return "\n".join(parts)


def _fill(text: str, indent: int = 0) -> str:
    wrapper = TextWrapper(_WIDTH, subsequent_indent=" " * indent, break_on_hyphens=False)
    return f"{wrapper.fill(text)}\n"


def options_text() -> str:
    return "\n".join(
        f"{title}:\n" + "".join(_option_line(option, None) for option in group if option.is_usable)
        for title, group in OPTION_GROUPS.items()
    )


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
    return _fill(f"  {long:<24} {short:<3} : {option.help_text}", 33)
