"""The parsed form of an `mdcadm` command line."""

import os
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from mdcluster.control.named_tuples import NamedTuple
from mdcluster.tools.cli import values
from mdcluster.tools.cli.options import CliMode, OptionKind
from mdcluster.tools.cli.table import option_names

MISC_ACTIONS: Final = option_names(OptionKind.ACTION)
DEVICELESS_ACTIONS: Final = option_names(OptionKind.DEVICELESS)
OPTIONAL_ARRAY_ACTIONS: Final = option_names(OptionKind.OPTIONAL_ARRAYS)
NODE_ACTIONS: Final = option_names(OptionKind.NODE)
MEMBER_ACTIONS: Final = option_names(OptionKind.MEMBER)
DEVICE_KEYWORDS: Final = {
    "fail": ("detached", "set-A", "set-B", "set-C", "set-D"),
    "remove": ("failed", "faulty", "detached", "set-A", "set-B", "set-C", "set-D"),
    "add": (),
    "re-add": ("missing", "failed", "faulty"),
    "replace": (),
    "with": (),
}
"""The mdadm keywords that each action accepts in place of a device (Manage.c, Manage_subdevs)."""
_KERNEL_NAME_ACTIONS: Final = ("fail", "remove")
"""Actions for which mdadm reads a word without a slash as a kernel device name, such as sdb."""
_MEMBER_ID_ACTIONS: Final = (*_KERNEL_NAME_ACTIONS, "re-add", "replace", "with", "split")
"""Actions that accept a member's UUID or number in place of a path."""


class Step(NamedTuple):
    action: str
    device: str  # '' if the action takes none
    typed_name: str = ""  # an array's name as the user typed it
    write_mostly: bool | None = None  # True after `--write-mostly`, False after `--readwrite`

    @property
    def daemon_path(self) -> str:
        """The device as an absolute path, because the daemon has a different working directory.
        Keywords such as `missing`, and a member's UUID or number, are returned unchanged."""
        word = self.device
        if word == "missing" or word in DEVICE_KEYWORDS.get(self.action, ()):
            return word
        if self.action in _MEMBER_ID_ACTIONS and values.is_member_id(word):
            return word
        here, kernels = values.absolute_path(word), f"/dev/{word}"
        if self.action in _KERNEL_NAME_ACTIONS and "/" not in word:
            return here if os.path.exists(here) and not os.path.exists(kernels) else kernels
        return here


class Command:
    """A parsed command line. In modes that act on one array, `array` names the array and `steps`
    lists its members. In other modes, `steps` lists all devices."""

    def __init__(
        self, mode: CliMode, steps: tuple[Step, ...], options: dict[str, str], verbosity: int
    ) -> None:
        self.mode = mode
        self.array = ""
        self.steps = steps
        self.options = options  # values by long option name
        self.verbosity = verbosity
        self.fence_ack_abbreviated = False  # `--fence-ack` was typed as the misleading `--fence`.
        self.overridden_options: set[str] = set()  # A later value has replaced an earlier one.

    def has(self, name: str) -> bool:
        return name in self.options

    @property
    def accepted_risks(self) -> tuple[str, ...]:
        """The names given to `--accept-risk`, which the parser has joined with NUL."""
        return tuple(filter(None, self.options.get("accept-risk", "").split("\0")))

    def paths_of(self, name: str) -> tuple[str, ...]:
        """Return the devices given to a repeatable option, as absolute paths."""
        words = self.options[name].split("\0") if self.has(name) else ()
        return tuple(map(values.absolute_path, words))

    @property
    def action(self) -> str:
        """The first step's action in misc mode, and otherwise the name of the mode."""
        return self.steps[0].action if self.mode is CliMode.MISC else self.mode

    def split_by_action(self) -> list[Command]:
        """Split a misc-mode command into one command per action. Other modes give `[self]`."""
        if self.mode is not CliMode.MISC:
            return [self]
        grouped = groupby(self.steps, lambda step: step.action)
        return [self.with_steps(tuple(steps)) for _, steps in grouped]

    def with_steps(self, steps: Sequence[Step]) -> Command:
        part = Command(self.mode, tuple(steps), self.options, self.verbosity)
        part.fence_ack_abbreviated = self.fence_ack_abbreviated
        part.overridden_options = self.overridden_options
        return part

    def to_argv(self) -> list[str]:
        """Return mdadm arguments equivalent to this misc-mode command, which has one action."""
        options = {name: value for name, value in self.options.items() if name not in MISC_ACTIONS}
        options = {self.action: self.options.get(self.action, ""), **options}
        louder = ["--verbose" if self.verbosity > 0 else "--quiet"] * abs(self.verbosity)
        words = [f"--{name}={value}" if value else f"--{name}" for name, value in options.items()]
        # mdadm ignores devices after "--", so a leading dash is escaped with "./" instead.
        devices = [f"./{name}" if name.startswith("-") else name for name in self.devices]
        return [*words, *louder, *devices]

    @property
    def devices(self) -> tuple[str, ...]:
        return tuple(step.device for step in self.steps)

    @property
    def daemon_paths(self) -> tuple[str, ...]:
        return tuple(step.daemon_path for step in self.steps)

    @property
    def named_devices(self) -> tuple[str, ...]:
        """The devices named on the command line. Empty if the action applies to all arrays."""
        return tuple(device for device in self.devices if device)

    @property
    def brief(self) -> bool:
        """Whether output is brief. As in mdadm.c, `--scan` implies `--brief` without `-vv`."""
        return self.has("brief") or (self.has("scan") and self.verbosity < 2)


class HelpRequest(NamedTuple):
    option: str  # "help", "help-options", "help-config" or "version"
    mode: CliMode | None = None  # the mode to describe, as in `--create --help`
    verb: str = ""  # the action to describe instead, as in `--fail --help`
