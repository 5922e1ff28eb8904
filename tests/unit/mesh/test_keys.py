"""CURVE keys in the mesh: admission and key changes on live links. Also round-trip times."""

import logging
from dataclasses import replace

import pytest

from mdcluster.config.keystore import KeyPair
from mdcluster.mesh.errors import MeshError
from mdcluster.mesh.refusals import LINES_PER_MINUTE_MAX, MeshRefusal, RefusalLog, RefusalReason
from tests.unit.mesh.kit import (
    configure_peers,
    count_connections,
    eventually,
    hello,
    laboratory,
    uuid_of,
)

TWO_LINKS = ("127.0.0.1", "127.0.0.2")
either_side = pytest.mark.parametrize("numbers", [(1, 2), (2, 1)], ids=["dials", "is dialled"])


async def node_with_key(lab, me, **options):
    return await lab.node(me, key=KeyPair.generate(), **options)


def link_keys(node):
    return {link.key for link in node.mesh.links()}


def refusal(node):
    found = node.mesh.links()[0].refusal
    return found.text if found else ""


async def exchange(a, b):
    for sender, receiver in ((a, b), (b, a)):
        receiver.inbox.clear()
        assert sender.mesh.send(receiver.me.node, b"payload")
    await eventually(lambda: a.inbox and b.inbox)


@either_side
@pytest.mark.parametrize("hosts", [TWO_LINKS, ("::1",)])
async def test_keys_are_switched_on_and_rotated_without_a_peer_going_down(numbers, hosts):
    async with laboratory() as lab:
        a, b = [await lab.node(number, hosts=hosts) for number in numbers]
        await lab.connect(a, b)
        await eventually(lambda: {*a.states(), *b.states()} == {"up"})
        old, new, other = (KeyPair.generate() for _ in range(3))
        a.mesh.set_key(old, (old.public,))
        a.mesh.reload([replace(b.line, keys=(other.public,))])
        await exchange(a, b)
        b.mesh.set_key(other, (other.public,))
        configure_peers(a, b)
        await eventually(lambda: link_keys(a) == {other.public} and link_keys(b) == {old.public})
        await exchange(a, b)

        a.mesh.set_key(new, (old.public, new.public))
        a.mesh.reload([b.line])
        await exchange(a, b)
        configure_peers(a, b)
        await eventually(lambda: link_keys(b) == {new.public})
        await eventually(
            lambda: not any(map(a.mesh.roster.has_outdated_keys, a.mesh.roster.sessions()))
        )
        a.mesh.set_key(new, (new.public,))
        configure_peers(a, b)
        await exchange(a, b)
        await eventually(lambda: count_connections(a, b) == len(hosts))
        await eventually(lambda: all(x.closed() for n in (a, b) for x in n.mesh._old_listeners))
        assert not a.downs and not b.downs


async def test_a_retired_plain_listener_admits_nobody_new():
    async with laboratory() as lab:
        a, late, b = [await lab.node(number) for number in (1, 2, 3)]
        await lab.connect(a, b)
        key = KeyPair.generate()
        b.mesh.set_key(key, (key.public,))
        b.mesh.reload([replace(n.line, keys=(KeyPair.generate().public,)) for n in (a, late)])
        late.mesh.reload([b.line])
        await eventually(lambda: late.warnings("node 'n3' requires keys"))
        assert b.has_peers(a) and not late.ups
        with pytest.raises(MeshError, match="another mdclusterd"):
            await lab.node(4, ports=b.ports)


@either_side
async def test_a_peer_that_returns_in_plain_text_is_refused(numbers):
    async with laboratory() as lab:
        a, b = [await node_with_key(lab, number) for number in numbers]
        await lab.connect(a, b)
        await b.mesh.stop()
        plain = await lab.node(replace(b.me, boot_count=2), ports=b.ports)
        plain.mesh.reload([replace(a.line, keys=())])
        await eventually(lambda: "plain text" in refusal(a) and "requires keys" in refusal(plain))
        assert not a.up and not plain.ups


@either_side
async def test_revocation_ends_the_session_at_once(numbers):
    async with laboratory() as lab:
        a, b = [await node_with_key(lab, number) for number in numbers]
        await lab.connect(a, b)
        a.mesh.reload([replace(b.line, keys=(), revoked=True)])
        assert not a.up
        await eventually(lambda: "revoked" in refusal(a) and "revoked" in refusal(b))
        assert set(a.mesh.refusal_counts) >= {"unknown-key"} and len(a.ups) == 1


async def test_a_key_is_valid_only_for_its_own_name_and_uuid():
    async with laboratory() as lab:
        a, b, c = [await node_with_key(lab, number) for number in (9, 1, 2)]
        await lab.connect(a, b, c)
        await b.mesh.stop()
        await c.mesh.stop()
        await eventually(a.has_peers)
        for me, text in (
            (hello(1, boot_count=2), "'n1' uses the key of 'n2'"),
            (hello(2, node=uuid_of(1), boot_count=2), "'n2' uses the UUID of 'n1'"),
        ):
            wrong = await lab.node(me, key=c.mesh.roster.key)
            wrong.mesh.reload([a.line])
            await eventually(lambda wrong=wrong, text=text: text in refusal(wrong))
            assert a.warnings(text) and not a.up


async def test_a_peer_that_still_uses_its_older_key_is_reached():
    async with laboratory() as lab:
        a, b = [await node_with_key(lab, number) for number in (1, 2)]
        a.mesh.reload([replace(b.line, keys=(*b.line.keys, KeyPair.generate().public))])
        b.mesh.reload([a.line])
        await lab.all_up(a, b)
        assert link_keys(a) == set(b.line.keys)


async def test_round_trips_are_measured_while_a_link_is_up():
    async with laboratory() as lab:
        a, b = [await lab.node(hello(number)) for number in (1, 2)]
        await lab.connect(a, b)
        await eventually(lambda: a.mesh.links()[0].rtt_us and b.mesh.links()[0].rtt_us)
        await b.mesh.stop()
        await eventually(a.has_peers)
        assert a.mesh.links()[0].rtt_us is None


def test_many_sources_are_all_counted_and_logged_at_a_bounded_rate(caplog):
    refusals = RefusalLog(logging.getLogger("test.refusals"))
    for number in range(1000):
        refusals.record(MeshRefusal(RefusalReason.UNKNOWN_KEY, "text"), f"host{number}")
    assert refusals.counts == {"unknown-key": 1000}
    assert len(caplog.records) == LINES_PER_MINUTE_MAX
