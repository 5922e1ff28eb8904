"""Every warning, finding and setting has a verdict in `safety_table.py`, and no row is stale."""

import re
from dataclasses import fields

from mdcluster.config.clusterips import NodeLine
from mdcluster.config.flat_settings import flatten_settings
from mdcluster.config.settings import parse_settings
from mdcluster.tools.cli.table import OPTIONS
from tests.unit.conventions.safety_table import RISKS, SETTINGS, WARNINGS
from tests.unit.conventions.safety_verdicts import Declared, Overridden, Refused
from tests.unit.conventions.syntax import ROOT
from tests.unit.conventions.warning_sites import read_sources, warning_sites

BY_SITE = {site: row if isinstance(row, tuple) else (row,) for site, row in WARNINGS.items()}
OF_WARNINGS = [verdict for row in BY_SITE.values() for verdict in row]
VERDICTS = [*OF_WARNINGS, *SETTINGS.values()]


def setting_keys():
    keys = flatten_settings(parse_settings("[fence.agent]\ncommand = '/agent'"))
    return {*keys, *(f"clusterips.{field.name}" for field in fields(NodeLine))}


def test_each_warning_has_a_verdict():
    found = set(warning_sites(read_sources()).items())
    judged = {(site, sum(one.count for one in row)) for site, row in BY_SITE.items()}
    assert {"without a row": found - judged, "stale": judged - found} == {
        "without a row": set(),
        "stale": set(),
    }


def test_each_setting_has_one_verdict():
    assert sorted(key for keys in SETTINGS for key in keys.split()) == sorted(setting_keys())


def test_each_risk_in_the_manual_has_a_verdict():
    assert re.findall("(?m)^### (.*)", (ROOT / "docs/reference/RISKS.md").read_text()) == [*RISKS]


def test_each_refusal_has_a_test():
    def exists(test):
        path, name = test.split("::")
        return re.search(rf"def {name}\(", (ROOT / "tests" / path).read_text())

    assert [x.test for x in VERDICTS if isinstance(x, Refused) and not exists(x.test)] == []


def test_each_override_exists_and_takes_a_name():
    """So `--force`, which takes no value, is none."""
    known = setting_keys() | {f"--{name}" for name, option in OPTIONS.items() if option.metavar}
    assert {x.override for x in VERDICTS if isinstance(x, Overridden)} - known == set()


def test_no_warning_is_excused_as_a_declaration():
    assert [x for x in OF_WARNINGS if isinstance(x, Declared)] == []


def test_the_search_finds_each_kind_of_warning():
    source = """
from mdcluster.other import problems
class Part:
    def logs(self): log.warning("a"); _LOG.error("b"); log.info("c")
def finds(): return (warnings if lucky else errors)(Topic.HOST, *problems())
def replies(): return ChangeRequest(change, warning="a")
def prints(): output.error(f"warning: {text}")
def size_warnings(): yield "a"; yield "b"
def quiet(): return "a"
"""
    assert warning_sites({"one": source, "other": "def problems(): yield 'a'"}) == {
        "one:Part.logs": 2,
        "one:finds": 1,
        "one:replies": 1,
        "one:prints": 1,
        "one:size_warnings": 2,
        "other:problems": 1,
    }
