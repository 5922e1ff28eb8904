"""PostgreSQL and the manual's NFS server, on LVM on LUKS, lose no write and no lock."""

from contextlib import contextmanager

import pytest

from tests.vm.cluster import database
from tests.vm.cluster.recipes import LIMIT_S, code_blocks, run_recipe, shell
from tests.vm.lab import Disk
from tests.vm.lab.packages import add_packages

LAB = database.LAB | {"disks": (Disk("d1", 128), Disk("d2", 128), Disk("quorum", 256))}
pytestmark = [pytest.mark.kernel("6.12"), pytest.mark.kernel_logs("blocked for more than")]
LOCK_HOLDER = database.COMMITTER.with_name("lock_holder.py")
# Debian 13 makes rpc_pipefs.target from a setting that the package's script would install.
PREPARE = """
printf '[general]\\npipefs-directory=/run/rpc_pipefs\\n' >/etc/nfs.conf
useradd -r statd; useradd -r _rpc; systemd-tmpfiles --create rpcbind.conf
touch /etc/exports; rm /etc/init.d/nfs-* /etc/init.d/rpcbind
mkdir -p /etc/keys; printf 'not for the cluster' >/etc/keys/data
"""
MAKE_STACK = """
mdcadm --create /dev/md/data -R -l1 -n2 --assume-clean --exclusive --bitmap-chunk=1M /dev/mapper/d?
cryptsetup -q luksFormat --pbkdf=pbkdf2 --pbkdf-force-iterations=1000 --offset=4096 \
    /dev/md_data /etc/keys/data
cryptsetup open --key-file=/etc/keys/data /dev/md_data secret
vgcreate vg /dev/mapper/secret
lvcreate -n files -L16M vg; lvcreate -n pg -L80M vg
for name in files pg; do mkfs.ext4 -q -b4096 -m0 -N4096 -E nodiscard /dev/vg/$name; done
mount -m /dev/vg/files /srv/data; mount -m -o noatime /dev/vg/pg /srv/data/pg
rmdir /srv/data/pg/lost+found; chown postgres: /srv/data/pg; mkdir -m777 /srv/data/export
"""


class StackedCluster(database.DatabaseCluster):
    def create_failover(self):
        first, second = self.lab.guests
        for guest in (first, second, self.outside):
            add_packages(guest, "lvm2", "cryptsetup-bin", "nfs-kernel-server")
            guest.write_text("/etc/crypttab", code_blocks("FAILOVER.md", "LVM and LUKS")[0][1])
        self.each(PREPARE + "systemctl daemon-reload")
        shell(first, MAKE_STACK + database.CREATE.format(version=self._version))
        second.run("tar xPf -", stdin=first.read_bytes("/tmp/settings.tar"))
        trial = "mdcadm --failover data --mount=auto --unit=nfs-server --dry-run --accept-risk=data"
        assert "lose their locks" in " ".join(shell(second, trial).split())
        refusal = shell(second, f"{trial} --address={self.outside.address}/24", code=1)
        assert self.outside.machine.mac in refusal
        run_recipe(self.lab, "NFS.md", "Keep the locks")
        assert "NFS clients" not in run_recipe(self.lab, "NFS.md", "Export and start")
        add_database = f"mdcadm --failover data --unit=nfs-server,{self.unit}"
        shell(second, f"mdcadm --failover-stop data; {add_database}; mdcadm --failover-resume data")
        self.sql("create table rows (n bigint)")
        self.each("sync; ! grep -rE 'not for the|/etc/keys' /var/lib/mdcluster /run/mdcluster")
        shell(self.outside, f"mount -t nfs4 {database.ADDRESS}:/ /mnt")
        command = ["python", "-I", "-S", str(LOCK_HOLDER), "/mnt/rows"]
        self._holder = self.outside.spawn("holder", command)

    def _stored_numbers(self):
        assert self._holder.poll() is None, self._holder.tail()
        return self._holder.output().split("\n")[:-1]

    def verify_nfs(self, server):
        before = len(self._stored_numbers())
        self.until(lambda: len(self._stored_numbers()) > before + 2, "NFS writes go on", LIMIT_S)
        numbers, path = self._stored_numbers(), "/srv/data/export/rows"
        assert server.read_text(path).split()[: len(numbers)] == numbers
        server.run(f'grep "POSIX.*WRITE.*:$(stat -c %i {path}) " /proc/locks')

    @contextmanager
    def moving(self, fault):
        """Yield the owner and the other host, which must then serve all that was acknowledged."""
        self.until_healthy()
        owner, other = self.roles()
        assert "secret" not in other.run("dmsetup ls").out
        client = database.Committer(self)
        client.start()
        client.until_served()
        self.verify_nfs(owner)
        yield owner, other
        self.until(lambda: self.has_address(other), "the services move", LIMIT_S)
        client.until_served(by=other)
        print(f"TAKEOVER of LVM on LUKS, {fault}: {client.longest_pause_s():.1f} s")
        client.verify()
        self.verify_nfs(other)
        other.run("grep ' /srv/data/pg .*noatime' /proc/mounts")


def test_a_move_a_power_cut_and_lost_paths_to_the_last_copy(lab):
    hosts = StackedCluster(lab, "reservations")
    try:
        hosts.install()
        with hosts.moving("planned move") as (owner, other):
            shell(owner, f"mdcadm --failover-move data {other.name}")
        with hosts.moving("power cut") as (owner, _):
            owner.power_cut()
        with hosts.moving("storage loss while degraded") as (owner, other):
            hosts.switch_box(owner, on=False)
            hosts.until(lambda: "faulty" in [x.state for x in hosts.detail().members], "it fails")
            hosts.verify_nfs(owner)
            hosts.switch_paths(owner, *database.BOX_OF.values(), on=False)
        assert hosts.detail(via=other.name).failover.cause == "storage_lost"
    except Exception:
        print(hosts.logs())
        raise
