"""A witness with more than 64 arrays, on a quorum disk and in a real etcd."""

import gzip
import itertools
import random
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.effects import AccessWitness
from mdcluster.core.model.ids import ARRAYS_MAX, RECENT_PROPOSALS_MAX
from mdcluster.core.model.witness import WitnessRecord, WitnessSnapshot
from mdcluster.tools import mdcinspect
from mdcluster.wire.codec import Codec
from mdcluster.witness import log
from mdcluster.witness.client import CODEC, Register, WitnessClient, WitnessError
from mdcluster.witness.disk import MIB, SIZE_BYTES, QuorumDisk
from mdcluster.witness.initialize import initialize
from tests.etcd import Etcd
from tests.support import etcd_witness
from tests.support.writer_world import array
from tests.unit.witness.kit import read, snapshot

FIXTURES = Path(__file__).parents[2] / "fixtures"


def large(arrays=65, level=7, proposal_id=None):
    (cluster,) = snapshot(3).entries
    cluster = replace(cluster, state=replace(cluster.state, level=level))
    entries = [array(f"r{number:03}") for number in range(arrays)]
    if proposal_id:
        ids = range(RECENT_PROPOSALS_MAX)
        entries = [replace(e, recent_proposals=tuple(proposal_id() for _ in ids)) for e in entries]
    return WitnessSnapshot(3, (cluster, *entries), tuple((e.key, e.version) for e in entries))


def commit(old, *indexes):
    entries = list(old.entries)
    for index in indexes:
        entries[index] = replace(entries[index], version=entries[index].version.next(old.term))
    on_members = tuple((entry.key, entry.version) for entry in old.entries[1:])
    return WitnessSnapshot(old.term, tuple(entries), on_members)


def store(client, commits, now_ms=0):
    record = WitnessRecord("a", "a", commits.term, 500, now_ms)
    client.access(AccessWitness(client.id or client.read().id, record, commits, False))
    return client.read().registers["a"]


