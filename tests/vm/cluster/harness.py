"""A cluster of `mdclusterd` with the kernel driver in a lab's guests, controlled from the host.

>>> cluster = VmCluster(lab)
>>> cluster.start_all()
>>> cluster.create("data", "d1", "d2")

Guests without KVM are slow: a daemon takes seconds to start, and even an idle guest can stall for
half a second. The default timings must tolerate that, and every wait here has a generous timeout.
"""

import json
import re
import signal
import time
import uuid
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from mdcluster.config.identity import SELF_TEST_FILE
from mdcluster.control.arrays import ArrayDetail, MemberStateName
from mdcluster.control.client import Client, RefusedError
from mdcluster.control.errors import ControlError
from mdcluster.control.protocol import SOCKET_PATH
from mdcluster.control.status import ClusterStatus, WhyData
from mdcluster.control.verbs import ArrayArgs, ArrayModeArgs, MemberArgs, NoArgs, NodeArgs, Verb
from mdcluster.core.timing import Timing
from tests.vm.lab import Guest, GuestProcess, Lab, LabError
from tests.writer_agreement import agreed_writer

TIMEOUT_S = 150.0
"""Default timeout of every wait. An unloaded host needs about a tenth of it."""
POLL_S = 0.2
FENCE_AGENT = Path(__file__).parents[1] / "fence_lab"
REPLY_TIMEOUT_S = 30.0
RECONNECT_S = 5.0
"""How long clients retry a lost connection. It is short because only tests restart daemons."""
TIMING = {"device_timeout_ms": 10100}
"""The timeout of the lab's disks. All other timings are the shipped defaults."""
SLOW_RESYNC = "[resync]\nspeed_max_kib = 4096\nwindow_min_kib = 1024\nwindow_max_kib = 2048\n"
"""Settings under which a resync of 20 MiB lasts long enough to inject a fault."""


class WaitTimeoutError(AssertionError):
    """A wait has timed out."""


def timing(**changes: int) -> Timing:
    return Timing(**{**TIMING, **changes})


