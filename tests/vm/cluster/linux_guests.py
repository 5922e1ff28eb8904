"""Two installed hosts whose nested guests come from `virt-install`, and run Linux.

A guest boots Debian's cloud kernel with busybox, and runs `counter.c` on each of its disks. So the
acknowledgements are by disk, not by guest. They go through the guest's network card and its host's
bridge to that host's console. The two bridges are not connected, and have the same addresses.
"""

import shlex
import subprocess
from pathlib import Path

from tests.vm.cluster import counter
from tests.vm.cluster.installed import installed_lab_args
from tests.vm.cluster.machines import Hypervisors, disk_of, install_libvirt
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab.initramfs import boot_archive
from tests.vm.lab.kernels import obtain_cloud
from tests.vm.lab.packages import add_packages

LAB = {**installed_lab_args(256), "memory_mib": 2048, "append": "lsm=apparmor"}
NUMBERS = {"web": 11, "efi": 12, "new": 13, "old": 14}
"""The last byte of each guest's MAC address and IP address, by the name of its first disk."""
NETWORK, PORT = "192.168.100", 7000
BOOT = "/var/lib/libvirt/boot"
MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "button", "evdev", "efivarfs")
KERNEL_ARGS = (
    "console=ttyS0 quiet mitigations=off nokaslr no_timer_check cryptomgr.notests tsc=reliable "
    "nowatchdog init_on_alloc=0"
)
UEFI = "uefi,firmware.feature0.name=secure-boot,firmware.feature0.enabled=no,"
# The ping fills the ARP cache, so that the counter's first report is not lost.
INIT = f"""#!/bin/sh
/bin/busybox --install -s /bin; export PATH=/bin
mount -t devtmpfs dev /dev; mount -t proc proc /proc; mount -t sysfs sys /sys
for module in $(cat /modules/order); do insmod /modules/$module; done
mount -t efivarfs efi /sys/firmware/efi/efivars
ip addr add {NETWORK}.$((0x$(cut -d: -f6 /sys/class/net/eth0/address)))/24 dev eth0
ip link set eth0 up
until ping -c1 -W1 {NETWORK}.1; do :; done
mkdir -p /etc/acpi/PWRF /var/run /var/log; touch /etc/inittab
printf '#!/bin/sh\\npoweroff -f\\n' >/etc/acpi/PWRF/00000080; chmod +x /etc/acpi/PWRF/*; acpid
nc -ll -p 23 -e /bin/sh &
exec counter {NETWORK}.1 {PORT}
"""
# The shell would read only the first byte of each datagram, so cat receives them.
LAN = f"""
cd /etc/systemd/system
cat >lan.socket <<'END'
[Socket]
ExecStartPre=modprobe tun
ExecStartPre=ip link add br0 up address 02:00:00:00:00:01 type bridge
ExecStartPre=ip addr add {NETWORK}.1/24 dev br0
ListenDatagram={NETWORK}.1:{PORT}
[Install]
WantedBy=sockets.target
END
cat >lan.service <<'END'
[Service]
ExecStart=sh -c 'cat | while read -r line; do echo "$$line" >/dev/console; done'
StandardInput=socket
StandardOutput=null
Nice=-10
END
systemctl -q enable --now lan.socket
"""
# This replaces the packages' installation scripts.
APPARMOR = """
cd /etc/apparmor.d; mkdir -p local/abstractions
touch local/usr.sbin.libvirtd local/usr.lib.libvirt.virt-aa-helper local/abstractions/libvirt-qemu
touch local/lsb_release local/nvidia_modprobe
mkdir -p tunables/home.d tunables/xdg-user-dirs.d
systemctl -q enable --now apparmor; systemctl restart libvirtd
"""
USUAL_DENIALS = ("/etc/gnutls/config", "/etc/ssl/openssl.cnf")
"""Debian's profiles deny these files to every guest."""
POOL = """
mdcadm --create /dev/md/pool -R -l1 -n2 --assume-clean --exclusive /dev/mapper/d[12]
vgcreate -q guests /dev/md_pool
"""


