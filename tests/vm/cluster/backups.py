"""The manual's backup script, with a drain and a takeover in the middle of its copy."""

import time

from tests.vm.cluster import counter
from tests.vm.cluster.machines import disk_of
from tests.vm.cluster.recipes import LIMIT_S, code_blocks, shell
from tests.vm.lab.packages import add_packages

SCRIPT = "/usr/local/sbin/backup-guest"
# The volumes are tiny, so this stands in for a long copy. It holds its source open.
ENDLESS_COPY = """#!/bin/bash
exec 3<"${@: -2:1}"; touch /run/copying; exec sleep infinity
"""


def install_script(host):
    (text,) = (x for kind, x in code_blocks("GUESTS.md", "Back up a guest") if kind == "bash")
    add_packages(host, "qemu-utils")
    shell(host, "mkdir -p /backup /root/endless /usr/local/sbin")
    host.write_text(SCRIPT, text)
    host.write_text("/root/endless/qemu-img", ENDLESS_COPY)
    shell(host, f"chmod +x {SCRIPT} /root/endless/qemu-img; sync -f /")


def last_write(hosts, name):
    return max(line.number for line in hosts.recorder.lines(name) if line.kind == "W")


def begin_backup(hosts, host, name):
    """Return the script's process, once the guest has written to its overlay."""
    shell(host, "rm -f /run/copying")
    script = host.spawn("backup", f"PATH=/root/endless:$PATH exec {SCRIPT} pool {name} /backup")

    def is_copying():
        assert script.poll() is None, script.tail()
        return host.run("test -e /run/copying", check=False).ok

    hosts.until(is_copying, "the copy has begun", LIMIT_S)
    assert f"{disk_of(name)}.overlay" in shell(host, f"virsh domblklist {name}")
    hosts.until_counting(host, [name])
    return script


def repeat_backup(hosts, host, name):
    """The backup has all earlier writes, and the guest is back on its volume."""
    assert f"{disk_of(name)}.overlay" in shell(host, f"virsh domblklist {name}")
    earliest = last_write(hosts, name)
    shell(host, f"rm -rf /backup/*; {SCRIPT} pool {name} /backup")
    image = shell(host, f"ls /backup/{name}.2*/?da.img").strip()
    hosts.until_counting(host, [name])
    assert earliest <= counter.stored_number(host.read_bytes(image)) < last_write(hosts, name)
    assert "overlay" not in shell(host, f"virsh dumpxml {name}; virsh dumpxml --inactive {name}")
    assert "overlay" not in shell(host, "lvs guests")
    assert not hosts.violations(host, name)


def back_up_through_faults(hosts, name, host):
    """Interrupt two backups of a guest that runs on `host`, and return the guest's last host.

    All guests of `host` are drained. The guest's next host then loses its power, and returns.
    """

    def next_host(former):
        def found():
            others = (one for one in hosts.lab.guests if one is not former and one.alive)
            return [x for x in others if name in x.run("virsh list --name").out.splitlines()]

        hosts.until(found, f"{name} has left {former.name}", LIMIT_S)
        (successor,) = found()
        hosts.until_counting(successor, [name])
        return successor

    hosts.lab.each(install_script)
    since_s = time.monotonic()
    script = begin_backup(hosts, host, name)
    shell(host, f"mdcadm --drain {host.name}", limit_s=2 * LIMIT_S)
    assert script.wait(LIMIT_S) != 0
    assert shell(host, "ls /backup").split() == [f"{name}.partial-{host.name}"]
    shell(host, f"mdcadm --undrain {host.name}")
    second = next_host(host)
    repeat_backup(hosts, second, name)
    assert all(line.kind != "S" for line in hosts.lines_since(name, since_s))

    begin_backup(hosts, second, name)
    hosts.each("sync -f /")
    second.power_cut()
    third = next_host(second)
    repeat_backup(hosts, third, name)
    hosts.power_on()
    hosts.until_in_sync("pool")
    return third
