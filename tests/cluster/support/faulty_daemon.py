"""mdclusterd with tracing and fault injection: `python -m tests.cluster.support.faulty_daemon`.

This is the shipped daemon with a few patched classes and functions. Files in the directory
$MDCLUSTER_FAULTS control it. A fault lasts while its file exists, unless noted otherwise.

* `trace` is output, one JSON line for each change or refusal of the write gate, start of a sync,
  and sync write to a member. Each line is written at once, so the trace survives SIGKILL.
* `freeze-copy`, `freeze-superblock`: the daemon deletes the file and sends itself SIGSTOP between
  the lease check and the next write of that kind. After SIGCONT, the write is delayed by the number
  of milliseconds in the file.
* `slow-copy`, `slow-journal`: each sync or journal write is delayed by the file's milliseconds.
* `hold-copy`: a sync makes the number of writes in the file, then creates `copy-held` and waits.
* `thin`: sparse images count as thin. Otherwise a sync writes every sector, which the trace shows.
* `cut`: all messages from peers are dropped.
* `hang-witness`: storing a new commit on the quorum disk hangs.
* `refuse-stop`: a clean stop of an array fails, as if a client had just connected.
* `refuse-sync`: starting a sync fails.
* `hang-hold`: suspending a range fails, as if md had hung.
* `refuse-superblocks`: superblock writes fail on the members that the file names.
* `delay-fail`: the driver waits before it applies a committed member failure.
* `miss-abandon`: the node ignores `Abandon` messages, so it keeps a prepared change in force.
* `short-scan`: a scan reads only the first two devices that it is given as hints.
* `batches`, checked at start-up: data I/O is not intercepted, so small requests use AIO batches.
* `die-in-batch`: the daemon kills itself at the first result of a batch of writes.
* `eio-NAME`: this node gets EIO from every access to the member NAME.
* `../../medium/bad-NAME-SECTOR`: no node can read these 4 KiB until some node overwrites them.
* `../../medium/full-NAME`: writes beyond the sector number in the file get ENOSPC on all nodes.
"""

import asyncio
import errno
import itertools
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from mdcluster.core.local.responder import RoundResponder
from mdcluster.core.model.ids import ArrayId, DeviceId
from mdcluster.daemon import main, startup
from mdcluster.md import open as opening
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.io import aio, member
from mdcluster.md.io.faults import Direction, FaultInjector, IoPurpose, PendingIo
from mdcluster.md.results import ArrayBusyError, DriverError, HungError
from mdcluster.md.thin.survey import MapSurvey, survey_member
from mdcluster.members.discovery import registry
from mdcluster.members.discovery.device_scan import candidate_paths
from mdcluster.metadata import device
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
from mdcluster.runtime.journal.store import Store
from mdcluster.runtime.loop import Runtime
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.witness.disk import QuorumDisk
from mdcluster.write_gate import WriteGate, WriteGateClosedError
from tests.cluster.support.faulty_daemon_env import FAULTS_ENV_VAR

_WRITE_ALL = device.DeviceWriter._write_all


