"""The return of an old cluster after a new cluster has adopted one of its members with --force."""

import asyncio
import hashlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from mdcluster.md.embedded.nbd.protocol import NbdError
from tests.cluster.support.admin import InProcessMdcadm
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.pattern_io import write
from tests.cluster.support.traced import TracedCluster
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster

ADOPTED_MESSAGE = "which has adopted it"
AUTO_RE_ADD = "[policy]\nauto_re_add = true\nre_add_delay_ms = 1000\ndegraded_wait_ms = 1000\n"


class OldAndNewCluster:
    """Two clusters. The old one mirrors `own` and `taken`, and the new one sees only `taken`."""

    def __init__(self, old, new, capsys):
        self.old, self.new, self._run_mdcadm = old, new, InProcessMdcadm(capsys)
        self.own, self.taken = old.image("own", 13), old.images / "taken"
        self._disk = new.image("taken", 13)
        self.taken.symlink_to(self._disk)
        new["a"].start()
        old.start_all()
        self.mdcadm("-CR", "r", "-l1", "-n2", "--assume-clean", self.own, self.taken)
        old.until_running("r", old.daemons)
        write(old, 1)

    def mdcadm(self, *words, code=0, on=None):
        got, out, err = self._run_mdcadm((on or self.old)["a"], *map(str, words))
        assert got == code, out + err
        return out + err

    def adopt(self):
        """Adopt and write `taken`, then kill the new cluster, so only the old one can change it."""
        self.new.writer()
        self.mdcadm("--adopt", "--force", self._disk, on=self.new)
        write(self.new, 2)
        self.new["a"].kill()
        self._digest = hashlib.sha256(self._disk.read_bytes()).digest()

    def assert_untouched(self):
        assert hashlib.sha256(self._disk.read_bytes()).digest() == self._digest

    def until_stopped_for_adoption(self):
        old = self.old
        old.until(
            lambda: ADOPTED_MESSAGE in old.why() and not old.detail("r").running, "r is given up"
        )
        assert not old.serving("r")
        self.mdcadm("--detail", "--test", "r", code=2)
        self.mdcadm("--cluster", "--test", code=2)
        old.until(
            lambda: any(ADOPTED_MESSAGE in str(d.log_lines) for d in old.live_daemons),
            "it is logged",
        )
        assert [m.state for m in old.detail("r").members] == ["in_sync", "in_sync"]

    def hide(self):
        self.taken.unlink()

    def show(self):
        self.taken.symlink_to(self._disk)


@pytest.fixture
def sites(request, tmp_path, capsys):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with (
        TracedCluster(tmp_path / "old", getattr(request, "param", 1), settings=AUTO_RE_ADD) as old,
        TracedCluster(tmp_path / "new", 1) as new,
    ):
        yield OldAndNewCluster(old, new, capsys)


@pytest.mark.parametrize("sites", [2], indirect=True)
def test_the_old_site_boots_and_gives_its_half_up(sites):
    old, own, taken, mdcadm = sites.old, sites.own, sites.taken, sites.mdcadm
    old["a"].freeze()
    old["b"].kill()
    old["a"].kill()
    sites.adopt()
    old["a"].start()
    old["a"].until_line(lambda line: "incarnation" in str(line), "its start")
    assert ADOPTED_MESSAGE in mdcadm("--continue-without", "b", code=1)
    old["b"].start()
    sites.until_stopped_for_adoption()
    assert "--forget" in old.why()
    assert ADOPTED_MESSAGE in mdcadm("--release", "r", "--force", code=1)
    mdcadm("--stop", "r")
    assert ADOPTED_MESSAGE in mdcadm("-A", "r", "--run", "--force", code=1)
    assert ADOPTED_MESSAGE in mdcadm("--zero-superblock", "--force", taken, code=2)
    assert "--forget" in mdcadm("--adopt", "--force", taken, code=1)
    assert "another cluster" in mdcadm("-CR", "r", "-l1", "-n2", own, taken, code=1)
    mdcadm("--forget", "r")
    assert "another cluster" in mdcadm("-CR", "r", "-l1", "-n2", own, taken, code=1)
    assert "--force" in mdcadm("--zero-superblock", taken, code=2)
    sites.assert_untouched()

    sites.new.start_all()
    sites.new.until_running("r", "a")
    assert "another cluster" in mdcadm("r", "--add", own, code=1, on=sites.new)
    assert "--accept-risk=r" in mdcadm("r", "--add", "--force", own, code=1, on=sites.new)
    mdcadm("r", "--add", "--force", "--accept-risk=r", own, on=sites.new)
    assert [m.state for m in sites.new.until_in_sync("r").members] == ["in_sync", "in_sync"]


def test_the_outdated_half_starts_only_once_the_adopted_member_is_failed(sites):
    sites.old["a"].kill()
    sites.adopt()
    sites.old.start_all()
    sites.until_stopped_for_adoption()
    sites.mdcadm("r", "--fail", sites.taken)
    sites.mdcadm("-AR", "r")
    sites.old.until_running("r", "a")
    write(sites.old, 3)
    sites.assert_untouched()


def test_a_frozen_daemon_drops_the_write_that_waited_for_it(sites):
    daemon = sites.old.traced("a")

    async def write_while_frozen():
        async with await NbdClient.connect(daemon.nbd_socket("r")) as client:
            daemon.freeze()
            writing = asyncio.create_task(client.write(0, b"\3" * 4096))
            with ThreadPoolExecutor(1) as pool:
                await asyncio.wrap_future(pool.submit(sites.adopt))
            daemon.thaw()
            with pytest.raises(NbdError):
                await asyncio.wait_for(writing, TIMEOUT_S)

    asyncio.run(write_while_frozen())
    sites.until_stopped_for_adoption()
    sites.assert_untouched()


def test_a_member_that_was_lost_and_adopted_is_not_added_again(sites):
    old, taken, mdcadm = sites.old, sites.taken, sites.mdcadm
    old["a"].kill()
    sites.hide()
    sites.adopt()
    old.start_all()
    old.until_running("r", "a")
    sites.show()
    old["a"].until_line(
        lambda line: line["event"] == "refused" and ADOPTED_MESSAGE in str(line),
        "the automatic attempt",
    )
    assert "each cluster may have writes" in old.why()
    for verb in ("--re-add", "--add"):
        assert ADOPTED_MESSAGE in mdcadm("r", verb, taken, "--force", code=1)
    mdcadm("r", "--remove", taken)
    assert ADOPTED_MESSAGE in mdcadm("r", "--re-add", taken, "--force", code=1)
    assert "another cluster" in mdcadm("r", "--add", taken, code=1)
    assert "--force" in mdcadm("--zero-superblock", taken, code=2)
    write(old, 3)
    assert ADOPTED_MESSAGE not in old.why()
    sites.assert_untouched()
