"""A quorum disk whose slots were wasted: its recovery, and late writes to the reused slots."""

import gzip
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.config.quorum import QuorumSettings
from mdcluster.core.model.ids import NODES_MAX
from mdcluster.core.model.witness import WitnessRecord
from mdcluster.members.discovery.device_scan import scan_device
from mdcluster.tools import mdcinspect
from mdcluster.witness import disk as quorum_disk
from mdcluster.witness.backends import open_backend
from mdcluster.witness.client import WitnessClient, WitnessError
from mdcluster.witness.disk import MIB, SLOT_BYTES, SLOTS_OFFSET_BYTES, QuorumDisk
from mdcluster.witness.initialize import initialize
from tests.unit.limits import LIMIT_S
from tests.unit.witness.kit import before_write, poke, read, snapshot, terms, write

FIXTURES = Path(__file__).parents[2] / "fixtures"
# Two rivals at release 0.9 have lost 59 slots in step. The first slot has a's commits of term 3.
WASTED = gzip.decompress((FIXTURES / "quorum-disk-1-wasted.gz").read_bytes())
SECOND_SLOT = SLOTS_OFFSET_BYTES + SLOT_BYTES
RACE_SLOTS = 4  # A smaller disk is faster to read.
WRITES = 5  # the header, the claim, the flag, and two copies of the register


@pytest.fixture
def disk(tmp_path):
    with open(tmp_path / "quorum", "wb") as file:
        file.write(WASTED)
        file.truncate(256 * MIB)
    return file.name


def connect(path):
    return WitnessClient(QuorumDisk(path, lambda: True), "c")


def format_of(path):
    with open(path, "rb") as file:
        return file.read(9)[8]


def test_a_wasted_disk_keeps_its_id_and_its_commits(disk, capsys):
    before = connect(disk).read().id
    accessed = write(connect(disk), "b", 4)
    assert (accessed.witness, accessed.snapshot) == (before, snapshot(3))
    assert write(connect(disk), "b", 4, snapshot(4)).snapshot == snapshot(4)
    assert terms(write(connect(disk), "a", 5)) == {"a": 5, "b": 4}
    assert scan_device(disk, probe=False).witness_id == before
    assert mdcinspect.main(["quorum-disk", disk]) == 0
    assert "2 of 60 slots used" in capsys.readouterr().out


def test_the_format_stays_until_no_node_needs_the_old_one(disk):
    cluster = replace(snapshot(1).entries[0].state, level=9)
    client = WitnessClient(open_backend(QuorumSettings(disk=disk), lambda: cluster), "c")
    with pytest.raises(WitnessError, match="slots are used; finish the upgrade"):
        write(client, "b", 4)
    with open(disk, "rb") as file:
        assert file.read(len(WASTED)) == WASTED
    cluster = replace(cluster, level=10)
    assert terms(write(client, "b", 4)) == {"a": 3, "b": 4}


def test_the_most_nodes_recover_together(disk):
    names = [f"n{number}" for number in range(NODES_MAX)]
    together = threading.Barrier(NODES_MAX)

    def start(name):
        client = connect(disk)
        together.wait(LIMIT_S)
        write(client, name, 1)

    with ThreadPoolExecutor(NODES_MAX) as pool:
        list(pool.map(start, names))
    assert terms(read(connect(disk))) == {"a": 3} | dict.fromkeys(names, 1)


def test_format_2_is_read_and_only_a_new_start_ends_it(disk, monkeypatch):
    poke(disk, 0, gzip.decompress((FIXTURES / "quorum-disk-2.gz").read_bytes()))
    client = connect(disk)
    assert (terms(read(client)), read(client).snapshot) == ({"a": 3, "b": 4}, snapshot(4))
    client.backend.renew()
    assert terms(write(connect(disk), "c", 5)) == {"a": 3, "b": 4, "c": 5}
    assert format_of(disk) == 2
    monkeypatch.setattr("mdcluster.witness.initialize.WRITE_DRAIN_S", 0)
    initialize(disk, force=True)
    assert format_of(disk) == 1


