"""``mdclusterd`` with a recorder and faults on request: `python -m tests.cluster.faulty_daemon`.

The same service as the shipped one; only its gate and its driver are watched. What to do stands
in the directory that the environment variable MDCLUSTER_FAULTS names:

* ``trace``: appended to, a JSON line each: gate opened, shut, refused; sync started; every
  stretch that a sync writes to a member. It is complete whatever kills the process.
* ``freeze-copy``, ``freeze-superblock``: if there, the next write of that kind is stopped
  (SIGSTOP, by itself) right between the check of the lease and the write; the file is gone then.
  Once the process goes on, that write waits as many milliseconds as the file says.
* ``slow-copy``: every stretch that a sync writes takes as many milliseconds longer as it says.
* ``hold-copy``: a sync writes as many stretches as it says, and the next when it is gone.
  It creates ``copy-held`` when it begins to wait.
* ``slow-journal``: the same for every write to the journal.
* ``cut``: while it is there, every message from a peer is dropped.
* ``refuse-stop``: while it is there, an orderly stop fails as if a client had just connected.
* ``refuse-sync``: while it is there, no sync can be started.
* ``hang-hold``: while it is there, md seems to hang when it is to suspend a range.
* ``refuse-superblocks``: this node cannot write the superblocks of the members that it names.
* ``delay-fail``: while it is there, a committed failure of a member waits before md applies it.
* ``miss-abandon``: while it is there, the node does not hear that a prepared change was abandoned.
* ``short-scan``: while it is there, a scan reads only the first two devices named to it.
* ``batches``: if there at the start, data is not watched, so small requests go in AIO batches.
* ``die-in-batch``: if there, it kills itself when a batch of writes has its first result.
* ``eio-NAME``: while it is there, this node gets EIO from every access to the member NAME.
* ``../../medium/bad-NAME-SECTOR``: no node can read these 4 KiB until one writes them.
* ``../../medium/full-NAME``: writes beyond the sector that the file names get ENOSPC.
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

from mdcluster.core.local.responder import Responder
from mdcluster.core.model import ArrayId, DeviceId, SyncKind
from mdcluster.daemon import main, service
from mdcluster.gate import Gate, GateShutError, boottime_ms
from mdcluster.md import aio
from mdcluster.md import open as opening
from mdcluster.md.driver import ArrayBusyError, DriverError, HungError
from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.faults import Access, Direction, Faults, Purpose
from mdcluster.members import registry
from mdcluster.members.look import candidates
from mdcluster.metadata import device
from mdcluster.metadata.superblock import SUPER_OFFSET_BYTES
from mdcluster.runtime.loop import Runtime
from mdcluster.runtime.store import Store
from tests.cluster.faulty_daemon_env import ENVIRONMENT

_WRITE_ALL = device.DeviceWriter._write_all


class Recorder:
    """The trace, and the freezing. Used from many threads: each line is one append."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._stretches = itertools.count(1)
        self._fd = os.open(directory / "trace", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def note(self, what: str, **facts: object) -> None:
        line = json.dumps({"what": what, "ms": boottime_ms(), "pid": os.getpid(), **facts})
        os.write(self._fd, line.encode() + b"\n")

    def freeze_if_asked(self, kind: str) -> None:
        """Stop this very thread before its next step, and with it the process."""
        trigger = self.directory / f"freeze-{kind}"
        try:
            late_ms = int(trigger.read_text())
            trigger.unlink()  # of several threads, one gets it
        except FileNotFoundError:
            return
        self.note("frozen", kind=kind)
        signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)
        time.sleep(late_ms / 1000)
        self.note("thawed", kind=kind)

    def hold_if_asked(self):
        try:
            allowed = int((self.directory / "hold-copy").read_text())
        except FileNotFoundError:
            self._stretches = itertools.count(1)
            return
        if next(self._stretches) > allowed:
            (self.directory / "copy-held").touch()
            while (self.directory / "hold-copy").exists():
                time.sleep(0.005)
            self._stretches = itertools.count(1)

    def slow_s(self, kind: str) -> float:
        try:
            return int((self.directory / f"slow-{kind}").read_text()) / 1000
        except FileNotFoundError:
            return 0.0

    def refuses_superblock(self, name):
        try:
            return name in (self.directory / "refuse-superblocks").read_text().split()
        except FileNotFoundError:
            return False

    def faulty(self, name: str) -> bool:
        return (self.directory / f"eio-{name}").exists()


RECORDER = Recorder(Path(os.environ[ENVIRONMENT]))


