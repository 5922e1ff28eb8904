"""A random walk of `mdcadm` commands and faults on an array under load.

Commands may be refused, but no write may be lost and no read may return stale data. At the end,
ordinary administrator commands must make the array healthy again.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from mdcluster.control.errors import ControlError
from tests.vm.cluster.load import Load
from tests.vm.cluster.proof import ARRAY, Proof
from tests.vm.lab import GuestDeadError, LabError
from tests.vm.lab.faulty import FaultyDisk

PATH = f"/dev/md/{ARRAY}"
COMMAND_TIMEOUT_S = 150.0
REJOIN_TIMEOUT_S = 90.0
TRIES = 4
HANG_MAX_S = 10.0
COMMAND_TEMPLATES = (
    f"{PATH} --fail {{disk}}",
    f"{PATH} --remove {{disk}}",
    f"{PATH} --remove faulty",
    f"{PATH} --add {{disk}}",
    f"{PATH} --re-add {{disk}}",
    f"{PATH} --fail {{disk}} --remove {{disk}} --add {{other}}",
    f"{PATH} --add {{other}} --replace {{disk}} --with {{other}}",
    f"{PATH} --replace {{disk}}",
    f"--grow {PATH} -n3",
    f"--grow {PATH} -n3 --add {{disk}}",
    f"--grow {PATH} -n2",
    f"--action=check {PATH}",
    f"--action=repair {PATH}",
    f"--action=idle {PATH}",
    f"--pause {PATH}",
    f"--resume {PATH}",
    "--transfer={node}",
)
"""Templates for the arguments of `mdcadm`."""
REFUSED = (1, 2)
"""The exit codes with which `mdcadm` refuses a command."""


class Walk:
    """One random walk. `log` logs all of its commands and faults in order."""

    def __init__(self, proof: Proof, load: Load) -> None:
        self.proof, self.load, self.lab = proof, load, proof.lab
        self.cluster, self.rng = proof.cluster, proof.rng
        self.log: list[str] = []

    def step(self) -> None:
        accidents: tuple[Callable[[], None], ...]
        accidents = (
            *(self.power_cut, self.kill_daemon, self.cut_network),
            *(self.break_disk, self.hang_disk),
        )
        try:
            self.rng.choice(accidents if self.rng.random() < 0.3 else (self.random_command,))()
        except GuestDeadError as error:  # The other nodes have fenced the guest.
            self.log.append(str(error))
        self.proof.sleep_random(0.0, 2.0)

    # --- commands ------------------------------------------------------------------------------

    def random_command(self) -> None:
        names = [n for n in self.proof.names if self.lab[n].alive and n in self.cluster.daemons]
        disk, other = self.rng.sample(("d1", "d2", "d3"), 2)
        words = self.rng.choice(COMMAND_TEMPLATES).format(
            disk=f"/dev/mapper/{disk}", other=f"/dev/mapper/{other}", node=self.rng.choice(names)
        )
        self.run_mdcadm(self.rng.choice(names), words)

    def run_mdcadm(self, name: str, words: str) -> bool:
        """Run `mdcadm`, and return whether it succeeded. It may only succeed or refuse."""
        done = self.lab[name].run(f"mdcadm {words}", check=False, timeout_s=COMMAND_TIMEOUT_S)
        self.log.append(f"{name}# mdcadm {words} -> {done.rc} {done.err.strip() or done.out}")
        assert done.rc == 0 or done.rc in REFUSED, self.log[-1]
        assert "Traceback" not in done.err, self.log[-1]
        return done.rc == 0

    # --- faults --------------------------------------------------------------------------------

    def power_cut(self) -> None:
        name = self._pick_victim("power cut")
        self.cluster.power_cut(name)
        self.load.forget_node(name)

    def kill_daemon(self) -> None:
        name = self._pick_victim("daemon killed")
        self.cluster.kill(name)
        self.proof.sleep_random(0.0, 2.0)
        self.cluster.start(name)

    def cut_network(self) -> None:
        self.lab.network.isolate(self._pick_victim("cut off"))
        self.proof.sleep_random()
        self.lab.network.heal()

    def break_disk(self) -> None:
        """Fail one host's data writes to a disk. If it is the last copy, clients get errors."""
        name, disk = self._pick_victim("a disk fails"), self.rng.choice(("d1", "d2"))
        self.load.allow_errors(name)
        self.proof.fail_data_writes(name, disk)
        self.proof.sleep_random()
        self.lab[name].disks[disk].heal()

    def hang_disk(self) -> None:
        """Hang one host's writes to a disk during a command, then fail them as a timeout would."""
        name, disk = self._pick_victim("a disk hangs"), self.rng.choice(("d1", "d2"))
        self.load.allow_errors(name)
        hung = self.lab[name].disks[disk]
        hung.hang_writes(self.proof.data_start(name))
        with ThreadPoolExecutor(1) as kernel:
            given_up = kernel.submit(self._time_out, hung, self.rng.uniform(0.5, HANG_MAX_S))
            self.random_command()
            given_up.result()
        hung.heal()

    @staticmethod
    def _time_out(disk: FaultyDisk, after_s: float) -> None:
        time.sleep(after_s)
        disk.fail_hung_writes()

    def _pick_victim(self, what: str) -> str:
        """Revive any dead guests, then pick and log a random victim for the fault `what`."""
        if self._forget_dead_guests():
            self.revive()
        name = self.rng.choice(self.proof.names)
        self.log.append(f"{name}: {what}")
        return name

    # --- recovery --------------------------------------------------------------------------------

    def repair(self) -> None:
        """Repair the array as an administrator would, until it runs everywhere and is in sync."""
        self.revive()
        self.run_mdcadm(self.cluster.writer(), f"--resume {PATH}")
        self.cluster.until_in_sync()
        self.run_mdcadm(self.cluster.writer(), f"{PATH} --remove faulty")
        for disk in ("d1", "d2", "d3"):
            if disk not in self.cluster.members():
                self.run_mdcadm(self.cluster.writer(), f"{PATH} --add /dev/mapper/{disk}")
        self.cluster.until_in_sync()

    def _forget_dead_guests(self) -> list[str]:
        """Forget and return the guests that a power cut or fencing has powered off."""
        dead = [name for name in self.proof.names if not self.lab[name].alive]
        for name in dead:
            self.cluster.forget_node(name)
            self.load.forget_node(name)
        return dead

    def revive(self) -> None:
        """Run the array and clients everywhere. Retry, as a boot can starve another guest."""
        for _ in range(TRIES):
            dead = self._forget_dead_guests()
            left = [name for name in self.proof.names if name not in dead]
            try:
                if dead:
                    if len(left) > len(dead):  # Wait for the fence, or it would hit the new boot.
                        self.cluster.until_running(ARRAY, *left, limit_s=REJOIN_TIMEOUT_S)
                    self.cluster.boot_and_start(*dead)
                self.cluster.until_running(ARRAY, *self.proof.names, limit_s=REJOIN_TIMEOUT_S)
                break
            except (AssertionError, ControlError, LabError) as error:
                self.log.append(f"not all run it yet: {str(error).splitlines()[0]}")
            for name in self._nodes_without_array():
                self.log.append(f"{name}: switched off, as it gave the array up")
                self.lab[name].power_cut()
        else:
            raise AssertionError(f"they do not all run it: {self._nodes_without_array()}")
        for name in self.proof.names:
            if not self.load.running(name):
                self.load.start(self.lab[name])

    def _nodes_without_array(self) -> list[str]:
        """Return the live guests that do not run the array."""
        try:
            running = self.cluster.detail(ARRAY).running
        except (AssertionError, ControlError, LabError):
            return []
        return [n for n in self.proof.names if self.lab[n].alive and n not in running]
