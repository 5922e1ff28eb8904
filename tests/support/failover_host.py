"""A fake host for the failover agent: systemd, mounts, cgroups and addresses below a directory."""

import asyncio
import shutil
import signal
from collections import defaultdict
from concurrent.futures import Executor, Future
from ipaddress import ip_interface

from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.host.host import Host
from mdcluster.failover.host.network import InterfaceAddress
from mdcluster.failover.model.records import Mailbox
from mdcluster.failover.parts.part import PartError

MOUNT_LINE = "30 1 9:512 / /srv/data rw,relatime - ext4 /dev/md_data rw\n"
DB_GROUP = "sys/fs/cgroup/system.slice/system-db.slice/db.service"


class InlineExecutor(Executor):
    def submit(self, call, /, *arguments):
        future = Future()
        try:
            future.set_result(call(*arguments))
        except (OSError, PartError) as error:
            future.set_exception(error)
        return future


class FakeHost:
    """`steps` lists the changes. A step in `hanging` waits, and one in `failing` has no effect."""

    def __init__(self, root):
        self.root, self.mailbox = root, Mailbox(root)
        self.mailbox.create()
        self.now_ms, self.system_state = 1000, "running"
        self.steps, self.hanging, self.failing, self.shows = [], set(), set(), 0
        self.addresses = [InterfaceAddress(2, ip_interface("192.0.2.1/24"))]
        self.units = defaultdict(lambda: {"ActiveState": "inactive", "LoadState": "loaded"})
        for name in ("sys/fs/cgroup/cgroup.controllers", f"{DB_GROUP}/cgroup.freeze"):
            self.write(name, "0")
        for name in ("system", "units"):
            (root / "run/systemd" / name).mkdir(parents=True)
        self.has_link, self.neighbour, self.errnos, self.stubborn = True, None, {}, set()
        self.write("proc/2/mountinfo", "")
        (root / "proc/self").symlink_to("2")
        access = (
            lambda _: self,
            self.kill,
            lambda: self.now_ms,
            lambda: self.steps.append("deadline"),
        )
        self.host = Host(
            root, self.mailbox, self, *access, prober=self, network_thread=InlineExecutor()
        )

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    @property
    def is_frozen(self):
        return (self.root / DB_GROUP / "cgroup.freeze").read_text() == "1"

    def set_unit(self, name, state, job=""):
        self.units[name] |= {"ActiveState": state, "Job": job}
        if name.endswith(".mount"):
            self.write("proc/self/mountinfo", MOUNT_LINE * (state == "active"))
        else:
            self.write(f"{DB_GROUP}/child/cgroup.procs", "77\n" * (state == "active"))
        self.write("run/systemd/units/invocation", "")
        (self.root / "run/systemd/units/invocation").unlink()

    def add_process(self, pid, name, cwd, unit="session-1.scope", terminal=0):
        for file in ("stat", f"task/{pid}/stat"):
            self.write(f"proc/{pid}/{file}", f"{pid} ({name}) S 1 1 1 {terminal} 0 0")
        self.write(f"proc/{pid}/comm", name)
        self.write(f"proc/{pid}/cgroup", f"0::/some.slice/{unit}")
        (self.root / f"proc/{pid}/cwd").symlink_to(cwd)

    def kill(self, pid, number):
        if number == signal.SIGKILL or pid not in self.stubborn:
            shutil.rmtree(self.root / f"proc/{pid}", ignore_errors=True)
        verb = "kill" if number == signal.SIGKILL else "terminate"
        self.steps.append(f"{verb} {pid}" + " frozen" * self.is_frozen)

    def kill_leftovers(self):
        return []

    def signal_lasting(self, _):
        pass

    async def interrupt(self):
        pass

    async def probe(self, call, _point):
        return self.errnos.get(call, 0)

    def abandon(self, _point):
        pass

    async def run_to_end(self, *words):
        return await self.run(*words)

    async def run(self, program, *words):
        verb = words[0] if program == "systemctl" else program
        if verb == "is-system-running":
            return CommandOutcome(0, self.system_state)
        if verb in ("journalctl", "status"):
            return CommandOutcome(0, "")
        if verb == "show":
            self.shows += 1
            units = (({"Id": name} | self.units[name]).items() for name in words[3:])
            return CommandOutcome(
                0, "\n".join("".join(f"{k}={v}\n" for k, v in one) for one in units)
            )
        if code := await self._step(verb if len(words) < 2 else f"{verb} {words[-1]}"):
            return CommandOutcome(code, "")
        if verb in ("start", "stop", "mount", "umount"):
            units = words[words.index("--") + 1 :] if program == "systemctl" else ["srv-data.mount"]
            for unit in units:
                self.set_unit(unit, "active" if verb in ("start", "mount") else "inactive")
        return CommandOutcome(0, "")

    async def run_program(self, path, _):
        return await self._step(path)

    async def _step(self, step):
        self.steps.append(step)
        while step in self.hanging:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        return 4 * (step in self.failing)

    def assignments(self):
        return [*self.addresses]

    def interfaces(self):
        return {"eth0": 2}

    def add(self, one):
        self.steps.append("add address")
        self.addresses.append(one)

    def remove(self, one):
        self.steps.append("remove address")
        self.addresses.remove(one)

    def demote(self, one):
        self.remove(one)
        self.add(one)

    def has_carrier(self, _):
        return self.has_link

    def claimant(self, _):
        return self.neighbour

    def announce(self, one):
        self.announced = one
