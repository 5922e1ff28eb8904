"""mdcinspect: look at what is written on members, running or not, without writing anything.

Exit codes: 0 all fine, 1 something is wrong with what was read (one line each on stderr),
2 wrong usage or a device that cannot be opened.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from mdcluster.errors import MdclusterError
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.scan import MAX_DEVICES, Scan, scan
from mdcluster.texts import printable
from mdcluster.tools.inspection import bitmaps as inspect_bitmaps
from mdcluster.tools.inspection import compare as inspect_compare
from mdcluster.tools.inspection import quorum as inspect_quorum
from mdcluster.tools.inspection import verify as inspect_verify
from mdcluster.tools.inspection import views as inspect_views
from mdcluster.tools.inspection.extract import extract
from mdcluster.tools.inspection.forks import forks_among
from mdcluster.tools.inspection.report import Report, Section
from mdcluster.tools.inspection.witness import add_quorum_disk, is_quorum_disk
from mdcluster.tools.output import nobody_reads, ready_streams

EXIT_FINE: Final = 0
EXIT_DAMAGED: Final = 1
EXIT_UNUSABLE: Final = 2
EXIT_INTERRUPTED: Final = 130
RING_MEMBERS_MAX: Final = 64
"""Rings are up to 4 MiB on each member, and their commits many times that once decoded."""
LOOKS_MAX: Final = 5
LOOK_PAUSE_S: Final = 0.1
"""A commit is on all members by then."""


class View(NamedTuple):
    """make: members that were read to a report. rings: whether it needs them."""

    make: Callable[[Scan], Report]
    text: str
    example: str
    rings: bool = False


VIEWS: Final = {
    "superblock": View(
        inspect_views.superblocks,
        "md superblock and header of the cluster area",
        "mdcinspect superblock /dev/sdb",
    ),
    "checkpoint": View(
        inspect_views.checkpoints,
        "progress of resync and recovery",
        "mdcinspect checkpoint /dev/sdb /dev/sdc",
        rings=True,
    ),
    "bitmap": View(
        inspect_bitmaps.bitmaps,
        "dirty chunks in the bitmap slots",
        "mdcinspect --json bitmap /dev/sdb | jq '.bitmap[].union.dirty_chunks'",
        rings=True,
    ),
    "rings": View(
        inspect_views.rings,
        "commits in the voters' rings",
        "mdcinspect --json rings member0.img | jq '.rings[-1].state'",
        rings=True,
    ),
    "quorum-disk": View(
        inspect_quorum.quorum,
        "cluster records on the disks: nodes, incarnations, newest commits, nonces",
        "mdcinspect quorum-disk /dev/sdb /dev/sdc",
        rings=True,
    ),
    "compare": View(
        inspect_compare.compare,
        "differences between the members of an array, and which one is current",
        "mdcinspect compare /dev/sdb /dev/sdc",
        rings=True,
    ),
    "verify": View(
        inspect_verify.verify,
        "damaged or inconsistent metadata, one finding per line",
        "mdcinspect verify /dev/sdb /dev/sdc && echo sound",
        rings=True,
    ),
}
EXTRACT: Final = View(
    lambda _: Report(),
    "the array's data, copied to a new image file; also of one half of a fork",
    "mdcinspect extract --output=half.img /dev/sdc",
    rings=True,
)
_COMMANDS: Final = VIEWS | {"extract": EXTRACT}
_RULES: Final = (
    "Members are opened read-only; a running array is not disturbed. Metadata that\nchanges "
    "during a read is read again.\nExit codes: 0 fine, 1 damage found, 2 wrong usage or a device "
    "cannot be opened.\n"
)


def _parser() -> argparse.ArgumentParser:
    views = "\n".join(f"  {name:<12} {view.text}" for name, view in _COMMANDS.items())
    parser = argparse.ArgumentParser(
        prog="mdcinspect",
        description="Show the metadata on md members (devices or image files).",
        epilog=f"views:\n{views}\n\n{_example(VIEWS['checkpoint'], VIEWS['rings'])}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    subparsers = parser.add_subparsers(dest="view", required=True, metavar="VIEW")
    for name, view in _COMMANDS.items():
        one = subparsers.add_parser(
            name,
            description=f"Show {view.text}.",
            epilog=_example(view),
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        if view is EXTRACT:
            one.add_argument("--output", required=True, metavar="FILE", help="must not exist")
        one.add_argument("member", nargs="+", help="block device or image file")
        one.add_argument(
            "--json", action="store_true", default=argparse.SUPPRESS, help="print one JSON object"
        )
    return parser


def _example(*views: View) -> str:
    lines = "".join(f"  {view.example}\n" for view in views)
    return f"example{'s' if len(views) > 1 else ''}:\n{lines}\n{_RULES}"


def main(argv: Sequence[str] | None = None) -> int:
    """Run `mdcinspect VIEW MEMBER...`; returns the exit code."""
    ready_streams()
    try:
        return _run(argv)
    except KeyboardInterrupt:  # a disk may take its time
        return EXIT_INTERRUPTED


def _run(argv: Sequence[str] | None) -> int:
    parser = _parser()
    options = parser.parse_args(argv)
    view = _COMMANDS[options.view]
    most = RING_MEMBERS_MAX if view.rings else MAX_DEVICES
    if len(options.member) > most:
        parser.error(f"{len(options.member)} members, at most {most}")
    problems: list[MetadataError] = []
    try:
        if view is EXTRACT:
            report = extract(scan(options.member), options.output)
            problems = report.problems
        else:
            report, problems = _look(view, options.member)
    except MdclusterError as error:
        print(f"mdcinspect: {printable(str(error))}", file=sys.stderr)
        return EXIT_UNUSABLE
    try:
        if options.json:
            _print_json(options.view, report, problems)
        else:
            for section in report.sections:
                _print_section(section)
        sys.stdout.flush()
    except BrokenPipeError:  # the reader (head, less) has seen enough
        nobody_reads()
    except OSError as error:
        nobody_reads()
        print(f"mdcinspect: cannot write the output: {error.strerror}", file=sys.stderr)
        return EXIT_UNUSABLE
    for problem in problems:
        print(f"mdcinspect: {printable(str(problem))}", file=sys.stderr)
    if any(isinstance(problem, DeviceError) for problem in problems):
        return EXIT_UNUSABLE
    return EXIT_DAMAGED if problems else EXIT_FINE


def _look(view: View, paths: Sequence[str]) -> tuple[Report, list[MetadataError]]:
    """The report, and what is wrong, each once: the first look that finds nothing which the one
    before did not find.

    Each member is of one moment, but not of the same one as the next member: what was going on in
    between is not found again. If that never ends, what the last look finds counts.
    """
    known_at: Mapping[UUID, tuple[int, int]] = {}
    before: set[tuple[str, str]] = set()
    for _ in range(LOOKS_MAX):
        report, known_at = _look_once(view, paths, known_at)
        here = {(problem.kind, problem.where.path) for problem in report.problems}
        if here <= before:
            break
        before = here
        time.sleep(LOOK_PAUSE_S)
    return report, list({str(problem): problem for problem in report.problems}.values())


def _look_once(
    view: View, paths: Sequence[str], known_at: Mapping[UUID, tuple[int, int]]
) -> tuple[Report, Mapping[UUID, tuple[int, int]]]:
    disks = [path for path in paths if view is VIEWS["quorum-disk"] and is_quorum_disk(path)]
    found = scan([path for path in paths if path not in disks], view.rings, known_at)
    report = view.make(found)
    report.problems += forks_among(found.all_members)
    for path in disks:
        add_quorum_disk(report, path)
    return report, found.newest_at


def _print_json(view: str, report: Report, problems: Sequence[MetadataError]) -> None:
    document = {view: report.data, "problems": [problem.as_dict() for problem in problems]}
    if report.witnesses:
        document["witnesses"] = report.witnesses
    print(json.dumps(document, indent=2))


def _print_section(section: Section) -> None:
    """Escaped: paths and names from disks may hold what a terminal acts on, or no text at all."""
    for line in (section.title, *section.lines):
        print(printable(line))
    if section.columns:
        table = [[printable(cell) for cell in row] for row in (section.columns, *section.rows)]
        (_print_rich if sys.stdout.isatty() else _print_plain)(table)
    print()


def _print_plain(table: Sequence[Sequence[str]]) -> None:
    """Columns padded with spaces, two between them: for pipes, files and grep."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for row in table:
        cells = (cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        print("  " + "  ".join(cells).rstrip())


def _print_rich(table: Sequence[Sequence[str]]) -> None:
    from rich.console import Console  # noqa: PLC0415 - only for a terminal, it is slow to import
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    columns, *rows = ([Text(cell) for cell in row] for row in table)  # no markup in names
    shown = Table(box=None, pad_edge=True, header_style="bold")
    for column in columns:
        shown.add_column(column, no_wrap=True)
    for row in rows:
        shown.add_row(*row)
    console = Console()
    wanted = console.measure(shown, options=console.options.update(max_width=1000)).maximum
    Console(width=max(console.width, wanted)).print(shown)  # never cut: the terminal wraps it


if __name__ == "__main__":
    sys.exit(main())
