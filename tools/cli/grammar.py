"""The parser for mdadm's command-line grammar (mdadm 4.6, mdadm.c).

Words are read from left to right, as getopt_long does in its "return in order" mode. An option's
meaning may depend on the mode set before it, and in manage mode a device takes the action before
it. Unknown, ambiguous, misplaced or contradictory options are refused, with suggestions.
"""

from collections.abc import Sequence
from typing import Final

from mdcluster.tools.cli import failover
from mdcluster.tools.cli.checks import check
from mdcluster.tools.cli.command import (
    DEVICELESS_ACTIONS,
    NODE_ACTIONS,
    OPTIONAL_ARRAY_ACTIONS,
    Command,
    HelpRequest,
    Step,
)
from mdcluster.tools.cli.options import CliMode, Option, OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS, OPTIONS_BY_RELEASE, SYNONYMS, option_by_letter
from mdcluster.tools.cli.values import UsageError
lazy from mdcluster.tools.cli import suggestions

WORDS_MAX: Final = 4096

_HELP_OPTIONS: Final = ("help", "help-options", "help-config")
_SINGLE_ARRAY_MODES: Final = (
    CliMode.CREATE,
    CliMode.BUILD,
    CliMode.ASSEMBLE,
    CliMode.MANAGE,
    CliMode.GROW,
)
_REPEAT_ERRORS: Final = {
    "mount": "--mount given twice: {old} and {new}; to take all mounted volumes, give --mount=auto",
    "chunk": "chunk/rounding may only be specified once. Second value is {new}.",
    "size": "size may only be specified once. Second value is {new}.",
    "array-size": "array-size may only be specified once. Second value is {new}.",
    "data-offset": "data-offset may only be specified one. Second value is {new}.",
    "level": "raid level may only be set once. Second value is {new}.",
    "layout": "layout may only be sent once. Second value was {new}.",
    "raid-devices": "raid-devices set twice: {old} and {new}",
    "spare-devices": "spare-devices set twice: {old} and {new}",
    "uuid": "uuid cannot be set twice. Second value {new}.",
    "name": "name cannot be set twice. Second value {new}.",
    "super-minor": "super-minor cannot be set twice. Second value: {new}.",
    "bitmap": "bitmap cannot be set twice. Second value: {new}.",
    "metadata": "metadata information already given",
    "config": "configfile cannot be set twice. Second value is {new}.",
    "update": "Can only update one aspect of superblock, both {old} and {new} given.",
    "backup-file": "backup file already specified, rejecting {new}",
    "kill-subarray": "subarray can only be specified once",
    "update-subarray": "subarray can only be specified once",
}
"""mdadm's error messages for an option that is given twice with different values."""
_MISC_KINDS: Final = (
    OptionKind.ACTION,
    OptionKind.DEVICELESS,
    OptionKind.OPTIONAL_ARRAYS,
    OptionKind.NODE,
)
_LAST_VALUE_WINS: Final = (
    *("prefer", "homehost", "auto", "symlinks", "write-behind", "socket", "increment", "nodes"),
    *("home-cluster", "bitmap-chunk", "consistency-policy"),
)
_REPEATABLE: Final = (*failover.LIST_OPTIONS, "accept-risk", "protected-cache", "volatile-cache")
_FIRST_VALUE_WINS: Final = ("mail", "program", "delay", "pid-file")
_VERB_BY_COMMON_WORD: Final = {"status": "cluster", "list": "mdstat", "start": "assemble"}
_UNCOMBINABLE_ACTIONS: Final = (
    "examine",
    "adopt",
    "import-clone",
    "split",
    "setup",
    "test-storage",
    "failover",
    "failover-move",
    "migrate-guest",
)
_ADOPTION_MODES: Final = ("exclusive", "shared")
"""Actions that are options of `--adopt` too."""
_DROPPABLE_ACTIONS: Final = {"detail", "query", "wait", "wait-clean"}
"""Actions that are dropped if no device follows them. mdadm drops any such action, and Pacemaker's
Raid1 agent relies on that when it runs `--stop ARRAY --wait-clean -W`."""


