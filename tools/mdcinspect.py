"""Entry point of `mdcinspect`, a read-only viewer for the metadata on members.

The array may be running. Exit code 1 means that problems were found, each reported on one line
of stderr. Exit code 2 means a usage error or a device that cannot be opened.
"""

import argparse
import json
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

lazy from rich.console import Console
lazy from rich.table import Table
lazy from rich.text import Text

from mdcluster.errors import MdclusterError
from mdcluster.formatting import printable
from mdcluster.metadata.errors import DeviceError, MetadataError
from mdcluster.metadata.scan import MAX_DEVICES, ScanResult, scan
from mdcluster.tools.inspection import bitmaps as inspect_bitmaps
from mdcluster.tools.inspection import compare as inspect_compare
from mdcluster.tools.inspection import verify as inspect_verify
from mdcluster.tools.inspection import views as inspect_views
from mdcluster.tools.inspection import voters as inspect_voters
from mdcluster.tools.inspection.copies import show_copies
from mdcluster.tools.inspection.extract import extract
from mdcluster.tools.inspection.forks import find_forks
from mdcluster.tools.inspection.quorum_disk import add_quorum_disk, is_quorum_disk
from mdcluster.tools.inspection.report import InspectionReport, Section
from mdcluster.tools.output import discard_stdout, prepare_streams
from mdcluster.version import VERSION

EXIT_OK: Final = 0
EXIT_DAMAGED: Final = 1
EXIT_UNUSABLE: Final = 2
EXIT_INTERRUPTED: Final = 130
MEMBERS_MAX_WITH_RINGS: Final = 64
"""The most members per command. Each one's commit rings take up to 4 MiB, and more once decoded."""
SCANS_MAX: Final = 5
SCAN_PAUSE_S: Final = 0.1
"""Pause between scans, long enough for a commit in flight to reach all members."""


class View(NamedTuple):
    make_report: Callable[[ScanResult], InspectionReport]
    description: str
    example: str
    needs_rings: bool = False  # The scan must also read the commit rings.


VIEWS: Final = {
    "superblock": View(
        inspect_views.superblock_report,
        "md superblock and header of the cluster area",
        "mdcinspect superblock /dev/sdb",
    ),
    "checkpoint": View(
        inspect_views.checkpoint_report,
        "progress of resync and recovery",
        "mdcinspect checkpoint /dev/sdb /dev/sdc",
        needs_rings=True,
    ),
    "bitmap": View(
        inspect_bitmaps.bitmap_report,
        "dirty chunks in the bitmap slots",
        "mdcinspect --json bitmap /dev/sdb | jq '.bitmap[].union.dirty_chunks'",
        needs_rings=True,
    ),
    "rings": View(
        inspect_views.ring_report,
        "commits in the voters' rings",
        "mdcinspect --json rings member0.img | jq '.rings[-1].state'",
        needs_rings=True,
    ),
    "quorum-disk": View(
        inspect_voters.voters_report,
        "cluster records on the disks: nodes, incarnations, newest commits, nonces",
        "mdcinspect quorum-disk /dev/sdb /dev/sdc",
        needs_rings=True,
    ),
    "compare": View(
        inspect_compare.compare,
        "differences between the members of an array, and which one is current",
        "mdcinspect compare /dev/sdb /dev/sdc",
        needs_rings=True,
    ),
    "verify": View(
        inspect_verify.verify,
        "damaged or inconsistent metadata, one finding per line",
        "mdcinspect verify /dev/sdb /dev/sdc && echo sound",
        needs_rings=True,
    ),
}
EXTRACT_VIEW: Final = View(
    lambda _: InspectionReport(),
    "the array's data, copied to a new image file; also of one half of a fork",
    "mdcinspect extract --output=half.img /dev/sdc",
    needs_rings=True,
)
_COPIES_VIEW: Final = View(
    lambda _: InspectionReport(),
    "each member's copy of some sectors of the array, and where they differ",
    "mdcinspect copies --sectors=4096-4103 --output=copies /dev/sdb /dev/sdc",
    needs_rings=True,
)
_COMMANDS: Final = VIEWS | {"extract": EXTRACT_VIEW, "copies": _COPIES_VIEW}
_HELP_FOOTER: Final = (
    "Members are opened read-only; a running array is not disturbed. Metadata that\nchanges "
    "during a read is read again.\nExit codes: 0 fine, 1 damage found, 2 wrong usage or a device "
    "cannot be opened.\n"
)


