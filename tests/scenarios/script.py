"""The file format of a scenario: blocks of comments, commands and expected output.

    # comment
    command argument ...
    command ...
    ----
    line of output
    ...

A blank line ends a block. A block without `----` is expected to print nothing. The format follows
the data-driven tests of etcd-io/raft (testdata/*.txt).
"""

from dataclasses import dataclass
from pathlib import Path

OUTPUT_SEPARATOR = "----"
LINES_MAX = 400
WIDTH_MAX = 600


class ScenarioError(AssertionError):
    """A scenario cannot be parsed, or one of its expectations failed."""


@dataclass(frozen=True, slots=True)
class Command:
    line: int
    words: tuple[str, ...]


@dataclass(slots=True)
class Block:
    """A block of a scenario. `text` has its comment and command lines, as they are in the file."""

    text: list[str]
    commands: list[Command]
    expected: list[str]

    @property
    def line(self) -> int:
        return self.commands[0].line


def parse(path: Path) -> list[Block]:
    """Return the blocks of a scenario file. A block that has only comments has no commands."""
    lines = path.read_text(encoding="utf-8").split("\n")
    if len(lines) > LINES_MAX:
        raise ScenarioError(f"{path.name}: {len(lines)} lines, more than {LINES_MAX}")
    blocks: list[Block] = []
    block = Block([], [], [])
    marked = False
    for number, line in enumerate(lines, 1):
        if len(line) > WIDTH_MAX:
            raise ScenarioError(f"{path.name}:{number}: longer than {WIDTH_MAX} characters")
        if not line.strip():
            if block.text:
                blocks.append(block)
            block, marked = Block([], [], []), False
        elif line == OUTPUT_SEPARATOR:
            if marked or not block.commands:
                raise ScenarioError(f"{path.name}:{number}: output is expected of no command")
            marked = True
        elif marked:
            block.expected.append(line)
        else:
            block.text.append(line)
            if not line.startswith("#"):
                block.commands.append(Command(number, tuple(line.split())))
    if block.text:
        blocks.append(block)
    return blocks


def render(blocks: list[Block], outputs: list[list[str]]) -> str:
    """Return the text of the scenario with `outputs` in place of each block's expected output."""
    parts = []
    for block, output in zip(blocks, outputs, strict=True):
        parts.append(
            "\n".join([*block.text, *([OUTPUT_SEPARATOR, *output] if output else [])]) + "\n"
        )
    return "\n".join(parts)
