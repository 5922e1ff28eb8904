"""The choice between ssh and TLS for a guest's memory, on a mock of libvirt."""

from unittest.mock import AsyncMock

import pytest

from mdcluster.failover.guests.libvirt.domain import GuestError
from mdcluster.failover.guests.moves import transport
from mdcluster.failover.guests.moves.transport import asks_for_tls
from mdcluster.failover.guests.moves.unmanaged import UnmanagedMigration
from mdcluster.failover.host.commands import CommandOutcome

TLS = "migrate_tls_force = 1\nmigrate_tls_x509_verify=1  # both sides\n"


async def migrate(host, own=TLS, answer=(0, TLS)):
    """`answer` is that of ssh, which is not run."""
    run = host.commands.run

    async def without_ssh(*argv):
        return CommandOutcome(*answer) if argv[0] == "ssh" else await run(*argv)

    host.commands.run = without_ssh
    host.write("etc/libvirt/qemu.conf", own)
    host.define_all()
    host.virsh("start", "web")
    migration = UnmanagedMigration(host.commands, host.files, str(host.program), "web", "b")
    await migration.run(lambda: True, print)
    return host.migration_options("web") & {"tls", "parallel", "tunnelled"}


@pytest.mark.parametrize(
    "settings",
    [
        "migrate_tls_force = 1",
        "#migrate_tls_force = 1\nmigrate_tls_x509_verify = 1",
        f"migrate_tls_x509_verify = 0\n{TLS}",
        f"{TLS}migrate_tls_x509_verify = 0",
    ],
)
def test_tls_needs_both_settings(settings):
    assert not asks_for_tls(settings)


async def test_two_hosts_that_ask_for_tls_use_it(host):
    assert await migrate(host) == {"tls", "parallel"}


@pytest.mark.parametrize(("own", "answer"), [("", (0, TLS)), (TLS, (0, "migrate_tls_force = 1"))])
async def test_one_host_is_not_enough(host, own, answer):
    assert await migrate(host, own, answer) == {"tunnelled"}


async def test_a_failure_of_tls_leaves_the_tunnel(hosts, caplog):
    a, b = hosts
    a.switch("bad-certificate")
    assert await migrate(a) == {"tunnelled"}
    assert b.running() == ["web"] and not b.is_paused("web")
    assert "certificate has expired" in caplog.text


async def test_the_next_guest_of_a_move_does_not_try_tls_again(hosts, caplog, monkeypatch):
    a, b = hosts
    monkeypatch.setattr(transport, "choose", AsyncMock(return_value=transport.Transport.TLS))
    a.switch("bad-certificate")
    a.define_all()
    without_tls = set()
    for guest in ("db", "web"):
        a.virsh("start", guest)
        sender = UnmanagedMigration(a.commands, a.files, str(a.program), guest, "b")
        sender._sender._peers_without_tls = without_tls
        await sender.run(lambda: True, print)
    assert b.running() == ["db", "web"]
    assert caplog.text.count("TLS has failed") == 1


async def test_a_migration_that_has_left_a_copy_is_not_repeated(hosts):
    a, b = hosts
    a.switch("web.loses-reply")
    with pytest.raises(GuestError, match="End of file"):
        await migrate(a)
    assert "tls" in a.migration_options("web")
    assert (a.running(), b.running()) == (["web"], [])
