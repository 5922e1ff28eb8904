"""The migration of a guest without a failover, on a mock of libvirt."""

import asyncio
from xml.etree import ElementTree

import pytest

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.libvirt.processes import QemuWatch
from mdcluster.failover.guests.moves.sending import GuestJob, GuestMigration, Place, uri_of
from mdcluster.failover.guests.moves.unmanaged import UnmanagedMigration, with_ticket
from tests.support.failover_rig import until


def migrate(host):
    migration = UnmanagedMigration(host.commands, host.files, str(host.program), "web", "b")
    return migration.run(lambda: True, print)


@pytest.fixture(autouse=True)
def web(host):
    host.define_all()
    host.virsh("start", "web")


def test_a_ticket_replaces_the_last_one_and_keeps_other_metadata():
    own = '<os:id xmlns:os="urn:os">debian</os:id>'
    xml = with_ticket(with_ticket(f"<domain><metadata>{own}</metadata></domain>", "a"), "b")
    assert own in xml
    assert [x.text for x in ElementTree.fromstring(xml).find("metadata")] == ["debian", "to b"]


@pytest.mark.parametrize(
    ("switch", "cause"), [("no-ssh", "does not reach libvirt on b"), ("web.job", "busy with web")]
)
async def test_an_obstacle_changes_nothing(hosts, switch, cause):
    a, b = hosts
    a.switch(switch)
    with pytest.raises(GuestError, match=cause):
        await migrate(a)
    assert (a.running(), b.running()) == (["web"], [])
    assert not (a.root / "mock/web.abort").exists()


async def test_a_copy_that_cannot_be_removed_is_never_resumed(hosts):
    a, b = hosts
    for switch in ("web.held-arrived", "web.loses-reply"):
        a.switch(switch)
    first = asyncio.create_task(migrate(a))
    await until(lambda: a.migration_step("web") == "arrived")
    a.switch("no-ssh")
    a.switch("web.held-arrived", False)
    with pytest.raises(GuestError, match="b may still have a paused copy; never resume"):
        await first

    a.switch("no-ssh", False)
    with pytest.raises(GuestError, match="web is also active on b; never resume"):
        await migrate(a)
    assert b.is_paused("web") and not a.is_paused("web")


async def test_a_failed_migration_leaves_a_backup_running(host):
    host.switch("web.backup")
    libvirt = host.wrapper, QemuWatch(host.files)
    sender = GuestMigration(lambda: 0, host.commands, libvirt, ("web", "b"), lambda: True, set())
    assert "state change lock" in (await sender.run(lambda: True, print)).error
    assert await sender.run(lambda: False, print) == (Place.HERE, "")
    assert await sender.job() is GuestJob.BACKUP


async def test_a_transient_guest_stays_transient(hosts):
    a, b = hosts
    a.virsh("undefine", "web", "--keep-nvram")
    await migrate(a)
    assert (a.running(), b.running(), b.definition("web")) == ([], ["web"], "")
    assert not b.is_paused("web")


@pytest.mark.parametrize(
    ("words", "place"),
    [(("migrate", "--suspend", "web", uri_of("b")), Place.THERE), (("destroy", "web"), Place.HERE)],
)
async def test_a_restarted_sender_finds_a_transient_guest_that_libvirt_has_forgotten(
    hosts, words, place
):
    a, b = hosts
    a.virsh("undefine", "web", "--keep-nvram")
    a.virsh(*words)
    libvirt = a.wrapper, QemuWatch(a.files)
    sender = GuestMigration(lambda: 0, a.commands, libvirt, ("web", "b"), lambda: True, set())
    assert await sender.recover() == (place, "")
    assert any(x.is_running for x in (await b.wrapper.states()).values()) == (place is Place.THERE)
