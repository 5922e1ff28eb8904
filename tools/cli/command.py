"""A command line that was understood, as the parser gives it to the actions."""

# No postponed annotations: NamedTuple would compile each of them at every start.
import os
from collections.abc import Sequence
from itertools import groupby
from typing import Final, NamedTuple

from mdcluster.tools.cli import values
from mdcluster.tools.cli.options import Kind, Mode
from mdcluster.tools.cli.table import names_of

MISC_ACTIONS: Final = names_of(Kind.ACTION)
LONE_ACTIONS: Final = names_of(Kind.LONE)
SCOPED_ACTIONS: Final = names_of(Kind.SCOPED)
NODE_ACTIONS: Final = names_of(Kind.NODE)
MEMBER_ACTIONS: Final = names_of(Kind.MEMBER)
KEYWORDS: Final = {
    "fail": ("detached", "set-A", "set-B", "set-C", "set-D"),
    "remove": ("failed", "faulty", "detached", "set-A", "set-B", "set-C", "set-D"),
    "add": (),
    "re-add": ("missing", "failed", "faulty"),
    "replace": (),
    "with": (),
}
"""mdadm's words in place of a device (Manage.c, Manage_subdevs)."""
_OF_KERNEL: Final = ("fail", "remove")
"""With these mdadm takes a word without a slash for the kernel's name of a device."""
_OF_MEMBERS: Final = (*_OF_KERNEL, "re-add", "replace", "with", "split")
"""With these a member may be named by its UUID or number."""


class Step(NamedTuple):
    """One action on one device ('' where the action takes none). word: an array as it was typed.

    write_mostly: True after --write-mostly, False after --readwrite.
    """

    action: str
    device: str
    word: str = ""
    write_mostly: bool | None = None

    @property
    def place(self) -> str:
        """The device as the daemon finds it, whose working directory is another one.

        Words that are no path stay: ``missing``, ``faulty``, a member's UUID or number.
        """
        word = self.device
        if word == "missing" or word in KEYWORDS.get(self.action, ()):
            return word
        if self.action in _OF_MEMBERS and values.names_member(word):
            return word
        here, kernels = values.absolute(word), f"/dev/{word}"
        if self.action in _OF_KERNEL and "/" not in word:
            return here if os.path.exists(here) and not os.path.exists(kernels) else kernels
        return here


class Command:
    """A command line that was understood.

    ``array`` is given in the modes that are about one; ``steps`` are the members there (action
    ``member`` where none is named), else the devices in their order. ``given`` has the options
    that were given, by their long names, and their values.
    """

    def __init__(
        self, mode: Mode, steps: tuple[Step, ...], given: dict[str, str], verbosity: int
    ) -> None:
        self.mode = mode
        self.array = ""
        self.steps = steps
        self.given = given
        self.verbosity = verbosity
        self.may_mean_fence = False  # --fence-ack was shortened to --fence, which reads as an order

    def has(self, name: str) -> bool:
        return name in self.given

    @property
    def action(self) -> str:
        """What is done: in misc mode the action of the first step, else the mode."""
        return self.steps[0].action if self.mode is Mode.MISC else self.mode

    def parts(self) -> "list[Command]":
        """One command for each action of misc mode, in their order; else this one."""
        if self.mode is not Mode.MISC:
            return [self]
        grouped = groupby(self.steps, lambda step: step.action)
        return [self.only(tuple(steps)) for _, steps in grouped]

    def only(self, steps: Sequence[Step]) -> "Command":
        """The same of these steps alone."""
        part = Command(self.mode, tuple(steps), self.given, self.verbosity)
        part.may_mean_fence = self.may_mean_fence
        return part

    def words(self) -> list[str]:
        """A command line of misc mode that says the same, of one action."""
        options = {name: value for name, value in self.given.items() if name not in MISC_ACTIONS}
        options = {self.action: self.given.get(self.action, ""), **options}
        louder = ["--verbose" if self.verbosity > 0 else "--quiet"] * abs(self.verbosity)
        said = [f"--{name}={value}" if value else f"--{name}" for name, value in options.items()]
        # After -- mdadm sees no devices at all.
        devices = [f"./{name}" if name.startswith("-") else name for name in self.devices]
        return [*said, *louder, *devices]

    @property
    def devices(self) -> tuple[str, ...]:
        return tuple(step.device for step in self.steps)

    @property
    def places(self) -> tuple[str, ...]:
        """The devices as the daemon finds them."""
        return tuple(step.place for step in self.steps)

    @property
    def names(self) -> tuple[str, ...]:
        """The devices that were named; none where the action is about all."""
        return tuple(device for device in self.devices if device)

    @property
    def brief(self) -> bool:
        """--scan implies --brief unless -vv (mdadm.c)."""
        return self.has("brief") or (self.has("scan") and self.verbosity < 2)


class Plea(NamedTuple):
    """--help or --version was asked for; ``mode`` is the one set by then."""

    what: str
    mode: Mode | None = None
