"""The daemon's reservation fence on a real core and a model of a LUN."""

from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock
from uuid import uuid4

import pytest

from mdcluster.config.settings import parse_settings
from mdcluster.core.events import Fenced
from mdcluster.daemon import fencing
from mdcluster.fence.reservations import registrations
from mdcluster.fence.reservations.commands import Lun, key_of
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.fence.reservations.status import ReservationStatus
from mdcluster.members.errors import MembersError
from mdcluster.runtime.effects.reservations import MemberReservations
from tests.scenarios.runner import Runner
from tests.support.fake_san import FakeLun, San


@pytest.mark.parametrize(
    ("event", "keys"),
    [("", ["a", "a"]), *((x, ["ab", "ab"]) for x in ("reboot", "clone", "forgetful"))],
)
async def test_a_reboot_a_clone_or_a_forgetful_member_prevents_the_preemption(
    tmp_path, monkeypatch, event, keys
):
    san, cluster = San(tmp_path), Runner(Path())

    def start(*names):
        cluster.do_start(*names)
        for name in names:
            cluster.hosts[name].core.reconfigure(uses_reservations=True)
        cluster.do_advance("3000")

    cluster.do_nodes("a", "b", "c", "md=kernel")
    start("a", "b", "c")
    cluster.do_array("r0", "d1", "d2", "clean")
    writer, old_boot = cluster.hosts["a"].core, cluster.hosts["b"].incarnation

    async def register(incarnation):
        for path in san.disks:
            await san.daemon(incarnation.node, incarnation.boot_id, initiator="b").register(path)

    await register(old_boot)
    cluster.do_power_off("b")
    cluster.do_until("saw", "Fence", "b")
    lookups = []

    async def find(device):
        lookups.append(device)
        if event == "reboot" and len(lookups) == 1:
            start("b")
            await register(cluster.hosts["b"].incarnation)
        return str(tmp_path / device)

    def lun(path):
        return FakeLun(san.disks[path], "a", path)

    monkeypatch.setattr(fencing, "Registrations", partial(Registrations, make_lun=lun))
    if event == "forgetful":
        monkeypatch.setattr(registrations, "why_forgetful", {f"{tmp_path}/d2": "it forgets"}.get)
    settings = parse_settings(
        f"[paths]\nrun_dir = '{tmp_path}/run'\n[driver]\nkind = 'kernel'\n"
        f"[fence]\nreservations = ['{tmp_path}/d?']\norder = ['reservation']\n"
    )
    driver, registry = SimpleNamespace(in_use={}), SimpleNamespace(find=find, disks_in_use=dict)
    users = AsyncMock(side_effect=MembersError("a clone") if event == "clone" else None)
    users.return_value = (old_boot.node,)
    disks = SimpleNamespace(registry=registry, membership=SimpleNamespace(expected_users=users))
    async with AsyncExitStack() as owned:
        chain, _ = await fencing.start_fencing(
            owned, settings, writer, driver, registry, lambda _: None, lambda _: (), disks
        )
        request = writer.term.detector.fence_request(old_boot)
        said = await chain.fence(replace(request, delay_ms=0))
    assert lookups, said
    assert san.registered() == keys
    assert isinstance(said, Fenced) != bool(event)


@pytest.mark.parametrize(("size", "reserved"), [(0, True), (0, False), (4096, True)])
def test_a_reserved_disk_without_a_size_counts_as_locked(tmp_path, monkeypatch, size, reserved):
    (disk := tmp_path / "disk").write_bytes(bytes(size))
    monkeypatch.setattr("os.O_DIRECT", 0)
    monkeypatch.setattr(Lun, "status", lambda _: SimpleNamespace(reserved=reserved))
    assert Lun(str(disk)).is_locked_out() == (reserved and not size)


async def test_a_standby_searches_for_a_member_but_not_at_every_poll():
    registry = SimpleNamespace(path_of={"d1": "/d1"}.get, disks_in_use=dict, scan=AsyncMock())
    reservations = MemberReservations(AsyncMock(), registry, cluster=Mock())
    for members in ({"d1"}, {"d1", "d2"}, {"d1", "d2"}):
        await reservations._find_unseen(members)
    registry.scan.assert_awaited_once_with(only={"d2"})


@pytest.mark.parametrize(
    ("absent", "is_cleared"), [("", True), ("b", True), ("c", False), ("bc", False)]
)
async def test_an_erasure_keeps_the_reservation_that_fences_an_absent_node(absent, is_cleared):
    """b has stopped with its key, and c was preempted."""
    nodes = {name: str(uuid4()) for name in "abc"}
    keys = AsyncMock()
    keys.status.return_value = ReservationStatus({key_of(nodes[x]) for x in "ab"}, True, True)
    reservations = MemberReservations(keys, SimpleNamespace(), cluster=Mock())
    await reservations.clear_unless_fencing(["/d1"], [nodes[name] for name in absent])
    assert keys.clear.called == is_cleared


@pytest.mark.parametrize(("found", "paths"), [("d1", ["/d1"]), ("d2", [])])
async def test_an_erasure_leaves_alone_a_disk_that_has_taken_the_name(found, paths):
    scan = AsyncMock(return_value=SimpleNamespace(path="/d1", device=found))
    registry = SimpleNamespace(path_of={"d1": "/d1"}.get, scan_device=scan)
    reservations = MemberReservations(Mock(), registry, cluster=Mock())
    assert await reservations.verified_paths("d1") == paths
