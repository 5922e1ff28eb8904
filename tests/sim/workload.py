"""The simulated workload: applications that read and write, and administrators who run commands.

Each block is written by only one host, which has at most one write to it outstanding. Every host
reads every block. A command is retried with the same proposal ID, on random nodes, until it is done
or refused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from mdcluster.core.effects import ClientReply
from mdcluster.core.events import ChangeRequested, DryRunRequested, FenceAcked
from mdcluster.core.model.array import ArrayState, MemberState, SyncKind
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    BeginSync,
    BindVoter,
    CancelScrub,
    Change,
    CreateArray,
    EraseDevice,
    FailMember,
    NewMember,
    ReAddMember,
    ReleaseArray,
    RemoveMember,
    RenameArray,
    ReplaceMember,
    SetBitmap,
    SetPaused,
    SetProtectedCache,
    SetRaidDisks,
    SetReadonly,
    SetSize,
    StartArray,
    StopArray,
    TransferWriter,
)
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, DeviceId, Incarnation
from mdcluster.core.model.reasons import Code
from mdcluster.core.rules.adoption import with_owner
from mdcluster.core.rules.geometry import NEAR_LAYOUT_BASE
from mdcluster.core.rules.sync.unowned import reported_state
from tests.sim.disks import BLOCK_SECTORS, BLOCKS, SIZE_SECTORS, Disk
from tests.sim.layout import layout_of, size_blocks
from tests.sim.mdmodel import MdArray, Write

if TYPE_CHECKING:
    from tests.sim.hosts import Host
    from tests.sim.world import World

DATA_OFFSET_SECTORS = 8192
RETRY_US = 1_500_000
ARRAYS_MAX = 3
BLOCKS_MIN = 6
"""The smallest size to which administrators shrink an array."""
RAID10_SHAPES = ((4, 2, 1), (4, 2, 2), (3, 2, 1), (5, 2, 2), (4, 3, 1), (2, 2, 2))
"""The simulated raid10 geometries, as (disks, copies, blocks per chunk)."""
DRY_RUN_PREFIX = "dry-"
DRY_RUN_PROBABILITY = 0.5
"""The probability that a dry run precedes a command, if the seed enables dry runs."""


@dataclass(slots=True)
class Command:
    """An administrator's command, and the latest answer to it."""

    proposal: str
    change: Change
    force: bool = False
    answer: str = ""
    text: str = ""
    code: str = ""
    attempts: int = 0
    daemons: set = field(default_factory=set)  # the daemons that have received this command
    issued_at_version: CommitVersion = (
        ZERO_VERSION  # for --release: the array's commit version when the command was issued
    )

    @property
    def has_unknown_outcome(self):
        return self.answer == "refused" and self.code == Code.OUTCOME_UNKNOWN

    @property
    def is_finished(self) -> bool:
        return self.answer in ("done", "refused")


