"""Hosts with the Debian package and sshd, ready for `mdcadm --setup`."""

from tests.vm.cluster.recipes import shell

# One command runs many steps on three emulated hosts, and a single step can take minutes.
COMMAND_LIMIT_S = 1500

# At every boot, the lab links `/etc/mdcluster.toml` to `/persist`, so the file must move there.
INSTALL = """
rm -f /etc/mdcluster.toml /var/lib/man-db/auto-update; dpkg -i /tmp/mdcluster.deb
mv /etc/mdcluster.toml /persist/etc/; ln -s /persist/etc/mdcluster.toml /etc/
rm -rf /root/.ssh /etc/ssh/ssh_host_*; mkdir -m 700 /root/.ssh
ssh-keygen -qt ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
systemctl enable --now ssh remote-fs.target
"""
KEY = """
ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519
echo StrictHostKeyChecking accept-new >/root/.ssh/config
"""


def shell_with_package(guest, command, code=0):
    return shell(guest, f"PATH=/usr/sbin:/usr/bin\n{command}", code, COMMAND_LIMIT_S)


def install(lab, deb):
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    lab.each(lambda guest: guest.write_bytes("/tmp/mdcluster.deb", deb.read_bytes()))
    lab.each(lambda guest: shell_with_package(guest, INSTALL))
    shell_with_package(lab["node1"], KEY)
    key = lab["node1"].read_text("/root/.ssh/id_ed25519.pub")
    lab.each(lambda guest: guest.write_text("/root/.ssh/authorized_keys", key))