def test_a_late_first_write_does_not_hide_the_nodes_reused_slot(disk):
    """The node's former daemon had won the last slot."""
    former = connect(disk)
    former.read()
    former.backend.slots["b"] = 59
    write(connect(disk), "b", 7)
    former._write(None, WitnessRecord("b", "b", 4, 0, 0), None)
    assert terms(read(connect(disk)))["b"] == 7


class Race:
    """Node b reuses the second slot, while others wake up at any of its writes, or after them."""

    def __init__(self, path):
        poke(path, 0, WASTED[: SLOTS_OFFSET_BYTES + RACE_SLOTS * SLOT_BYTES])
        self.path, self.completed, self.lost = path, set(), set()
        self.winner = connect(path)
        self.winner.read()
        self.winner.backend.slots["w"] = 1  # It has won that slot, and is frozen.

    def note(self, node, access):
        """A completed access must show the records of all that were completed before it began."""
        earlier = {*self.completed}
        with suppress(WitnessError):
            self.lost |= earlier - {*access()}
            self.completed |= {node} - {None}

    def reuse(self, client, node):
        self.note(node, lambda: terms(write(client, node, 4)))

    def winner_writes(self):
        def resume():
            self.winner._write(None, WitnessRecord("w", "w", 4, 0, 0), None)
            return self.winner.read().registers

        self.note("w", resume)

    def loser_sets_the_flag(self):
        poke(self.path, SECOND_SLOT + 4096, quorum_disk._encode_block(1, bytes(16)))

    def rival_reuses(self):
        self.reuse(connect(self.path), "c")

    def winner_tries_again(self):
        self.reuse(self.winner, "w")

    def run(self, events):
        client = connect(self.path)
        due = [*events]

        def wake(number):
            while due and due[0][0] <= number:
                due.pop(0)[1](self)

        for number in range(1, WRITES + 1):
            before_write(client, number, lambda *_, number=number: wake(number))
        self.reuse(client, "b")
        wake(WRITES + 1)
        self.note(None, lambda: connect(self.path).read().registers)
        return self.lost


def races():
    actors = Race.winner_writes, Race.loser_sets_the_flag, Race.rival_reuses
    pairs = [*itertools.permutations(actors, 2), (Race.rival_reuses, Race.winner_tries_again)]
    moments = itertools.combinations_with_replacement(range(1, WRITES + 2), 2)
    return [[*zip(at, pair, strict=True)] for at, pair in itertools.product(moments, pairs)]


@pytest.fixture
def lossy_races(disk, monkeypatch):
    monkeypatch.setattr(quorum_disk, "SLOTS", RACE_SLOTS)
    monkeypatch.setattr(quorum_disk, "_CLAIM_PAUSE_MIN_S", 0)
    monkeypatch.setattr(quorum_disk, "_ABANDONED_CLAIM_S", 0)
    return (events for events in races() if Race(disk).run(events))


def test_no_late_write_hides_a_completed_access(lossy_races):
    assert next(lossy_races, None) is None


def _keeps_its_slot(self, read=QuorumDisk.read):
    slots, contents = dict(self.slots), read(self)
    self.slots |= slots
    return contents


def _lists_again(self, device):
    slots = enumerate(self._taken_slots(device))
    empty = {n: quorum_disk._flag_digest(raw) for n, raw in slots if quorum_disk._is_empty(raw)}
    self._header = self._header._replace(reusable=empty)
    self._write(0, self._header.encode())


PLANTED = {
    "late_writes_are_trusted": ("_has_late_write", lambda *_: False),
    "a_winner_keeps_its_listed_slot": ("read", _keeps_its_slot),
    "reused_slots_are_listed_again": ("_list_empty_slots", _lists_again),
}


@pytest.mark.parametrize("bug", PLANTED)
def test_the_races_find_a_planted_bug(lossy_races, monkeypatch, bug):
    monkeypatch.setattr(QuorumDisk, *PLANTED[bug])
    assert next(lossy_races, None)
