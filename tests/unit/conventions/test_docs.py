"""Checks that whatever the manual and the source refer to exists."""

import re
from pathlib import Path

import pytest

from mdcluster.core.model.waits import WaitCause
from mdcluster.tools.render.cluster import STATE_COLOURS
from tests import man_markdown
from tests.sim.planted import PLANTED

ROOT = Path(__file__).parents[3]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("tests/*/README.md")])
DOCS = ROOT / "docs"
MANUAL = sorted(DOCS.rglob("*.md"))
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
    sections = re.split(r"\n## (?=\d)", INVARIANTS)[1:]
    assert [s.split(".")[0] for s in sections] == [str(n) for n in range(1, 14)]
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
    assert [n for n in _names_listed_under("scenarios") if not any(folder.rglob(f"{n}.txt"))] == []


def test_every_planted_bug_stands_for_an_invariant() -> None:
    assert set(_names_listed_under("planted")) == set(PLANTED)


def _anchor(heading):
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _anchors(page):
    return set(map(_anchor, re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.M)))


def _links(page):
    """Return (path, anchor) for each relative link."""
    return re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", page.read_text(encoding="utf-8"))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings(page):
    for path, anchor in _links(page):
        target = page.parent / path if path else page
        assert target.exists(), path
        assert not anchor or anchor in _anchors(target), f"{path}#{anchor}"


def test_the_index_links_every_page():
    indexes = [DOCS / "README.md", DOCS / "adr/README.md"]
    linked = {(index.parent / path).resolve() for index in indexes for path, _ in _links(index)}
    assert {page.resolve() for page in MANUAL} - linked == {indexes[0].resolve()}


def test_links_stay_inside_the_debian_package():
    tops = (ROOT / "debian/docs").read_text().split()
    symlinks = re.findall(r" usr/share/doc/mdcluster/(\S+)", (ROOT / "debian/links").read_text())
    shipped = [(ROOT / name).resolve() for name in tops + symlinks]
    outside = [
        f"{page.name}: {path}"
        for page in (*MANUAL, *(ROOT / name for name in tops if name.endswith(".md")))
        for path, _ in _links(page)
        if path and not any((page.parent / path).resolve().is_relative_to(top) for top in shipped)
    ]
    assert outside == []


def _source_texts():
    for top in ("mdcluster", "daemon", "tools", "tests", "debian", "docs/man", "docs/json"):
        for file in (ROOT / top).rglob("*"):
            if file.is_file() and file.suffix not in (".md", ".pyc"):
                yield file, file.read_text(encoding="utf-8", errors="replace")


def test_pages_and_headings_named_in_the_source_exist():
    """A reference is PAGE.md or its path, perhaps followed by "#anchor" or ", Heading)"."""
    reference = re.compile(
        r"(?:-X|\b)(docs/adr/[\w.-]*\w|(?:docs/[a-z]+/)?[A-Z][A-Z-]+\.md)"  # -X is debhelper's.
        r"(?:#([\w-]+)|, ([A-Z][\w -]+)\))?"
    )
    missing = []
    for file, text in _source_texts():
        if file == Path(__file__) or not (".md" in text or "docs/" in text):
            continue
        for name, anchor, heading in reference.findall(text):
            pages = [page for page in PAGES if str(page).endswith(f"/{name}")]
            wanted = anchor or _anchor(heading)
            if not any(not wanted or wanted in _anchors(page) for page in pages):
                missing.append(f"{file.relative_to(ROOT)}: {name} {wanted}")
    assert missing == []


@pytest.mark.parametrize("page", sorted(DOCS.glob("man/*.[58]")), ids=lambda page: page.name)
def test_the_markdown_of_a_man_page_is_current_and_has_all_its_words(page):
    text = Path(f"{page}.md").read_text()
    assert text == man_markdown.markdown(page), "run make generated"
    roff = re.sub(r"(?m)^\.(TH|ad) .*|^\.\w+|\\\(..", " ", page.read_text())
    converted = iter(re.findall(r"\w+", text))
    assert all(word in converted for word in re.findall(r"\w+", roff))


def test_the_status_page_explains_every_row_and_node_state():
    cluster, detail = ((ROOT / f"tools/render/{x}.py").read_text() for x in ("cluster", "detail"))
    own_rows = detail[detail.index('_row("Events"') :]  # The rows before it are mdadm's.
    labels = re.findall(r'f" *([\w ]+) : ', cluster) + re.findall(r'_row\(\s*"([\w ]+)"', own_rows)
    page = (DOCS / "guide/STATUS.md").read_text()
    assert len(labels) > 25
    assert [word for word in (*labels, *STATE_COLOURS) if f"`{word}`" not in page] == []


def test_troubleshooting_names_every_cause_of_waiting() -> None:
    text = (ROOT / "docs/guide/TROUBLESHOOTING.md").read_text(encoding="utf-8")
    assert [cause for cause in WaitCause if f"`{cause}`" not in text] == []


def test_architecture_names_every_package() -> None:
    text = (ROOT / "ARCHITECTURE.md").read_text(encoding="utf-8")
    packages = [*ROOT.glob("mdcluster/*/__init__.py"), *ROOT.glob("mdcluster/core/*/__init__.py")]
    assert [p.parent.name for p in packages if f"`{p.parent.name}/`" not in text] == []


def test_every_module_or_package_that_a_text_names_exists() -> None:
    known = set()
    for top in ("mdcluster", "daemon", "tools", "tests", "docs", "debian"):
        for path in (ROOT / top, *(ROOT / top).rglob("*")):
            parts = path.relative_to(ROOT).parts
            known |= {"/".join(parts[n:]) + "/" * path.is_dir() for n in range(len(parts))}
    source = [x for top in ("mdcluster", "daemon", "tools") for x in (ROOT / top).rglob("*.py")]
    missing = []
    for file in (*source, *PAGES):
        # Elsewhere, a folder without a parent may be one on the user's host.
        folder = r"[\w/]+/" if file.name == "ARCHITECTURE.md" else r"\w+/[\w/]+/"
        named = re.findall(rf"`(\w[\w/]*\.py|{folder})`", file.read_text(encoding="utf-8"))
        missing += [f"{file.relative_to(ROOT)}: {x}" for x in named if x not in known]
    assert [x for x in missing if not x.startswith("CHANGELOG.md")] == []
