"""The warnings of `mdclusterd --check` about corosync and the DLM."""

import re
from pathlib import Path

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.fence.corosync import corosync_dangers, corosync_warnings
from tests.support.fence_settings import AGENT, KERNEL, WATCHDOG

MANUAL = (Path(__file__).parents[3] / "docs/recipes/COROSYNC.md").read_text()
RECIPE = re.search(r"# /etc/corosync/corosync.conf\n(.*?)```", MANUAL, re.S)[1]
THREE = RECIPE.replace("nodelist {", "nodelist {\nnode {\n}").replace("two_node: 1", "")


@pytest.fixture
def warnings(tmp_path):
    def of(conf, settings=AGENT, voters=2, files=()):
        for name, text in {"etc/corosync/corosync.conf": conf, **dict(files)}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        parsed = parse_settings(KERNEL + settings)
        found = *corosync_warnings(parsed, voters, tmp_path), *corosync_dangers(parsed, tmp_path)
        return "\n".join(found)

    return of


@pytest.mark.parametrize("fencing", [AGENT, WATCHDOG])
def test_the_recipe_passes_and_the_advised_token_is_enough(warnings, fencing):
    assert warnings(RECIPE, fencing) == ""
    advice = warnings(RECIPE.replace("token: 17000", "# token: 17000"), fencing)
    assert "each side can fence the other" in advice
    token_ms = int(re.search(r"token: (\d+)", advice)[1])
    assert warnings(RECIPE.replace("17000", str(token_ms)), fencing) == ""
    assert warnings(RECIPE.replace("17000", str(token_ms - 1000)), fencing)


@pytest.mark.parametrize("breaker", ["two_node: 1", "auto_tie_breaker:1", "device {\r\n}"])
def test_reservations_cannot_break_a_tie_first(warnings, breaker):
    conf = RECIPE.replace("two_node: 1", breaker)
    assert "add a [fence] agent or watchdog" in warnings(
        conf, "[fence]\nreservations = ['/dev/sd?']\n"
    )


def test_a_short_consensus_counts(warnings):
    assert "after 18 s" in warnings(RECIPE.replace("version: 2", "consensus: 1000"))


def test_an_odd_number_has_no_tie(warnings):
    assert warnings(THREE.replace("token: 17000", ""), "", voters=3) == ""
    assert "has 3 nodes and clusterips has 2 voters" in warnings(THREE)
    assert "token of 1150 ms" in warnings(THREE.replace("17000", "500"), voters=3)


@pytest.mark.parametrize(
    ("file", "text", "is_off"),
    [
        ("etc/dlm/dlm.conf", "enable_fencing=0", True),
        ("etc/dlm/dlm.conf", "#enable_fencing=0\nenable_startup_fencing=0", False),
        ("etc/default/dlm", 'DLM_CONTROLD_OPTS="-K -f 0"', True),
        ("etc/sysconfig/dlm", 'DLM_CONTROLD_OPTS="--enable_fencing 0"', True),
        ("etc/default/dlm", 'DLM_CONTROLD_OPTS="-f 1"', False),
    ],
)
def test_a_dlm_without_fencing(warnings, file, text, is_off):
    assert ("switched off" in warnings(RECIPE, files={file: text})) == is_off


@pytest.mark.parametrize("conf", ["", "nodelist {\n node {\n name: node1\n }\n}\n", "\0\xff{{{"])
def test_an_unused_corosync_is_ignored(warnings, conf):
    assert warnings(conf) == ""