def build_initrd(folder):
    program, initrd = folder / "counter", folder / "initrd"
    source = Path(__file__).with_name("counter.c")
    subprocess.run(["cc", "-O2", "-static", "-s", "-o", program, source], check=True)
    archive = boot_archive(obtain_cloud(), INIT.encode(), MODULES)
    archive.file("bin/counter", program.read_bytes(), mode=0o755)
    initrd.write_bytes(archive.finish())
    return initrd


def add_volume(host, name):
    """Create a volume on which any guest counts under this name."""
    shell(host, f"lvcreate -qy -n {name} -L4M guests")
    host.write_direct(disk_of(name), 0, f"LABEL {name}\n".encode().ljust(4096, b"\0"))


def virt_install(host, name, *options, uefi=False):
    """Install a guest on a new volume of its name, with the default devices and a CD drive."""
    add_volume(host, name)
    boot = f"kernel={BOOT}/vmlinuz,initrd={BOOT}/initrd,kernel_args='{KERNEL_ARGS}'"
    words = (
        *("virt-install", "--name", name, "--virt-type=qemu", "--osinfo=debian11", "--import"),
        *("--memory", "256" if uefi else "160", "--vcpus=1", "--boot", UEFI * uefi + boot),
        *("--disk", disk_of(name), "--disk=device=cdrom", "--graphics=vnc,password=secret"),
        *(f"--network=bridge=br0,mac=52:54:00:00:00:{NUMBERS[name]:02x}", "--noautoconsole"),
    )
    shell(host, shlex.join((*words, *options)))


def inside(host, name, script):
    """Run a script in the guest whose first disk has this name, and return its output."""
    connection = f"busybox nc {NETWORK}.{NUMBERS[name]} 23"
    return shell(host, f"echo {shlex.quote(f'{script}; exit')} | {connection}")


class LinuxHypervisors(Hypervisors):
    """After `install`, node1 has the volume group, and AppArmor confines libvirt on both hosts."""

    def install(self):
        def prepare(host):
            add_packages(host, "virtinst", "ovmf", "qemu-utils", "apparmor")
            initrd = build_initrd(host.machine.folder)
            shell(host, f"install -D {obtain_cloud().image} {BOOT}/vmlinuz; cp {initrd} {BOOT}")
            shell(host, LAN + APPARMOR)

        install_libvirt(self.lab)
        self.lab.each(prepare)
        self.install_daemons()
        shell(self.lab["node1"], POOL)

    def boots_since(self, since_s):
        """Return the disk and the host of each boot. A live migration causes none."""
        lines = ((x, line) for x in self.recorder.names() for line in self.lines_since(x, since_s))
        return {(name, line.host) for name, line in lines if line.kind == "S"}

    def verify(self, host, disks):
        """These disks count on this host, and no disk has ever lost a write or had two writers."""
        self.until_counting(host, disks)
        for name in self.recorder.names():
            assert not counter.repetitions(self.recorder.lines(name)), name

    def denials(self):
        """Return what AppArmor has denied on the hosts that are up."""
        search = "journalctl -q _TRANSPORT=audit | grep 'apparmor=.DENIED'"
        hosts = (host for host in self.lab.guests if host.alive)
        lines = (x for host in hosts for x in host.run(search, check=False).out.splitlines())
        return [line for line in lines if not any(name in line for name in USUAL_DENIALS)]

    def avoid_dirty_tracking(self, host):
        """Let this host's guests pause for most of their next migration.

        QEMU 7.2's emulation misses some writes to memory that it has already sent. A busy guest
        then arrives with outdated pages, also in a migration without libvirt.
        """
        for uuid in shell(host, "virsh list --uuid").split():
            shell(host, f"virsh migrate-setmaxdowntime {uuid} {LIMIT_S * 1000}")
