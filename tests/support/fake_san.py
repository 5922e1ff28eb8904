"""Fake shared disks with SCSI persistent reservations."""

import threading
from dataclasses import dataclass, field
from pathlib import Path

from mdcluster.core.model.ids import Incarnation
from mdcluster.core.timing import Timing
from mdcluster.core.writer.reservations import PreemptionTargets
from mdcluster.fence.provider import FenceObserver
from mdcluster.fence.reservations.commands import ReservationError
from mdcluster.fence.reservations.registrations import Registrations
from mdcluster.fence.reservations.status import ReservationStatus
from mdcluster.scheduling.clock import boottime_ms
from tests.support.fence_builders import build_reservation_fence


@dataclass
class Disk:
    keys: dict = field(default_factory=dict)  # initiator (host name plus port) -> registered key
    reserved: bool = False
    broken: bool = False
    supported: bool = True
    ports: tuple = ("",)  # one port name for each path from a host to the disk
    dead_ports: tuple = ()
    silent_ports: tuple = ()  # Their commands hang until `timed_out` is set.
    timed_out: threading.Event = field(default_factory=threading.Event)
    hung_commands: list = field(default_factory=list)
    one_holder: bool = False  # only one host may reserve, as with Linux's NVMe target
    no_preempt: bool = False
    before_register: object = None
    can_abort: bool = True
    generation: int = 0
    aborts: int = 0
    refuses_abort: bool = False
    shared_registration: bool = False  # whether all paths of a host share one registration
    rescans: tuple = ()


class FakeLun:
    def __init__(self, disk, initiator, path, port=""):
        self.disk, self.host, self.path, self.port = disk, initiator, path, port
        self.initiator = initiator + port * (not disk.shared_registration)
        self.instance_id = Path(path).name + port
        self.can_abort = disk.can_abort

    def paths(self):
        return [FakeLun(self.disk, self.host, self.path, port) for port in self.disk.ports]

    def _has(self, key):
        if self.port in self.disk.silent_ports:
            self.disk.hung_commands.append((self.port, key))
            self.disk.timed_out.wait()
            raise ReservationError(f"{self.path}: timed out")
        if self.disk.broken or self.port in self.disk.dead_ports:
            raise ReservationError(f"{self.path}: unreachable")
        return self.disk.keys.get(self.initiator, 0) == key

    def status(self):
        self._has(0)
        return ReservationStatus(
            frozenset(self.disk.keys.values()), self.disk.reserved, self.disk.reserved
        )

    def key_generation(self):
        return self.disk.generation

    def register(self, old_key, key):
        if not old_key and self.disk.before_register:
            self.disk.before_register()
        if allowed := self._has(old_key):
            self.disk.generation += 1
            self.disk.keys[self.initiator] = key
            self.disk.keys = {i: k for i, k in self.disk.keys.items() if k}
        return allowed

    def reserve(self, key):
        allowed = self._has(key) and not (self.disk.one_holder and self.disk.reserved)
        self.disk.reserved |= allowed
        return allowed

    def preempt(self, key, victim, abort):
        self.disk.aborts += abort
        if self.disk.no_preempt or (abort and self.disk.refuses_abort):
            raise ReservationError(f"{self.path}: unreachable")
        if allowed := self._has(key) and victim in self.disk.keys.values():
            self.disk.generation += 1
            self.disk.keys = {i: k for i, k in self.disk.keys.items() if k != victim}
        return allowed

    def is_locked_out(self):
        return self._has(0) and self.disk.reserved

    def check_support(self):
        self._has(0)
        if not self.disk.supported:
            raise ReservationError(f"{self.path}: unsupported")

    def reread_cache_mode(self):
        self.disk.rescans += (self.instance_id,)

    def update_map_cache_mode(self):
        pass


class San:
    def __init__(self, root):
        self.root = root
        self.disks = {str(root / name): Disk() for name in ("d1", "d2")}
        self.d1, self.d2 = self.disks
        for path in self.disks:
            Path(path).touch()

    def daemon(self, name, boot="1", in_use=(), admitted=True, initiator=None):
        return Registrations(
            Incarnation(name, boot),
            [f"{self.root}/d?"],
            Timing(),
            self.root / name,
            members_in_use=lambda: in_use,
            knows_writer=lambda: admitted,
            reserve_all_members=False,
            make_lun=lambda path: FakeLun(self.disks[path], initiator or name, path),
        )

    def fence(self, name="a", clock=boottime_ms, host_up=False, targets=None, abort=None):
        async def find(device):
            return device

        async def is_up(_name):
            return host_up

        arrays = (frozenset(self.disks),)
        targets = targets or PreemptionTargets(
            tuple(self.disks), resync_sources=frozenset({self.d1}), arrays=arrays
        )
        self.writer = self.daemon(name)
        return build_reservation_fence(
            self.writer,
            lambda _: targets,
            find,
            Timing(),
            FenceObserver(),
            clock_ms=clock,
            is_host_up=is_up,
            abort=abort,
        )

    def registered(self):
        return ["".join(sorted(disk.keys)) for disk in self.disks.values()]
