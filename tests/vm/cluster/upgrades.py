"""The steps of the upgrade guide, on hosts with a release's Debian package."""

from tests.vm.cluster.packaged import shell_with_package as shell
from tests.vm.cluster.recipes import code_blocks

INSTALL = "dpkg --force-confold -i /tmp/mdcluster.deb"
# At every boot, the lab links `/etc/mdcluster.toml` to `/persist`.
FIRST_INSTALL = f"""
rm -f /etc/mdcluster.toml /var/lib/man-db/auto-update; {INSTALL}
ln -sf /persist/etc/mdcluster.toml /etc/
"""


def until_level(hosts, level):
    hosts.until(lambda: {hosts.status(n).feature_level for n in hosts.daemons} == {level}, "level")


def deliver(lab, package):
    lab.each(lambda guest: guest.write_bytes("/tmp/mdcluster.deb", package.read_bytes()))


def follow_the_manual(hosts, guest, first_step=0):
    blocks = code_blocks("UPGRADE.md", "Steps", {"apt install ./mdcluster_*.deb": INSTALL})
    for _, commands in blocks[first_step:]:
        shell(guest, commands)
    hosts.until_all_vote()


def install_first(lab, package):
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    deliver(lab, package)
    lab.each(lambda guest: shell(guest, FIRST_INSTALL))
