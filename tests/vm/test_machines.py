"""Plain libvirt loses a migration's last reply, which is why mdcluster lets guests arrive paused.

With `--suspend`, only one copy runs. Resuming the other is the control for `cluster/counter.py`.
"""

import time
from contextlib import closing

import pytest

from tests.vm.cluster import machines
from tests.vm.cluster.machines import Hypervisors
from tests.vm.cluster.recipes import LIMIT_S, shell

LAB = machines.LAB
pytestmark = pytest.mark.kernel("6.12")
# The last request would wait in TCP's queue behind a keepalive that is never acknowledged.
NO_KEEPALIVES = """
echo 'keepalive_interval = -1' | tee -a /etc/libvirt/qemu.conf >>/etc/libvirt/libvirtd.conf
systemctl restart libvirtd
"""
MUTE_SSHD = "ipproto tcp sport 22 blackhole"
END_SSH = "kill $(pgrep -x ssh -P $(systemctl show -p MainPID --value libvirtd))"


def state(host, name="web"):
    return host.run(f"virsh domstate --reason {name}").out.strip()


def lose_the_last_reply(hosts, source, target):
    """The memory has its own connection, so only the reply to the last request is dropped."""
    hosts.each(NO_KEEPALIVES)
    hosts.slow_migrations(source)
    migration = source.spawn("migration", machines.migration("web", target, "--suspend"))
    hosts.until_migrating(source, "web")
    shell(target, f"ip rule add {MUTE_SSHD}")
    hosts.until(lambda: state(target) == "paused (user)", "the guest has arrived")
    shell(source, END_SSH)
    assert migration.wait(LIMIT_S) == 1
    shell(target, f"ip rule del {MUTE_SSHD}")
    assert state(source).startswith("running") and state(target) == "paused (user)"
    hosts.verify(source)


def run_both_copies(hosts, source, target):
    shell(target, "virsh resume web")
    hosts.until_counting(target, ["web"])
    shell(target, "virsh destroy web")
    found = "\n".join(hosts.violations(source, "web"))
    assert "acknowledged on node1 and node2" in found and "which it had not written" in found
    hosts.until_counting(source)
    hosts.recorder.forget("web")


def migrate_safely(hosts, source, target):
    identity, since_s = hosts.identity(source), time.monotonic()
    shell(source, machines.migration("db", target, "--suspend --tunnelled"))
    assert (state(source, "db"), state(target, "db")) == ("shut off (migrated)", "paused (user)")
    shell(target, "virsh resume db")
    hosts.until_counting(target, ["db"])
    assert hosts.identity(target) == identity and not hosts.starts_since(since_s)
    print(f"PAUSE {hosts.longest_pause_s(since_s, ['db']):.2f} s")


def test_only_a_resumed_stale_copy_is_detected(lab):
    source, target = lab.guests
    with closing(Hypervisors(lab)) as hosts:
        hosts.install()
        hosts.share_pool(target)
        lose_the_last_reply(hosts, source, target)
        run_both_copies(hosts, source, target)
        migrate_safely(hosts, source, target)

        source.power_cut()
        hosts.until(lambda: hosts.detail("pool", target.name).running == (target.name,), "a fence")
        shell(target, "virsh start web")
        hosts.verify(target)