class WatchedGate(Gate):
    """Tells what it lets through."""

    def open(self, term: int, until_ms: int) -> None:
        super().open(term, until_ms)
        RECORDER.note("gate", term=term, until_ms=until_ms)

    def shut(self) -> None:
        super().shut()
        RECORDER.note("gate", term=self.term, until_ms=0)

    def check(self) -> None:
        """Of superblocks, bitmaps of others and nonces; the write follows at once."""
        self.check_copy()
        asker = sys._getframe(1)
        at = asker.f_locals.get("offset_bytes") if asker.f_code is _WRITE_ALL.__code__ else None
        if at == SUPER_OFFSET_BYTES:
            RECORDER.freeze_if_asked("superblock")
            if RECORDER.refuses_superblock(os.path.basename(asker.f_locals["self"].path)):
                error = OSError(errno.EIO, "Input/output error (injected)")
                raise device._refused(asker.f_locals["where"], "write", error)

    def check_copy(self) -> None:
        """Of what a sync writes: its freezing is that of `WatchedFaults`."""
        try:
            super().check()
        except GateShutError as error:
            RECORDER.note("refused", why=str(error))
            raise


class WatchedFaults(Faults):
    """Asked right before each access; for copying between the gate's check and the write."""

    def visit(self, access: Access) -> None:
        super().visit(access)
        name = os.path.basename(access.path)
        if RECORDER.faulty(name):
            raise OSError(errno.EIO, "Input/output error (injected)", access.path)
        _medium(access, name)
        if (access.direction, access.purpose) == (Direction.WRITE, Purpose.COPY):
            RECORDER.hold_if_asked()
            RECORDER.freeze_if_asked("copy")
            time.sleep(RECORDER.slow_s("copy"))
            RECORDER.note("copy", member=name, lo=access.lo_sectors, hi=access.hi_sectors)


def _medium(access, name):
    shared = RECORDER.directory.parent.parent / "medium"
    if not shared.exists():
        return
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


class WatchedDriver(EmbeddedDriver):
    """Tells which pass it copies for."""

    def __init__(self, nbd_dir: Path, gate_check: Callable[[], None], **settings: Any) -> None:
        gate = getattr(gate_check, "__self__")  # noqa: B009 - the bound method of a gate
        assert isinstance(gate, WatchedGate)
        faults = None if (RECORDER.directory / "batches").exists() else WatchedFaults()
        super().__init__(nbd_dir, gate.check_copy, faults=faults, **settings)

    async def start_sync(self, array: ArrayId, kind: SyncKind, position_sectors: int) -> None:
        if (RECORDER.directory / "refuse-sync").exists():
            raise DriverError("Cannot allocate memory (injected)")
        await super().start_sync(array, kind, position_sectors)
        RECORDER.note("sync", kind=kind.value, position=position_sectors)

    async def hold(self, array, lo_sectors, hi_sectors):
        if (RECORDER.directory / "hang-hold").exists():
            raise HungError("md hung while moving a suspended range (injected)")
        await super().hold(array, lo_sectors, hi_sectors)

    async def fail(self, array: ArrayId, device: DeviceId) -> None:
        RECORDER.note("fail")
        while (RECORDER.directory / "delay-fail").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await super().fail(array, device)

    async def stop(self, array: ArrayId, *, force: bool = False) -> bool:
        if not force and (RECORDER.directory / "refuse-stop").exists():
            raise ArrayBusyError("the array is in use (injected)")
        return await super().stop(array, force=force)


def watched_open(path: str, flags: int) -> tuple[int, bool]:
    """In place of the one opening of members for metadata, probes and searches."""
    if RECORDER.faulty(os.path.basename(path)):
        raise OSError(errno.EIO, "Input/output error (injected)", path)
    return _OPEN(path, flags)


def slow_append(store: Store, records: Any) -> None:
    time.sleep(RECORDER.slow_s("journal"))
    _APPEND(store, records)


def message_unless_cut(runtime, node, payload):
    if not (RECORDER.directory / "cut").exists():
        _MESSAGE(runtime, node, payload)


def abandon_unless_missed(responder, sender, message):
    if not (RECORDER.directory / "miss-abandon").exists():
        _ON_ABANDON(responder, sender, message)


def run_or_die(context, transfers):
    trigger = RECORDER.directory / "die-in-batch"
    for results in _RUN(context, transfers):
        if sum(transfer.writes for transfer in transfers) > 1 and trigger.exists():
            trigger.unlink(missing_ok=True)
            os.kill(os.getpid(), signal.SIGKILL)
        yield results


_RUN = aio.Context.run
_MESSAGE = Runtime.message
_ON_ABANDON = Responder.on_abandon


def scanned(patterns: Any, hints: Any, skip: Any = ()) -> tuple[str, ...]:
    short = (RECORDER.directory / "short-scan").exists()
    return candidates((), hints[:2], skip) if short else candidates(patterns, hints, skip)


_OPEN = device._open
_APPEND = Store.append

if __name__ == "__main__":
    setattr(device, "_open", watched_open)  # noqa: B010
    setattr(service, "Gate", WatchedGate)  # noqa: B010 - not for sale in the service's interface
    setattr(opening, "EmbeddedDriver", WatchedDriver)  # noqa: B010
    setattr(Store, "append", slow_append)  # noqa: B010
    Runtime.message = message_unless_cut
    aio.Context.run = run_or_die
    Responder.on_abandon = abandon_unless_missed
    setattr(registry, "candidates", scanned)  # noqa: B010
    RECORDER.note("start", at_s=time.time())
    sys.exit(main.main())
