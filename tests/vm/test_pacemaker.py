"""The recipes of `PACEMAKER.md`, through a resource move, a node loss and a full shutdown."""

import pytest

from tests.vm.cluster.installed import FileLoad, installed_lab_args
from tests.vm.cluster.recipes import run_recipe, shell

LAB = installed_lab_args(32, count=6)
MOUNTED = "mountpoint /srv/data"
SETTLED = "crm_resource --wait --timeout=300s"
pytestmark = pytest.mark.kernel("6.12")


def owner_of(hosts, array):
    (name,) = hosts.detail(array).running
    return hosts.lab[name]


def move(guest, resource):
    shell(guest, f"crm_resource --move -r {resource} -N {guest.name}; {SETTLED}")


def test_recipe(lab, hosts):
    node1, node2 = lab.guests
    for array, disks in {"data": "d1 d2", "shared": "d3 d4", "vm": "d5 d6"}.items():
        hosts.create(array, *disks.split(), options="--assume-clean")
    run_recipe(lab, "COROSYNC.md", "Set up corosync")
    for heading in ("Set up", "On all nodes", "On one node at a time"):
        run_recipe(lab, "PACEMAKER.md", heading)
    shell(node1, "mdcadm --exclusive /dev/md/vm; mdcadm --deactivate /dev/md/vm")
    create = "pcs resource create {} ocf:mdcluster:array array={}"
    shell(node1, create.format("vm", "vm"))
    shell(node1, create.format("typo", "/dev/md/data/ --force") + f"; {SETTLED}")
    shell(node1, f"cibadmin --delete --xml-text '<primitive id=\"typo\"/>'; {SETTLED}")
    assert not hosts.fenced()

    target = hosts.other(owner_of(hosts, "vm"))
    move(target, "vm")
    assert owner_of(hosts, "vm") is target

    source = owner_of(hosts, "data")
    owner = hosts.other(source)
    loads = [FileLoad(hosts, source)]
    loads[0].progress()
    move(owner, "db")
    assert owner_of(hosts, "data") is owner and not hosts.fenced()
    loads.append(FileLoad(hosts, owner))
    hosts.restart_daemons(loads[1])
    assert owner_of(hosts, "data") is owner
    hosts.make_writer(owner)
    hosts.lose_member("data", loads[1])
    survivor = hosts.power_cut_writer(loads[1])
    shell(
        survivor,
        "crm_resource --clear -r db; crm_attribute -t rsc_defaults -n resource-stickiness -v 100",
    )
    hosts.wait_for(survivor, MOUNTED)
    for load in loads:
        load.verify(survivor)
    hosts.power_on()
    hosts.wait_for(owner, "crm_resource --locate -r shared-clone | grep " + owner.name)
    shell(survivor, SETTLED)
    hosts.repair("data")
    assert hosts.fenced() == {owner.name}

    hosts.shut_down()
    hosts.power_on()
    hosts.wait_for(node2, "crm_resource --locate -r fs | grep running.on")
    shell(node2, SETTLED)
    for load in loads:
        load.verify(owner_of(hosts, "data"))
    assert set(hosts.detail("shared").running) == {"node1", "node2"} and not hosts.fenced()
    assert "Failed" not in shell(node2, "crm_mon -1")
