"""A pytest plugin that records VM test results, and omits tests that passed on the same code."""

import ast
import hashlib
import json
import re
import subprocess
from collections import Counter, defaultdict
from contextlib import suppress
from functools import cache

import pytest

from tests.vm.areas import AREA_OF, name_of

PRODUCT = ("mdcluster", "daemon", "tools", "debian")
HELPERS = ("tests/vm/lab", "tests/vm/cluster", "tests/vm/guest", "tests/vm/standalone")
PASSED, OUTDATED, FAILED, NOT_RUN = STATES = ("passed", "on other code", "failed", "not run")


def normalized_contents(path):
    """Return the bytes to hash for a file. For Python, omit comments, docstrings and layout."""
    if path.suffix != ".py":
        return path.read_bytes()
    tree = ast.parse(path.read_bytes())
    for node in ast.walk(tree):
        if isinstance(getattr(node, "body", None), list):
            node.body = [one for one in node.body if not _is_docstring(one)]
    return ast.dump(tree).encode()


def _is_docstring(node):
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


@cache
def digest(root, *places):
    """Return a hash of the files and folders `places`, which are relative to `root`."""
    paths = (path for place in places for path in (root / place, *(root / place).rglob("*")))
    hashed = hashlib.sha256()
    for path in sorted(paths):
        if path.is_file() and not path.is_symlink() and "__pycache__" not in path.parts:
            hashed.update(f"\0{path.relative_to(root)}\0".encode() + normalized_contents(path))
    return hashed.hexdigest()[:12]


@cache
def imports(root, file):
    """Return the files below `tests/` that `file` imports."""
    modules = set()
    for node in ast.walk(ast.parse((root / file).read_bytes())):
        if isinstance(node, ast.ImportFrom):
            modules |= {node.module or "", *(f"{node.module}.{one.name}" for one in node.names)}
    files = (f"{name.replace('.', '/')}.py" for name in modules if name.startswith("tests."))
    return {one for one in files if (root / one).exists()}


@cache
def with_imports(root, *places):
    """Return `places`, and every test file that they import, directly or not."""
    inside = (path.relative_to(root) for place in places for path in (root / place).rglob("*.py"))
    found, new = set(), {*map(str, inside), *(one for one in places if (root / one).is_file())}
    while new:
        found |= new
        new = {other for one in new for other in imports(root, one)} - found
    return sorted({*places, *found})


@cache
def recipes_digest(root):
    pages = sorted([*root.glob("README.md"), *root.glob("docs/*/*.md")])
    blocks = (re.findall(r"(?ms)^```\w+\n.*?^```", page.read_text()) for page in pages)
    return hashlib.sha256(repr(list(blocks)).encode()).hexdigest()[:12]


class Results:
    """The results file, with one JSON line per finished test. A test's latest line counts."""

    def __init__(self, path, root, *, machine, again):
        self._path, self._root, self._machine, self._again = path, root, machine, again
        self._wanted = {}
        self._reports = defaultdict(list)

    def _code(self, item):
        file = str(item.path.relative_to(self._root))
        tests = [digest(self._root, *with_imports(self._root, *of)) for of in ([file], HELPERS)]
        tests.append(digest(self._root, "tests/vm/conftest.py"))
        if re.search(r"\b(recipes|installed)\b", item.path.read_text()):
            tests.append(recipes_digest(self._root))
        return {"product": digest(self._root, *PRODUCT), "tests": tests}

    def _states(self):
        last = {}
        for text in self._path.read_text().splitlines() if self._path.exists() else ():
            with suppress(ValueError):  # An interrupted run can leave a truncated line.
                line = json.loads(text)
                last[line["machine"], line["test"]] = line
        return {
            name: _state(last.get((self._machine, name)), code)
            for name, code in self._wanted.items()
        }

    def select(self, items):
        """Return the tests that still have to run. Hash the code now, before any guest uses it."""
        self._wanted = {name_of(item): self._code(item) for item in items}
        states = self._states()
        return [item for item in items if self._again or states[name_of(item)] != PASSED]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        reports = self._reports[name_of(item)]
        reports.append(report)
        # An interrupted test lacks its report for the call phase.
        ended = len(reports) == 3 or any(one.failed for one in reports)
        if report.when == "teardown" and ended and not any(one.skipped for one in reports):
            self._append(name_of(item), reports)
        return report

    def _append(self, name, reports):
        git = ["git", "-C", self._root, "describe", "--always", "--dirty"]
        line = {
            "test": name,
            "machine": self._machine,
            "passed": all(report.passed for report in reports),
            "commit": subprocess.run(git, capture_output=True, text=True, check=False).stdout[:-1],
            "code": self._wanted[name],
            "took_s": {report.when: round(report.duration) for report in reports},
        }
        with self._path.open("a") as file:
            file.write(f"\n{json.dumps(line)}")  # The newline terminates any truncated line.

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        counts = defaultdict(Counter)
        for name, state in self._states().items():
            counts[AREA_OF[name.partition("::")[0]]][state] += 1
        if counts:  # This is empty in xdist's controller, which collects no tests.
            terminalreporter.section(f"{self._machine} results in {self._path}")
            rows = [(area, *(found[s] for s in STATES)) for area, found in sorted(counts.items())]
            for area, *cells in [("area", *STATES), *rows]:
                terminalreporter.line(f"{area:12}" + "".join(f"{cell:>15}" for cell in cells))


def _state(line, code):
    if line is None:
        return NOT_RUN
    if not line["passed"]:
        return FAILED
    return PASSED if line["code"] == code else OUTDATED
