"""An NVMe/TCP box that becomes inaccessible, and later stays away. The guest is its own target."""

import pytest

from mdcluster.control.status import WhyData
from mdcluster.control.verbs import NoArgs, Verb
from tests.vm.cluster import nvme
from tests.vm.cluster.harness import TIMEOUT_S, VmCluster
from tests.vm.cluster.recipes import shell
from tests.vm.lab import Disk
from tests.vm.lab.packages import add_packages

LAB = {"nodes": 1, "disks": (Disk("d1", 24), Disk("d2", 24)), "udev": True}
pytestmark = pytest.mark.kernel("6.12")

TARGET = "/sys/kernel/config/nvmet"
ANA_STATE = f"{TARGET}/ports/1/ana_groups/1/ana_state"
# A slow guest must not miss a keep-alive, since a reconnect could end the stall.
CONNECT = nvme.CONNECT.replace("=4420,", "=4420,keep_alive_tmo=120,")
SHORT_TIMEOUTS = """
cd /sys/class/nvme/nvme*
echo 1 >reconnect_delay; echo 1 >fast_io_fail_tmo; echo 3 >ctrl_loss_tmo
"""
# A write that still reached the box would get an error, instead of being queued.
MAKE_INACCESSIBLE = f"""
echo inaccessible >{ANA_STATE}
until grep -q inaccessible /sys/class/nvme/*/nvme*/ana_state; do sleep 0.1; done
"""


def write(word):
    return f"yes {word} | dd of=/dev/md_data bs=4k count=1 iflag=fullblock oflag=direct"


class Host(VmCluster):
    def __init__(self, lab):
        super().__init__(lab, "", driver="members = ['/dev/mapper/d1', '/dev/nvme*n[0-9]']\n")
        self.guest = lab["node1"]

    def controllers(self, attribute):
        return self.guest.run(f"cat /sys/class/nvme/*/{attribute}", check=False).lines

    def states(self):
        return sorted(str(member.state) for member in self.detail(via="node1").members)

    def box_has(self, word):
        return f"{word}\n".encode() * 100 in self.image("d2").read_bytes()

    def reports(self):
        found = self.client("node1").query(Verb.WHY, NoArgs(), WhyData)
        return (*found.waiting, *found.problems)

    def cure(self, cause, reason, command):
        """Wait until `--why` gives the reason and the command, and run the printed line."""

        def is_reported():
            found = (one for one in self.reports() if one.cause == cause)
            return any(reason in one.reason and command in one.ends for one in found)

        self.until(is_reported, f"--why advises {command}")
        printed = shell(self.guest, "mdcadm --why")
        shell(self.guest, next(line for line in printed.splitlines() if command in line))

    def connect_and_re_add(self):
        self.cure("nvme", "does not reconnect", "nvme connect")
        self.until(lambda: all(one.cause != "nvme" for one in self.reports()), "the report ends")
        self.cure("degraded", "has failed", "--re-add")
        self.until(lambda: self.states() == ["in_sync"] * 2, "the member is in sync")


@pytest.fixture
def host(lab):
    made = Host(lab)
    add_packages(made.guest, "nvme-cli")
    for script, omitted in ((nvme.EXPORT, "resv_enable"), (CONNECT, "ln -s")):
        kept = "\n".join(line for line in script.splitlines() if omitted not in line)
        made.guest.run(["sh", "-ec", kept, "127.0.0.1", "d2"], timeout_s=TIMEOUT_S)
    made.start_all()
    shell(made.guest, "mdcadm -CR data -l1 -n2 --assume-clean /dev/mapper/d1 /dev/nvme0n1")
    made.until_running("data", "node1")
    yield made
    print(made.logs(60), made.guest.run("dmesg | grep nvme | tail -n 60", check=False).out)
    print(made.guest.run("mdcadm --why", check=False, timeout_s=TIMEOUT_S).out)


def become_inaccessible(host):
    guest, (_, member) = host.guest, host.detail().members
    shell(guest, f"{SHORT_TIMEOUTS}{write('first')}{MAKE_INACCESSIBLE}")
    writer = guest.spawn("write", write("stalled"))
    host.until(lambda: any(x.cause == "requests" for x in host.reports()), "the write stalls")
    failing = guest.spawn("fail", f"mdcadm data --fail {member.uuid}")
    host.until(lambda: "faulty" in host.states(), "the member has failed")
    assert writer.poll(5) is None, "Linux has ended the write"
    assert host.controllers("state") == ["live"]

    host.cure("nvme", "inaccessible", "nvme disconnect")
    assert writer.wait(TIMEOUT_S) == 0 and not host.box_has("stalled")
    failing.wait(TIMEOUT_S)
    shell(guest, f"echo optimized >{ANA_STATE}")
    host.connect_and_re_add()
    assert host.box_has("stalled")


def stay_away(host):
    guest = host.guest
    shell(guest, f"{SHORT_TIMEOUTS}rm {TARGET}/ports/1/subsystems/*")
    host.until(lambda: not host.controllers("state"), "Linux deletes the controller")
    shell(guest, write("missed"))
    host.until(lambda: "faulty" in host.states(), "the member has failed")
    shell(guest, f"ln -s {TARGET}/subsystems/* {TARGET}/ports/1/subsystems/")
    assert not host.controllers("state") and not host.box_has("missed")

    host.connect_and_re_add()
    assert host.box_has("missed")


def turn_the_timeout_off(host):
    assert host.controllers("ctrl_loss_tmo") == ["600"]
    # The exit code also depends on the doctor's other findings.
    done = host.guest.run("mdcadm --doctor --fix --yes --local", check=False, timeout_s=TIMEOUT_S)
    print(done.out, done.err)
    assert host.controllers("ctrl_loss_tmo") + host.controllers("fast_io_fail_tmo") == ["off", "15"]
    shell(host.guest, "cd /sys/class/nvme/nvme*; echo 600 >ctrl_loss_tmo; echo 1 >reset_controller")
    host.until(lambda: host.controllers("ctrl_loss_tmo") == ["off"], "udev repeats the cure")


@pytest.mark.kernel_logs("blocked for more than")  # A slow guest can stall the write that long.
def test_the_printed_cures_bring_a_box_back(host):
    become_inaccessible(host)
    stay_away(host)
    turn_the_timeout_off(host)