def _parser() -> argparse.ArgumentParser:
    views = "\n".join(f"  {name:<12} {view.description}" for name, view in _COMMANDS.items())
    parser = argparse.ArgumentParser(
        prog="mdcinspect",
        description="Show the metadata on md members (devices or image files).",
        epilog=f"views:\n{views}\n\n{_example(VIEWS['checkpoint'], VIEWS['rings'])}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.add_argument("-V", "--version", action="version", version=f"mdcinspect {VERSION}")
    subparsers = parser.add_subparsers(dest="view", required=True, metavar="VIEW")
    for name, view in _COMMANDS.items():
        one = subparsers.add_parser(
            name,
            description=f"Show {view.description}.",
            epilog=_example(view),
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        if view is EXTRACT_VIEW:
            one.add_argument("--output", required=True, metavar="FILE", help="must not exist")
        if view is _COPIES_VIEW:
            one.add_argument("--sectors", required=True, metavar="FIRST-LAST", help="of the array")
            one.add_argument("--output", metavar="FOLDER", help="write each copy to a file there")
        one.add_argument("member", nargs="+", help="block device or image file")
        one.add_argument(
            "--json", action="store_true", default=argparse.SUPPRESS, help="print one JSON object"
        )
    return parser


def _example(*views: View) -> str:
    lines = "".join(f"  {view.example}\n" for view in views)
    return f"example{'s' if len(views) > 1 else ''}:\n{lines}\n{_HELP_FOOTER}"


def main(argv: Sequence[str] | None = None) -> int:
    prepare_streams()
    try:
        return _run(argv)
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED


def _run(argv: Sequence[str] | None) -> int:
    parser = _parser()
    options = parser.parse_args(argv)
    view = _COMMANDS[options.view]
    most = MEMBERS_MAX_WITH_RINGS if view.needs_rings else MAX_DEVICES
    if len(options.member) > most:
        parser.error(f"{len(options.member)} members, at most {most}")
    problems: list[MetadataError] = []
    try:
        if view is EXTRACT_VIEW:
            report = extract(scan(options.member), options.output)
            problems = report.problems
        elif view is _COPIES_VIEW:
            report = show_copies(scan(options.member), options.sectors, options.output)
            problems = report.problems
        else:
            report, problems = _scan_until_stable(view, options.member)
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
    except BrokenPipeError:  # The program that reads our output, such as head, has exited.
        discard_stdout()
    except OSError as error:
        discard_stdout()
        print(f"mdcinspect: cannot write the output: {error.strerror}", file=sys.stderr)
        return EXIT_UNUSABLE
    for problem in problems:
        print(f"mdcinspect: {printable(str(problem))}", file=sys.stderr)
    if any(isinstance(problem, DeviceError) for problem in problems):
        return EXIT_UNUSABLE
    return EXIT_DAMAGED if problems else EXIT_OK


def _scan_until_stable(
    view: View, paths: Sequence[str]
) -> tuple[InspectionReport, list[MetadataError]]:
    """Scan until no new problem appears, at most `SCANS_MAX` times, and return the last result.
    Members are read in turn, so a commit in flight can look inconsistent in a single scan."""
    known_versions: Mapping[UUID, tuple[int, int]] = {}
    before: set[tuple[str, str]] = set()
    for _ in range(SCANS_MAX):
        report, known_versions = _scan_once(view, paths, known_versions)
        here = {(problem.kind, problem.location.path) for problem in report.problems}
        if here <= before:
            break
        before = here
        time.sleep(SCAN_PAUSE_S)
    return report, list({str(problem): problem for problem in report.problems}.values())


def _scan_once(
    view: View, paths: Sequence[str], known_versions: Mapping[UUID, tuple[int, int]]
) -> tuple[InspectionReport, Mapping[UUID, tuple[int, int]]]:
    disks = [path for path in paths if view is VIEWS["quorum-disk"] and is_quorum_disk(path)]
    found = scan([path for path in paths if path not in disks], view.needs_rings, known_versions)
    report = view.make_report(found)
    report.problems += find_forks(found.all_devices)
    for path in disks:
        add_quorum_disk(report, path)
    return report, found.newest_versions


def _print_json(view: str, report: InspectionReport, problems: Sequence[MetadataError]) -> None:
    document = {view: report.json_items, "problems": [problem.as_dict() for problem in problems]}
    if report.witnesses:
        document["witnesses"] = report.witnesses
    print(json.dumps(document, indent=2))


def _print_section(section: Section) -> None:
    """Print a section with escaping, since names from disks may contain control characters."""
    for line in (section.title, *section.lines):
        print(printable(line))
    if section.columns:
        table = [[printable(cell) for cell in row] for row in (section.columns, *section.rows)]
        (_print_rich if sys.stdout.isatty() else _print_plain)(table)
    print()


def _print_plain(table: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for row in table:
        cells = (cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        print("  " + "  ".join(cells).rstrip())


def _print_rich(table: Sequence[Sequence[str]]) -> None:
    columns, *rows = ([Text(cell) for cell in row] for row in table)  # `Text` disables markup.
    shown = Table(box=None, pad_edge=True, header_style="bold")
    for column in columns:
        shown.add_column(column, no_wrap=True)
    for row in rows:
        shown.add_row(*row)
    console = Console()
    wanted = console.measure(shown, options=console.options.update(max_width=1000)).maximum
    Console(width=max(console.width, wanted)).print(shown)  # A narrower console would cut rows.


if __name__ == "__main__":
    sys.exit(main())
