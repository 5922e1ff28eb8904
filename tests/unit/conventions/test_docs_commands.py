"""A check that a test runs each guide's and recipe's commands, or that the manual admits the gap.

The table of untested procedures in `SUPPORTED.md` has a row for each page with commands that no
test runs. The row links to their sections, or says "all", or "all except" and the others.

A test that has its own copy of a command does not count, because the page could change without it.
"""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PAGES = sorted([*ROOT.glob("docs/guide/*.md"), *ROOT.glob("docs/recipes/*.md")])
WHOLE_PAGE = None
RUN_BY = {
    "ARRAYS.md": {"cluster/test_procedures.py": ["Rename an array"]},
    "BACKUP.md": {"vm/test_on_top.py": ["Back up GFS2", "Clean up"]},
    "COROSYNC.md": {"vm/test_on_top.py": ["Set up corosync", "Set up the DLM"]},
    "DISKS.md": {
        "cluster/test_procedures.py": [
            "A member was overwritten",
            "Keep its data",
            "Keep its data without any metadata",
            "Go back to an older copy",
            "Restore a member from a snapshot",
        ]
    },
    "EVENTS.md": {"cluster/test_events_guide.py": WHOLE_PAGE},
    "EXCLUSIVE.md": {"vm/test_boot.py": ["Mount it at boot"]},
    "FENCING.md": {"vm/test_reservations_multipath.py": ["The disks have size 0 after a reboot"]},
    "FILE-SYSTEMS.md": {"vm/test_on_top.py": ["GFS2", "Grow GFS2", "OCFS2", "Grow OCFS2"]},
    "GUESTS.md": {
        "vm/test_guests.py": [
            "Set up libvirt",
            "Set up ssh",
            "Create the array",
            "Import a guest",
            "Do a drill",
            "Set the order of the starts",
            "Drain a host",
        ],
        "vm/cluster/backups.py": ["Back up a guest", "Restore a backup"],
        "vm/test_migration_tls.py": ["Migrate over TLS"],
    },
    # The third command is also the README's, which vm/test_setup.py runs.
    "INSTALL.md": {"vm/test_boot.py": ["4. Create and mount an array"]},
    "LIBVIRT.md": {"vm/test_libvirt.py": ["Set up", "Add a disk", "Migrate"]},
    "LVM.md": {
        "vm/test_on_top.py": [
            "With lvmlockd",
            "Without a lock manager",
            "Start and stop with the host",
            "Create and move a volume",
            "Grow",
        ]
    },
    "NFS.md": {"vm/test_failover_nfs.py": ["Export and start"]},
    "PACEMAKER.md": {"vm/test_pacemaker.py": ["Set up", "On all nodes", "On one node at a time"]},
    "STORAGE.md": {
        "cluster/test_procedures.py": [
            "Move to new storage",
            "Update the firmware of each box",
            "Start snapshots as a new array",
            "Restore an array from a SAN snapshot",
        ]
    },
    "UPGRADE.md": {"vm/cluster/upgrades.py": ["Steps"]},
}
"""By page: each file in `tests/` that reads commands from it, with the headings of those."""
NEVER_TRIED = "This part has not been tried."
"""A section that says this needs no row."""
LANGUAGES = {"sh", "bash", "console"}
HEADING_OR_BLOCK = re.compile(r"^#+ ([^\n]*)|^ *```(\w*)\n.*?^ *```", re.M | re.S)


def sections_with_commands(text):
    """Return the headings that have a block of commands, unless it is marked as never tried."""
    found = set()
    for match in HEADING_OR_BLOCK.finditer(text):
        if match[1]:
            heading, start = match[1], match.end()
        elif match[2] in LANGUAGES and NEVER_TRIED not in text[start : match.start()]:
            found.add(heading)
    return found


def untested_procedures():
    """Return the second cell of each row of the table, by the path of its page."""
    text = (ROOT / "docs/reference/SUPPORTED.md").read_text(encoding="utf-8")
    table = text.split("\n## Untested procedures\n")[1].split("\n## ")[0]
    rows = re.findall(r"^\| \[.*?\]\(\.\./(.*?)\) \| (.*) \|$", table, re.M)
    return {ROOT / "docs" / path: cell for path, cell in rows}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_commands_are_run_or_listed_as_untested(page):
    sections = sections_with_commands(page.read_text(encoding="utf-8"))
    run = {x for headings in RUN_BY.get(page.name, {}).values() for x in headings or sections}
    assert run <= sections, "RUN_BY lists a section that has no commands"
    cell = untested_procedures().get(page, "")
    named = set(re.findall(r"\[([^]]+)\]\(", cell))
    if cell.startswith("all"):
        assert named == run, "the row's exceptions in SUPPORTED.md differ from RUN_BY"
    else:
        assert sections - run <= named, "add a test to RUN_BY, or the section to SUPPORTED.md"
        assert not named & run, "SUPPORTED.md denies a test that RUN_BY lists"


@pytest.mark.parametrize("name", RUN_BY)
def test_the_listed_tests_name_the_page_and_its_sections(name):
    assert name in {page.name for page in PAGES}
    for path, headings in RUN_BY[name].items():
        source = (ROOT / "tests" / path).read_text(encoding="utf-8")
        assert f'{name}"' in source, path
        # A test may build a heading from its parameters, so the words need not be adjacent.
        assert [x for x in headings or () if not all(w in source for w in x.split())] == [], path
