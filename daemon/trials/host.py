"""The trials of this host's own parts: its journal, its driver, its agent's orders and its cable.

A node that stands by uses none of them, so it would learn of a defect only in a takeover. Each
trial runs in a thread and has a deadline, since a disk or the kernel may hang.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.config.settings import Settings
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.failover import Services
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.daemon.startup import Core
from mdcluster.daemon.trials.cable import Cabling, find_cabling
from mdcluster.daemon.trials.periodic import SHORT_PERIOD_MS, PeriodicCheck
from mdcluster.failover.host.network import Network
from mdcluster.failover.model.records import Mailbox
from mdcluster.host.file_trials import try_replacing_a_file
from mdcluster.md.embedded.start_trial import start_problem
from mdcluster.md.kernel.selftest.start_trial import KernelStartTrial
from mdcluster.mesh.mesh import Mesh
from mdcluster.runtime.journal.trial import try_journal
from mdcluster.scheduling.scheduler import Urgency
from mdcluster.scheduling.workers import IoTimeoutError, Workers

DEADLINE_MS: Final = 10_000
_Shapes = dict[str, int]
"""The RAID level of each array, by its name."""
_Addresses = tuple[list[str], list[tuple[ArrayId, Services]]]


class _Tried(NamedTuple):
    """The result of a trial. A plain None would mean to `PeriodicCheck` that none has ended yet."""

    problem: str | None = None


class HostTrials:
    """Holds the periodic checks of this host's journal, RAID driver, orders to the failover agent
    and cable, and gives their latest results.

    `startable` returns the arrays that the driver must be able to start.
    """

    def __init__(
        self,
        settings: Settings,
        core: Core,
        mesh: Mesh,
        startable: Callable[[], Sequence[ArrayState]],
    ) -> None:
        self._settings, self._core, self._mesh = settings, core, mesh
        self._startable = startable
        self._workers = Workers(urgency=Urgency.BACKGROUND)
        self._kernel = KernelStartTrial(settings.paths.run_dir)
        self._mailbox = Mailbox(settings.paths.run_dir)
        stable_state, runtime = core.node.stable_state, core.runtime
        self._journal = PeriodicCheck(
            lambda: runtime.persist_problem, self._try_journal, period_max_ms=SHORT_PERIOD_MS
        )
        self._driver = PeriodicCheck(
            lambda: {state.name: state.level for state in startable()},
            self._try_driver,
            period_max_ms=SHORT_PERIOD_MS,
        )
        self._orders = PeriodicCheck(
            lambda: bool(stable_state.cluster.failovers),
            self._try_orders,
            period_max_ms=SHORT_PERIOD_MS,
        )
        self._cabling: PeriodicCheck[_Addresses, Cabling] = PeriodicCheck(
            self._addresses, self._find_cabling, period_max_ms=SHORT_PERIOD_MS
        )
        self.checks = self._journal, self._driver, self._orders, self._cabling

    @property
    def journal_problem(self) -> str | None:
        problem = self._core.runtime.persist_problem or (self._journal.result or _Tried()).problem
        return clipped(problem) if problem else None

    @property
    def driver_problems(self) -> dict[str, str]:
        """Why the RAID driver would fail to start an array here, by the array's name, according to
        the latest periodic check."""
        problems = self._driver.result or {}
        if unfit := self._core.kernel_fitness.problem:
            problems = {state.name: unfit for state in self._startable()} | problems
        return {name: clipped(why) for name, why in problems.items()}

    @property
    def orders_problem(self) -> str | None:
        problem = (self._orders.result or _Tried()).problem
        return clipped(problem) if problem else None

    @property
    def cabling(self) -> Cabling:
        return self._cabling.result or Cabling()

    async def _try(self, subject: str, trial: Callable[[], str | None]) -> _Tried:
        try:
            return _Tried(await self._workers.run(subject, DEADLINE_MS, trial))
        except IoTimeoutError:
            return _Tried(_silence_of(subject))

    async def _try_journal(self, _known_problem: str | None) -> _Tried:
        path = self._core.store.path
        return await self._try(f"the disk of {path}", partial(try_journal, path))

    async def _try_driver(self, arrays: _Shapes) -> dict[str, str]:
        if not arrays:
            return {}
        is_kernel, nbd_dir = self._settings.driver.kind == "kernel", self._settings.paths.nbd_dir
        subject = "the kernel" if is_kernel else f"the socket directory {nbd_dir}"

        def find_problems() -> dict[str, str]:
            if is_kernel:
                by_level = {level: self._kernel.problem({level}) for level in {*arrays.values()}}
                return {name: why for name, level in arrays.items() if (why := by_level[level])}
            if not start_problem(nbd_dir, arrays):
                return {}
            return {name: why for name in arrays if (why := start_problem(nbd_dir, [name]))}

        try:
            return await self._workers.run(subject, DEADLINE_MS, find_problems)
        except IoTimeoutError:
            return dict.fromkeys(arrays, _silence_of(subject))

    async def _try_orders(self, has_failovers: bool) -> _Tried:
        if not has_failovers:
            return _Tried()
        directory = self._mailbox.directory
        return await self._try(f"the directory {directory}", partial(_orders_problem, directory))

    def _addresses(self) -> _Addresses:
        failovers = self._core.node.stable_state.cluster.failovers
        hosts = [host for host, _ in self._mesh.addresses]
        return hosts, [(failover.key, failover.config.services) for failover in failovers]

    async def _find_cabling(self, addresses: _Addresses) -> Cabling:
        # A busy network driver is no defect, so the last result stands until there is a new one.
        with suppress(IoTimeoutError, OSError):
            find = partial(find_cabling, *addresses, Network())
            return await self._workers.run("the network interfaces", DEADLINE_MS, find)
        return self.cabling


def _silence_of(subject: str) -> str:
    return f"{subject} has not answered for {DEADLINE_MS / 1000:g} s"


def _orders_problem(directory: Path) -> str | None:
    """Return why no file can be replaced in the directory, or None if one can.
    The daemon gives the failover agent its orders by replacing files there."""
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        try_replacing_a_file(directory / ".trial")
    except OSError as error:
        return f"no order for the failover agent can be written in {directory}: {error.strerror}"
    return None
