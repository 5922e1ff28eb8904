"""The kernel's md-cluster, with corosync and the DLM, in the two guests of a lab."""

from tests.vm.lab import Guest, Lab

NAME = "oldstack"
LIMIT_S = 120
START = """
modprobe -a configfs dlm md-cluster raid1 raid10
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
udevadm settle
corosync
until corosync-quorumtool -s | grep -q 'Quorate: *Yes'; do sleep 1; done
dlm_controld -f 0 -q 0 -s 0
until [ "$(ls /sys/kernel/config/dlm/cluster/comms | wc -l)" = 2 ]; do sleep 1; done
"""
STOP = """
for file in /run/dlm_controld/dlm_controld.pid /run/corosync.pid; do
    pid=$(cat $file)
    kill $pid
    while grep -qs '^State:.[^Z]' /proc/$pid/status; do sleep 0.2; done
done
"""


def start_stack(lab: Lab) -> None:
    nodes = "".join(
        f"node {{\nname: {guest.name}\nnodeid: {number}\nring0_addr: {guest.address}\n}}\n"
        for number, guest in enumerate(lab.guests, start=1)
    )
    conf = (
        f"totem {{\nversion: 2\ncluster_name: {NAME}\ntoken: 15000\n}}\n"
        "quorum {\nprovider: corosync_votequorum\ntwo_node: 1\n}\n"
        f"nodelist {{\n{nodes}}}\n"
    )

    def start(guest: Guest) -> None:
        guest.write_text("/etc/corosync/corosync.conf", conf)
        guest.run(["sh", "-ec", START], timeout_s=LIMIT_S)

    lab.each(start)


def stop_stack(lab: Lab) -> None:
    lab.each(lambda guest: guest.run(["sh", "-ec", STOP], timeout_s=LIMIT_S))


def create(lab: Lab, name: str, members: str, options: str) -> None:
    """Create the array on the first guest and assemble it on the second."""
    first, second = lab.guests
    first.run(
        f"mdadm --create /dev/md/{name} --run --bitmap=clustered --home-cluster={NAME} "
        f"-n{len(members.split())} {options} {members}",
        timeout_s=LIMIT_S,
    )
    second.run(f"mdadm --assemble /dev/md/{name} {members}", timeout_s=LIMIT_S)