class VmCluster:
    """The daemons in a lab's guests. After a guest reboots, call `start` for a new daemon."""

    command: Sequence[str] = ("python", "-m", "tests.vm.cluster.daemon")

    def __init__(
        self,
        lab: Lab,
        settings: str = SLOW_RESYNC,
        *,
        spectators: Iterable[str] = (),
        policy: str = "fail",
        stop: str = "",
        watchdog_ms: int = 0,
        driver: str = "",
    ) -> None:
        """`settings` is appended to `mdcluster.toml`, and `driver` to its `[driver]` table.
        A nonzero `watchdog_ms` selects fencing by softdog instead of the lab's fence agent."""
        self.lab = lab
        self.driver = driver
        self._watchdog_ms = watchdog_ms
        self._settings = settings
        self._policy = policy
        self._stop_line = f'stop = "{stop}"\n' if stop else ""
        self._spectators = set(spectators)
        self.private = [guest.address for guest in lab.guests]  # `[network] private`
        self._keys: dict[str, str] = {}
        self.daemons: dict[str, GuestProcess] = {}
        self._clients: dict[str, Client] = {}

    # --- daemons -----------------------------------------------------------------------------

    def use_keys(self) -> None:
        """Let `configure` write keys, instead of declaring the lab's network private."""
        keys = self.lab.each(lambda guest: guest.run("mdclusterd --keygen", timeout_s=TIMEOUT_S))
        self._keys = {x.name: key.out.strip() for x, key in zip(self.lab.guests, keys, strict=True)}
        self.private = []

    @contextmanager
    def hiding_self_test(self) -> Iterator[None]:
        """An earlier release refuses its first start beside the lab's record of a self-test."""
        record = f"/var/lib/mdcluster/{SELF_TEST_FILE}"
        self.lab.each(lambda guest: guest.run(f"mv {record} /run/"))
        yield
        self.lab.each(lambda guest: guest.run(f"mv /run/{SELF_TEST_FILE} {record}"))

    def configure(self, guest: Guest, *, timing: Mapping[str, int] | None = None) -> None:
        """Write and sync the guest's `/etc/clusterips` and `/etc/mdcluster.toml`."""
        lines = (f"{self._line(one)}\n" for one in self.lab.guests)
        network = f"[network]\nprivate = {self.private}\n" if self.private else ""
        spans_ms = {**TIMING, "watchdog_ms": self._watchdog_ms, **(timing or {})}
        spans = "".join(f"{name} = {ms}\n" for name, ms in spans_ms.items())
        guest.write_text("/etc/clusterips", "".join(lines))
        guest.write_text(
            "/etc/mdcluster.toml",
            f'{network}[driver]\nkind = "kernel"\n{self.driver}'
            f'[timing]\n{spans}[policy]\nlocal_fault = "{self._policy}"\n{self._stop_line}'
            f'[log]\nformat = "json"\n{self._settings}{self._fencing()}',
        )
        guest.run("sync")

    def _line(self, guest: Guest) -> str:
        key = f" {self._keys[guest.name]}" if self._keys else ""
        return f"{guest.address} {guest.name}{self._options(guest.name)}{key}"

    def _options(self, name: str) -> str:
        return " spectator" * (name in self._spectators)

    def _fencing(self) -> str:
        """Return the fence settings. With the agent, a power-off counts as a fence at once."""
        if self._watchdog_ms:
            return '[fence]\nwatchdog = "/dev/watchdog"\n'
        names = [guest.name for guest in self.lab.guests]
        plugs = "".join(f'[fence.agent.nodes.{name}]\nplug = "{name}"\n' for name in names)
        return f'[fence.agent]\ncommand = "{FENCE_AGENT}"\nsettle_ms = 0\n{plugs}'

    def start(self, *names: str) -> None:
        """Start the daemons of these guests (default: all), without waiting for them."""
        for guest in self._guests(names):
            if self._watchdog_ms:
                guest.run(f"modprobe softdog soft_margin={self._watchdog_ms // 1000}")
            self.daemons[guest.name] = guest.spawn("mdclusterd", list(self.command))

    def start_all(self) -> str:
        """Configure and start all daemons, wait for an election, and return the writer's name."""
        for guest in self.lab.guests:
            self.configure(guest)
        self.start()
        return self.writer()

    def stop(self, name: str) -> int:
        """Send SIGTERM to the daemon, and return its exit code."""
        self.daemons[name].signal(signal.SIGTERM)
        return self.daemons[name].wait(TIMEOUT_S)

    def freeze(self, name: str) -> None:
        """Send SIGSTOP to the daemon. Its arrays keep running in the kernel."""
        self.daemons[name].signal(signal.SIGSTOP)

    def kill(self, name: str) -> None:
        """Send SIGKILL to the daemon. Its arrays keep running in the kernel."""
        self.daemons[name].kill()

    def power_cut(self, name: str) -> None:
        self.lab[name].power_cut()
        self.forget_node(name)

    def forget_node(self, name: str) -> None:
        """Forget the daemon and the client of a guest that has been powered off."""
        self.daemons.pop(name, None)
        self._clients.pop(name, None)

    def boot_and_start(self, *names: str) -> None:
        """Boot these guests in parallel, and start their daemons."""
        for name in names:
            self.lab[name].start()
        for name in names:
            self.lab[name].wait_ready()
        self.start(*names)

    def has_exited(self, name: str) -> bool:
        """Whether the daemon has exited or its guest is off."""
        return not self.lab[name].alive or self.daemons[name].poll() is not None

    def forget_all(self) -> None:
        """Forget all daemons and clients. Call this before or after a reset of the lab."""
        self.daemons.clear()
        self._clients.clear()

    def logs(self, lines_max: int = 30) -> str:
        found = []
        for name, daemon in self.daemons.items():
            try:
                text = daemon.tail(lines_max)
            except LabError as error:
                text = str(error)
            found.append(f"--- {name}\n{text}")
        return "\n".join(found)

    def _guests(self, names: Iterable[str]) -> list[Guest]:
        return [self.lab[name] for name in names] or self.lab.guests

    # --- control requests --------------------------------------------------------------------

    def new_proposal_id(self) -> str:
        return str(uuid.uuid4())

    def client(self, name: str) -> Client:
        if name not in self._clients:
            path = self.lab[name].tunnel(SOCKET_PATH)
            self._clients[name] = client = Client(
                path, silence_timeout_s=REPLY_TIMEOUT_S, reconnect_timeout_s=RECONNECT_S
            )
            weakref.finalize(self, client.close)
        return self._clients[name]

    def status(self, name: str) -> ClusterStatus:
        return self.client(name).query(Verb.STATUS, NoArgs(), ClusterStatus)

    def detail(self, array: str = "data", via: str = "") -> ArrayDetail:
        """Return the array's detail from the node `via`, by default the writer."""
        return self.client(via or self.writer()).query(Verb.DETAIL, ArrayArgs(array), ArrayDetail)

    def why(self, via: str = "") -> str:
        """Return the waits that `--why` reports on the node `via`, by default the writer."""
        found = self.client(via or self.writer()).query(Verb.WHY, NoArgs(), WhyData)
        return "\n".join(f"{w.subject}: {w.reason} until {w.ends}" for w in found.waiting)

    def change(self, verb: Verb, device: str, array: str = "data", via: str = "") -> None:
        """Fail, remove, add or re-add a member. `device` is a disk's name, such as `d1`."""
        args = MemberArgs(self.new_proposal_id(), array, f"/dev/mapper/{device}")
        self.client(via or self.writer()).call(verb, args)

    def fence_ack(self, name: str, via: str = "") -> None:
        """Confirm manually that the node is fenced. The caller must be sure that it is off."""
        args = NodeArgs(self.new_proposal_id(), name)
        self.client(via or self.writer()).call(Verb.FENCE_ACK, args)

    def writer(
        self, among: Iterable[str] = (), limit_s: float = TIMEOUT_S, other_than: str = ""
    ) -> str:
        """Wait until the live nodes (or `among`) agree on a leased writer, not `other_than`."""
        wanted = list(among)
        found: list[str] = []

        def agreed() -> bool:
            names = wanted or [name for name in self.daemons if self.lab[name].alive]
            found[:] = [agreed_writer([self.status(name) for name in names])]
            return found[0] not in ("", other_than)

        which = f"among {wanted or 'all that live'}, not {other_than or 'nobody'}"
        self.until(agreed, f"a writer {which}", limit_s)
        return found[0]

    def until(self, reached: Callable[[], bool], what: str, limit_s: float = TIMEOUT_S) -> float:
        """Poll until `reached` is true, and return the elapsed seconds."""
        began_s = time.monotonic()
        while not self._false_if_unreachable(reached):
            if time.monotonic() > began_s + limit_s:
                raise WaitTimeoutError(f"not within {limit_s} s: {what}\n{self.logs()}")
            time.sleep(POLL_S)
        return time.monotonic() - began_s

    def _false_if_unreachable(self, reached: Callable[[], bool]) -> bool:
        try:
            return reached()
        except RefusedError:
            raise
        except ControlError:  # The daemon is unreachable for the moment.
            return False

    # --- arrays ------------------------------------------------------------------------------

    def image(self, disk: str) -> Path:
        return self.lab.image(disk)

    def set_pause(self, verb: Verb, array: str = "data") -> None:
        """Pause or resume the array's sync operations, depending on `verb`."""
        self.client(self.writer()).call(verb, ArrayModeArgs(self.new_proposal_id(), array))

    def create(
        self,
        array: str,
        *disks: str,
        via: str = "",
        paused: bool = False,
        level: int = 1,
        options: str = "",
    ) -> None:
        """Run `mdcadm --create`, and wait until the array runs on all guests."""
        guest = self.lab[via or self.writer()]
        paths = " ".join(f"/dev/mapper/{disk}" for disk in disks)
        line = f"mdcadm --create /dev/md/{array} --run -l{level} -n{len(disks)} {options} {paths}"
        guest.run(line, timeout_s=TIMEOUT_S)
        if paused:
            self.set_pause(Verb.PAUSE, array)
        self.until_running(array, *self.daemons)

    def until_running(self, array: str, *names: str, limit_s: float = TIMEOUT_S) -> None:
        """Wait until exactly these voters run the array, and each named guest has its device."""
        wanted = set(names) - self._spectators

        def runs() -> bool:
            if set(self.detail(array).running) != wanted:
                return False
            tests = f"test -b /dev/md/{array}"
            return all(self.lab[name].run(tests, check=False).ok for name in names)

        self.until(runs, f"{array} runs on {sorted(wanted)}", limit_s)

    def until_in_sync(self, array: str = "data", limit_s: float = TIMEOUT_S) -> float:
        """Wait until no sync runs or is due, and no bitmap slot is dirty. Return the seconds."""

        def settled() -> bool:
            now = self.detail(array)
            dirty = now.bitmap.slots_dirty if now.bitmap else 0
            states = [m.state for m in now.members]
            return now.sync is None and not dirty and MemberStateName.RECOVERING not in states

        return self.until(settled, f"{array} is in sync", limit_s)

    def until_synced_to(self, sectors: int, array: str = "data", limit_s: float = TIMEOUT_S) -> int:
        """Wait until the sync reaches `sectors`. Return its position, or the size if it ended."""
        found = [0]

        def far_enough() -> bool:
            now = self.detail(array)
            found[0] = now.sync.position_sectors if now.sync else now.size_sectors
            return found[0] >= sectors

        self.until(far_enough, f"{array} is resynced up to {sectors}", limit_s)
        return found[0]

    def members(self, array: str = "data", via: str = "") -> dict[str, str]:
        """Return the members' states by disk name, omitting members that `via` has no path to."""
        found = self.detail(array, via).members
        return {Path(m.path).name: str(m.state) for m in found if m.path}

    # --- mdstat and logs -----------------------------------------------------------------------

    def mdstat(self, name: str, array: str = "data") -> str:
        """Return the array's lines in this guest's `/proc/mdstat`, or "" if there are none."""
        text = self.lab[name].read_text("/proc/mdstat")
        match = re.search(rf"^md_{array} : .*?(?=^\S|\Z)", text, re.MULTILINE | re.DOTALL)
        return match[0] if match else ""

    def events(self, name: str, event: str) -> list[dict[str, Any]]:
        """Return the log records of this event that daemons have written since the guest booted."""
        lines = [
            json.loads(line) for line in self.daemons[name].output().splitlines() if line[:1] == "{"
        ]
        return [line for line in lines if line.get("event") == event]
