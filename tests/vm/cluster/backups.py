"""The manual's backup script, and a way to keep its copy from ending.

The volumes are tiny. So the guest gets a second, read-only disk that it never uses, and the copy
waits while that disk is suspended.
"""

from tests.vm.cluster import counter
from tests.vm.cluster.machines import disk_of
from tests.vm.cluster.recipes import LIMIT_S, code_blocks, run_recipe, shell
from tests.vm.lab.packages import add_packages

SCRIPT = "/usr/local/sbin/backup-guest"
RELEASE = "dmsetup resume --noudevsync brake"
BRAKE = """
cat >/etc/systemd/system/brake.service <<END
[Unit]
Before=mdclusterd.service
[Service]
Type=oneshot
ExecStart=modprobe dm-zero
ExecStart=dmsetup create brake --table '0 2048 zero'
[Install]
WantedBy=multi-user.target
END
systemctl -q enable --now brake
"""


def _install(host):
    (text,) = (x for kind, x in code_blocks("GUESTS.md", "Back up a guest") if kind == "bash")
    add_packages(host, "qemu-utils")
    shell(host, f"mkdir -p /backup /usr/local/sbin{BRAKE}")
    host.write_text(SCRIPT, text)
    shell(host, f"chmod +x {SCRIPT}; sync -f /")


def prepare(hosts, host, name):
    hosts.lab.each(_install)
    options = "--sourcetype block --mode readonly --cache none --persistent"
    shell(host, f"virsh attach-disk {name} /dev/mapper/brake vdb {options}")


def begin(hosts, host, name):
    """Return the script's process, once the guest has written during the copy."""
    shell(host, "dmsetup suspend --noudevsync brake")
    script = host.spawn("backup", [SCRIPT, name, "/backup"])

    def is_copying():
        assert script.poll() is None, script.tail()
        return "Backup" in host.run(f"virsh domjobinfo {name}").out

    hosts.until(is_copying, "the copy has begun", LIMIT_S)
    hosts.until_counting(host, [name])
    return script


def release_after_abort(host):
    """QEMU ends an aborted copy only after the reads that it has begun. This does not wait."""
    reaction = f"grep -m1 'its backup is aborted'; {RELEASE}"
    host.spawn("release", f"journalctl -f -u mdcluster-failover | {{ {reaction}; }}")


def _last_write(hosts, name):
    return max(line.number for line in hosts.recorder.lines(name) if line.kind == "W")


def complete(hosts, host, name):
    """Return the path of an image that has all writes before the copy, and none during it."""
    earliest = _last_write(hosts, name)
    script = begin(hosts, host, name)
    latest = _last_write(hosts, name)
    shell(host, RELEASE)
    assert script.wait(LIMIT_S) == 0, script.tail()
    image = shell(host, f"ls /backup/{name}.2*/hda.img").strip()
    assert earliest <= counter.stored_number(host.read_bytes(image)) < latest
    shell(host, f"cmp -n 512 {image} {disk_of(name)}; cmp -i 1024 {image} {disk_of(name)}")
    return image


def restore(hosts, host, name, image):
    """The guest boots from the image, and counts on from the number in it."""
    before = len(hosts.recorder.lines(name))
    words = {"/backup/db.2027-01-08T013000/vda.img": image, "beta": host.name, "db": name}
    run_recipe(hosts.lab, "GUESTS.md", "Restore a backup", words)

    def starts():
        return [x.number for x in hosts.recorder.lines(name)[before:] if x.kind == "S"]

    hosts.until(starts, f"{name} has booted", LIMIT_S)
    assert starts() == [counter.stored_number(host.read_bytes(image))]
    hosts.recorder.forget(name)  # It now repeats numbers, with reason.
