"""The texts of `mdcadm --help` and `--version`."""

from textwrap import TextWrapper
from typing import Final
lazy from importlib.metadata import PackageNotFoundError, version

from mdcluster.tools.cli.options import CliMode, Option, OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTION_GROUPS, OPTIONS, option_by_letter
from mdcluster.tools.cli.verb_help import VERB_HELP, description, options_of
from mdcluster.tools.output import PROGRAM_NAME

_OVERVIEW: Final = """\
mdcadm manages md arrays that the hosts of a cluster share. It takes mdadm's
options. Run it on any node; a change to an array takes effect on all of them.

Common commands (ARRAY is /dev/md/NAME):
{common}
Other commands:
{others}
Example:
  mdcadm --create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc

Each command has its own help, with examples: mdcadm --create --help.
Add --dry-run to preview a change, or --json for scripts.
Exit codes: 0 done, 1 failed, 2 usage error.
All options are in mdcadm --help-options and man mdcadm.
"""
_COMMON_VERBS: Final = {
    "setup": "{} HOST...",
    "create": "{} ARRAY ...",
    "failover": "{} ARRAY ...",
    "cluster": "{}",
    "detail": "{} ARRAY",
    "watch": "{}",
    "why": "{}",
    "what-if": "{}",
    "doctor": "{}",
    "fail": "ARRAY {} DEVICE",
    "remove": "ARRAY {} DEVICE",
    "add": "ARRAY {} DEVICE",
    "drain": "{} NODE",
}
"""The verbs that the overview explains, each with the words around it."""
_TOPIC_BY_GROUP: Final = {
    "Modes": "Arrays",
    "Changes": "Arrays",
    "Reports": "Status",
    "Cluster status": "Status",
    "Cluster administration": "Nodes",
    "Set-up": "Nodes",
}
"""The topic of a group's verbs, where that is not the group's title in the table of options."""
_TOPICS: Final = {
    "Arrays": "forget serve",
    "Exclusive arrays": "exclusive shared activate deactivate",
    "Members": "zero-superblock",
    "Checks and syncs": "action wait pause resume scheduled-check sync-speed sync-budget",
    "Snapshots": "split rejoin import-clone",
    "Plain md arrays": "adopt release",
    "Failover": "",
    "Status": "monitor",
    "Nodes": "",
    "Safety tests": "test-storage test-fencing fence-drill check-timing",
    "Emergencies": "fence-ack continue-without resolve-fork",
}
"""The topics in order, each with the verbs that it takes over from other groups."""
_IMPLIED_MODES: Final = ("manage", "misc")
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
        return _overview()
    verb, entry = OPTIONS[mode], VERB_HELP.get(mode)
    parts = [_fill(f"Usage: mdcadm {entry.usage}", 7)] if entry else []
    if verb.support is OptionSupport.REFUSED:
        parts.append(_fill(f"{description(verb)} {_PASS_THROUGH_TEXT}"))
    else:
        parts.append(_fill(description(verb)))
        in_mode = CliMode(mode) if verb.kind is OptionKind.MODE else None
        if lines := "".join(_option_line(option, in_mode) for option in options_of(mode)):
            parts.append(f"Options:\n{lines}")
    if entry and entry.exit_codes:
        parts.append(_fill(f"Exit codes: {entry.exit_codes}"))
    if entry:
        parts.append("Example:\n" + "".join(f"  mdcadm {words}\n" for words in entry.examples))
    return "\n".join(parts)


def _overview() -> str:
    common = (
        _fill(f"  {words.format(f'--{name}'):<22} {OPTIONS[name].help_text}", 25)
        for name, words in _COMMON_VERBS.items()
    )
    others = (
        _fill(f"  {topic:<17} {', '.join(verbs)}", 20) for topic, verbs in _other_verbs().items()
    )
    return _OVERVIEW.format(common="".join(common), others="".join(others))


def _other_verbs() -> dict[str, list[str]]:
    """Sort the less common verbs by topic. A new verb joins the topic of its group."""
    topics = {name: topic for topic, names in _TOPICS.items() for name in names.split()}
    wanted = VERB_HELP.keys() - {*_COMMON_VERBS, *_IMPLIED_MODES}
    verbs: dict[str, list[str]] = {topic: [] for topic in _TOPICS}
    for title, group in OPTION_GROUPS.items():
        for name in (one.name for one in group if one.name in wanted and one.is_usable):
            topic = topics.get(name) or _TOPIC_BY_GROUP.get(title, title)
            verbs.setdefault(topic, []).append(f"--{name}")
    return verbs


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
    try:
        own = f"v{version('mdcluster')}"
    except PackageNotFoundError:
        own = "not installed as a package"
    return f"{PROGRAM_NAME} - {own} (with the command line of mdadm - v4.2)\n"


def _option_line(option: Option, mode: CliMode | None) -> str:
    modes = option.modes if mode is None else (mode,)
    has_letter = any(option_by_letter(option.letter, one) is option for one in modes)
    short = f"-{option.letter}" if option.letter and has_letter else ""
    long = f"--{option.name}" + (f"={option.metavar}" if option.metavar else "")
    return _fill(f"  {long:<24} {short:<3} : {option.help_text}", 33)
