"""The arrays of this host: their assembly or takeover, and the reports of their watchers."""

import asyncio
import subprocess
import threading
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import FailureKind
from mdcluster.core.model.ids import ArrayId, DeviceId, Incarnation
from mdcluster.host.blockdev import read_attribute
from mdcluster.md import results as md
from mdcluster.md.driver import Listener
from mdcluster.md.kernel.array import METADATA_TYPE, KernelArray
from mdcluster.md.kernel.device.deletion import restore_parameter
from mdcluster.md.kernel.device.takeover_file import TakeoverFile, read_takeover_file
from mdcluster.md.kernel.driver.calls import Lane, Threads, log
from mdcluster.md.kernel.driver.running import RunningArray
from mdcluster.md.kernel.error_gates.device import remove_unused_gates
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.linux.sysfs import ArrayDir, external_arrays
from mdcluster.md.kernel.poll_thread import PollThread
from mdcluster.md.kernel.watch.array_watcher import ArrayWatcher
from mdcluster.md.kernel.watch.flush_monitor import FlushMonitor
from mdcluster.md.raid import GeometryError
from mdcluster.scheduling.workers import IoTimeoutError

MODULES: Final = ("md_mod", "raid1", "raid10")


class Arrays:
    def __init__(
        self, threads: Threads, gates: ErrorGates, takeover_dir: Path, sysfs_root: Path
    ) -> None:
        self._threads, self._gates = threads, gates
        self._takeover_dir, self._sysfs_root = takeover_dir, sysfs_root
        self.running: dict[ArrayId, RunningArray] = {}
        self.spares_steady_of: Incarnation | None = None
        self._discarding: set[ArrayId] = set()  # arrays whose assembly has timed out
        self._assembling: dict[ArrayId, KernelArray] = {}
        self._commits_before_start: dict[ArrayId, ArrayState] = {}
        self._unknown_arrays: tuple[ArrayDir, ...] = ()
        self._read_leases: dict[ArrayId, int] = {}
        self._listeners: list[Listener] = []
        self._watchers: dict[RunningArray, ArrayWatcher] = {}
        self._unstarted_watchers: list[ArrayWatcher] = []
        self._poll_thread = PollThread()
        self._flush_monitor = FlushMonitor(
            lambda: (running.array for running in self.running.values()),
            lambda array, device, why: self._report(
                asyncio.get_running_loop(),
                lambda to: to.member_failed(array, device, why, FailureKind.NONE),
            ),
            threads.deadline_ms,
            lambda array: self[array.md.state.uuid].calls.run(array.shape.reload_gates),
        )

    def __getitem__(self, array: ArrayId) -> RunningArray:
        running = self.running.get(array)
        if running is None:
            raise md.DriverError(f"array {array} is not assembled on this node")
        return running

    @property
    def strangers(self) -> tuple[str, ...]:
        return tuple(place.name for place in self._unknown_arrays if place.exists())

    async def inherit(self, states: Iterable[ArrayState]) -> tuple[ArrayId, ...]:
        """Take over the running arrays in `states`, and only log the others. Raise DriverError if
        an array has no takeover file in /run, as its UUID is unknown and it would seem stopped."""
        known = {state.uuid: state for state in states}
        await asyncio.to_thread(restore_parameter, self._sysfs_root, self._takeover_dir)
        for array_dir in external_arrays(METADATA_TYPE, self._sysfs_root):
            if array_dir.state in ("clear", "inactive"):
                continue
            notes = read_takeover_file(self._takeover_dir / f"{array_dir.name}.json")
            if notes is None:
                raise md.DriverError(
                    f"the kernel runs cluster array {array_dir.name}, but {self._takeover_dir} "
                    f"has no record of it; stop it (mdadm --stop /dev/{array_dir.name})"
                )
            state = known.get(notes.array)
            if state is None:
                log.error(
                    "the kernel runs cluster array %s, which this node has no record of; stop it "
                    "(mdadm --stop /dev/%s), or restore the state directory",
                    array_dir.name,
                    array_dir.name,
                )
                self._unknown_arrays += (array_dir,)
                continue
            running = self._new_array(state, notes.read_only, array_dir.name)
            needs_bitmap = state.trusts_bitmap and not notes.read_only
            if needs_bitmap and not (array_dir.path / "bitmap/metadata").exists():
                # The previous daemon died before adding the bitmap, so the array had no writes.
                await running.calls.run_to_end(running.array.stop)
                continue
            await running.calls.run_to_end(partial(self._inherit, running.array, notes, state))
            self._unstarted_watchers.append(self._add(running))
            self._flush_monitor.start()
        if self._gates.enabled:
            await asyncio.to_thread(remove_unused_gates)
        await asyncio.gather(*(running.syncs.try_quiesce() for running in self.running.values()))
        return tuple(self.running)

    def _inherit(self, array: KernelArray, notes: TakeoverFile, stored: ArrayState) -> None:
        array.inherit(notes)
        if self.spares_steady_of in stored.running:
            array.keep_writing_if_steady(stored)

    async def assemble(
        self,
        state: ArrayState,
        paths: dict[DeviceId, str],
        slot_offset_sectors: int,
        read_only: bool,
    ) -> None:
        if state.uuid in self.running:
            raise md.DriverError(f"array {state.name} is already assembled")
        if state.uuid in self._discarding:
            raise IoTimeoutError(f"array {state.name}: an earlier start has not ended yet")
        read_only = read_only or slot_offset_sectors < 0
        try:
            running = self._new_array(state, read_only)
        except GeometryError as error:
            raise md.DriverError(f"array {state.name} cannot be assembled: {error}") from error
        array, lane, assembled = running.array, running.calls.lane(), threading.Event()

        def assemble() -> None:
            array.assemble(paths, slot_offset_sectors)
            assembled.set()

        if not self.running:  # While it waits for modprobe, an assembly would seem to hang.
            await running.calls.run_to_end(self._load_all_modules)
        self._assembling[state.uuid] = array
        array.table.newest_commit = self._commits_before_start.get(state.uuid)
        try:
            await running.calls.run_while_working(assemble)
        except IoTimeoutError:
            self._discarding.add(state.uuid)
            self._threads.run_in_background(self._discard_late_assembly(array, lane, assembled))
            raise
        finally:
            del self._assembling[state.uuid]
        # `run` starts the watcher, but blocks if an error gate closes. So a failure starts it too.
        array.table.on_member_failing = self._add(running).start

    def _load_all_modules(self) -> None:
        load_md(self._sysfs_root)
        if self._gates.enabled:
            self._gates.load_modules()

    async def _discard_late_assembly(
        self, array: KernelArray, lane: Lane, assembled: threading.Event
    ) -> None:
        """Undo an assembly that ends after its timeout. It would keep its disks and error gates."""
        try:
            while not await lane.wait_for_timed_out_call():
                continue
            if assembled.is_set():
                await lane.run(array.stop, lambda: True)
        except (md.DriverError, IoTimeoutError) as error:
            log.error("array %s: cannot undo a start that timed out: %s", array.md.name, error)
        finally:
            self._discarding.discard(array.md.state.uuid)

    def _new_array(self, state: ArrayState, read_only: bool, kernel_name: str = "") -> RunningArray:
        array = KernelArray(
            state,
            read_only=read_only,
            kernel_name=kernel_name,
            notes_dir=self._takeover_dir,
            root=self._sysfs_root,
            gates=self._gates,
        )
        return RunningArray(array, self._threads)

    def _add(self, running: RunningArray) -> ArrayWatcher:
        array, name = running.array.md.state.uuid, running.array.md.name
        report = partial(self._report, asyncio.get_running_loop())

        def stopped() -> None:
            log.warning("array %s: another program has stopped it on this node", name)
            report(lambda to: to.on_foreign_stop(array))

        self._watchers[running] = ArrayWatcher(
            running.array,
            lambda device, why, kind: report(lambda to: to.member_failed(array, device, why, kind)),
            lambda found, device: report(lambda to: to.bad_sectors(array, found, device)),
            self._poll_thread,
            on_foreign_stop=stopped,
        )
        self.running[array] = running
        return self._watchers[running]

    def _report(self, loop: asyncio.AbstractEventLoop, tell: Callable[[Listener], None]) -> None:
        def tell_all() -> None:
            for listener in list(self._listeners):
                tell(listener)

        if not loop.is_closed():
            loop.call_soon_threadsafe(tell_all)

    def listen(self, events: Listener) -> None:
        """Add a listener. Inherited arrays are watched only from now on, so no report is lost."""
        self._listeners.append(events)
        watchers, self._unstarted_watchers = self._unstarted_watchers, []
        for watcher in watchers:
            watcher.start()

    async def run(self, array: ArrayId) -> None:
        running, watcher = self[array], self._watchers[self[array]]
        await running.calls.run_to_end(running.array.run)
        self._flush_monitor.start()
        watcher.start()
        if committed := self._commits_before_start.pop(array, None):
            running.drop_stale_marks_soon(committed)  # md marks each bit that it finds at a start.
        await running.suspension.apply_gate_pause()
        if self._read_leases.get(array) == 0:
            await running.suspension.block_reads()

    async def allow_reads(self, array: ArrayId, until_ms: int) -> None:
        self._read_leases[array] = until_ms
        if running := self.running.get(array):
            if until_ms:
                running.array.reads.blocked = False
            else:
                await running.suspension.block_reads()

    def committed(self, state: ArrayState) -> None:
        self._commits_before_start.pop(state.uuid, None)
        if array := self._assembling.get(state.uuid):
            array.table.newest_commit = state
        if running := self.running.get(state.uuid):
            self._watchers[running].committed(state)
            running.syncs.committed(state)
            running.members.committed(state)
            running.drop_stale_marks_soon(state)
            running.array.bad_blocks.committed(state)
            running.array.failures.close_dropped_members_gates(state)
        elif state.running:
            self._commits_before_start[state.uuid] = state

    def wake_watcher(self, array: ArrayId) -> None:
        if running := self.running.get(array):
            self._watchers[running].wake()

    async def close(self) -> None:
        """Stop managing the arrays, which keep running. On a spectator, reads fail from now on."""
        leased = [one for array, one in self.running.items() if array in self._read_leases]
        await asyncio.gather(*(one.suspension.try_block_reads() for one in leased))
        for running in [*self.running.values()]:
            running.array.stale_marks.hand_over()
            self.forget(running)
        self._flush_monitor.stop()
        self._gates.close()

    def forget(self, running: RunningArray) -> None:
        self._watchers.pop(running).stop()
        running.close()
        del self.running[running.array.md.state.uuid]


def load_md(root: Path) -> None:
    """Load md and its RAID levels unless md is there, or raise DriverError. `root` is /sys."""
    if not _md_is_loaded(root / "module/md_mod"):
        _load_modules()  # modprobe also waits for a load that another caller has begun.


def _md_is_loaded(module: Path) -> bool:
    """Return whether md has finished initializing. Writing `new_array` before that crashes the
    kernel. Only a loadable module has `holders`, which appears before its parameters do."""
    if not (module / "parameters/new_array").exists():
        return False
    return not (module / "holders").exists() or read_attribute(module, "initstate") == "live"


def _load_modules() -> None:
    for module in MODULES:
        try:
            subprocess.run(["modprobe", module], check=True, capture_output=True, timeout=30)
        except (OSError, subprocess.SubprocessError) as error:
            raise md.DriverError(
                f"the kernel module {module} cannot be loaded: {error}; the driver needs md with"
                " raid1 and raid10 (CONFIG_BLK_DEV_MD, CONFIG_MD_RAID1, CONFIG_MD_RAID10)"
            ) from None
