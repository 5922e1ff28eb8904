"""Cures: the commands that messages recommend, as data from which their text is made."""

from typing import Annotated, Final, NamedTuple, Self

DEVICE: Final = "DEVICE"
NODE: Final = "NODE"
"""These two stand for an argument that the administrator has to choose."""

WireCures = tuple[tuple[tuple[tuple[Annotated[str, "cut"], ...], ...], str, bool], ...]
"""`Cure` records as plain tuples, for messages between nodes."""


class Cure(NamedTuple):
    """Commands to run in order.

    node: where to run them; '' for any voter.
    risky: they lose data unless a condition holds, which the message states.
    """

    commands: tuple[tuple[str, ...], ...]
    node: str = ""
    risky: bool = False

    def then(self, *arguments: str) -> "Cure":
        return self._replace(commands=(*self.commands, ("mdcadm", *arguments)))

    def __str__(self) -> str:
        from shlex import join  # noqa: PLC0415  it loads `re`, which most commands never need

        return ", then ".join(map(join, self.commands)) + f" on {self.node}" * bool(self.node)


def mdcadm(*arguments: str, node: str = "", risky: bool = False) -> Cure:
    return Cure((("mdcadm", *arguments),), node, risky)


class Hint(str):
    """Joined text and cures. The cures are alternatives, and the preferred one comes first.

    String operations return a plain `str`: nest a hint in another to keep its cures.
    """

    cures: tuple[Cure, ...]

    def __new__(cls, *parts: str | Cure) -> Self:
        self = super().__new__(cls, "".join(map(str, parts)))
        found = ((part,) if isinstance(part, Cure) else cures_of(part) for part in parts)
        self.cures = tuple(cure for cures in found for cure in cures)
        return self


def run_first(*arguments: str, node: str = "") -> Hint:
    """The hint of a refusal that this command removes."""
    return Hint("run ", mdcadm(*arguments, node=node), " first")


def to_start(name: str, *, exclusive: bool) -> tuple[str, str]:
    """The arguments that start a stopped array."""
    return "--activate" if exclusive else "--assemble", name


def to_stop(name: str) -> tuple[str, str, str]:
    """The arguments that stop an array everywhere, whatever `[policy] stop` says."""
    return "--stop", name, "--all-nodes"


def cures_of(text: str) -> tuple[Cure, ...]:
    """Of a `Hint` or a `Reason`; other strings have none."""
    return getattr(text, "cures", ())


def from_wire(cures: WireCures) -> tuple[Cure, ...]:
    return tuple(Cure(*cure) for cure in cures)