def poke(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def on_disk(path):
    return WitnessClient(QuorumDisk(path), "c")


@pytest.fixture
def disk(tmp_path):
    with open(tmp_path / "quorum", "wb") as file:
        file.truncate(SIZE_BYTES)
    initialize(file.name)
    return file.name


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with Etcd(tmp_path_factory.mktemp("log") / "etcd") as server:
        yield server


@pytest.fixture(params=["disk", pytest.param("etcd", marks=pytest.mark.extended)])
def connect(request):
    storage = request.getfixturevalue(request.param)
    if request.param == "disk":
        return lambda: on_disk(storage)
    return lambda: etcd_witness.connect(storage.url, cluster=request.node.name)


def test_a_commit_among_512_much_used_arrays_writes_one_block_and_a_heartbeat_none(connect):
    rng, client = random.Random(1), connect()
    commits = large(ARRAYS_MAX, proposal_id=lambda: str(UUID(bytes=rng.randbytes(16))))
    first = store(client, commits)
    assert log.PIECE_MAX_BYTES < first.snapshot_bytes < log.SIZE_MAX_BYTES // 2
    assert store(client, commits) == replace(first, serial=first.serial + 1)
    second = store(client, commits := commit(commits, 7))
    assert second.snapshot_count == first.snapshot_count
    assert 0 < second.snapshot_bytes - first.snapshot_bytes <= 4096
    assert read(connect()).snapshot == commits


def test_a_reader_follows_growth_commits_and_releases(connect):
    client, reader, steps = connect(), connect(), [large(64), large(66)]
    for indexes in ([1], [], range(40), range(40), [2]):
        steps.append(commit(steps[-1], *indexes))
    steps += [replace(steps[-1], entries=steps[-1].entries[:-1]), large(64), large(65)]
    counts = []
    for commits in steps:
        counts.append(store(client, commits).snapshot_count)
        assert read(reader).snapshot == commits
    assert counts == [1, 2, 2, 2, 2, 3, 3, 4, 5, 6]


@pytest.mark.parametrize(("arrays", "level"), [(64, 7), (66, 6)])
def test_released_daemons_can_read_the_register_of_a_cluster_that_may_have_any(disk, arrays, level):
    register = store(on_disk(disk), large(arrays, level))
    assert Codec([Register], level=3).decode(CODEC.encode(register)) == register


@pytest.mark.parametrize("changed", [1, 66], ids=["append", "new log"])
def test_a_torn_write_at_any_point_leaves_the_old_or_the_new_commits(disk, changed, monkeypatch):
    monkeypatch.setattr(log, "PIECE_MAX_BYTES", 4096)
    found = []
    while not any(found):
        client, calls = on_disk(disk), itertools.count()
        store(client, old := large())
        store(client, old := commit(old, 1))

        def tear(offset, data, calls=calls):
            is_torn = next(calls) == len(found)
            poke(disk, offset, b"x" * len(data) if is_torn else data)
            if is_torn:
                raise WitnessError("power cut")

        client.backend._write = tear
        with pytest.raises(WitnessError, match="power cut"):
            store(client, new := commit(old, *range(changed)))
        survivor = read(on_disk(disk)).snapshot
        store(client, newer := commit(new, 2))
        assert read(on_disk(disk)).snapshot == newer
        found.append([old, new].index(survivor))
    assert len(found) == (3 if changed == 1 else 6)


@pytest.mark.extended
@pytest.mark.parametrize("delayed", [0, 1])
def test_a_piece_that_reaches_etcd_amid_a_later_log_changes_nothing(etcd, delayed, monkeypatch):
    monkeypatch.setattr(log, "PIECE_MAX_BYTES", 1024)
    client, sent = etcd_witness.connect(etcd.url, cluster=f"late-{delayed}"), []
    store(client, old := large(64))
    post = client.backend._post

    def delaying(path, request, **options):
        if path == "kv/txn":
            sent.append(request)
            if len(sent) == delayed + 1:
                raise WitnessError("timed out")
        reply = post(path, request, **options)
        if len(sent) > delayed + 1:
            post("kv/txn", sent[delayed])
        return reply

    client.backend._post = delaying
    with pytest.raises(WitnessError, match="timed out"):
        store(client, large())
    assert read(client).snapshot == old
    store(client, new := commit(large(), 1))
    assert read(client).snapshot == new


@pytest.mark.parametrize("has_landed", [False, True])
def test_a_timeout_costs_a_new_log_only_if_the_write_could_land_later(connect, has_landed):
    client, commits = connect(), large()
    store(client, commits)

    def time_out(*args):
        del client.backend.write_piece
        if has_landed:
            client.backend.write_piece(*args)
        raise WitnessError("timed out")

    client.backend.write_piece = time_out
    with pytest.raises(WitnessError, match="timed out"):
        store(client, commits := commit(commits, 1))
    logs = store(client, commits := commit(commits, 2)).snapshot_count
    assert logs == (1 if has_landed or client.backend.kind == "etcd" else 2)
    assert read(connect()).snapshot == commits


def test_a_full_log_is_replaced_and_too_many_commits_leave_the_old_ones(disk, monkeypatch):
    client, commits = on_disk(disk), large()
    monkeypatch.setattr(log, "SIZE_MAX_BYTES", store(client, commits).snapshot_bytes)
    commits = commit(commits, 1)
    assert store(client, commits).snapshot_count == 2
    with pytest.raises(WitnessError, match="do not fit"):
        store(client, large(130))
    assert read(on_disk(disk)).snapshot == commits


def test_damage_gives_no_vote_and_does_not_last(disk):
    client, commits = on_disk(disk), large()
    store(client, commits)
    poke(disk, 3 * MIB + 20, b"rot")
    with pytest.raises(WitnessError, match="damaged"):
        read(on_disk(disk))
    store(client, commits := commit(commits, 1), log.AGE_MAX_MS)
    assert read(on_disk(disk)).snapshot == commits


def test_a_released_quorum_disk_takes_a_log_and_keeps_its_id(disk):
    poke(disk, 0, gzip.decompress((FIXTURES / "quorum-disk-1.gz").read_bytes()))
    before = read(on_disk(disk))
    store(on_disk(disk), large())
    assert read(on_disk(disk)) == replace(before, snapshot=large())


def test_format_1_is_read_and_shown(disk, capsys):
    poke(disk, 0, gzip.decompress((FIXTURES / "witness-log-1.gz").read_bytes()))
    assert read(on_disk(disk)).snapshot == commit(large(), 65)
    assert mdcinspect.main(["quorum-disk", disk]) == 0
    assert "r064: (term, seq) = (3, 2)" in capsys.readouterr().out


def test_a_register_that_reaches_the_disk_after_its_retry_hides_no_commit(disk):
    client, commits, late = on_disk(disk), large(), []
    store(client, commits)

    def time_out(offset, data):
        if offset < MIB:
            late.extend((offset, data))
            raise WitnessError("timed out")
        poke(disk, offset, data)

    client.backend._write = time_out
    with pytest.raises(WitnessError, match="timed out"):
        store(client, commits := commit(commits, 1))
    del client.backend._write
    store(client, commits := commit(commits, 2))
    poke(disk, *late)
    assert read(on_disk(disk)).snapshot == commits