class Workload:
    def __init__(self, world: World) -> None:
        self.world = world
        self.pause_us = 30_000
        self.io_until_us = 0
        self.arrays: list[ArrayId] = []
        self.outstanding: dict[tuple[ArrayId, int], int] = {}  # by block: the writing host's index
        self.undefined: set[tuple[ArrayId, int]] = set()  # blocks whose last write failed
        self.last_value = 0
        self.all_write_until_us = 0  # A check expects writes until then, so no host may rest.
        self.commands: dict[str, Command] = {}
        self.devices = 0
        self.size_blocks = BLOCKS  # the size of new arrays, which can grow to `BLOCKS`
        self.paths: dict[DeviceId, str] = {}
        self.dry_runs = False
        self.bitmap = True  # whether new arrays get a bitmap
        self.readonly_arrays: set[ArrayId] = (
            set()
        )  # read-only arrays, to which no host may issue a write
        self.were_committed: set[str] = set()
        # By array and mode: the proposals that were superseded when that mode last ended.
        self.superseded_proposals: dict[tuple[ArrayId, Callable], set[str]] = {}
        self.paused: set[ArrayId] = set()  # paused arrays, in which no sync may copy
        self.undone_releases: dict[
            ArrayId, CommitVersion
        ] = {}  # the version of the last --release to be undone

    # --- application I/O ------------------------------------------------------------------

    def start_io(self, host: Host) -> None:
        self.world.after_us(self.world.rng.randrange(1, self.pause_us), self._work, host)

    def _work(self, host: Host) -> None:
        world = self.world
        if world.now_us > self.io_until_us:
            return
        world.after_us(world.rng.randrange(self.pause_us // 2, self.pause_us), self._work, host)
        if not host.md_up or host.frozen:
            return
        for array in (array for array in host.md.arrays.values() if array.visible_blocks):
            self._read(array, world.rng.randrange(array.visible_blocks))
            self._write(host, array)

    def _random_block(self, host: Host, array: MdArray) -> int:
        count = len(self.world.hosts)
        return self.world.rng.randrange(array.visible_blocks) // count * count + host.index

    def _write(self, host: Host, array: MdArray) -> None:
        block = self._random_block(host, array)
        if block >= array.visible_blocks or (array.uuid, block) in self.outstanding:
            return
        self.outstanding[array.uuid, block] = host.index
        self.last_value += 1
        self.world.event_counts["writes"] += 1
        array.submit(Write(block, self.last_value))

    def _read(self, array: MdArray, block: int) -> None:
        answer = array.read(block)
        self.world.event_counts["reads"] += 1
        if answer is not None:
            self.world.check.app_read(array, block, *answer)

    def write_ended(self, array: MdArray, write: Write, *, acked: bool) -> None:
        self.outstanding.pop((array.uuid, write.block), None)
        if not acked:
            self.undefined.add((array.uuid, write.block))
        else:
            self.undefined.discard((array.uuid, write.block))
            self.world.event_counts["writes_acked"] += 1
            if write.failed:
                self.world.event_counts["writes_acked_after_failure"] += 1
            self.world.check.app_write_acked(array, write)

    def host_died(self, host: Host) -> None:
        for key in [k for k, index in self.outstanding.items() if index == host.index]:
            del self.outstanding[key]

    def clear_idle_bits(self) -> None:
        for host in self.world.hosts:
            if host.md_up and not host.frozen:
                for array in host.md.arrays.values():
                    array.clear_idle_bits()

    # --- submitting commands and checking their answers -----------------------------------

    def submit_command(self, change: Change, *, force: bool = False, at: Host | None = None) -> str:
        proposal = f"wish-{len(self.commands) + 1}"
        self.commands[proposal] = request = Command(proposal, change, force)
        if isinstance(change, ReleaseArray):
            entry = self.world.check.committed_newest.get(change.array)
            if entry is not None:
                request.issued_at_version = (
                    entry.state.released_at if entry.state.released else entry.version
                )
        if _ends_readonly(change):
            self.readonly_arrays.discard(change.array)  # type: ignore[union-attr]
        if _ends_pause(change):
            self.paused.discard(change.array)  # type: ignore[union-attr]
        self._send_command(proposal, at)
        return proposal

    def _send_command(self, proposal: str, at: Host | None = None) -> None:
        request = self.commands[proposal]
        world = self.world
        if request.is_finished:
            return
        pause_us = RETRY_US + world.rng.randrange(RETRY_US)
        world.after_us(pause_us, self._send_command, proposal)
        able = [h for h in world.hosts if h.up and not h.frozen]
        if not able:
            return
        host = at if at in able else world.rng.choice(able)
        request.attempts += 1
        request.daemons.add((host.index, host.starts))
        if self.dry_runs and request.attempts % 3 == 1 and world.rng.random() < DRY_RUN_PROBABILITY:
            host.deliver(
                DryRunRequested(f"{DRY_RUN_PREFIX}{proposal}", (request.change,), request.force)
            )
        world.log(host, "is asked:", proposal, request.change)
        host.deliver(ChangeRequested(proposal, request.change, request.force))

    def answered(self, host: Host, effect: ClientReply) -> None:
        if effect.proposal.startswith(DRY_RUN_PREFIX):
            self._check_dry_run(effect)
        request = self.commands.get(effect.proposal)
        if request is None:
            return
        refused = effect.refusal is not None and effect.refusal.code != Code.NO_WRITER
        refused = refused and not self.world.check.is_released(getattr(request.change, "array", ""))
        late = (
            effect.proposal in self.world.check.refusal_terms
        )  # an earlier refusal may arrive late
        if effect.proposal in self.world.check.acknowledged_proposals and refused and not late:
            self.world.check.fail(f"(3) {effect.proposal} was done, now it is refused")
        if effect.state == "done" and not request.is_finished:
            if isinstance(request.change, ReleaseArray) and not self._release_was_undone(request):
                self._on_released(request.change.array)
            if isinstance(request.change, SetReadonly) and self._is_in_force(
                request, _ends_readonly
            ):
                self.readonly_arrays.add(request.change.array)
                self.world.event_counts["made_readonly"] += 1
            if isinstance(request.change, SetPaused) and self._is_in_force(request, _ends_pause):
                self.paused.add(request.change.array)
                self.world.event_counts["paused"] += 1
        if not request.is_finished:
            request.answer, request.text = effect.state, effect.text
            request.code = effect.refusal.code if effect.refusal else ""
        if effect.state == "done":
            self.world.event_counts["wishes_done"] += 1
            self.world.check.answered_done(effect.proposal, request.change)
        elif effect.state == "refused":
            self.world.event_counts["wishes_refused"] += 1

    def committed(self, entry: Entry, before: Entry | None) -> None:
        """Check and count a committed command, and note when a read-only mode or a pause ends."""
        state, load = entry.state, self.world.event_counts
        if isinstance(state, ArrayState) and state.exclusive and not reported_state(state).active:
            self._note_end(state.uuid, _ends_readonly, self.commands)
        request = self.commands.get(entry.recent_proposals[-1]) if entry.recent_proposals else None
        if request is None or (
            before is not None and before.recent_proposals == entry.recent_proposals
        ):
            return
        if (
            request.answer == "refused"
            and not request.has_unknown_outcome
            and len(request.daemons) == 1
        ):
            self.world.check.fail(f"(3) {request.proposal} was refused, and is now committed")
        for ends in _ends_readonly, _ends_pause:
            if ends(request.change):  # The order of commits decides, not of requests or answers.
                self._note_end(request.change.array, ends, self.were_committed)
        self.were_committed.add(request.proposal)
        verb = type(request.change).__name__
        load[f"did {verb}"] += 1
        if isinstance(request.change, StartArray):
            load["did StartArray --run"] += request.change.run
            load["did StartArray --force"] += request.force
        if isinstance(state, ArrayState):
            beside = {
                "raid10": state.level == 10,
                "exclusive": state.exclusive,
                "split": state.snapshot,
            }
            for feature in filter(beside.get, beside):
                load[f"did {verb}, {feature}"] += 1

    def _note_end(self, uuid, ends, overtaken):
        (self.readonly_arrays if ends is _ends_readonly else self.paused).discard(uuid)
        self.superseded_proposals.setdefault((uuid, ends), set()).update(overtaken)

    def _is_in_force(self, request: Command, ends: Callable[[Change], bool]) -> bool:
        """Whether `request` turned its mode on, and no later or pending command `ends` it."""
        assert isinstance(request.change, SetReadonly | SetPaused)
        array, after = request.change.array, False
        if request.proposal in self.superseded_proposals.get((array, ends), ()):
            return False
        for other in self.commands.values():
            opposite = ends(other.change) and getattr(other.change, "array", "") == array
            if opposite and (after or not other.is_finished):
                return False
            after = after or other is request
        return request.change.on

    def _check_dry_run(self, effect: ClientReply) -> None:
        """Check that a dry run ends with a plan or a refusal, and is never committed."""
        if effect.state == "waiting":
            return
        self.world.event_counts["dry_runs"] += 1
        if (effect.state == "done") != (effect.plan is not None):
            self.world.check.fail(f"(3) the dry run {effect.proposal} has no plan")
        for host in self.world.hosts:
            entries = host.core.view().entries if host.up and host.core else ()
            if any(effect.proposal in entry.recent_proposals for entry in entries):
                self.world.check.fail(f"(3) the dry run {effect.proposal} was committed")

    # --- the administrators' commands -----------------------------------------------------

    def new_member(self, path: str, role: int = -1) -> NewMember:
        self.devices += 1
        device = DeviceId(f"dev-{self.devices}")
        self.paths[device] = path
        return NewMember(device, path, DATA_OFFSET_SECTORS, SIZE_SECTORS, role)

    def create(
        self,
        disks: int,
        *,
        spares: int = 0,
        assume_clean: bool = False,
        raid10: tuple[int, int, int] | None = None,
    ) -> ArrayId:
        disks, copies, chunk_blocks = raid10 or (disks, 0, 0)
        number = len(self.arrays)
        uuid = ArrayId(f"array-{number}")
        members = []
        for role in range(disks + spares):
            path = f"/disk/{number}-{role}"
            self.world.add_disk(path)
            members.append(self.new_member(path, role if role < disks else -1))
        if assume_clean:
            for member in members:
                self.world.disks[member.path].data = [0] * BLOCKS
        change = CreateArray(
            array=uuid,
            name=f"md{number}",
            level=10 if raid10 else 1,
            layout=NEAR_LAYOUT_BASE | copies if raid10 else 0,
            chunk_sectors=chunk_blocks * BLOCK_SECTORS,
            raid_disks=disks,
            size_sectors=0,
            bitmap_chunk_sectors=self.world.quirks.chunk_blocks * BLOCK_SECTORS,
            members=tuple(members),
            assume_clean=assume_clean,
            now_s=1_700_000_000,
            bitmap=self.bitmap,
        )
        self.arrays.append(uuid)
        size_sectors = layout_of(change).component_sectors(self.size_blocks)
        self.submit_command(replace(change, size_sectors=size_sectors))
        return uuid

    def create_another(self) -> None:
        """Create another array, so that faults also hit its initial resync."""
        if len(self.arrays) < ARRAYS_MAX:
            self.world.event_counts["admin_create"] += 1
            rng = self.world.rng
            self.create(
                rng.choice((2, 3)), raid10=rng.choice((None, None, rng.choice(RAID10_SHAPES)))
            )

    def array(self) -> ArrayState | None:
        """Return the state of a random array that is committed and not released, if any is."""
        known = (self.world.array(uuid) for uuid in self.arrays)
        states = [s for s in known if s is not None and not s.released]
        return self.world.rng.choice(states) if states else None

    def fail_member(self) -> None:
        state = self.array()
        if state is not None and len(state.in_sync) > 1:
            member = self.world.rng.choice(state.in_sync)
            self.world.event_counts["admin_fail"] += 1
            self.submit_command(FailMember(state.uuid, member.device, "told to"))

    def remove_member(self) -> None:
        state = self.array()
        faulty = [m for m in state.members if m.state is MemberState.FAULTY] if state else []
        if state is not None and faulty:
            self.world.event_counts["admin_remove"] += 1
            self.submit_command(RemoveMember(state.uuid, self.world.rng.choice(faulty).device))

    def re_add_member(self) -> None:
        state = self.array()
        faulty = [m for m in state.members if m.state is MemberState.FAULTY] if state else []
        faulty += state.removed if state else ()
        if state is not None and faulty:
            member = self.world.rng.choice(faulty)
            self.world.event_counts["admin_re_add"] += 1
            self.submit_command(
                ReAddMember(state.uuid, member.device, self.paths.get(member.device, ""))
            )

    def add_spare_and_replace(self) -> None:
        """Add a spare, and run --replace shortly afterwards."""
        self.add_member()
        self.world.after_us(self.world.rng.randrange(100_000, 300_000), self.replace_member)

    def replace_member(self) -> None:
        """Replace a member with any spare, or with a named device that may not be a spare."""
        state = self.array()
        if state is not None and state.in_sync:
            rng = self.world.rng
            by = rng.choice([None, None, rng.choice(state.members).device])
            self.world.event_counts["admin_replace"] += 1
            self.submit_command(ReplaceMember(state.uuid, rng.choice(state.in_sync).device, by))

    def add_member(self) -> None:
        """Add a former member's disk or, if there is none, a new disk."""
        state = self.array()
        if state is None or len(state.members) >= max(6, state.raid_disks + 3):
            return
        prefix = f"/disk/{self.arrays.index(state.uuid)}-"
        free = [
            d
            for p, d in self.world.disks.items()
            if p.startswith(prefix) and not self._is_member(d)
        ]
        disk = self.world.rng.choice(free) if free else None
        if disk is None:
            count = sum(1 for p in self.world.disks if p.startswith(prefix))
            disk = self.world.add_disk(f"{prefix}{count}")
        self.world.event_counts["admin_add"] += 1
        self.submit_command(AddMember(state.uuid, self.new_member(disk.path)), force=True)

    def fail_and_re_add(self) -> None:
        """Fail a member, perhaps remove it, and then re-add it."""
        rng = self.world.rng
        self.fail_member()
        if rng.random() < 0.5:
            self.world.after_us(rng.randrange(50_000, 300_000), self.remove_member)
        self.world.after_us(rng.randrange(100_000, 700_000), self.re_add_member)

    def fail_remove_and_erase(self) -> None:
        """Fail, remove and erase a member. The random delays sometimes make the erase too early."""
        rng = self.world.rng
        self.fail_member()
        self.world.after_us(rng.randrange(100_000, 400_000), self.remove_member)
        self.world.after_us(rng.randrange(300_000, 900_000), self.erase_device)

    def erase_device(self) -> None:
        """Try to erase a random disk that has a superblock. For a member, this must be refused."""
        rng = self.world.rng
        shown = [d for d in self.world.disks.values() if d.device is not None and d.superblock]
        gone = [d for d in shown if not self._is_member(d)]
        if shown:
            disk = rng.choice(gone if gone and rng.random() < 0.7 else shown)
            assert disk.device is not None and disk.superblock is not None
            self.world.event_counts["admin_erase"] += 1
            array = ArrayId(disk.superblock.key)
            self.submit_command(EraseDevice(array, disk.device, disk.path))

    def _is_member(self, disk: Disk) -> bool:
        device = disk.device
        states = self.world.check.newest_arrays()
        return device is not None and any(s.member(device) is not None for s in states)

    def stop_or_start(self) -> None:
        state = self.array()
        if state is None:
            return
        if state.active:
            self.world.event_counts["admin_stop"] += 1
            self.submit_command(StopArray(state.uuid))
        else:
            self.world.event_counts["admin_start"] += 1
            self.submit_command(StartArray(state.uuid))

    def stop_or_start_on_node(self) -> None:
        """Stop or start an array on one node, which is often the writer and may be syncing."""
        state, rng = self.array(), self.world.rng
        hosts = [host for host in self.world.hosts if host.up and not host.spectator]
        if state is None or not hosts:
            return
        writers = [host for host in hosts if host.is_write_gate_open()]
        host = rng.choice(writers if writers and rng.random() < 0.5 else hosts)
        self.world.event_counts["admin_on_node"] += 1
        start = StartArray(state.uuid, node=host.node)
        if not state.is_started_on(host.node):
            self.submit_command(start, at=host)
            return
        self.submit_command(StopArray(state.uuid, host.node), at=host)
        if rng.random() < 0.3:
            self.world.after_us(rng.randrange(1, 100_000), self.submit_command, start)

    def toggle_bitmap(self) -> None:
        state = self.array()
        if state is not None:
            blocks = 0 if state.writes_bitmap else (0, 1, 4, 8)[self.world.now_us % 4]
            self.submit_command(
                SetBitmap(state.uuid, not state.writes_bitmap, blocks * BLOCK_SECTORS)
            )

    # --- --release and --adopt ------------------------------------------------------------

    def release_or_adopt(self) -> None:
        uuid = self.world.rng.choice(self.arrays) if self.arrays else None
        if uuid is not None and self.world.check.is_released(uuid):
            self.adopt(uuid)
        elif uuid is not None and self.world.array(uuid) is not None:
            self.world.rng.choice((self.release, self.release_and_adopt))(uuid)

    def release(self, uuid: ArrayId) -> None:
        self.world.event_counts["admin_release"] += 1
        self.submit_command(ReleaseArray(uuid), force=self.world.rng.random() < 0.3)

    def release_and_adopt(self, uuid: ArrayId) -> None:
        self.release(uuid)
        self.world.after_us(self.world.rng.randrange(300_000, 2_000_000), self.adopt, uuid)

    def plain_disks(self, uuid: ArrayId) -> list[Disk]:
        """Return the released array's disks that mdadm would assemble: current and not failed."""
        disks = self.world.disks.values()
        found = [
            d for d in disks if d.plain and d.superblock is not None and d.superblock.key == uuid
        ]
        newest = max(found, key=lambda disk: disk.events, default=None)
        if newest is None:
            return []
        roles = _array_of(newest)
        good = {m.device for m in roles.writable}
        return [d for d in found if d.events == newest.events and d.device in good]

    def _release_was_undone(self, request: Command) -> bool:
        """Whether this answer belongs to a --release that a later --adopt has already undone.

        Several commands can wait for one release, and the first answer may lead to an adoption.
        """
        uuid = request.change.array
        ended, newest = self.undone_releases.get(uuid), self.world.check.newest_seen[uuid]
        if ended is None or request.issued_at_version > ended:
            return False
        return not (
            newest.state.released_at > ended and request.proposal in newest.recent_proposals
        )

    def _on_released(self, uuid: ArrayId) -> None:
        self.world.check.check_released(uuid)
        for disk in self.plain_disks(uuid):
            disk.released_to_user = True
        self.world.event_counts["given_back"] += 1
        self._write_with_plain_md(uuid)

    def _write_with_plain_md(self, uuid: ArrayId) -> None:
        """Keep writing to a released array as plain md would, until it is adopted again."""
        disks = self.plain_disks(uuid)
        if not disks or not all(disk.released_to_user for disk in disks):
            return
        block = self.world.rng.randrange(size_blocks(_array_of(disks[0])))
        self.last_value += 1
        for disk in disks:
            disk.data[block] = self.last_value
            disk.plain_md_events += 2
        self.world.check.acked_writes[uuid, block] = self.last_value
        self.world.event_counts["native_writes"] += 1
        self.world.after_us(self.world.rng.randrange(1, 500_000), self._write_with_plain_md, uuid)

    def adopt(self, uuid: ArrayId) -> None:
        """Stop using the array with plain md, and run --adopt with all its active members."""
        disks = self.plain_disks(uuid)
        if not disks or not all(disk.released_to_user for disk in disks):
            return  # --release has not reported success yet, or --adopt is already running
        for disk in disks:
            disk.released_to_user = False
        old, here = _array_of(disks[0]), {disk.device: disk for disk in disks}
        self.undone_releases[uuid] = max(
            old.released_at, self.undone_releases.get(uuid, ZERO_VERSION)
        )
        members = tuple(m for m in old.members if m.device in here)
        state = replace(old, members=members, active=True, last_sync_serial=0, updated_s=0)
        state = replace(state, released=False, released_at=ZERO_VERSION)
        paths = tuple(here[m.device].path for m in members)
        self.world.event_counts["admin_adopt"] += 1
        events = max(disk.events for disk in disks)
        owners = [host.node for host in self.world.hosts if host.up and not host.spectator]
        owner = self.world.rng.choice(owners) if owners and self.world.rng.random() < 0.3 else None
        self.submit_command(with_owner(AdoptArray(uuid, state, paths, events), owner))

    def rename(self) -> None:
        """Stop an array, and rename it. There are few names, so that arrays compete for them."""
        if (state := self.array()) is None:
            return
        if state.active:
            self.submit_command(StopArray(state.uuid))
        self.submit_command(RenameArray(state.uuid, f"renamed{self.world.rng.randrange(2)}"))

    def start_or_cancel_scrub(self) -> None:
        """Start a check or a repair, or cancel the current one."""
        state = self.array()
        if state is None:
            return
        self.world.event_counts["admin_look"] += 1
        draw = self.world.rng.random()
        if draw < 0.2:
            self.submit_command(CancelScrub(state.uuid))
        else:
            kind = SyncKind.CHECK if draw < 0.7 else SyncKind.REPAIR
            self.submit_command(BeginSync(state.uuid, kind))

    def toggle_readonly_or_pause(self) -> None:
        """Toggle the array's read-only mode or its paused mode."""
        state = self.array()
        if state is None:
            return
        self.world.event_counts["admin_be_still"] += 1
        if self.world.rng.random() < 0.6:
            self.submit_command(
                SetReadonly(state.uuid, not state.readonly or self.world.rng.random() < 0.2)
            )
        else:
            self.submit_command(SetPaused(state.uuid, not state.paused_since_s, 1_700_000_000))

    def toggle_protected_cache(self) -> None:
        if state := self.array():
            member = self.world.rng.choice((*state.members, *state.removed))
            self.submit_command(
                SetProtectedCache(state.uuid, member.device, not member.protected_cache)
            )

    def end_maintenance(self) -> None:
        """Undo --readonly and --pause, and restart arrays that no voter is allowed to run."""
        asked = [w.change for w in self.commands.values() if not w.is_finished]
        for uuid in self.arrays:
            state = self.world.array(uuid)
            nodes = [host.node for host in self.world.hosts if not host.spectator]
            orphan = state is not None and state.active and not any(map(state.is_started_on, nodes))
            if orphan and StartArray(uuid) not in asked:  # the array's nodes are no longer voters
                self.submit_command(StartArray(uuid))
            for change in (SetReadonly(uuid, on=False), SetPaused(uuid, on=False)):
                wanted = state is not None and (
                    state.readonly if isinstance(change, SetReadonly) else state.paused_since_s
                )
                if wanted and change not in asked:
                    self.submit_command(change)

    def change_raid_disks(self) -> None:
        """Change the array's number of RAID devices."""
        state = self.array()
        if state is not None:
            self.world.event_counts["admin_raid_disks"] += 1
            count = self.world.rng.randint(max(len(state.in_sync) - 1, 1), 4)
            count += count == state.raid_disks < 4  # avoid a command that changes nothing
            self.submit_command(SetRaidDisks(state.uuid, count), force=True)

    def resize(self) -> None:
        """Grow or shrink the array, within the capacity of its members."""
        state = self.array()
        if state is not None:
            self.world.event_counts["admin_size"] += 1
            blocks = self.world.rng.randint(BLOCKS_MIN, BLOCKS)
            sectors = layout_of(state).component_sectors
            if sectors(blocks) <= state.size_sectors < sectors(BLOCKS):
                blocks = BLOCKS  # most arrays start at full size, so prefer growth when possible
            self.submit_command(SetSize(state.uuid, sectors(blocks)))

    def transfer_writer(self, at: Host | None = None) -> None:
        """Transfer the writer role to a random voter other than `at`, which gets the command."""
        self.world.event_counts["admin_transfer"] += 1
        able = [h for h in self.world.hosts if h.up and not h.spectator and h is not at]
        if able:
            self.submit_command(TransferWriter(self.world.rng.choice(able).node), at=at)

    def readmit_voters(self) -> None:
        """Readmit the hosts that have a new node ID because they lost their state directory."""
        cluster = self.world.check.newest_cluster()
        for host in self.world.hosts:
            voter = cluster.voter_named(host.name) if cluster is not None else None
            if not host.up or voter is None or voter.node in (None, host.node):
                continue
            wished = (w.change for w in self.commands.values() if not w.is_finished)
            if not any(isinstance(c, BindVoter) and c.node == host.node for c in wished):
                self.world.event_counts["admin_bind"] += 1
                self.submit_command(BindVoter(host.name, host.node, replace=True))

    def confirm_dead_hosts(self) -> None:
        """Run --fence-ack for every host that is really dead now.

        The command may be delayed, so the host may have rebooted by the time it arrives.
        """
        for host in self.world.hosts:
            if host.md_up or not host.boots or host.incarnation in self.world.manually_fenced:
                continue
            for incarnation, owner in self.world.incarnations.items():
                if owner is host:
                    self.world.manually_fenced.add(incarnation)
            self.world.event_counts["fence_acks"] += 1
            late_us = self.world.rng.choice((1, 1, 300_000, 2_000_000))
            self.world.after_us(late_us, self._deliver_fence_ack, host.incarnation)

    def _deliver_fence_ack(self, incarnation: Incarnation) -> None:
        owner = self.world.incarnations[incarnation]
        apart = any(
            not host.has_in_clusterips(owner.name) for host in (*self.world.hosts, owner) if host.up
        )
        if owner.md_up and (owner.frozen or apart or self.world.network.cut):
            return  # the host has rebooted but is unreachable, so --fence-ack would be false
        for other in self.world.hosts:
            if other.up and not other.frozen:
                other.deliver(FenceAcked(incarnation.node))


def _ends_readonly(change: Change) -> bool:
    """Whether the change can end an array's read-only mode."""
    return isinstance(change, StopArray | ReleaseArray | AdoptArray) or (
        isinstance(change, SetReadonly) and not change.on
    )


def _ends_pause(change: Change) -> bool:
    """Whether the change can end an array's paused mode."""
    return isinstance(change, ReleaseArray | AdoptArray) or (
        isinstance(change, SetPaused) and not change.on
    )


def _array_of(disk: Disk) -> ArrayState:
    assert disk.superblock is not None and isinstance(disk.superblock.state, ArrayState)
    return disk.superblock.state
