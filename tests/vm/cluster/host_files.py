"""The checkout's systemd units and udev rules, for use in a guest."""

from pathlib import Path

from tests.vm.lab import Disk, Guest
from tests.vm.lab.boot import CHECKOUT

LAB = {
    "nodes": 1,
    "disks": (Disk("d1", 24), Disk("d2", 24)),
    "memory_mib": 768,
    "systemd": True,
}
COMMANDS = "mdclusterd mdcadm mdcinspect"
DROP_IN = "/run/systemd/system/mdclusterd.service.d/checkout.conf"
OPTIONS = "_netdev,nofail,x-systemd.device-timeout=infinity,x-systemd.after=mdclusterd.service"
FSTAB = f"/dev/md/data /srv/data ext4 {OPTIONS} 0 0\n"
RULES = CHECKOUT / "daemon/udev/63-mdcluster.rules"


def install(node: Guest) -> None:
    if node.run(f"test -e {DROP_IN}", check=False).ok:
        return
    node.run(f"for one in {COMMANDS}; do ln -s $(command -v $one) /usr/local/bin/; done")
    node.run(f"mkdir -p {Path(DROP_IN).parent}")
    # The checkout may be in /tmp, which the unit's sandbox hides.
    node.write_text(DROP_IN, f"[Service]\nBindReadOnlyPaths={CHECKOUT}\n")
    node.run("make install-host; systemctl daemon-reload; udevadm control --reload")
