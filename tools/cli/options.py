"""The types that describe an option of `mdcadm`. The options are listed in `table.py`."""

from collections.abc import Mapping
from enum import StrEnum

from mdcluster.control.named_tuples import NamedTuple
from mdcluster.core.model.reasons import Code, Refusal


class CliMode(StrEnum):
    """mdadm's major modes. Each value is the name of the option that selects the mode."""

    CREATE = "create"
    BUILD = "build"
    ASSEMBLE = "assemble"
    MANAGE = "manage"
    MISC = "misc"
    MONITOR = "monitor"
    GROW = "grow"
    INCREMENTAL = "incremental"
    AUTODETECT = "auto-detect"


class OptionKind(StrEnum):
    """How an option affects the parsing of the words around it."""

    ANY = "any"  # The option is valid in any mode and sets none.
    MODE = "mode"  # an option that only selects a mode, such as `--create`
    ACTION = "action"  # a misc-mode action on the devices that follow
    DEVICELESS = "lone"  # a misc-mode action that takes no device
    OPTIONAL_ARRAYS = "scoped"  # a misc-mode action on the listed arrays, or on all arrays
    NODE = "node"  # a misc-mode action whose value names a node
    MEMBER = "member"  # a manage-mode action on the members that follow
    PLAIN = "plain"  # an ordinary option, such as `--level`, which does not affect parsing


class OptionSupport(StrEnum):
    SAME = "same"  # The option works as in mdadm.
    CLUSTER = "cluster-wide"  # The option works as in mdadm, and takes effect on every node.
    DIFFERS = "differs"  # The option works, but not exactly as in mdadm.
    IGNORED = "ignored"
    REFUSED = "refused"
    MDCADM_ONLY = "own"  # mdadm has no such option.


class Option(NamedTuple):
    name: str  # the long form, without dashes
    help_text: str
    metavar: str = ""  # the value's placeholder; '' for no value, in brackets if optional
    kind: OptionKind = OptionKind.PLAIN
    required_mode: CliMode | None = None  # The option sets this mode and allows no other.
    default_mode: CliMode | None = None  # The option sets this mode if none is set yet.
    modes: tuple[CliMode, ...] = tuple(CliMode)  # the modes in which the option is valid
    letter: str = ""  # the short form; if options share one, the first in the table wins
    synonyms: tuple[str, ...] = ()
    support: OptionSupport = OptionSupport.SAME
    note: str = ""  # a remark for the manual, or the reason if `support` is REFUSED
    refused_in: Mapping[CliMode, str] = {}  # by mode, why cluster arrays refuse the option

    @property
    def needs_value(self) -> bool:
        return bool(self.metavar) and not self.metavar.startswith("[")

    @property
    def is_usable(self) -> bool:
        """Whether cluster arrays accept this option in any mode."""
        return any(not self.refusal(mode) for mode in self.modes)

    def refusal(self, mode: CliMode) -> Refusal | None:
        """Return why cluster arrays do not support this option in `mode`, or None if they do."""
        why = self.note if self.support is OptionSupport.REFUSED else self.refused_in.get(mode)
        return Refusal(Code.INVALID, why) if why else None
