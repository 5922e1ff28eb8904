"""Forks: two sites each continue on their own disks, reconnect, and the user keeps one half."""

import json
import subprocess
import sys

import pytest

from tests.cluster.support.commands import run
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import TracedCluster
from tests.unit.tools.schemas import check

pytestmark = pytest.mark.cluster

MIB = 1 << 20
POLICY = "[policy]\ndegraded_wait_ms = 1000\n"
OFFSETS = {"a": 0, "b": 4 * MIB}


class ForkingCluster(TracedCluster):
    """A two-site cluster. Node a has the even-numbered members, and node b the odd-numbered."""

    def mdcadm(self, name, *words):
        return run("mdcadm", f"--socket={self[name].socket}", *words)

    def qemu_io(self, target, *commands):
        words = [word for command in commands for word in ("-c", command)]
        subprocess.run(
            ["qemu-io", "-f", "raw", *words, target],
            check=True,
            capture_output=True,
            timeout=TIMEOUT_S,
        )

    def uri(self, name):
        return f"nbd+unix:///r?socket={self.traced(name).nbd_socket('r')}"

    def assert_has_data_of(self, target, site):
        reads = (f"read -P {ord(n) * (n == site)} {at} {2 * MIB}" for n, at in OFFSETS.items())
        self.qemu_io(target, *reads)

    def fork(self, level, count):
        self.start_all()
        self.legs = [self.image(f"m{leg}", 13) for leg in range(count)]
        self.half = {"a": self.legs[::2], "b": self.legs[1::2]}
        shape = f"--level={level}", f"--raid-devices={count}", "--assume-clean"
        assert self.mdcadm("a", "--create", "r", *shape, *self.legs).returncode == 0
        for daemon in self.live_daemons:
            daemon.kill()
        for name, other in ("ab", "ba"):
            self.continue_alone(name, other)
        self.start_all()
        self.until_running("r", "ab")

    def continue_alone(self, name, other):
        for leg in self.half[other]:
            leg.rename(self.base / leg.name)
        self[name].start()
        forced = "--continue-without", other, "--force"
        self.until(lambda: self.mdcadm(name, *forced).returncode == 0, "it continues")
        self.until_running("r", name)
        self.qemu_io(self.uri(name), f"write -P {ord(name)} {OFFSETS[name]} {2 * MIB}")
        # After a clean stop, the bitmaps allow a re-add. After a crash, the mirrors need a resync.
        (self[name].stop if len(self.legs) == 2 else self[name].kill)()
        for leg in self.half[other]:
            (self.base / leg.name).rename(leg)

    def idle_site(self):
        used = {m.path for m in self.detail("r").members if m.state == "in_sync"}
        return "b" if str(self.legs[0]) in used else "a"

    def assert_resolved(self, site):
        self.until_running("r", "ab")
        self.until(
            lambda: self.mdcadm("a", "--detail", "--test", "r").returncode == 0, "it is whole"
        )
        for name in "ab":
            self.assert_has_data_of(self.uri(name), site)
        data = [leg.read_bytes()[5 * MIB :] for leg in self.legs]
        assert data[0] == data[1] and data[-2] == data[-1]
        assert "forked" not in run("mdcinspect", "compare", *self.legs).stdout


def test_a_fork_is_named_left_alone_and_resolved_for_the_running_half(tmp_path):
    settings = POLICY + "auto_re_add = true\nre_add_delay_ms = 1000\n"
    with ForkingCluster(tmp_path, 2, settings=settings) as sites:
        sites.fork(1, 2)
        idle = sites.idle_site()
        used, (leg,) = "ab".replace(idle, ""), sites.half[idle]
        before = leg.read_bytes()
        compared = json.loads(run("mdcinspect", "--json", "compare", *sites.legs).stdout)
        assert [m["word"] for m in compared["compare"][0]["members"]] == ["forked"] * 2
        assert "forked" in run("mdcinspect", "superblock", *sites.legs).stderr
        assert "forked" in run("mdcadm", "--examine", *sites.legs).stderr
        assert "--resolve-fork" in sites.mdcadm("a", "--why").stdout
        detail = json.loads(sites.mdcadm("a", "--json", "--detail", "r").stdout)
        check("detail", detail)
        assert "forked" in sites.mdcadm("a", "--detail", "r").stdout
        health = sites.mdcadm("a", "--cluster", "--test")
        assert health.returncode == 2 and "forked" in health.stdout + health.stderr
        assert (
            "Forked"
            in sites.mdcadm("a", "--monitor", "-1", "--json", "-c", "/dev/null", "r").stdout
        )
        assert "forked" in sites.mdcadm("a", "/dev/md/r", "--re-add", leg, "--force").stderr
        keep = "--resolve-fork", "r", f"--keep={sites.half[used][0]}"
        asked = sites.mdcadm("a", *keep)
        assert asked.returncode == 1 and f"{leg} will be overwritten" in asked.stderr
        assert leg.read_bytes() == before

        done = sites.mdcadm("a", "--json", *keep, "--force")
        assert done.returncode == 0, done.stderr
        assert "will be overwritten" in done.stdout and "--force" not in done.stdout + done.stderr
        check("change", json.loads(done.stdout))
        sites.assert_resolved(used)


@pytest.mark.soak
@pytest.mark.parametrize(("level", "count"), [(10, 4), (1, 3)])
def test_the_other_half_is_read_and_kept_though_the_writer_dies(tmp_path, level, count):
    with ForkingCluster(tmp_path, 2, settings=POLICY) as sites:
        sites.fork(level, count)
        idle = sites.idle_site()
        image, leg = tmp_path / "half.img", sites.half[idle][0]
        assert run("mdcinspect", "extract", f"--output={image}", *sites.legs).returncode == 2
        assert run("mdcinspect", "extract", f"--output={image}", *sites.half[idle]).returncode == 0
        sites.assert_has_data_of(str(image), idle)
        keep = "--resolve-fork", "r", f"--keep={leg}", "--force"
        assert "--stop" in sites.mdcadm("a", *keep).stderr
        assert sites.mdcadm("a", "--stop", "r").returncode == 0
        assert sites.mdcadm(
            "a", "--assemble", "--force", "--run", "r", *sites.half[idle]
        ).returncode

        # Kill the writer after it commits the switch to the other half, before its superblocks.
        writer = sites.writer()
        command = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={writer.socket}"]
        writer.arm_freeze("superblock")
        with subprocess.Popen([*command, *keep], stderr=subprocess.DEVNULL) as client:
            writer.until_frozen()
            writer.kill()
            client.kill()
        writer.start()
        sites.writer()
        done = sites.mdcadm("a", *keep)
        assert done.returncode == 0, done.stderr
        assert sites.mdcadm("a", "--assemble", "r").returncode == 0
        sites.assert_resolved(idle)
