"""Packing, transfer and restoring of the guests' definitions, UEFI variables and TPM state."""

import base64
import json
import shutil
import zlib
from pathlib import Path

import pytest

from mdcluster.failover.guests import packing, store
from mdcluster.failover.guests.bundles import Bundle, Contents, Stamp, decode, encode, expanded
from mdcluster.failover.guests.copies import Offer, OfferedBundle, OfferedSet
from mdcluster.failover.guests.domain import GuestError
from tests.support.guest_hosts import GUESTS
from tests.support.mock_libvirt import guest_xml

XML = guest_xml("web", "/dev/md/r1")


@pytest.fixture
async def digest(hosts):
    """Both hosts have the set, which was packed on the first."""
    a, b = hosts
    a.define_all()
    a.set_state("web", "first")
    await b.fetch(a, packed := await a.pack(taken=GUESTS))
    return packed


def test_a_store_of_format_1_opens_whole():
    """The cluster has committed the digest, so it must not change either."""
    stored = store.BundleStore(Path(__file__).parents[3] / "fixtures/guest-bundles-1", "group")
    bundle = stored.bundles("cd40af24d069e18b")["web"]
    assert (bundle.domain.name, bundle.stamp, stored.applied("web")) == ("web", (4, 7), (4, 6))
    assert expanded(bundle.contents.variables) == b"variables"
    assert expanded(bundle.contents.tpm["tpm2/tpm2-00.permall"]) == b"tpm"


async def run_once(host, digest, epoch):
    part = host.own(digest, epoch=epoch)
    assert await part.is_up()
    await host.pack(digest, epoch)
    await part.stop()


async def test_the_files_of_an_earlier_run_are_replaced_and_never_spread(hosts, digest):
    a, b = hosts
    await run_once(b, digest, 2)
    b.set_state("web", "second")
    b.define(edited := guest_xml("web", "/dev/md/r1", mib=80))
    await a.fetch(b, new := await b.pack(digest, 2))
    assert new != digest
    a.write(volatile := a.tpm("web").with_name("tpm2-00.volatilestate"))
    assert await a.pack(new, 3) == new
    await run_once(a, new, 3)
    assert (a.state("web"), a.files.definition("web")) == (("second", "second"), edited)
    assert not volatile.exists()


async def test_newer_files_outlast_an_older_bundle_and_a_failed_start_elsewhere(hosts, digest):
    a, b = hosts
    a.set_state("web", "packed")
    await a.pack(digest)
    a.set_state("web", "never packed")
    b.switch("web.unstartable")
    await run_once(b, digest, 2)
    await a.fetch(b, digest)
    await run_once(a, digest, 3)
    assert a.state("web") == ("never packed", "never packed")


async def test_the_later_owner_wins_whatever_the_clocks_say(hosts, digest, monkeypatch):
    a, b = hosts
    with monkeypatch.context() as patch:
        patch.setattr(packing.time, "time_ns", lambda: 1 << 70)
        a.set_state("web", "lost with its host")
        await a.pack(digest)
    await run_once(b, digest, 2)
    await a.fetch(b, digest)
    await run_once(a, digest, 3)
    assert a.state("web") == ("first", "first")


async def test_deleted_files_come_back_instead_of_blank_ones(hosts, digest):
    a, _ = hosts
    a.variables("web").unlink()
    shutil.rmtree(a.tpm("web").parent)
    assert await a.pack(digest) == digest
    a.files.definition_file("web").unlink()
    assert await a.pack(digest) == digest
    await run_once(a, digest, 2)
    assert a.state("web") == ("first", "first")


async def test_a_state_that_changes_during_a_reading_is_read_again(host, monkeypatch):
    host.define_all()
    host.set_state("web", "torn")
    monkeypatch.setattr(packing.time, "sleep", lambda _: host.set_state("web", "whole"))
    bundle = host.store.bundle(await host.pack(taken=GUESTS), "web")
    assert expanded(bundle.contents.variables) == b"whole"


async def test_a_damaged_bundle_is_fetched_again(hosts, digest):
    a, b = hosts
    store.write_private(b.state_dir / "guests/g" / digest / "web", b"{")
    assert not b.store.bundles(digest)
    await b.fetch(a, digest)
    assert b.store.bundles(digest) == a.store.bundles(digest)


async def test_only_old_sets_that_nobody_needs_are_removed(hosts, digest, monkeypatch):
    a, _ = hosts
    digests = [digest]
    for mib in (70, 80):
        a.define(guest_xml("web", "/dev/md/r1", mib=mib))
        digests.append(await a.pack(digest))
    await a.copies.prune([digest])
    assert all(map(a.store.bundles, digests))
    monkeypatch.setattr(store, "UNCOMMITTED_S", -1)
    await a.copies.prune([digest])
    assert [bool(a.store.bundles(one)) for one in digests] == [True, False, True]
    store.prune_failovers(a.state_dir, ["g"])
    assert a.store.bundles(digest)
    store.prune_failovers(a.state_dir, [])
    assert not [*(a.state_dir / "guests").iterdir()]


def packed(data):
    return base64.b64encode(zlib.compress(data)).decode()


@pytest.mark.parametrize(
    "fields",
    [
        {"tpm": {"../../outside": ""}},
        {"tpm": {"tpm2/..": ""}},
        {"tpm": []},
        {"stamp": [1, "2"]},
        {"variables": "not base64"},
        {"xml": packed(guest_xml("db", "/dev/md/r2").encode())},
        {"xml": packed(XML.replace("<uuid>", "<uuid>../").encode())},
        {"xml": packed(b"<!DOCTYPE x []>" + XML.encode())},
        {"xml": packed(XML.encode() + b" " * (2 << 20))},
    ],
)
def test_a_bad_bundle_is_refused(fields):
    good = encode(bundle := Bundle(Stamp(1, 2), Contents(XML)))
    assert decode(good, "web") == bundle
    with pytest.raises(GuestError):
        decode(json.dumps(json.loads(good) | fields), "web")


async def test_a_set_that_does_not_match_its_digest_is_not_stored(hosts, digest):
    _, b = hosts

    async def fetch(*_):
        return encode(Bundle(Stamp(9, 9), Contents(guest_xml("web", "/dev/md/r9"))))

    before = b.store.bundles(digest)
    offer = Offer((OfferedSet(digest, (OfferedBundle("web", 9, 9),)),))
    with pytest.raises(GuestError, match="do not match"):
        await b.copies.take(offer, fetch)
    assert b.store.bundles(digest) == before


@pytest.mark.parametrize(
    "path", ["/etc/other", "/var/lib/libvirt/qemu/nvram/../../../../../etc/other"]
)
def test_a_definition_cannot_direct_the_variables_to_another_file(host, path):
    other = host.write("etc/other", "kept")
    xml = XML.replace("/var/lib/libvirt/qemu/nvram/web_VARS.fd", path)
    bundle = Bundle(Stamp(), Contents(xml, zlib.compress(b"new")))
    packing.restore_state(host.files, bundle, only_missing=False)
    assert other.read_text() == "kept"


async def test_a_link_in_place_of_the_variables_is_not_followed(hosts, digest):
    a, b = hosts
    for host in hosts:
        host.write(host.variables("web")).unlink()
        host.variables("web").symlink_to(host.write("etc/other", "kept"))
    with pytest.raises(GuestError, match="symbolic links"):
        await a.pack(digest)
    await run_once(b, digest, 2)
    assert (b.state("web")[0], (b.root / "etc/other").read_text()) == ("first", "kept")
