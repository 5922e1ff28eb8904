"""The owner of a failover loses its cable, or its network and disks, and all ends as forecast."""

import json
import time

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.installed import FileLoad, InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = installed_lab_args(64) | {"append": database.LAB["append"]}
pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.kernel_logs("blocked for more than")]


class Hosts(InstalledCluster):
    timing = InstalledCluster.timing | {"device_timeout_ms": 10_100}

    def forecast(self, kind, host):
        """Return the outcome of that loss, which is the plain loss of the network's if it has no
        row of its own."""

        def ask():
            command = f"mdcadm --what-if {host.name} --json"
            return json.loads(self.other(host).run(command, check=False).out or "{}")

        self.until(lambda: self.status(host.name).health == "healthy", "the checks have passed")
        document = ask()
        print(host.run(f"mdcadm --what-if {host.name}", check=False).out)
        rows = {x["kind"]: x["outcomes"][0] for x in (*document["rows"], *document["double_rows"])}
        return rows.get(kind, rows["host_link"])

    def until_moved(self, heir, forecast, load, began_s):
        assert (forecast["verdict"], forecast["nodes"]) == ("moves", [heir.name])
        self.until(lambda: self.status(heir.name).failovers[0].owner == heir.name, "the move")
        print(f"FORECAST {forecast['time_ms']} ms, real: {time.monotonic() - began_s:.1f} s")
        self.wait_for(heir, "mountpoint /srv/data")
        assert self.fenced() == {self.other(heir).name}
        load.verify(heir)


@pytest.fixture
def hosts(lab):
    if hasattr(lab, "is_used"):
        lab.reset()
    lab.is_used, hosts = True, Hosts(lab)
    hosts.install()
    shell(lab["node1"], f"{database.MAKE_FILE_SYSTEM}mdcadm --failover data --mount=/srv/data")
    hosts.until(lambda: hosts.detail().failover.state == "running", "it runs", LIMIT_S)
    hosts.owner = lab[hosts.detail().failover.owner]
    return hosts


def test_a_pulled_cable_moves_the_failover(hosts):
    owner, load = hosts.owner, FileLoad(hosts, hosts.owner)
    assert hosts.forecast("host_link", owner)["nodes"] == [owner.name]
    forecast = hosts.forecast("host_cable", owner)
    load.progress()
    shell(owner, "ip link set eth0 down")
    hosts.until_moved(hosts.other(owner), forecast, load, time.monotonic())


def test_a_pulled_cable_moves_nothing_to_a_drained_standby(hosts):
    owner, other, load = hosts.owner, hosts.other(hosts.owner), FileLoad(hosts, hosts.owner)
    shell(owner, f"mdcadm --drain {other.name}")
    hosts.make_writer(other)
    forecast = hosts.forecast("host_cable", owner)
    assert forecast["verdict"] in ("continues", "pauses") and forecast["nodes"] == [owner.name]
    shell(owner, "ip link set eth0 down")
    hosts.until(lambda: hosts.status(owner.name).writer == owner.name, "the owner is the writer")
    time.sleep(10)  # By now, the standby would have used its fence agent.
    load.progress()
    assert owner.name not in hosts.fenced()


@pytest.mark.parametrize("writer", ["owner", "standby"])
def test_an_owner_without_network_and_disks_loses_the_failover(hosts, writer):
    owner, other, load = hosts.owner, hosts.other(hosts.owner), FileLoad(hosts, hosts.owner)
    hosts.make_writer(owner if writer == "owner" else other)
    forecast = hosts.forecast("host_uplink", owner)
    load.progress()
    began_s = time.monotonic()
    hosts.lab.network.isolate(owner.name)
    for disk in ("d1", "d2"):
        owner.disks[disk].fail()
    hosts.until_moved(other, forecast, load, began_s)
    assert list(hosts.members("data").values()) == ["in_sync"] * forecast["copies"]
