"""Two nodes serve an array to a third host, which is set up as in `docs/recipes/EXPORT.md`."""

import json
import signal
import time

import pytest

from tests.blocks import Block
from tests.cluster.support.images import assert_has_writes, assert_identical
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.verifier import NUMBERS
from tests.vm.lab import Disk

LAB = {
    "nodes": 3,
    "disks": (Disk("d1", 24), Disk("d2", 24), Disk("q", 256)),
    "attach": {"node3": ()},
}
KEY = f"mkdir -p /run/tls; echo qemu:{'5a' * 32} >/run/tls/keys.psk"
TCP = {"retries2": 6, "syn_retries": 1, "keepalive_time": 10, "keepalive_intvl": 2}
CONNECT = (
    "qemu-nbd --verbose --connect=/dev/nbd0 --cache=none "
    "--object tls-creds-psk,id=tls,endpoint=client,dir=/run/tls --image-opts "
    "driver=nbd,server.type=inet,server.host=storage,server.port=10809,server.keep-alive=on,"
    "export=data,tls-creds=tls,open-timeout=300,reconnect-delay=86400"
)
SUSPEND = "/sys/block/md_data/md/suspend"
pytestmark = pytest.mark.kernel("6.12")


class ServeScenario:
    def __init__(self, lab):
        self.lab, self.host = lab, lab["node3"]
        self.cluster = VmCluster(lab.without("node3"), '[quorum]\ndisk = "/dev/mapper/q"\n')
        self.processes = {}

    def serve(self, name):
        node = self.lab[name]
        node.run(KEY)
        line = f"mdcadm --serve /dev/md/data --listen={node.address} --tls-creds=/run/tls --json"
        self.processes[name] = node.spawn("serve", line.split())

    def state(self, name):
        assert self.processes[name].poll() is None
        lines = [line for line in self.processes[name].output().splitlines() if line[-1:] == "}"]
        return json.loads(lines[-1])["state"] if lines else ""

    def until(self, name, state):
        self.cluster.until(lambda: self.state(name) == state, f"{name} is {state}", 90)

    def start(self):
        self.host.write_text("/etc/hosts", "10.77.0.1 storage\n10.77.0.2 storage\n")
        self.host.run("; ".join(f"echo {n} >/proc/sys/net/ipv4/tcp_{k}" for k, n in TCP.items()))
        self.host.run(f"{KEY}; mkdir -p /run/lock; modprobe nbd nbds_max=1")
        self.lab["node1"].run("mdcadm --init-quorum-disk /dev/mapper/q", timeout_s=TIMEOUT_S)
        self.cluster.start_all()
        self.cluster.until(lambda: self.cluster.status("node1").quorum.alive == 3, "a witness")
        self.lab["node1"].run(
            "mdcadm -CR /dev/md/data -l1 -n2 --exclusive --assume-clean /dev/mapper/d[12]",
            timeout_s=TIMEOUT_S,
        )
        self.serve("node1")
        self.serve("node2")
        self.until("node1", "listening")
        self.processes["client"] = self.host.spawn("client", CONNECT.split())
        self.host.run("until [ -e /sys/block/nbd0/pid ]; do sleep 1; done", timeout_s=60)
        line = "python -m tests.vm.cluster.verifier /dev/nbd0"
        self.processes["load"] = self.host.spawn("load", line.split())

    def progress(self, event):
        load = self.processes["load"]
        goal = len(load.output()) + 3 * len(NUMBERS)
        took_s = self.cluster.until(lambda: len(load.output()) > goal or load.poll(), event)
        assert load.poll() is None
        print(f"{event}: writing again within {took_s:.0f} s")

    def cut_power(self, name):
        assert self.cluster.detail().running == (name,)
        print(self.processes.pop(name).output())
        self.cluster.power_cut(name)
        self.progress(f"power cut of {name}")

    def cut_path_under_a_suspended_write(self, active, standby):
        """The client drops the path, but the standby must not serve while the write is pending."""
        self.lab[active].run(f"echo 0 >{SUSPEND}_lo; echo 99999 >{SUSPEND}_hi; sleep 1")
        self.lab.network.cut(active, "node3", both_ways=True)
        self.until(active, "standby")
        written = self.processes["load"].output()
        time.sleep(8)
        assert (self.state(standby), self.processes["load"].output()) == ("standby", written)
        self.lab[active].run(f"echo 0 >{SUSPEND}_hi")
        self.progress("path lost")
        self.lab.network.heal()
        self.until(active, "standby")

    def kill_server_under_a_suspended_write(self, active, standby):
        """Both servers must stay on standby until the old qemu-nbd's pending write has ended."""
        self.lab[active].run(f"echo 0 >{SUSPEND}_lo; echo 99999 >{SUSPEND}_hi; sleep 1")
        self.processes[active].kill()  # qemu-nbd is in another process group, so this misses it.
        self.serve(active)
        self.until(active, "standby")
        assert (self.state(standby), self.cluster.detail().running) == ("standby", (active,))
        self.lab[active].run(f"echo 0 >{SUSPEND}_hi")
        self.progress("server killed")


def test_a_client_survives_the_loss_of_a_path_and_of_either_server(lab):
    story = ServeScenario(lab)
    cluster = story.cluster
    try:
        story.start()
        story.progress("start")
        (first,) = cluster.detail().running
        story.kill_server_under_a_suspended_write(first, *{"node1", "node2"} - {first})
        (first,) = cluster.detail().running
        (second,) = {"node1", "node2"} - {first}
        story.cut_path_under_a_suspended_write(first, second)
        story.cut_power(second)
        cluster.boot_and_start(second)
        cluster.writer()
        story.serve(second)
        story.until(second, "standby")
        story.cut_power(first)
        load = story.processes["load"]
        load.signal(signal.SIGTERM)
        assert load.wait(TIMEOUT_S) == 0
        cluster.until_in_sync()
    finally:
        for name, process in story.processes.items():
            print(f"--- {name}\n{process.output()[-3000:]}")
        print(cluster.logs())
    versions = map(int, load.output().splitlines()[-1].split())
    images = [lab.image("d1"), lab.image("d2")]
    assert_identical(images)
    assert_has_writes(
        images[0], [Block(n, 0, v, v) for n, v in zip(NUMBERS, versions, strict=True)]
    )
