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
COMMAND_S = 150.0
RUNS_S = 90.0
TRIES = 4
HANG_MAX_S = 10.0
WORDS = (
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
    """One random walk. `told` logs all of its commands and faults in order."""

    def __init__(self, proof: Proof, load: Load) -> None:
        self.proof, self.load, self.lab = proof, load, proof.lab
        self.cluster, self.rng = proof.cluster, proof.rng
        self.told: list[str] = []

    def step(self) -> None:
        accidents: tuple[Callable[[], None], ...]
        accidents = (
            *(self.power_cut, self.kill_daemon, self.cut_network),
            *(self.break_disk, self.hang_disk),
        )
        try:
            self.rng.choice(accidents if self.rng.random() < 0.3 else (self.type,))()
        except GuestDeadError as error:  # The other nodes have fenced the guest.
            self.told.append(str(error))
        self.proof.a_while(0.0, 2.0)

    # --- commands ------------------------------------------------------------------------------

    def type(self) -> None:
        names = [n for n in self.proof.names if self.lab[n].alive and n in self.cluster.daemons]
        disk, other = self.rng.sample(("d1", "d2", "d3"), 2)
        words = self.rng.choice(WORDS).format(
            disk=f"/dev/mapper/{disk}", other=f"/dev/mapper/{other}", node=self.rng.choice(names)
        )
        self.say(self.rng.choice(names), words)

    def say(self, name: str, words: str) -> bool:
        """Run `mdcadm`, and return whether it succeeded. It may only succeed or refuse."""
        done = self.lab[name].run(f"mdcadm {words}", check=False, timeout_s=COMMAND_S)
        self.told.append(f"{name}# mdcadm {words} -> {done.rc} {done.err.strip() or done.out}")
        assert done.rc == 0 or done.rc in REFUSED, self.told[-1]
        assert "Traceback" not in done.err, self.told[-1]
        return done.rc == 0

    # --- faults --------------------------------------------------------------------------------

    def power_cut(self) -> None:
        name = self._anybody("power cut")
        self.cluster.power_cut(name)
        self.load.gone(name)

    def kill_daemon(self) -> None:
        name = self._anybody("daemon killed")
        self.cluster.kill(name)
        self.proof.a_while(0.0, 2.0)
        self.cluster.start(name)

    def cut_network(self) -> None:
        self.lab.network.isolate(self._anybody("cut off"))
        self.proof.a_while()
        self.lab.network.heal()

    def break_disk(self) -> None:
        """Fail one host's data writes to a disk. If it is the last copy, clients get errors."""
        name, disk = self._anybody("a disk fails"), self.rng.choice(("d1", "d2"))
        self.load.excuse(name)
        self.proof.fail_data(name, disk)
        self.proof.a_while()
        self.lab[name].disks[disk].heal()

    def hang_disk(self) -> None:
        """Hang one host's writes to a disk during a command, then fail them as a timeout would."""
        name, disk = self._anybody("a disk hangs"), self.rng.choice(("d1", "d2"))
        self.load.excuse(name)
        hung = self.lab[name].disks[disk]
        hung.hang_writes(self.proof.data_start(name))
        with ThreadPoolExecutor(1) as kernel:
            given_up = kernel.submit(self._give_up, hung, self.rng.uniform(0.5, HANG_MAX_S))
            self.type()
            given_up.result()
        hung.heal()

    @staticmethod
    def _give_up(disk: FaultyDisk, after_s: float) -> None:
        time.sleep(after_s)
        disk.give_up()

    def _anybody(self, what: str) -> str:
        """Revive any dead guests, then pick and log a random victim for the fault `what`."""
        if self._bury():
            self.revive()
        name = self.rng.choice(self.proof.names)
        self.told.append(f"{name}: {what}")
        return name

    # --- recovery --------------------------------------------------------------------------------

    def mend(self) -> None:
        """Repair the array as an administrator would, until it runs everywhere and is in sync."""
        self.revive()
        self.say(self.cluster.writer(), f"--resume {PATH}")
        self.cluster.until_in_sync()
        self.say(self.cluster.writer(), f"{PATH} --remove faulty")
        for disk in ("d1", "d2", "d3"):
            if disk not in self.cluster.members():
                self.say(self.cluster.writer(), f"{PATH} --add /dev/mapper/{disk}")
        self.cluster.until_in_sync()

    def _bury(self) -> list[str]:
        """Forget and return the guests that a power cut or fencing has powered off."""
        dead = [name for name in self.proof.names if not self.lab[name].alive]
        for name in dead:
            self.cluster.gone(name)
            self.load.gone(name)
        return dead

    def revive(self) -> None:
        """Run the array and clients everywhere. Retry, as a boot can starve another guest."""
        for _ in range(TRIES):
            dead = self._bury()
            left = [name for name in self.proof.names if name not in dead]
            try:
                if dead:
                    if len(left) > len(dead):  # Wait for the fence, or it would hit the new boot.
                        self.cluster.until_running(ARRAY, *left, limit_s=RUNS_S)
                    self.cluster.come_back(*dead)
                self.cluster.until_running(ARRAY, *self.proof.names, limit_s=RUNS_S)
                break
            except (AssertionError, ControlError, LabError) as error:
                self.told.append(f"not all run it yet: {str(error).splitlines()[0]}")
            for name in self._idle():
                self.told.append(f"{name}: switched off, as it gave the array up")
                self.lab[name].power_cut()
        else:
            raise AssertionError(f"they do not all run it: {self._idle()}")
        for name in self.proof.names:
            if not self.load.running(name):
                self.load.start(self.lab[name])

    def _idle(self) -> list[str]:
        """Return the live guests that do not run the array."""
        try:
            running = self.cluster.detail(ARRAY).running
        except (AssertionError, ControlError, LabError):
            return []
        return [n for n in self.proof.names if self.lab[n].alive and n not in running]