def parse(words: Sequence[str]) -> Command | HelpRequest:
    command = parse_unchecked(words)
    if isinstance(command, Command):
        check(command)
    return command


def parse_unchecked(words: Sequence[str]) -> Command | HelpRequest:
    """Parse the arguments without validation, so the command may be unsupported or incomplete."""
    if len(words) > WORDS_MAX:
        raise UsageError(
            f"{len(words)} arguments on the command line, at most {WORDS_MAX} are allowed"
        )
    parser = _Parser(list(words))
    parser.run()
    for what in (*_HELP_OPTIONS, "version"):
        if what in parser.options:
            return HelpRequest(what, parser.mode, parser.verb)
    return parser.build_command()


class _Parser:
    def __init__(self, words: list[str]) -> None:
        self.words = words
        self.mode: CliMode | None = None
        self.action = ""  # the action option that applies to the next devices
        self.verb = ""  # the last action of misc or manage mode, which `--help` describes
        self.steps: list[Step] = []
        self.options: dict[str, str] = {}
        self.verbosity = 0
        self.pending_action = ""  # an action option, such as `--fail`, that still needs a device
        self.write_mostly: bool | None = None
        self.fence_ack_abbreviated = False
        self.overridden_options: set[str] = set()

    def run(self) -> None:
        while self.words and not any(name in self.options for name in _HELP_OPTIONS):
            word = self.words.pop(0)
            if word == "--":
                while self.words:
                    self._add_device(self.words.pop(0))
            elif word.startswith("--"):
                self._parse_long_option(word)
            elif word.startswith("-") and len(word) > 1:
                self._parse_short_options(word)
            else:
                self._add_device(word)

    def _parse_long_option(self, word: str) -> None:
        name, equals, value = word[2:].partition("=")
        option = _find_long_option(name)
        if option.needs_value and not equals:
            # In `--transfer --help`, the user asks for help and does not name a node.
            wants_help = option.kind in _MISC_KINDS and self.words[:1] in (["--help"], ["-h"])
            value = "" if wants_help else self._next_value(f"--{option.name}", option)
        elif equals and option.kind is OptionKind.OPTIONAL_ARRAYS:
            # `--what-if=NODE` means `--what-if NODE`, because `--drain=NODE` works too.
            self._apply_option(option, "", f"--{option.name}")
            self._add_device(value)
            return
        elif equals and not option.metavar:
            raise UsageError(f"--{option.name} takes no value, but '{value}' is given")
        self._apply_option(option, value, f"--{option.name}")
        self.fence_ack_abbreviated |= option.name == "fence-ack" and "fence-".startswith(name)

    def _parse_short_options(self, word: str) -> None:
        if word[1:] in OPTIONS or word[1:] in SYNONYMS:
            raise UsageError(f"{word} is not a group of short options; did you mean -{word}?")
        for at, letter in enumerate(word[1:], start=1):
            shown = f"-{letter}"
            option = option_by_letter(letter, self.mode)
            if option is None:
                close = suggestions.similar_options(word[1:])
                hint = f"; did you mean --{close[0]}?" if close else ""
                raise UsageError(f"unknown option {shown} in {word}{hint}")
            if option.needs_value:
                rest = word[at + 1 :]
                self._apply_option(option, rest or self._next_value(shown, option), shown)
                return
            self._apply_option(option, "", shown)

    def _next_value(self, shown: str, option: Option) -> str:
        if not self.words:
            raise UsageError(f"{shown} needs a value: {shown} {option.metavar}")
        return self.words.pop(0)

    def _apply_option(self, option: Option, value: str, shown: str) -> None:
        if shown in ("-c", "--config") and not self.mode and value.startswith(("-h", "--h")):
            self.options["help-config"] = ""  # mdadm's `-c --help` describes the config file.
            return
        if option.kind is not OptionKind.ANY:
            self._set_mode(option, value, shown)
        is_action = option.kind in (*_MISC_KINDS, OptionKind.MEMBER) and option.name != "with"
        if is_action and self.mode in (CliMode.MISC, CliMode.MANAGE) and self.verb != "adopt":
            self.verb = option.name
        if option.name in ("write-mostly", "readwrite") and self.mode is not CliMode.MISC:
            self.write_mostly = option.name == "write-mostly"
        if option.name in ("verbose", "quiet"):
            self.verbosity += 1 if option.name == "verbose" else -1
        elif option.kind in _MISC_KINDS and self.mode is CliMode.MISC:
            self._set_misc_action(option, value)
        elif option.kind is OptionKind.MEMBER and self.mode is not CliMode.INCREMENTAL:
            if option.name == "with" and self.action != "replace":
                raise UsageError("--with must follow --replace")
            self._check_action_has_device()
            self.action = self.pending_action = option.name
        elif option.kind is not OptionKind.MODE:
            self._record_option(option, value)

    def _set_mode(self, option: Option, value: str, shown: str) -> None:
        wanted = option.required_mode or (option.default_mode if self.mode is None else self.mode)
        if wanted is None:
            raise UsageError(f"{shown} does not set the mode, and so cannot be the first option.")
        if self.mode is None:
            self.mode = wanted
            if wanted is CliMode.MISC and self.steps:
                first = self.steps[0].device
                raise UsageError(suggestions.device_before_option(first, option, value, self.words))
        elif wanted is not self.mode:
            raise UsageError(
                f'{shown} would set mdcadm mode to "{wanted}", '
                f'but it is already set to "{self.mode}".'
            )
        if self.mode not in option.modes:
            modes = " and ".join(option.modes)
            raise UsageError(f"option {shown} not valid in {self.mode} mode, only in {modes} mode")

    def _set_misc_action(self, option: Option, value: str) -> None:
        """Set the action for the devices that follow, replacing a `--query` that has no device."""
        before, pending = self.action, self.pending_action
        if before == "adopt" and option.name in _ADOPTION_MODES:
            self._record_option(option, value)
            return
        if option.name == "adopt" and pending in _ADOPTION_MODES and not self.steps:
            self._record_option(OPTIONS[pending], value)
            before = pending = ""
        if pending == "query" or {pending, option.name} <= _DROPPABLE_ACTIONS:
            before = pending = ""
        if pending not in ("", option.name) and option.kind is OptionKind.ACTION:
            raise UsageError(
                f"--{option.name} cannot be given with --{before} without a device in between"
            )
        exclusive = (
            *DEVICELESS_ACTIONS,
            *OPTIONAL_ARRAY_ACTIONS,
            *NODE_ACTIONS,
            *_UNCOMBINABLE_ACTIONS,
        )
        if before and before != option.name and (before in exclusive or option.name in exclusive):
            raise UsageError(f"--{option.name} cannot be given with --{before}")
        if option.kind is OptionKind.NODE:
            if before:
                raise UsageError(f"--{option.name} takes one node, but is given twice")
            self.steps.append(Step(option.name, value))
        elif option.metavar:
            self._record_option(option, value)
        self.action = option.name
        self.pending_action = option.name if option.kind is OptionKind.ACTION else ""

    def _record_option(self, option: Option, value: str) -> None:
        old = self.options.get(option.name)
        if old is not None and option.name in _REPEATABLE:
            self.options[option.name] += failover.SEPARATOR + value
            return
        if old == value or (old is not None and option.name in _FIRST_VALUE_WINS):
            return
        if old is not None and option.metavar and option.name not in _LAST_VALUE_WINS:
            text = _REPEAT_ERRORS.get(
                option.name, f"--{option.name} given twice: {{old}} and {{new}}"
            )
            raise UsageError(text.format(old=old, new=value))
        if old is not None:
            self.overridden_options.add(option.name)
        self.options[option.name] = value

    def _add_device(self, word: str) -> None:
        if not word or "\0" in word:
            raise UsageError("a device name cannot be empty")
        if self.mode is None and self.steps:
            raise UsageError(
                f"An option must be given to set the mode before a second device ({word}) is listed"
                + verb_suggestion(self.steps[0].device)
            )
        if self.mode is CliMode.MANAGE and self.steps and not self.action:
            raise UsageError(f"Must give one of -a/-r/-f for subsequent devices at {word}")
        if self.mode is CliMode.GROW and self.steps and not self.action:
            raise UsageError(f"Must give -a/--add for devices to add: {word}")
        if self.action in (*DEVICELESS_ACTIONS, *NODE_ACTIONS):
            raise UsageError(f"--{self.action} takes no device, but {word} is given")
        if self.mode is CliMode.MISC and not self.action:
            raise UsageError(f"No action given for {word} in --misc mode; try --detail {word}")
        is_array = self.mode is not CliMode.MISC and not self.steps
        action = "member" if is_array else self.action or "member"
        self.steps.append(Step(action, word, write_mostly=self.write_mostly))
        if not is_array:
            self.pending_action = ""

    def _check_action_has_device(self) -> None:
        if self.pending_action and self.pending_action not in _DROPPABLE_ACTIONS:
            raise UsageError(f"--{self.pending_action} needs a device after it")

    def build_command(self) -> Command:
        if self.mode is None and self.steps:  # As in mdadm, a lone device means `--query`.
            self.mode, self.steps = CliMode.MISC, [Step("query", self.steps[0].device)]
        if self.mode is None:
            raise UsageError("nothing to do; see mdcadm --help")
        if self.mode is CliMode.MISC and not self.steps and self.action:
            self.steps = [Step(self.action, "")]
        elif self.mode in (CliMode.MANAGE, CliMode.GROW, CliMode.MISC):
            self._check_action_has_device()
        command = Command(self.mode, tuple(self.steps), self.options, self.verbosity)
        command.fence_ack_abbreviated = self.fence_ack_abbreviated
        command.overridden_options = self.overridden_options
        scan = self.mode is CliMode.ASSEMBLE and command.has("scan")
        if self.mode in _SINGLE_ARRAY_MODES and not scan:
            if not self.steps:
                raise UsageError("an md device must be given in this mode")
            command.array = self.steps[0].device
            command.steps = tuple(self.steps[1:])
        if self.mode is CliMode.MISC and not self.action and not command.steps:
            raise UsageError("no action given in --misc mode, such as --detail")
        return command


