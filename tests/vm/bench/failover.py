"""Benchmark of a failover, until a unit on the new owner has written and synced a file.

The storage aborts a dead host's commands. Under QEMU it is Linux's NVMe target. User-Mode Linux has
no NVMe, so there it is the SCSI target with `preempt_abort`, which is unfit for production.
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from tests.vm.bench.rounds import median_row, numbers
from tests.vm.cluster import database, nvme
from tests.vm.cluster.recipes import LIMIT_S, shell
from tests.vm.lab import Lab, LabError
from tests.vm.lab.accelerator import uses_uml
from tests.vm.lab.boot import CHECKOUT
from tests.vm.lab.kernels import NEWEST

MOVE, HOST, SITE = "planned move", "the owner loses power", "the owner's site loses power"
TARGETS_S = {MOVE: 2, HOST: 12, SITE: 12}
QUIET_S = 5
TRUSTED_ABORTS = 'preempt_abort = ["/dev/mapper/d1", "/dev/mapper/d2"]\n'
UNIT = """[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -ec 'echo $$$$ >/srv/data/file; sync /srv/data/file; echo 1<>/run/written'
"""
LAB_DAEMON = f"""
cat >/etc/systemd/system/mdclusterd.service.d/nvme.conf <<END
[Service]
WorkingDirectory={CHECKOUT}
ExecStart=
ExecStart=$(command -v python) -m tests.vm.cluster.daemon
END
systemctl daemon-reload; systemctl restart mdclusterd
"""
NVME_CONNECT = nvme.CONNECT.replace("=4420,", "=4420,keep_alive_tmo=3,fast_io_fail_tmo=2,")


class ScsiHosts(database.DatabaseCluster):
    def __init__(self, lab):
        super().__init__(lab, "reservations")
        self.unit = "write-file.service"

    def _fencing(self):
        return super()._fencing() + TRUSTED_ABORTS * uses_uml()

    def create_failover(self):
        self.lab.each(lambda guest: guest.write_text(f"/etc/systemd/system/{self.unit}", UNIT))
        self.each("sync")
        services = f"--mount=/srv/data --unit={self.unit} --address={database.ADDRESS}/24"
        command = f"mdcadm --failover /dev/md/data {services} --reboot"
        shell(self.lab.guests[0], database.MAKE_FILE_SYSTEM + command)


class NvmeHosts(ScsiHosts):
    prepare_script = "mkdir -p /dev/mapper; export LAB_GUEST=$(hostname)\n" + "".join(
        f"sh -ec '{NVME_CONNECT}' {box} d{n}\n" for n, box in enumerate(database.BOX_OF.values(), 1)
    )

    def create_failover(self):
        """Linux's NVMe target forgets its keys, so only the lab's daemon counts on them."""
        self.each(LAB_DAEMON)
        self.until_all_vote()
        super().create_failover()

    def export(self):
        script = nvme.EXPORT.replace("none /sys/kernel/config", "none /sys/kernel/config || :")
        self.outside.run(["sh", "-ec", script, "0.0.0.0", "d1", "d2"], timeout_s=LIMIT_S)
        for host in self.lab.guests:
            self.switch_box(host, on=True)


def measure(run):
    with Lab(kernel=run.kernel if uses_uml() else NEWEST, **database.LAB) as lab:
        hosts = (ScsiHosts if uses_uml() else NvmeHosts)(lab)
        try:
            hosts.install()
            while True:
                yield {event: _measure_event(hosts, event, run) for event in TARGETS_S}
        except AssertionError, LabError:
            run.progress(hosts.logs())
            raise


def _measure_event(hosts, event, run):
    hosts.until_healthy()
    owner, other = hosts.roles()
    hosts.make_writer(owner)
    other.run("rm -f /run/written; mkfifo /run/written")
    with ThreadPoolExecutor() as pool:
        written = pool.submit(other.run, "read _ </run/written", timeout_s=LIMIT_S)
        time.sleep(QUIET_S)
        offsets_s = hosts.lab.each(_clock_offset_s)
        began_s = time.monotonic()
        move = partial(shell, owner, f"mdcadm --failover-move /dev/md/data {other.name}")
        steps = [pool.submit(move if event == MOVE else owner.power_cut)]
        if event == SITE:
            steps.append(pool.submit(hosts.switch_box, owner, on=False))
        written.result()
        took_s = time.monotonic() - began_s
    for step in steps:
        step.result()
    lines = []
    for guest, offset_s in zip(hosts.lab.guests, offsets_s, strict=True):
        with suppress(LabError):  # The old owner may be off.
            lines += _timeline(guest, began_s + offset_s)
    run.progress("\n".join([f"{event}: {took_s:.1f} s", *sorted(lines)]))
    if event == SITE:
        hosts.switch_box(owner, on=True)
    return took_s


def _clock_offset_s(guest):
    return float(guest.run(["date", "+%s.%N"]).out) - time.monotonic()


def _timeline(guest, began_s):
    entries = map(json.loads, guest.run(f"journalctl -o json --since=@{began_s:.0f}").lines)
    return [
        f"{int(one['__REALTIME_TIMESTAMP']) / 1e6 - began_s:6.2f} {guest.name} {one['MESSAGE']}"
        for one in entries
    ]


def table(rounds):
    return [
        median_row("failover", event, numbers(rounds, event), "s", aim_s)
        for event, aim_s in TARGETS_S.items()
    ]
