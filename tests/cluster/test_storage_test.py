"""mdcadm --test-storage with real daemons: a pass, a lost write, refusals, Ctrl-C and crashes."""

import json
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.daemon.storage_test.marked import ARRAY_BLOCKS, MAGIC
from tests.cluster.support.commands import mdcadm, refusal
from tests.cluster.support.harness import Cluster
from tests.timings import TIMEOUT_S
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("storage"), nodes=2) as made:
        made.start_all()
        yield made


@pytest.fixture
def luns(cluster):
    """Two blank images. A third one lies beside them, and must never be written."""
    cluster.writer()
    bystander, *named = (cluster.image(name, 16) for name in ("d0", "d1", "d2"))
    before = bystander.stat().st_mtime_ns
    yield named
    assert bystander.stat().st_mtime_ns == before
    for image in (bystander, *named):
        image.unlink()


def is_clean(cluster, luns):
    return (
        not [*cluster.base.glob("*/state/storage-test-*")]
        and not cluster.writer().request(Verb.ARRAYS, NoArgs())["arrays"]
        and all(lun.read_bytes() == bytes(16 << 20) for lun in luns)
    )


@contextmanager
def writing(cluster, luns, duration_s=600):
    """Start the test on node a, and yield its process once all nodes write to the array."""
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={cluster['a'].socket}"]
    command += ["--test-storage", f"--pull-cables={duration_s}", "--json", *luns]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(["env", "--default-signal=INT", *command], **pipes) as process:
        try:
            assert any("pull storage cables" in x for x in process.stderr), process.stdout.read()
            yield process
        finally:
            process.kill()


def report_of(process, code):
    out, err = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == code, out + err
    schemas.check("test-storage", report := json.loads(out))
    return report


def test_honest_storage_passes_and_is_blank_again(cluster, luns):
    done = mdcadm(cluster, "b", "--test-storage", "--pull-cables=1", *luns)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("Verdict: passed (skipped: reservations)\n")
    assert "passed  cables: no write was lost" in done.stdout
    assert "(2 of 2): trying every path" in done.stderr
    assert not [*cluster.base.glob("*/run/storage-test-*")]
    assert is_clean(cluster, luns)


def test_one_used_lun_keeps_all_from_being_written(cluster, luns):
    luns[1].write_bytes(b"XFSB".ljust(16 << 20, b"\0"))
    before = [lun.stat().st_mtime_ns for lun in luns]
    assert "d2 is not blank: it has an xfs" in refusal(cluster, "a", "--test-storage", *luns)
    dry_run = mdcadm(cluster, "a", "--test-storage", "--dry-run", luns[0])
    assert dry_run.stdout.endswith("Nothing was written.\n")
    assert [lun.stat().st_mtime_ns for lun in luns] == before


@pytest.mark.soak
def test_ctrl_c_reports_and_cleans_up(cluster, luns):
    with writing(cluster, luns) as process:
        assert "another storage test" in refusal(cluster, "b", "--test-storage", *luns)
        process.send_signal(signal.SIGINT)
        assert report_of(process, 130)["verdict"] == "interrupted"
    assert is_clean(cluster, luns)


@pytest.mark.soak
def test_a_write_that_one_lun_loses_is_reported(cluster, luns):
    offset = (ARRAY_BLOCKS.start + 1) * 4096
    with writing(cluster, luns, 3) as process:
        process.send_signal(signal.SIGSTOP)  # The nodes go on writing.
        cluster.until(lambda: luns[1].read_bytes().startswith(MAGIC, offset), "a's first write")
        with luns[1].open("r+b") as file:
            file.seek(offset)
            file.write(bytes(4096))
        process.send_signal(signal.SIGCONT)
        report = report_of(process, 1)
    assert {node: one["lost"] for node, one in report["writes"].items()} == {"a": 1, "b": 0}
    assert is_clean(cluster, luns)


@pytest.mark.soak
def test_a_failed_lun_is_re_added_and_then_has_every_write(cluster, luns):
    with writing(cluster, luns, 3) as process:
        process.send_signal(signal.SIGSTOP)
        (array,) = cluster["a"].request(Verb.ARRAYS, NoArgs())["arrays"]
        assert mdcadm(cluster, "a", array["name"], "--fail", luns[1]).returncode == 0
        process.send_signal(signal.SIGCONT)
        first, *_, last = report_of(process, 0)["member_changes"]
    assert (first["device"], first["state"], last["state"]) == (str(luns[1]), "faulty", "in_sync")
    assert is_clean(cluster, luns)


@pytest.mark.soak
def test_the_daemon_cleans_up_after_a_killed_command(cluster, luns):
    with writing(cluster, luns) as process:
        process.kill()
    assert cluster.until(lambda: is_clean(cluster, luns), "the clean-up")


@pytest.mark.soak
@pytest.mark.parametrize("node", "ab")
def test_a_crashed_daemon_fails_the_test_and_leaves_nothing(cluster, luns, node):
    with writing(cluster, luns) as process:
        cluster[node].kill()
        cluster[node].start()
        assert report_of(process, 1)["verdict"] == "failed"
    assert cluster.until(lambda: is_clean(cluster, luns), "the clean-up")
