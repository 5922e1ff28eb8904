"""Paths return to reserved members under load. The settings list only one of the members."""

import pytest

from tests.vm.cluster import reserved
from tests.vm.cluster.host_files import RULES
from tests.vm.cluster.iscsi import CONFIG, IQN
from tests.vm.cluster.multipath import PORTALS, MultipathCluster

LAB = reserved.LAB | {"udev": True}
FABRIC = PORTALS["d1"][0], PORTALS["d2"][0]
pytestmark = pytest.mark.kernel("6.12")


class Cluster(MultipathCluster):
    # Every path gets I/O as soon as it is in the map.
    multipath_conf = MultipathCluster.multipath_conf.replace(
        "path_checker", 'path_selector "round-robin 0"\n path_checker'
    )

    def configure(self, guest):
        # An emulated daemon can take longer to restart than its peer would wait.
        super().configure(guest, timing={"fence_delay_ms": 60_000})

    def _fencing(self):
        return '[fence]\nreservations = ["/dev/mapper/d1"]\nreserve_all_members = true\n'

    def until_registered(self, count):
        files = [f"{CONFIG}/core/iblock_0/{d}/pr/res_pr_registered_i_pts" for d in PORTALS]
        self.until(
            lambda: all(self.target.read_text(x).count(f"Node: {IQN}:") == count for x in files),
            f"{count} paths to each disk have a key",
        )


@pytest.fixture
def cluster(lab):
    made = Cluster(lab, reserved.SETTINGS)
    yield made
    print(made.logs(40), made.path_logs())


def test_no_request_takes_a_path_without_a_key(cluster):
    proof, (new, old) = reserved.ReservationProof(cluster), cluster.lab.guests
    new.run(f"cp {RULES} /etc/udev/rules.d/; udevadm control -R")
    cluster.lab.each(cluster.log_in)
    cluster.until_paths(d1=2, d2=2)
    for portal in FABRIC:  # One host's paths are deleted, and the other's are merely down.
        new.run(f"iscsiadm -m node -p {portal} --logout")
    cluster.unplug(*FABRIC)
    cluster.until_paths(d1=1, d2=1)
    proof.start()
    cluster.until_registered(2)
    held = "ls /run/mdcluster/held-paths"
    cluster.until(lambda: len(old.run(held).lines) == 2, "the paths are held")
    cluster.kill(old.name)
    cluster.start(old.name)
    cluster.writer()
    with proof.load(pause_ms=20) as load:
        load.progress()
        cluster.plug(*FABRIC)
        for portal in FABRIC:
            new.run(f"iscsiadm -m node -p {portal} --login")
        cluster.until_paths(d1=2, d2=2)
        cluster.until_registered(4)
        load.progress()
    assert proof.verify(load) and not old.run(held).out
    for guest in (new, old):
        assert not guest.run("dmesg | grep -E '(nexus|conflict) error, dev dm-'", check=False).out
        assert not any("-> faulty" in x["what"] for x in cluster.events(guest.name, "changed"))
