"""Detection of forks: arrays whose members were split into two halves, each used on its own."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import (
    ArrayEntry,
    Entry,
    is_array_entry,
    is_cluster_entry,
)
from mdcluster.core.model.cures import DEVICE, Hint, mdcadm
from mdcluster.core.model.ids import CLUSTER_KEY, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.quorum.stable_state import tombstone_version
from mdcluster.core.rules.forks import is_forked
from mdcluster.errors import MdclusterError
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.errors import MembersError
from mdcluster.members.records import last_commit
from mdcluster.metadata.errors import DeviceError
from mdcluster.metadata.scan import ScannedDevice, read_member
from mdcluster.metadata.superblock import ROLE_MAX, Superblock
from mdcluster.scheduling.workers import Workers


@dataclass(frozen=True, slots=True)
class ForkedMember:
    """A disk that was used apart from the rest of its array, with the last commit that it holds."""

    scan: DeviceScan
    device: DeviceId
    commit: ArrayEntry


def resolve_fork_hint(name: str) -> str:
    cure = mdcadm("--resolve-fork", name, "--keep", DEVICE, risky=True)
    return Hint("choose the half to keep: ", cure)


def fork_error_message(path: str, name: str) -> Refusal:
    cause = f"{name} is forked: {path} was used on its own and may hold writes that the array lacks"
    return Refusal(Code.CONFLICT, cause, resolve_fork_hint(name))


def may_be_forked(superblock: Superblock, state: ArrayState) -> bool:
    """Whether the superblock suggests that the disk was used without some in-sync member."""
    roles = dict(enumerate(superblock.dev_roles))
    lacks_one = any(roles.get(member.number, ROLE_MAX + 1) > ROLE_MAX for member in state.in_sync)
    return superblock.has_guard_bit and superblock.role <= ROLE_MAX and lacks_one


def forked_commit(device: ScannedDevice, current: ArrayEntry) -> ArrayEntry | None:
    """Return the disk's last commit if it diverges from `current` and gives the disk a role."""
    commit = last_commit(device)
    if commit is None or not is_forked(commit, current):
        return None
    itself = commit.state.member(DeviceId(str(device.device_uuid)))
    return commit if itself is not None and itself.role >= 0 else None


def read_forked_commit(path: str, current: ArrayEntry) -> ArrayEntry | None:
    """Read a disk for `forked_commit`. Raise DeviceError if bad sectors may hide its commit."""
    device = read_member(path)
    commit = forked_commit(device, current)
    records = (record for ring in device.rings for record in ring.records_of("array"))
    complete = any(record.version == device.newest_version for record in records)
    for problem in device.all_problems if commit is None and not complete else ():
        if isinstance(problem, DeviceError):
            raise problem
    return commit


def refuse_fork(path: str, superblock: Superblock | None, current: ArrayEntry) -> None:
    """Raise MembersError if the disk's history has diverged. `superblock` is None if it is torn."""
    state = current.state
    doubtful = superblock is None or may_be_forked(superblock, state)
    if doubtful and read_forked_commit(path, current) is not None:
        raise MembersError(str(fork_error_message(path, state.name)))


class ForkDetector:
    def __init__(
        self,
        registry: DeviceRegistry,
        workers: Workers,
        deadline_ms: int,
        entries: Callable[[], Mapping[str, Entry]],
    ) -> None:
        self._registry = registry
        self._workers = workers
        self._deadline_ms = deadline_ms
        self.entries = entries

    async def check(self, seen: DeviceScan) -> ForkedMember | None:
        """Return the disk if its history has diverged, or None. Raise MdclusterError if unsure."""
        entries = self.entries()
        current, cluster = entries.get(seen.array or ""), entries.get(CLUSTER_KEY)
        if not (is_array_entry(current) and is_cluster_entry(cluster)):
            return None
        if not (seen.superblock and seen.header and seen.device):
            return None
        state = current.state
        ours = str(seen.header.cluster_uuid) == cluster.state.uuid
        added_anew = seen.device_id_in_nonce not in (None, seen.device) and any(
            member.device == seen.device_id_in_nonce for member in state.members
        )
        if not ours or added_anew or not may_be_forked(seen.superblock, state):
            return None
        read = partial(read_forked_commit, seen.path, current)
        commit = await self._workers.run(seen.path, self._deadline_ms, read)
        # An array that was released and adopted again has a new history, so ignore older commits.
        if commit is None or commit.version <= tombstone_version(cluster.state, current.key):
            return None
        return ForkedMember(seen, seen.device, commit)

    async def why_not_use(self, seen: DeviceScan, code: Code) -> Refusal | None:
        """Return a refusal if the disk has, or may have, writes that its array lacks.
        The refusal has `code` if the disk cannot be checked."""
        try:
            found = await self.check(seen)
        except MdclusterError as error:
            return Refusal(code, f"cannot check {seen.path} for a fork: {error}")
        return (
            fork_error_message(seen.path, self.entries()[found.commit.key].state.name)
            if found
            else None
        )

    async def scan(self, states: Iterable[ArrayState]) -> tuple[DeviceScan, ...]:
        """Scan for disks that were used apart from these arrays, skipping members in use."""
        idle = [m.device for s in states for m in s.members if m not in s.writable or not s.running]
        return await self._registry.scan(only=idle)
