"""Stored failovers that must stop an upgrade."""

import random
from dataclasses import replace

import pytest

from mdcluster.core.model.failover import (
    Failover,
    FailoverConfig,
    Layer,
    LayerKind,
    Services,
    Volume,
)
from mdcluster.daemon.checks.failovers import (
    nested_mounts,
    unlisted_guests,
    unsealable_guests,
    unstorable_guests,
)
from mdcluster.failover.guests.checks.safeguards import HOOK
from mdcluster.failover.guests.pool import sealing
from mdcluster.failover.guests.pool.bundles import Bundle
from mdcluster.failover.guests.pool.sealing import NO_LIBRARY, NO_PLACE
from mdcluster.members.guest_area import region_of
from tests.support.largest_array import uuid
from tests.support.mock_libvirt import guest_xml
from tests.support.stored_sets import store_set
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
    found = hook_dangers(tmp_path, files, units=("web.service",), guests=guests)
    assert ["mdcadm --failover outer with --guest" in text for text in found] == [True] * is_danger


@pytest.mark.parametrize(
    ("guests", "units", "has_program", "is_danger"),
    [
        (("db",), (), False, False),
        (("db",), ("web.service",), False, True),
        (("db",), (), True, True),
        ((), (), False, True),
    ],
)
def test_only_a_failover_of_nothing_but_guests_takes_in_an_unlisted_one(
    tmp_path, guests, units, has_program, is_danger
):
    files = {"etc/libvirt/qemu/web.xml": guest_xml("web", "/dev/md/outer")}
    found = hook_dangers(tmp_path, files, has_program=has_program, units=units, guests=guests)
    assert len(found) == is_danger


def hook_dangers(root, files, *, has_program=False, **services):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True)
        (root / name).write_text(text)
        (root / name).chmod(0o700)
    failover = Failover(FailoverConfig(Services((Volume(OUTER.uuid, ""),), **services)))
    cluster = replace(kit.CLUSTER, failovers=(failover,))
    found = unlisted_guests(cluster, (OUTER, INNER), root, has_start_program=has_program)
    return [one.text for one in found]


@pytest.mark.parametrize(("room_blocks", "is_danger"), [(0, True), (25, True), (26, False)])
def test_stored_guests_that_exceed_the_guest_area(tmp_path, room_blocks, is_danger):
    variables = random.Random(1).randbytes(50_000)
    bundles = {x: Bundle("", guest_xml(x, "/dev/md/outer"), "", variables) for x in ("db", "web")}
    digest = store_set(tmp_path, OUTER.uuid, *bundles.values())
    end_sectors = region_of(OUTER).block_offset_bytes(room_blocks) // 512
    members = tuple(replace(one, data_offset_sectors=end_sectors) for one in OUTER.members)
    services = Services((Volume(OUTER.uuid, ""),), guests=tuple(bundles))
    failover = Failover(FailoverConfig(services), definitions=digest)
    cluster = replace(kit.CLUSTER, failovers=(failover,))
    found = unstorable_guests(cluster, [replace(OUTER, members=members)], tmp_path)
    text = f"need 104 KiB on its members, which have {room_blocks * 4} KiB"
    assert [text in one.text for one in found] == [True] * is_danger


@pytest.mark.parametrize(
    ("has_library", "groups", "causes"),
    [(True, (), [NO_PLACE]), (False, ("vms",), [NO_LIBRARY]), (True, ("vms",), [])],
)
def test_stored_secrets_that_could_not_be_sealed(
    tmp_path, monkeypatch, has_library, groups, causes
):
    monkeypatch.setattr(sealing, "has_library", lambda: has_library)
    bundle = Bundle("", guest_xml("web", "/dev/mapper/secret"))
    digest = store_set(tmp_path, OUTER.uuid, bundle)
    layers = Layer(LayerKind.LUKS, "secret"), *(Layer(LayerKind.LVM, one) for one in groups)
    services = Services((Volume(OUTER.uuid, ""),), layers=layers, guests=("web",))
    failover = Failover(FailoverConfig(services), definitions=digest)
    found = unstorable_guests(replace(kit.CLUSTER, failovers=(failover,)), [OUTER], tmp_path)
    assert [x for one in found for x in (NO_PLACE, NO_LIBRARY) if x in one.text] == causes


@pytest.mark.parametrize(
    ("level", "groups", "guest", "is_danger"),
    [
        (10, (), "web", True),
        (10, ("vms",), "web", False),
        (10, (), "db", False),
        (11, (), "web", False),
    ],
)
def test_unencrypted_secrets_in_the_guest_area_need_a_place_for_the_key(
    tmp_path, level, groups, guest, is_danger
):
    (folder := tmp_path / "etc/libvirt/qemu").mkdir(parents=True)
    (folder / "web.xml").write_text(guest_xml("web", "/dev/mapper/secret"))
    layers = Layer(LayerKind.LUKS, "secret"), *(Layer(LayerKind.LVM, one) for one in groups)
    services = Services((Volume(OUTER.uuid, ""),), layers=layers, libvirt=True)
    failover = Failover(FailoverConfig(services), pool=(guest,))
    cluster = replace(kit.CLUSTER, level=level, failovers=(failover,))
    found = [one.text for one in unsealable_guests(cluster, [OUTER], tmp_path)]
    assert found == [f"the failover of outer: guest web: {NO_PLACE}"] * is_danger
