"""Asks the nodes that run an array which disks are its members, and answers that question.

The answer is a new mark on the member (`marks.py`), because hosts share no name for a disk. It is
never reused: a clone can get a member's device number. `rules/copies/twins.py` has the rules.
"""

import asyncio
import itertools
import secrets
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Final

from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, CommitVersion, DeviceId, NodeId
from mdcluster.core.rules.copies import twins, views
from mdcluster.core.rules.old_copies import min_current_version
from mdcluster.errors import MdclusterError
from mdcluster.host.blockdev import DiskIdentity
from mdcluster.members.discovery.device_scan import DeviceScan, scan_device
from mdcluster.members.disks.access import DiskAccess
from mdcluster.members.errors import MembersError
from mdcluster.members.marks import Mark, MarkRequest, shows_mark, users_of, write_mark
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.tasks import start_job

PARALLEL_CALLS: Final = 16
TIMEOUTS_MAX: Final = 4
"""After this many timeouts within `write_deadline_ms`, a node is asked only about twins.
A node whose storage hangs would otherwise delay its failover by one timeout for each array."""

CallNode = Callable[[NodeId, MarkRequest, float], Awaitable[Mark | None]]
"""Calls `mark_member` on a node, with a deadline in seconds. It may raise `MdclusterError`."""


class CloneError(MembersError):
    """The disk passes for a member, but the array's data goes to another disk."""


class LostMemberError(MembersError):
    """The disk in place of a failed member cannot be read, or is a clone or an old copy."""


class _NoMark(Enum):
    NOBODY = auto()  # The nodes are disconnected.
    NOT_NOW = auto()  # A node is slow, or cannot write to the member.


