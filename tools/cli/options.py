"""The types that describe an option of `mdcadm`. The options are listed in `table.py`."""

# Avoid `from __future__ import annotations`: NamedTuple would compile each one at every start.
from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple


class Mode(StrEnum):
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
    MODE = "mode"  # The option only sets the mode.
    ACTION = "action"  # a misc-mode action on the devices that follow
    DEVICELESS = "lone"  # a misc-mode action that takes no device
    OPTIONAL_ARRAYS = "scoped"  # a misc-mode action on the listed arrays, or on all arrays
    NODE = "node"  # a misc-mode action whose value names a node
    MEMBER = "member"  # a manage-mode action on the members that follow
    PLAIN = "plain"  # The option is only recorded in `Command.options`.


class OptionSupport(StrEnum):
    """How far `mdcadm` supports an mdadm option for cluster arrays."""

    SAME = "same"
    CLUSTER = "cluster-wide"  # The option works as in mdadm, and takes effect on every node.
    DIFFERS = "differs"
    IGNORED = "ignored"
    REFUSED = "refused"
    MDCADM_ONLY = "own"  # The option exists only in `mdcadm`.


class Option(NamedTuple):
    """A long option, which is valid in `modes`.

    `metavar` is the placeholder in the help: '' for no value, or in brackets for an optional value.
    The option sets and requires `required_mode`. It sets `default_mode` only if no mode is set yet.
    `letter` is the short form. Where options share a letter in a mode, the first in the table wins.
    `refused_in` maps each mode in which cluster arrays do not support the option to the reason.
    `note` is the reason if the option is refused in all modes, and otherwise a note for the manual.
    """

    name: str
    help_text: str
    metavar: str = ""
    kind: OptionKind = OptionKind.PLAIN
    required_mode: Mode | None = None
    default_mode: Mode | None = None
    modes: tuple[Mode, ...] = tuple(Mode)
    letter: str = ""
    synonyms: tuple[str, ...] = ()
    support: OptionSupport = OptionSupport.SAME
    note: str = ""
    refused_in: Mapping[Mode, str] = {}

    @property
    def needs_value(self) -> bool:
        return bool(self.metavar) and not self.metavar.startswith("[")

    def refusal(self, mode: Mode) -> str:
        """Return why cluster arrays do not support this option in `mode`, or '' if they do."""
        if self.support is OptionSupport.REFUSED:
            return self.note
        return self.refused_in.get(mode, "")
