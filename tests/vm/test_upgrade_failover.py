"""A rolling upgrade of two installed hosts, whose package is replaced under a running failover."""

import shutil
import subprocess
import sysconfig

import pytest

from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.version import VERSION
from tests import released
from tests.vm.cluster import database
from tests.vm.cluster.installed import FileLoad, InstalledCluster, installed_lab_args
from tests.vm.cluster.recipes import shell
from tests.vm.lab.boot import CHECKOUT

LAB = installed_lab_args(64) | {"append": database.LAB["append"]}
COMMIT = "4af4c283"
UNIT = "[Service]\nExecStart=sh -c 'cd /srv/data; exec sleep infinity'\n"
ADDRESS = f"{database.ADDRESS}/24"
HAND_OVER = f"mdcadm --failover data --mount=/srv/data --unit=app --address={ADDRESS}"
SITE = sysconfig.get_path("purelib")
# A package in site-packages goes before the checkout. Each guest changes only its own overlay.
INSTALL_OLD = f"cd {SITE}; mv mdcluster-*.dist-info /var/tmp/; cp -a {{folder}}/mdcluster* ."
UPGRADE = f"""
cd {SITE}; cp -aL {CHECKOUT}/mdcluster new; cp -aL {CHECKOUT}/daemon {CHECKOUT}/tools new/
mv mdcluster old; mv new mdcluster; rm -r old mdcluster-*.dist-info; mv /var/tmp/*.dist-info .
cd /; mdclusterd --check
systemctl daemon-reload
systemctl restart mdclusterd
"""
PROCESS = "systemctl show --value --property=MainPID app"


def install_release(guest):
    """The host files are links into the rest of the source tree, which a wheel resolves."""
    folder, tree = guest.machine.folder / COMMIT, guest.machine.folder / "tree"
    released.install(folder, COMMIT)
    tree.mkdir()
    archive = subprocess.check_output(["git", "-C", released.ROOT, "archive", COMMIT])
    subprocess.run(["tar", "-xC", tree, "--exclude=tests"], input=archive, check=True)
    shutil.rmtree(folder / "mdcluster/share")
    shutil.copytree(tree / "mdcluster/share", folder / "mdcluster/share")
    shell(guest, INSTALL_OLD.format(folder=folder))


def until_runs_on(hosts, guest):
    def runs():
        group = hosts.detail().failover
        return (group.state, group.owner) == ("running", guest.name)

    hosts.until(runs, f"it runs on {guest.name}")
    shell(guest, f"systemctl is-active app; mountpoint /srv/data; ip address | grep {ADDRESS}")


@pytest.mark.kernel("6.12")
def test_the_services_run_through_an_upgrade_and_then_move(lab):
    hosts, (owner, standby) = InstalledCluster(lab), lab.guests
    version, level = released.RELEASES[COMMIT]
    for guest in lab.guests:
        install_release(guest)
        guest.write_text("/etc/systemd/system/app.service", UNIT)
    hosts.install()
    shell(owner, database.MAKE_FILE_SYSTEM + HAND_OVER)
    until_runs_on(hosts, owner)
    hosts.make_writer(owner)
    process, load = owner.run(PROCESS).out, FileLoad(hosts, owner)

    for guest in (standby, owner):
        status = hosts.status(guest.name)
        assert (status.version, status.feature_level) == (version, level)
        shell(guest, UPGRADE)
        hosts.until_all_vote()
        assert hosts.status(guest.name).version == VERSION
        load.progress()
    hosts.until(lambda: hosts.status(owner.name).feature_level == MAX_FEATURE_LEVEL, "it rises")
    load.stop()
    assert owner.run(PROCESS).out == process
    assert not hosts.detail().failover.failures and not hosts.fenced()
    hosts.wait_for(owner, "mdcadm --what-if | grep 'moves to node2'")

    shell(owner, f"mdcadm --failover-move data {standby.name}")
    until_runs_on(hosts, standby)
    load.verify(standby)
    load = FileLoad(hosts, standby)
    load.progress()
    standby.power_cut()
    until_runs_on(hosts, owner)
    load.verify(owner)