class Membership:
    """Without `call`, there are no other nodes to ask."""

    def __init__(self, disks: DiskAccess, call: CallNode | None) -> None:
        self._disks = disks
        self._call = call
        self._calls = asyncio.Semaphore(PARALLEL_CALLS)
        self._series = secrets.randbits(62)
        self._numbers = itertools.count()
        self._last_attached: dict[DeviceId, DiskIdentity] = {}
        self._last_found: dict[DeviceId, DiskIdentity | None] = {}
        self._timeouts_ms: dict[NodeId, deque[int]] = defaultdict(partial(deque, (), TIMEOUTS_MAX))
        self._inquiries: dict[DeviceId, asyncio.Task[None]] = {}
        self._is_exiting = False

    @property
    def _mark_deadline_ms(self) -> int:
        return self._disks.timing.probe_deadline_ms // 4  # The caller can then try another node.

    # --- answering ------------------------------------------------------------------------

    def note_attached(self, array: ArrayId) -> None:
        """Remember md's disks, since the commit of a stop is written after md has closed them."""
        self._last_attached |= self._disks.in_use_by(array)

    def stop_marking(self) -> None:
        """Drop the marks that still wait for a thread, as they could overwrite a leave record."""
        self._is_exiting = True

    async def mark_member(self, _caller: NodeId, request: MarkRequest) -> Mark | None:
        """Mark the member. Return None if this node cannot say which disk it is."""
        disks, (array, device) = self._disks, request
        state = disks.state(array)
        member, path = state.member(device), disks.registry.path_of(device)
        attached = disks.in_use_by(state.uuid).get(device)
        identity = attached or self._last_attached.get(device)
        if member is None or member not in state.writable or path is None or identity is None:
            return None
        if disks.workers.is_overdue(path):
            return None
        least = min_current_version(state, member, disks.version_on_members(state.uuid))
        expires_ms = boottime_ms() + disks.timing.probe_deadline_ms

        def check() -> None:
            # While this daemon was frozen, the disk may have been put to another use.
            if self._is_exiting or boottime_ms() > expires_ms:
                raise MembersError(f"{path}: it is too late for a mark")

        def write() -> Mark | None:
            seen = scan_device(path, probe=False)
            if (seen.identity, seen.device, seen.member_ids) != (identity, device, (array, device)):
                return None
            if not attached and not (self._was_used_here(seen) and _version(seen) >= least):
                return None
            disks.ownership.check(path)
            return write_mark(seen, disks.me, self._series, next(self._numbers), check)

        with suppress(MdclusterError):
            return await disks.workers.run(f"{path} (mark)", self._mark_deadline_ms, write)
        return None

    def _was_used_here(self, seen: DeviceScan) -> bool:
        """Return whether md here had this disk attached, and the disk has yet to record a stop."""
        last = self._last_attached.get(seen.device) if seen.device else None
        return last == seen.identity and self._disks.me in users_of(seen)

    # --- asking ---------------------------------------------------------------------------

    async def locate(self, state: ArrayState, member: Member) -> str:
        """Return the path at which to write the member's metadata, or raise MdclusterError."""
        disks, registry, device = self._disks, self._disks.registry, member.device
        if self._call is None or device in disks.in_use_by(state.uuid):
            return await registry.find(device)
        if registry.path_of(device) is None:
            await registry.refresh()
        if paths := registry.twins.get(device):
            scans = await registry.scan_devices(paths, probe=False)
            same = [seen for seen in scans if seen.device == device]
            if marked := (await self.ask(state, member, same)).members:
                return marked[0]
        seen = await self._read(device, disks.timing.write_deadline_ms)
        await self.refuse_clone(state, member, seen)
        return seen.path

    async def locate_for_probe(self, state: ArrayState, member: Member) -> str:
        """Return the path at which to probe the member, or raise MdclusterError.

        This waits for no other node, whose silence would count against this node's storage. The
        nodes are asked in the background, so only later probes can refuse an unknown clone. That is
        safe because a probe changes no byte.
        """
        disks, device = self._disks, member.device
        if self._call is None or device in disks.in_use_by(state.uuid):
            return await disks.registry.find(device)
        try:
            seen = await self._read(device, disks.timing.probe_deadline_ms)
        finally:
            if device not in self._inquiries:
                self._inquiries[device] = start_job("member inquiry", self._inquire(state, member))
        is_open = member in state.writable and self._is_current(state, member, seen)
        if is_open and disks.registry.is_known_clone(seen) and users_of(seen):
            raise _clone_error(state, seen)
        return seen.path

    async def _inquire(self, state: ArrayState, member: Member) -> None:
        """Let the registry learn which disk is the member."""
        try:
            with suppress(MdclusterError):
                await self.locate(state, member)
        finally:
            del self._inquiries[member.device]

    async def _read(self, device: DeviceId, deadline_ms: int) -> DeviceScan:
        path = await self._disks.registry.find(device)
        read = partial(scan_device, path, probe=False)
        seen = await self._disks.workers.run(path, deadline_ms, read)
        if seen.problem:
            raise MembersError(seen.problem)
        return seen

    async def refuse_clone(self, state: ArrayState, member: Member, seen: DeviceScan) -> None:
        """Raise CloneError for a clone that passes for current. Older ones fail other checks."""
        if seen.device != member.device or not self._is_current(state, member, seen):
            return
        if seen.path in (await self.ask(state, member, [seen])).clones:
            raise _clone_error(state, seen)

    async def expected_users(self, device: DeviceId, path: str) -> tuple[NodeId, ...]:
        """Return the other nodes that must be using the disk if it is the member, for a fence.
        Raise MembersError if it is not the member. No node is asked, since the victim may hang."""
        disks = self._disks
        known = ((x, x.member(device) or x.removed_member(device)) for x in disks.arrays())
        state, member = next((one for one in known if one[1]), (None, None))
        if state is None or member is None:
            return ()
        is_written, least = member in state.writable, member.version_at_failure
        if is_written:  # This is noted before the read, so that a commit outdates no member.
            least = min_current_version(state, member, disks.version_on_members(state.uuid))
        seen = await disks.registry.scan_device(path, probe=False)
        if seen.problem:
            raise (MembersError if is_written else LostMemberError)(seen.problem)
        if seen.member_ids == (state.uuid, device):
            if disks.registry.is_known_clone(seen) or await self._is_older(seen, least):
                raise (CloneError if is_written else LostMemberError)(
                    f"{path} is a clone or an old copy of a member of {state.name}; "
                    f"{views.REMAP_ADVICE}"
                )
        elif is_written and seen.member_ids and seen.device_id_in_nonce != device:
            disks.registry.forget(device)
            raise MembersError(f"{path} is no longer the member of {state.name}")
        users = {*users_of(seen), *(one.node for one in state.running)} if is_written else set()
        return tuple(users - {disks.me})

    async def _is_older(self, seen: DeviceScan, least: CommitVersion) -> bool:
        if _version(seen) >= least:
            return False
        # A deposed writer may have reverted the superblock, but not the commit rings.
        last = (await self._disks.with_history({seen.path: seen}))[seen.path].last_commit
        return last is None or last.version < least

    async def ask(
        self, state: ArrayState, member: Member, same: Sequence[DeviceScan]
    ) -> twins.Answer:
        """Find the member among disks with its UUID, and tell the registry."""
        disks, registry, device = self._disks, self._disks.registry, member.device
        is_being_added = any(seen.device_id_in_nonce == device for seen in same)  # in a claim round
        # Nodes that open different disks for a spare would read an unrecovered one later.
        is_open = member in state.writable and (member.role >= 0 or bool(state.running))
        if not (self._call and is_open) or is_being_added or device in disks.in_use_by(state.uuid):
            return twins.Answer()
        used = [seen for seen in same if users_of(seen) and self._is_current(state, member, seen)]
        nodes = twins.nodes_to_ask(state, [x for seen in used for x in users_of(seen)], disks.me)
        found = [seen for seen in used if self._was_used_here(seen)] or (
            await self._find_marked(nodes, MarkRequest(state.uuid, device), same)
        )
        if isinstance(found, _NoMark):
            known = tuple(seen.path for seen in used if registry.is_known_clone(seen))
            if not known:
                self._await_confirmation(state, device, used, found)
            return twins.Answer(clones=known, is_missing=bool(nodes))
        if found:
            self._last_found[device] = found[0].identity
        clones = [seen for seen in same if seen not in found]
        registry.note_twins(device, found, clones)
        return twins.Answer(tuple(x.path for x in found), tuple(x.path for x in clones))

    def _await_confirmation(
        self, state: ArrayState, device: DeviceId, used: Sequence[DeviceScan], why: _NoMark
    ) -> None:
        """Refuse a change of disk while a node that runs the array may yet answer."""
        last = self._last_found.get(device)
        if last is None or any(seen.identity == last for seen in used):
            return
        if why is _NoMark.NOT_NOW and used and state.running:
            raise MembersError(
                f"{used[0].path} may be a clone: no node that runs {state.name} has confirmed it "
                "yet; try again"
            )
        if not state.running:
            del self._last_found[device]

    def _is_current(self, state: ArrayState, member: Member, seen: DeviceScan) -> bool:
        on_members = self._disks.version_on_members(state.uuid)
        is_accepted = member.device in dict(state.old_copies) and on_members < state.forced_at
        return not is_accepted and _version(seen) >= min_current_version(state, member, on_members)

    async def _find_marked(
        self, nodes: Sequence[NodeId], request: MarkRequest, same: Sequence[DeviceScan]
    ) -> list[DeviceScan] | _NoMark:
        """Return the disks that show a new mark of one of the nodes."""
        mark = await self._new_mark(nodes, request, skips_slow=len(same) == 1)
        if isinstance(mark, _NoMark):
            return mark
        run, deadline_ms = self._disks.workers.run, self._disks.timing.probe_deadline_ms
        reads = (run(x.path, deadline_ms, partial(shows_mark, x.path, mark)) for x in same)
        shown = await asyncio.gather(*reads)
        if found := list(itertools.compress(same, shown)):
            return found
        # If that daemon has exited meanwhile, its leave record has replaced the mark.
        again = await self._new_mark(nodes, request, skips_slow=len(same) == 1)
        return [] if isinstance(again, Mark) and again.series == mark.series else _NoMark.NOT_NOW

    async def _new_mark(
        self, nodes: Sequence[NodeId], request: MarkRequest, *, skips_slow: bool
    ) -> Mark | _NoMark:
        deadline_s = self._disks.timing.probe_deadline_ms / 1000
        result = _NoMark.NOBODY
        try:
            async with self._calls, asyncio.timeout(deadline_s / 2):  # A round includes this.
                for node in (one for one in nodes if one != self._disks.me):
                    with suppress(MdclusterError):
                        is_skipped = skips_slow and self._is_slow(node)
                        if not is_skipped and (mark := await self._mark_of(node, request)):
                            return mark
                        result = _NoMark.NOT_NOW
        except TimeoutError:
            return _NoMark.NOT_NOW
        return result

    async def _mark_of(self, node: NodeId, request: MarkRequest) -> Mark | None:
        assert self._call is not None
        deadline_s = self._disks.timing.probe_deadline_ms / 1000
        mark, began_ms = None, boottime_ms()
        try:
            mark = await self._call(node, request, deadline_s)
        finally:
            if mark is None and boottime_ms() - began_ms >= self._mark_deadline_ms:
                self._timeouts_ms[node].append(boottime_ms())
        return mark

    def _is_slow(self, node: NodeId) -> bool:
        since_ms = boottime_ms() - self._disks.timing.write_deadline_ms
        return sum(at_ms > since_ms for at_ms in self._timeouts_ms[node]) == TIMEOUTS_MAX


def _clone_error(state: ArrayState, seen: DeviceScan) -> CloneError:
    return CloneError(
        f"{seen.path} is a clone, not the disk on which {state.name} last ran; {views.REMAP_ADVICE}"
    )


def _version(seen: DeviceScan) -> CommitVersion:
    return seen.version or ZERO_VERSION
