"""The quorum disk as a witness: torn writes, races, damage and `--init-quorum-disk`."""

import gzip
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from mdcluster.core.effects import AccessWitness
from mdcluster.core.model.failover import FAILOVERS_MAX
from mdcluster.core.model.ids import NODES_MAX
from mdcluster.core.model.witness import Bid, WitnessRecord
from mdcluster.core.rules.standing import SURVEYED_MEMBERS_MAX
from mdcluster.tools import mdcadm, mdcinspect
from mdcluster.witness.client import CODEC, WitnessClient, WitnessError
from mdcluster.witness.disk import MIB, SLOTS_OFFSET_BYTES, QuorumDisk
from mdcluster.witness.initialize import initialize
from tests.unit.limits import LIMIT_S
from tests.unit.tools.schemas import check
from tests.unit.witness.kit import (
    before_write,
    check_witness_contract,
    poke,
    read,
    snapshot,
    terms,
    write,
)

FIXTURE = Path(__file__).parents[2] / "fixtures" / "quorum-disk-1.gz"
FIRST_FLAG = SLOTS_OFFSET_BYTES + 4096
FIRST_COPY = SLOTS_OFFSET_BYTES + 8192


@pytest.fixture
def blank(tmp_path):
    with open(tmp_path / "quorum", "wb") as file:
        file.truncate(256 * MIB)
    return file.name


@pytest.fixture
def disk(blank):
    initialize(blank)
    return blank


def connect(path, cluster="c"):
    return WitnessClient(QuorumDisk(path), cluster)


def peek(path, length=MIB):
    with open(path, "rb") as file:
        return file.read(length)


def client_with_torn_write(path, number):
    def tear(offset, data):
        poke(path, offset, data[:30] + b"torn")
        raise WitnessError("power cut")

    client = connect(path)
    before_write(client, number, tear)
    return client


def test_the_witness_contract(disk):
    check_witness_contract(lambda: connect(disk))


@pytest.mark.parametrize(("number", "seq"), [(1, 2), (2, 2), (3, 4)])
def test_a_torn_write_leaves_the_old_or_the_new_commits(disk, number, seq):
    write(connect(disk), "a", 1, snapshot(1))
    with pytest.raises(WitnessError, match="power cut"):
        write(client_with_torn_write(disk, number), "a", 1, snapshot(1, 4))
    assert write(connect(disk), "b", 2).snapshot == snapshot(1, seq)


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_a_torn_first_write_blocks_nobody(disk, number):
    with pytest.raises(WitnessError, match="power cut"):
        write(client_with_torn_write(disk, number), "a", 1)
    write(connect(disk), "b", 2)
    assert terms(write(connect(disk), "a", 3)) == {"a": 3, "b": 2}


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_racing_nodes_get_different_slots(disk, number):
    slow = connect(disk)
    before_write(slow, number, lambda *_: write(connect(disk), "b", 2))
    assert terms(write(slow, "a", 1)) == {"a": 1, "b": 2}


def test_a_node_that_comes_late_wastes_no_slot(disk):
    """The rival last read the disk before the flag was set, and claims before it is checked."""
    first, late = connect(disk), connect(disk)
    late.read()
    real = first.backend._write

    def write_and_be_overtaken(offset, data):
        real(offset, data)
        if offset == FIRST_FLAG:
            assert late.backend._take_slot() == 1

    first.backend._write = write_and_be_overtaken
    write(first, "a", 1)
    assert first.backend.slots == {"a": 0}


def test_the_most_nodes_get_a_slot_each_when_they_start_together(disk):
    together = threading.Barrier(NODES_MAX)

    def start(name):
        client = connect(disk)
        before_write(client, 1, lambda *_: time.sleep(0.001))  # A disk is slower than a file.
        together.wait(LIMIT_S)
        write(client, name, 1)

    names = [f"n{number}" for number in range(NODES_MAX)]
    with ThreadPoolExecutor(NODES_MAX) as pool:
        list(pool.map(start, names))
    assert terms(read(connect(disk))) == dict.fromkeys(names, 1)


