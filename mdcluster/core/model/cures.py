"""Cures: the commands that error messages recommend, kept as data."""

from collections.abc import Collection, Sequence
from typing import Annotated, Final, NamedTuple, Self

DEVICE: Final = "DEVICE"
NODE: Final = "NODE"
"""`DEVICE` and `NODE` are placeholders for arguments that the administrator has to choose."""

WireCures = tuple[tuple[tuple[tuple[Annotated[str, "cut"], ...], ...], str, bool], ...]
"""`Cure` records as plain tuples, for messages between nodes."""


class Cure(NamedTuple):
    """Commands that a message recommends, to be run in order."""

    commands: tuple[tuple[str, ...], ...]
    node: str = ""  # where to run the commands; '' means any voter
    risky: bool = False  # the commands can lose data; the message says when they are safe

    def then(self, *arguments: str) -> Cure:
        return self._replace(commands=(*self.commands, ("mdcadm", *arguments)))

    def __str__(self) -> str:
        from shlex import join  # noqa: PLC0415  `shlex` loads `re`, which slows every start

        text = ", then ".join(map(join, self.commands))
        return f"{text} on {self.node}" if self.node else text


def mdcadm(*arguments: str, node: str = "", risky: bool = False) -> Cure:
    return Cure((("mdcadm", *arguments),), node, risky)


class Hint(str):
    """A message built from text and `Cure` objects. `cures` lists the alternatives, best first.

    String operations return a plain `str`. To keep the cures, nest a `Hint` in another `Hint`.
    """

    parts: tuple[str | Cure, ...]
    cures: tuple[Cure, ...]

    def __new__(cls, *parts: str | Cure) -> Self:
        self = super().__new__(cls, "".join(map(str, parts)))
        self.parts = parts
        found = ((part,) if isinstance(part, Cure) else cures_of(part) for part in parts)
        self.cures = tuple(cure for cures in found for cure in cures)
        return self

    @classmethod
    def received(cls, text: str, cures: tuple[Cure, ...]) -> Self:
        """Join a text and the list of cures that came with it. `parts_of` finds them in it."""
        self = super().__new__(cls, text)
        self.parts, self.cures = (), cures
        return self


def run_first(*arguments: str, node: str = "") -> Hint:
    return Hint("run ", mdcadm(*arguments, node=node), " first")


def start_arguments(name: str, *, exclusive: bool) -> tuple[str, str]:
    return "--activate" if exclusive else "--assemble", name


def stop_arguments(name: str) -> tuple[str, str, str]:
    """Return the mdcadm arguments that stop an array on all nodes, whatever the settings say."""
    return "--stop", name, "--all-nodes"


def cures_of(text: str) -> tuple[Cure, ...]:
    return getattr(text, "cures", ())


def from_wire(cures: WireCures) -> tuple[Cure, ...]:
    return tuple(Cure(*cure) for cure in cures)


def size_option(sectors: int) -> str:
    """Format a size exactly, in the largest unit that `--size` accepts, as in "100M"."""
    kib = sectors // 2
    for unit, factor in (("T", 1 << 30), ("G", 1 << 20), ("M", 1 << 10)):
        if kib and kib % factor == 0:
            return f"{kib // factor}{unit}"
    return f"{kib}K"


def steps_to_raise_level(behind: Sequence[str], holders: Collection[str]) -> str:
    """`behind` names the nodes that keep the level down. The `holders` do so by a setting."""
    steps = []
    if outdated := ", ".join(name for name in behind if name not in holders):
        steps.append(f"upgrade and start mdclusterd on {outdated}")
    if holding := ", ".join(name for name in behind if name in holders):
        steps.append(f"remove [policy] feature_level_max and restart mdclusterd on {holding}")
    return "; ".join(steps)
