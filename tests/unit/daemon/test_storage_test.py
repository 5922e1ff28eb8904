"""The storage test's workers on images: which disks they write to, and which lies they notice."""

import errno
import json
import shutil
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest

from mdcluster.control.json_records import to_json
from mdcluster.control.storage_test import StorageTestError, StorageTestOp, TargetLun
from mdcluster.daemon.storage_test import keys, load, marked, survey, worker
from mdcluster.daemon.storage_test.context import WorkerContext
from mdcluster.daemon.storage_test.worker import Worker
from mdcluster.tools import mdcadm
from mdcluster.tools.cli import grammar
from mdcluster.tools.storage_test.checks import LunChecks
from mdcluster.tools.storage_test.nodes import Nodes
from mdcluster.tools.storage_test.report import LunReport, StorageTestReport, StorageVerdict
from tests.support.fake_san import Disk, FakeLun
from tests.unit.members import kit as disks
from tests.unit.tools import schemas

SIZE = 16 << 20


def put(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


class Rig:
    """The workers of nodes a and b, and the blank images `lun` and `other`."""

    def __init__(self, folder):
        self.lun, self.other = folder / "d1", folder / "d0"
        for image in (self.lun, self.other):
            with image.open("wb") as file:
                file.truncate(SIZE)
        self.context = WorkerContext(str(uuid4()), str(folder), f"{folder}/sock", (f"{folder}/d?",))
        self.workers = {name: Worker(self.context) for name in "ab"}
        self.nodes = Nodes(self.context.run, self._send, "a", ("a", "b"))
        for slot, name in enumerate("ab"):
            self.nodes.ask(name, StorageTestOp.BEGIN, slot=slot, total=2)

    def _send(self, node, step):
        return json.loads(json.dumps(to_json(getattr(self.workers[node], step.op)(step))))

    def inspect(self):
        return self.nodes.get(
            TargetLun, "a", StorageTestOp.INSPECT, target=TargetLun(str(self.lun))
        )

    def mark(self):
        target = self.inspect()
        self.nodes.ask("a", StorageTestOp.MARK)
        return target

    def failures(self, target):
        report = StorageTestReport(luns=[LunReport("d1", SIZE, "")])
        LunChecks(self.nodes, report, 0, target).run(print)
        schemas.check("test-storage", to_json(report))
        return {
            one.check: one.text for one in report.checks if one.verdict is StorageVerdict.FAILED
        }

    def clean_up(self):
        self.nodes.ask("a", StorageTestOp.CLEAN_UP)
        assert not self.context.record_path.exists()


@pytest.fixture
def rig(tmp_path):
    return Rig(tmp_path)


def test_a_name_that_means_another_blank_disk_on_the_peer(rig):
    assert rig.failures(rig.mark()._replace(path=str(rig.other))) == {}
    assert rig.other.stat().st_blocks == 0
    rig.clean_up()
    assert rig.lun.read_bytes().count(0) == SIZE


@pytest.mark.parametrize(
    ("disk", "waits"),
    [({}, False), ({"can_abort": False}, True), ({"refuses_abort": True}, True)],
)
def test_a_preemption_tells_whether_a_takeover_would_wait(rig, monkeypatch, disk, waits):
    rig.nodes.ask("a", StorageTestOp.FIND, lun=0, target=rig.mark())
    own, other = keys.keys_of(rig.context.run)[:2]
    lun = FakeLun(Disk({"a": own, "b": other}, reserved=True, **disk), "a", str(rig.lun))
    monkeypatch.setattr(worker._HeldLun, "first_path", lun)
    assert rig.nodes.ask("a", StorageTestOp.PREEMPT, lun=0, slot=1) is waits
    assert lun.disk.keys == {"a": own}


def test_a_peer_that_lacks_the_lun_writes_nothing(rig):
    rig.workers["b"] = Worker(rig.context._replace(members=()))
    assert "no disk on b" in rig.failures(rig.mark()._replace(path=str(rig.other)))["visible"]
    with pytest.raises(StorageTestError, match="has not found"):
        rig.nodes.ask("b", StorageTestOp.WRITE)
    assert rig.other.stat().st_blocks == 0


def test_a_clone_with_the_mark_is_never_written(rig):
    target = rig.mark()
    before = shutil.copy(rig.lun, rig.other).stat().st_mtime_ns
    assert "clone" in rig.failures(target)["visible"]
    rig.clean_up()
    assert rig.other.stat().st_mtime_ns == before


def test_a_path_to_another_disk_ends_the_checks(rig, monkeypatch):
    monkeypatch.setattr(survey, "io_paths", lambda path: [path, str(rig.other)])
    assert "leads to another disk" in rig.failures(rig.mark())["paths"]
    assert rig.other.stat().st_blocks == 0


def test_a_map_that_omits_fresh_data_fails(rig, monkeypatch):
    monkeypatch.setattr("mdcluster.md.thin.survey._file_extents", lambda *_: [(SIZE, True)])
    assert "skip_blank" in rig.failures(rig.mark())["thin"]


def test_a_read_cache_in_each_host_fails(rig, monkeypatch):
    read, cache = marked.MarkedDisk.read, {}
    target = rig.mark()
    monkeypatch.setattr(marked.MarkedDisk, "read", lambda *key: cache.setdefault(key, read(*key)))
    assert "b does not see the writes of a" in rig.failures(target)["coherence"]


@pytest.mark.parametrize(
    ("offset", "data", "why"),
    [
        (SIZE - 1, b"x", "not all zeroes"),
        (0, b"MDCLQDSK", "quorum disk"),
        (0, marked.lun_mark("other", 0)[:99], "earlier test"),
    ],
)
def test_data_is_refused(rig, offset, data, why):
    put(rig.lun, offset, data)
    with pytest.raises(StorageTestError, match=why):
        rig.inspect()


async def test_a_member_is_refused_with_the_name_of_its_array(rig, tmp_path):
    rig.lun = Path(disks.image(tmp_path, "a"))
    state = await disks.Host(tmp_path).create(disks.create_request(str(rig.lun), clean=True))
    with rig.lun.open("r+b"), pytest.raises(StorageTestError, match=f"the array {state.name};"):
        rig.inspect()


def test_an_open_lun_a_second_name_and_late_data_are_refused(rig):
    target = rig.inspect()
    with rig.lun.open("r+b"), pytest.raises(StorageTestError, match=r"b: .* has it open"):
        rig.nodes.ask("b", StorageTestOp.CHECK_UNUSED, target=target)
    with pytest.raises(StorageTestError, match="name it once"):
        rig.inspect()
    put(rig.lun, 9000, b"x")
    with pytest.raises(StorageTestError, match="not blank"):
        rig.nodes.ask("a", StorageTestOp.MARK)
    rig.clean_up()
    assert rig.lun.read_bytes().count(0) == SIZE - 1


@pytest.mark.parametrize(("offset", "data"), [(0, b"XFSB"), (4096, b"\xfc\x4e\x2b\xa9")])
def test_a_lun_that_is_put_to_use_gets_no_more_writes(rig, offset, data):
    assert rig.failures(rig.mark()) == {}
    put(rig.lun, offset, data)
    before = hash(rig.lun.read_bytes())
    with pytest.raises(StorageTestError, match="put to use"):
        rig.nodes.ask("b", StorageTestOp.WRITE)
    rig.clean_up()
    assert hash(rig.lun.read_bytes()) == before


def test_the_clean_up_waits_for_its_lun_and_spares_foreign_blocks(rig):
    rig.mark()
    put(rig.lun, 1 << 20, b"x")
    away = rig.lun.rename(rig.lun.with_name("away"))
    with pytest.raises(StorageTestError, match="cannot be found"):
        rig.clean_up()
    away.rename(rig.lun)
    rig.clean_up()
    assert rig.lun.read_bytes().count(0) == SIZE - 1


def test_the_load_reports_a_pause_an_error_and_a_lost_write(monkeypatch):
    class Array(dict):
        now_s, numbers = 0, count()
        read, close = dict.get, dict.clear

        def write(self, block, data):
            number = next(self.numbers)
            self.now_s += 3 if number == 8 else 0.125
            if number == 20:
                raise OSError(errno.EIO, "")
            if number != 30:
                self[block] = data

    monkeypatch.setattr(load, "WRITE_INTERVAL_S", 0)
    array = Array()
    writer = load.Load(array, "run", range(1, 10), lambda: array.now_s)
    writer.run(10)
    status = writer.status()
    assert (status.pauses, status.io_errors, status.lost_writes) == (((1000, 3000),), 1, 1)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("--test-storage", "No devices"),
        ("--test-storage --pull-cables=9 a", "at least two"),
        ("--test-storage --pull-cables=0 a b", "seconds for --pull-cables"),
        ("--doctor --pull-cables=9", "only meaningful"),
    ],
)
def test_usage_errors(words, why, tmp_path, capsys):
    assert mdcadm.main([*words.split(), f"--socket={tmp_path}/none"]) == 2
    assert why in capsys.readouterr().err


def test_the_older_abbreviation_stays():
    assert grammar.parse_unchecked(["--test-"]).action == "test-fencing"