@pytest.mark.parametrize("offsets", [(0,), (FIRST_COPY, FIRST_COPY + 4096), (3 * MIB,)])
def test_damage_gives_no_vote(disk, offsets):
    write(connect(disk), "a", 1, snapshot(1))
    for offset in offsets:
        poke(disk, offset + 20, b"rot")
    with pytest.raises(WitnessError, match="damaged"):
        write(connect(disk), "b", 2)
    assert mdcinspect.main(["quorum-disk", disk]) == 1


def test_a_disk_that_went_back_in_time_becomes_another_witness(disk):
    client = connect(disk)
    first = write(client, "a", 1).witness
    old = peek(disk)
    write(client, "a", 2)
    poke(disk, 0, old)
    with pytest.raises(WitnessError, match="lost writes"):
        write(client, "a", 2)
    assert connect(disk).read().id != first


def test_nothing_is_written_to_a_foreign_disk(disk):
    client = connect(disk)
    write(client, "a", 1)
    with pytest.raises(WitnessError, match="witness of cluster c"):
        write(connect(disk, "other"), "x", 1)
    poke(disk, 0, b"XFSB")
    before = peek(disk)
    with pytest.raises(WitnessError, match="not a quorum disk"):
        write(client, "a", 1)
    assert peek(disk) == before


def test_format_1_is_read_and_shown(blank, capsys):
    poke(blank, 0, gzip.decompress(FIXTURE.read_bytes()))
    assert read(connect(blank)).snapshot == snapshot(3)
    assert mdcinspect.main(["quorum-disk", "--json", blank]) == 0
    document = json.loads(capsys.readouterr().out)
    check("mdcinspect-quorum-disk", document)
    assert [(n["name"], n["term"]) for n in document["witnesses"][0]["nodes"]] == [("a", 3)]


@pytest.mark.parametrize(("offset", "data"), [(0, b"XFSB"), (0, b"MDCLQDSK"), (255 * MIB, b"x")])
def test_init_overwrites_data_only_by_force(blank, offset, data, capsys):
    poke(blank, offset, data)
    before = peek(blank)
    assert mdcadm.main(["--init-quorum-disk", blank, "--json"]) == 1
    document = json.loads(capsys.readouterr().out)
    check("change", document)
    assert document["results"][0]["code"] == "needs_force"
    assert mdcadm.main(["--init-quorum-disk", blank, "--force", "--dry-run"]) == 0
    assert peek(blank) == before
    assert mdcadm.main(["--init-quorum-disk", blank, "--force"]) == 0
    assert read(connect(blank)).records == ()


def test_init_refuses_a_member_and_a_small_or_missing_device(blank, tmp_path, capsys):
    poke(blank, 4096, bytes.fromhex("fc4e2ba901000000"))
    (tmp_path / "small").write_bytes(bytes(MIB))
    for name, why in (("quorum", "md metadata"), ("small", "241 MiB"), ("none", "No such file")):
        assert mdcadm.main(["--init-quorum-disk", str(tmp_path / name), "--force"]) == 1
        assert why in capsys.readouterr().err


def test_the_largest_bid_fits_into_a_slot(disk):
    uuids = [str(UUID(int=n)) for n in range(SURVEYED_MEMBERS_MAX)]
    bid = Bid(uuids[0], True, False, tuple(uuids[:FAILOVERS_MAX]), tuple(uuids))
    record = WitnessRecord(uuids[0], "n" * 63, 1 << 31, 1 << 31, 1 << 50, bid)
    client = connect(disk, uuids[0])
    client.access(AccessWitness(client.read().id, record, None, False))
    register = replace(client.read().registers[record.node], snapshot_digest=bytes(32))
    assert register.record == record
    assert len(CODEC.encode(register)) < 4000