def _find_long_option(name: str) -> Option:
    """Find an option by name or, like getopt_long, by unique prefix. To keep old scripts working,
    an ambiguous prefix prefers mdadm's options, and then `mdcadm`'s own in order of release."""
    name = SYNONYMS.get(name, name)
    if name in OPTIONS:
        return OPTIONS[name]
    known = (*OPTIONS, *SYNONYMS)
    begun = sorted({SYNONYMS.get(full, full) for full in known if name and full.startswith(name)})
    theirs = [full for full in begun if OPTIONS[full].support is not OptionSupport.MDCADM_ONLY]
    ours = ([full for full in begun if full in added.split()] for added in OPTIONS_BY_RELEASE)
    oldest = next(filter(None, (theirs, *ours)), begun)
    if len(oldest) == 1:
        return OPTIONS[oldest[0]]
    if begun:
        raise UsageError(
            f"option --{name} is ambiguous: {', '.join(f'--{full}' for full in begun)}"
        )
    close = suggestions.similar_options(name)
    hint = f"; did you mean {' or '.join(f'--{one}' for one in close)}?" if close else ""
    raise UsageError(f"unknown option --{name}{hint or '; see mdcadm --help'}")


def verb_suggestion(word: str) -> str:
    """Return "; did you mean ...?" if `word` is a verb without its dashes, or else ''."""
    name = _VERB_BY_COMMON_WORD.get(word, word)
    option = OPTIONS.get(name)
    is_verb = option and option.kind not in (OptionKind.PLAIN, OptionKind.ANY)
    return f"; did you mean --{name}?" if is_verb or name in ("help", "version") else ""
