"""The types that describe an option of `mdcadm`. The options are listed in `table.py`."""

# `from __future__ import annotations` would slow start-up: NamedTuple compiles string annotations.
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
    MODE = "mode"  # an option that only selects a mode, such as `--create`
    ACTION = "action"  # a misc-mode action on the devices that follow
    DEVICELESS = "lone"  # a misc-mode action that takes no device
    OPTIONAL_ARRAYS = "scoped"  # a misc-mode action on the listed arrays, or on all arrays
    NODE = "node"  # a misc-mode action whose value names a node
    MEMBER = "member"  # a manage-mode action on the members that follow
    PLAIN = "plain"  # an ordinary option, such as `--level`, which does not affect parsing


class OptionSupport(StrEnum):
    SAME = "same"
    CLUSTER = "cluster-wide"  # The option works as in mdadm, and takes effect on every node.
    DIFFERS = "differs"
    IGNORED = "ignored"
    REFUSED = "refused"
    MDCADM_ONLY = "own"  # mdadm has no such option.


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
