"""The commands of `tests/transcript/rows.py` behave as they did in the last release."""

import re

import pytest

from mdcluster.tools.cli.verb_help import VERB_HELP
from tests import released
from tests.released import PREVIOUS, ROOT, install
from tests.transcript.comparison import differences, record
from tests.transcript.rows import INTENDED, ROWS

pytestmark = pytest.mark.cluster

PLANTED = {
    "live/monitor.py": ('command.has("retry-on-error")', "True"),
    "commands/grow.py": ("if lacks_unit and ", "if "),
}


def test_only_intended_differences_from_the_last_release(tmp_path_factory):
    old, new = record(tmp_path_factory.mktemp("t"), PREVIOUS)
    for row, code in ROWS.items():
        result = new[f"pipe: {row}"]
        assert not code.isdigit() or result["exit"] == int(code), (row, result)
    found, patterns = list(differences(old, new)), [re.compile(x.pattern) for x in INTENDED]
    assert [line for line in found if not any(x.fullmatch(line) for x in patterns)] == []
    assert [x for x in patterns if not any(map(x.fullmatch, found))] == [], "delete these rows"


@pytest.mark.soak
def test_it_finds_two_planted_changes_that_break_scripts(tmp_path_factory, monkeypatch):
    def install_with_changes(target, *args):
        python = install(target, *args)
        for name, (right, wrong) in PLANTED.items() if target.parent.name == "new" else ():
            file = target / "mdcluster/tools" / name
            file.write_text(file.read_text().replace(right, wrong))
        return python

    monkeypatch.setattr(released, "install", install_with_changes)
    found = set(differences(*record(tmp_path_factory.mktemp("t"), PREVIOUS, PREVIOUS)))
    assert "monitor: Fail: repeated: False -> True" in found
    assert "terminal: --grow r --size=4M: questions: 0 -> 1" in found


def test_every_verb_has_a_row():
    used = {name for row in ROWS for name in re.findall(r"--([a-z-]+)", row)}
    assert VERB_HELP.keys() - used == set()


def test_the_changelog_has_the_reason_for_each_difference():
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert [x for x in INTENDED if x.reason not in changelog] == []


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"added": 1, "text": "other words", "age_ms": 2}, []),
        ({"state": "ok"}, ["row: json.state: 'done' -> 'ok'"]),
        ({"age_ms": "1"}, ["row: json.age_ms: int -> str"]),
        ({"disks": [{}]}, ["row: json.disks[0].size: is gone"]),
        ({"disks": []}, ["row: json.disks: 1 items -> 0"]),
    ],
)
def test_which_changes_of_json_count(change, expected):
    old = {"state": "done", "text": "some words", "age_ms": 1, "disks": [{"size": 1}]}
    assert list(differences({"row": {"json": old}}, {"row": {"json": old | change}})) == expected
