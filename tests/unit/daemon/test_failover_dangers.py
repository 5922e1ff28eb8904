"""Stored failovers that must stop an upgrade."""

from dataclasses import replace

import pytest

from mdcluster.core.model.failover import Failover, FailoverConfig, Services, Volume
from mdcluster.daemon.checks.failovers import nested_mounts, unlisted_guests
from mdcluster.failover.guests.safeguards import HOOK
from tests.support.largest_array import uuid
from tests.support.mock_libvirt import guest_xml
from tests.unit.requests import kit

OUTER = replace(kit.mirror(), name="outer", uuid=uuid(1))
INNER = replace(OUTER, name="inner", uuid=uuid(2))


def dangers(*inner_nodes):
    failovers = (
        Failover(FailoverConfig(Services((Volume(OUTER.uuid, "/srv"),)), ("n0", "n1"))),
        Failover(FailoverConfig(Services((Volume(INNER.uuid, "/srv/www"),)), inner_nodes)),
    )
    found = nested_mounts(replace(kit.CLUSTER, failovers=failovers), (OUTER, INNER))
    return [one.text for one in found]


def test_nested_mounts_with_a_common_candidate_are_one_danger():
    (text,) = dangers()
    assert text.startswith("the failover of outer: /srv and /srv/www, which the failover of inner")
    assert "on n0, n1; give the two failovers separate --candidates" in text


def test_separate_candidates_are_the_cure():
    assert dangers("n2") == []


@pytest.mark.parametrize(
    ("disk", "guests", "has_hook", "is_danger"),
    [
        ("/dev/md/outer", (), False, True),
        ("/dev/md_outer2", (), False, True),
        ("/dev/md/outer", ("web",), False, False),
        ("/dev/md/outer", (), True, False),
        ("/dev/md/inner", (), False, False),
        ("/srv/web.img", (), False, False),
    ],
)
def test_a_guest_that_the_new_hook_would_refuse(tmp_path, disk, guests, has_hook, is_danger):
    files = {"etc/libvirt/qemu/web.xml": guest_xml("web", disk)} | ({HOOK: ""} if has_hook else {})
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)
    services = Services((Volume(OUTER.uuid, ""),), units=("web.service",), guests=guests)
    cluster = replace(kit.CLUSTER, failovers=(Failover(FailoverConfig(services)),))
    found = [one.text for one in unlisted_guests(cluster, (OUTER, INNER), tmp_path)]
    assert ["mdcadm --failover outer with --guest" in text for text in found] == [True] * is_danger
