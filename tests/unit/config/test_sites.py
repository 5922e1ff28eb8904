"""Sites in clusterips and `mdcluster.toml`, and the warnings of `--check` about them."""

import pytest

from mdcluster.config.clusterips import load_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import parse_settings
from mdcluster.daemon.checks.sites import site_warnings

TWO_SITES = "10.0.0.1 a site=east preferred\n10.0.0.2 b site=west\n"


@pytest.fixture
def warnings(tmp_path):
    for name in ("e1", "w1", "quorum"):
        (tmp_path / name).touch()

    def check(nodes, east="e*", quorum=""):
        (tmp_path / "clusterips").write_text(nodes)
        text = f'[sites]\neast = ["{tmp_path}/{east}"]\nwest = ["{tmp_path}/w*"]\n[quorum]\n'
        settings = parse_settings(text + quorum.format(tmp_path))
        return "\n".join(site_warnings(settings, load_cluster_file(tmp_path / "clusterips")))

    return check


def test_a_vote_at_a_third_site_gives_no_warning(warnings):
    assert warnings(TWO_SITES, quorum='disk = "{}/quorum"') == ""
    assert warnings(TWO_SITES + "10.0.0.3 c site=third\n") == ""


@pytest.mark.parametrize(
    ("nodes", "options", "words"),
    [
        (TWO_SITES, {}, "site east would leave 1 of 2 voters"),
        (TWO_SITES + "10.0.0.3 c site=east\n", {}, "site east would leave 1 of 3 voters"),
        (TWO_SITES, {"quorum": 'disk = "{}/e1"'}, "witness would be lost with site east"),
        (TWO_SITES, {"quorum": 'etcd = ["http://10.0.0.2:2379"]'}, "lost with site west"),
        (TWO_SITES, {"east": "?1"}, "w1 at east and west"),
        (TWO_SITES.replace("west", "wset"), {}, "no node has site=west"),
        (TWO_SITES + "10.0.0.3 c\n", {}, "no site to c"),
    ],
)
def test_unsafe_site_layouts_get_a_warning(warnings, nodes, options, words):
    assert words in warnings(nodes, **options)


@pytest.mark.parametrize(
    ("nodes", "words"),
    [
        ("10.0.0.1 a preferred\n", "add site=NAME"),
        ("10.0.0.1 a site=\n", "expected a site name"),
        ("10.0.0.1 a site=x site=y\n", "listed twice"),
        (TWO_SITES.replace("west", "west preferred"), "only one site can be preferred"),
    ],
)
def test_errors_in_clusterips(warnings, nodes, words):
    with pytest.raises(ConfigError, match=words):
        warnings(nodes)


@pytest.mark.parametrize("text", ["sites = 1", '[sites]\n"a b" = ["/x"]', "[sites]\neast = 1"])
def test_errors_in_the_settings(text):
    with pytest.raises(ConfigError, match="expected"):
        parse_settings(text)
