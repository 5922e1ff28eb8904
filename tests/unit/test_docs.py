"""Checks that the tests, scenarios, planted bugs and files named in the documentation exist."""

import re
from pathlib import Path

import pytest

from mdcluster.core.model.waits import WaitCause
from tests.sim.planted import PLANTED

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("tests/*/README.md")])
INVARIANTS = (ROOT / "docs/internals/INVARIANTS.md").read_text(encoding="utf-8")


def _names_listed_under(kind: str) -> list[str]:
    """Return the names in backticks on the "- KIND:" lines of `INVARIANTS.md`."""
    lines = re.findall(rf"^- {kind}: (.*)$", INVARIANTS, re.MULTILINE)
    return [name for line in lines for name in re.findall(r"`([^`]+)`", line)]


def _has_test(folder: str, name: str) -> bool:
    path, _, test = name.partition("::")
    file = ROOT / "tests" / folder / path
    return file.is_file() and f"def {test or 'test_'}" in file.read_text(encoding="utf-8")


def test_every_invariant_names_tests() -> None:
    sections = INVARIANTS.split("\n## ")[1:]
    assert [s.split(".")[0] for s in sections] == [str(n) for n in range(1, 13)]
    for section in sections:
        assert re.search(r"^- (planted|scenarios|cluster|unit): `", section, re.MULTILINE), section


def test_named_tests_exist() -> None:
    missing = [
        n
        for kind in ("cluster", "unit")
        for n in _names_listed_under(kind)
        if not _has_test(kind, n)
    ]
    assert missing == []


def test_named_scenarios_exist() -> None:
    folder = ROOT / "tests/scenarios"
    assert [
        n for n in _names_listed_under("scenarios") if not (folder / f"{n}.txt").is_file()
    ] == []


def test_every_planted_bug_stands_for_an_invariant() -> None:
    assert set(_names_listed_under("planted")) == set(PLANTED)


def _anchors(page):
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings(page):
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", page.read_text(encoding="utf-8")):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        assert target.exists(), link
        assert not anchor or anchor in _anchors(target), link


def test_readme_links_every_page():
    text = (ROOT / "README.md").read_text(encoding="utf-8")
    pages = [p.relative_to(ROOT) for p in ROOT.glob("docs/**/[A-Z]*.md")]
    assert [page for page in pages if f"({page}" not in text] == []


def test_troubleshooting_names_every_cause_of_waiting() -> None:
    text = (ROOT / "docs/guide/TROUBLESHOOTING.md").read_text(encoding="utf-8")
    assert [cause for cause in WaitCause if f"`{cause}`" not in text] == []


def test_architecture_names_every_package_and_only_paths_that_exist() -> None:
    text = (ROOT / "ARCHITECTURE.md").read_text(encoding="utf-8")
    packages = [*ROOT.glob("mdcluster/*/__init__.py"), *ROOT.glob("mdcluster/core/*/__init__.py")]
    assert [p.parent.name for p in packages if f"`{p.parent.name}/`" not in text] == []
    tops = ("mdcluster", "daemon", "tools", "tests", "docs")
    paths = [
        f"{p}{'/' * p.is_dir()}" for top in tops for p in (ROOT / top, *(ROOT / top).rglob("*"))
    ]
    named = set(re.findall(r"`([\w/]+(?:/|\.py))`", text))
    assert [name for name in named if not any(p.endswith(f"/{name}") for p in paths)] == []