class Recorder:
    """Writes the trace and reads the fault files. Thread-safe, since each line is one append."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._sync_writes = itertools.count(1)
        self._fd = os.open(directory / "trace", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def has(self, name: str) -> bool:
        """Whether the fault's file exists. This runs for each message, so it avoids `pathlib`."""
        return os.access(f"{self.directory}/{name}", os.F_OK)

    def record(self, what: str, **facts: object) -> None:
        line = json.dumps({"what": what, "ms": boottime_ms(), "pid": os.getpid(), **facts})
        os.write(self._fd, line.encode() + b"\n")

    def freeze_if_armed(self, kind: str) -> None:
        """If `freeze-KIND` exists, stop the process before the calling thread can continue."""
        trigger = self.directory / f"freeze-{kind}"
        try:
            late_ms = int(trigger.read_text())
            trigger.unlink()  # If several threads race, only one succeeds.
        except FileNotFoundError:
            return
        self.record("frozen", kind=kind)
        signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)
        time.sleep(late_ms / 1000)
        self.record("thawed", kind=kind)

    def pause_copy_if_armed(self):
        try:
            allowed = int((self.directory / "hold-copy").read_text())
        except FileNotFoundError:
            self._sync_writes = itertools.count(1)
            return
        if next(self._sync_writes) > allowed:
            (self.directory / "copy-held").touch()
            while self.has("hold-copy"):
                time.sleep(0.02)
            self._sync_writes = itertools.count(1)

    def delay_s(self, kind: str) -> float:
        try:
            return int((self.directory / f"slow-{kind}").read_text()) / 1000
        except FileNotFoundError:
            return 0.0

    def refuses_superblock(self, name):
        try:
            return name in (self.directory / "refuse-superblocks").read_text().split()
        except FileNotFoundError:
            return False

    def injects_eio(self, name: str) -> bool:
        return self.has(f"eio-{name}")


RECORDER = Recorder(Path(os.environ[FAULTS_ENV_VAR]))


class TracedGate(WriteGate):
    """A write gate that traces its changes and refusals, and injects superblock faults."""

    def open(self, term: int, until_ms: int) -> None:
        super().open(term, until_ms)
        RECORDER.record("gate", term=term, until_ms=until_ms)

    def close(self) -> None:
        super().close()
        RECORDER.record("gate", term=self.term, until_ms=0)

    def check(self) -> None:
        """Check the lease just before a metadata write. Inject faults if it is a superblock."""
        self.check_copy()
        asker = sys._getframe(1)
        at = asker.f_locals.get("offset_bytes") if asker.f_code is _WRITE_ALL.__code__ else None
        if at == SUPER_OFFSET_BYTES:
            RECORDER.freeze_if_armed("superblock")
            if RECORDER.refuses_superblock(os.path.basename(asker.f_locals["self"].path)):
                error = OSError(errno.EIO, "Input/output error (injected)")
                raise device._device_error(asker.f_locals["location"], "write", error)

    def check_copy(self) -> None:
        """Check the lease before a sync write. `TracedFaults` injects faults into sync writes."""
        try:
            super().check()
        except WriteGateClosedError as error:
            RECORDER.record("refused", why=str(error))
            raise


class TracedFaults(FaultInjector):
    """A hook before each member access. For a sync write, it runs after the write gate's check."""

    def run_rules(self, access: PendingIo) -> None:
        super().run_rules(access)
        name = os.path.basename(access.path)
        if RECORDER.injects_eio(name):
            raise OSError(errno.EIO, "Input/output error (injected)", access.path)
        _inject_medium_errors(access, name)
        if (access.direction, access.purpose) == (Direction.WRITE, IoPurpose.COPY):
            RECORDER.pause_copy_if_armed()
            RECORDER.freeze_if_armed("copy")
            time.sleep(RECORDER.delay_s("copy"))
            RECORDER.record("copy", member=name, lo=access.lo_sectors, hi=access.hi_sectors)


def _inject_medium_errors(access, name):
    if not RECORDER.has("../../medium"):
        return
    shared = RECORDER.directory.parent.parent / "medium"
    full = shared / f"full-{name}"
    writes = access.direction is Direction.WRITE
    if writes and full.exists() and access.hi_sectors > int(full.read_text()):
        raise OSError(errno.ENOSPC, "No space left on device (injected)", access.path)
    for mark in shared.glob(f"bad-{name}-*"):
        sector = int(mark.name.rpartition("-")[2])
        if writes and access.lo_sectors <= sector and sector + 8 <= access.hi_sectors:
            mark.unlink(missing_ok=True)
        elif not writes and access.lo_sectors < sector + 8 and sector < access.hi_sectors:
            raise OSError(errno.EIO, "Input/output error (injected)", access.path)


class TracedDriver(EmbeddedDriver):
    """The embedded driver with injected faults. It traces the kind of each sync that it starts."""

    def __init__(self, nbd_dir: Path, gate_check: Callable[[], None], **settings: Any) -> None:
        gate = getattr(gate_check, "__self__")  # noqa: B009 - `gate_check` is a bound method
        assert isinstance(gate, TracedGate)
        faults = None if RECORDER.has("batches") else TracedFaults()
        super().__init__(nbd_dir, gate.check_copy, injector=faults, **settings)

    async def begin_sync(self, array, kind, position_sectors, scrub):
        if RECORDER.has("refuse-sync"):
            raise DriverError("Cannot allocate memory (injected)")
        await super().begin_sync(array, kind, position_sectors, scrub)
        RECORDER.record("sync", kind=kind.value, position=position_sectors)

    async def suspend_range(self, array, lo_sectors, hi_sectors):
        if RECORDER.has("hang-hold"):
            raise HungError("md hung while moving a suspended range (injected)")
        await super().suspend_range(array, lo_sectors, hi_sectors)

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        RECORDER.record("fail")
        while RECORDER.has("delay-fail"):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await super().fail(array, device)

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        if not force and RECORDER.has("refuse-stop"):
            raise ArrayBusyError("the array is in use (injected)")
        return await super().stop(array, force=force)


def open_or_fail(path: str, flags: int) -> tuple[int, bool]:
    """Replace `open_direct`, through which metadata I/O, probes and scans open all members."""
    if RECORDER.injects_eio(os.path.basename(path)):
        raise OSError(errno.EIO, "Input/output error (injected)", path)
    return _OPEN(path, flags)


def slow_append(store: Store, records: Any) -> None:
    time.sleep(RECORDER.delay_s("journal"))
    _APPEND(store, records)


def message_unless_cut(runtime, node, payload):
    if not RECORDER.has("cut"):
        _MESSAGE(runtime, node, payload)


def abandon_unless_missed(responder, sender, message):
    if not RECORDER.has("miss-abandon"):
        _ON_ABANDON(responder, sender, message)


def run_or_die(context, transfers):
    trigger = RECORDER.directory / "die-in-batch"
    for results in _RUN(context, transfers):
        if sum(transfer.is_write for transfer in transfers) > 1 and trigger.exists():
            trigger.unlink(missing_ok=True)
            os.kill(os.getpid(), signal.SIGKILL)
        yield results


def write_unless_hung(disk, register, snapshot):
    while snapshot and RECORDER.has("hang-witness"):
        time.sleep(0.05)
    _WRITE_WITNESS(disk, register, snapshot)


_WRITE_WITNESS = QuorumDisk.write
_RUN = aio.Context.run
_MESSAGE = Runtime.message
_ON_ABANDON = RoundResponder.on_abandon


def scan_candidates(patterns: Any, hints: Any = (), skip: Any = ()) -> tuple[str, ...]:
    short = RECORDER.has("short-scan")
    return candidate_paths((), hints[:2], skip) if short else candidate_paths(patterns, hints, skip)


def survey_if_thin(*arguments):
    return survey_member(*arguments) if RECORDER.has("thin") else MapSurvey()


_OPEN = device.open_direct
_APPEND = Store.append

if __name__ == "__main__":
    setattr(device, "open_direct", open_or_fail)  # noqa: B010
    setattr(startup, "WriteGate", TracedGate)  # noqa: B010 - `startup` does not export this name
    setattr(opening, "EmbeddedDriver", TracedDriver)  # noqa: B010
    setattr(Store, "append", slow_append)  # noqa: B010
    Runtime.message = message_unless_cut
    QuorumDisk.write = write_unless_hung
    aio.Context.run = run_or_die
    member.survey_member = survey_if_thin
    RoundResponder.on_abandon = abandon_unless_missed
    setattr(registry, "candidate_paths", scan_candidates)  # noqa: B010
    RECORDER.record("start", at_s=time.time())
    sys.exit(main.main())
