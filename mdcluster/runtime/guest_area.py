"""The guest area of a failover's first array: opaque blobs, keyed by the UUIDs of its guests.

Any node reads the members itself. Only the writer writes them, one request at a time for each
array, and only for a node that holds the failover in the committed state. A call's argument is too
small for blobs, so the writer fetches them from the caller by a token. It does that only when the
request has its turn, so a request that its caller has given up cannot undo a later one.
"""

import base64
import binascii
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final
from uuid import UUID

import msgpack  # type: ignore[import-untyped]

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.ids import CLUSTER_KEY, ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.rules.failover.nesting import holders
from mdcluster.errors import MdclusterError
from mdcluster.members.disks.guest_areas import (
    AreaLostError,
    GuestAreaError,
    GuestAreas,
    GuestIndex,
    NoRoomError,
    attached_members,
)
from mdcluster.members.guest_area import region_of
from mdcluster.metadata.guest_area import BLOB_BYTES_MAX, GUESTS_MAX
from mdcluster.metadata.superblock import BLOCK
from mdcluster.runtime.calls import GUEST_AREA_CHANGES, GUEST_AREA_WRITE, ChangesPart, WriteRequest
from mdcluster.runtime.remote import RemoteCalls

__all__ = ["AreaLostError", "GuestArea", "GuestAreaError", "GuestIndex", "Index", "NoRoomError"]

Index = GuestIndex

WRITE_S: Final = 60.0
FETCH_S: Final = 10.0
PART_BYTES: Final = 256 * 1024
NEEDS_KEYS: Final = "guests are copied only over links with keys; see mdclusterd --keygen"

_Changes = Mapping[str, bytes | None]


class GuestArea:
    def __init__(
        self, node: Node, calls: RemoteCalls, areas: GuestAreas, has_keys: Callable[[], bool]
    ) -> None:
        self._node, self._calls, self._areas, self._has_keys = node, calls, areas, has_keys
        self._offers: dict[str, tuple[NodeId, bytes]] = {}  # the writer and the changes, by token
        calls.serve(GUEST_AREA_WRITE, self._on_write)
        calls.serve(GUEST_AREA_CHANGES, self._on_changes)

    async def index(self, array: ArrayId) -> GuestIndex:
        """Return the newest directory of the members in sync, or raise if none of them has one."""
        return await self._areas.index(array)

    async def read(self, array: ArrayId, guest: str, digest: str) -> bytes:
        """Return the blob from any member in sync that has it intact, or raise."""
        return await self._areas.read(array, guest, digest)

    async def write(self, array: ArrayId, changes: _Changes) -> None:
        """Store the blobs durably on every attached member, or raise. None deletes a guest.

        Without changes, verify all blobs and make the members equal. A retry is always safe."""
        if (writer := self._node.election.writer) is None:
            raise GuestAreaError("the guests cannot be stored without a writer; see mdcadm --why")
        self._require_keys(writer)
        packed, token = _pack(changes), secrets.token_hex(16)
        self._offers[token] = writer, packed
        try:
            request = WriteRequest(array, token, len(packed))
            without_room = await self._calls.call(writer, GUEST_AREA_WRITE, request, WRITE_S)
        except MdclusterError as error:
            raise GuestAreaError(f"the writer has not stored the guests: {error}") from None
        finally:
            del self._offers[token]
        if without_room:
            raise NoRoomError(self._no_room_text(array, without_room), without_room)

    def _no_room_text(self, array: ArrayId, guests: list[str]) -> str:
        state = self._node.stable_state.array(array)
        name, blocks = (state.name, region_of(state).block_count) if state else (array, 0)
        return (
            f"the members of {name} have no room for guest {', '.join(guests)}: they hold "
            f"{blocks * BLOCK // 1024} KiB for at most {GUESTS_MAX} guests; undefine other guests, "
            "or begin the failover with an array that has a larger --data-offset"
        )

    def _require_keys(self, peer: NodeId) -> None:
        if peer != self._node.env.me.node and not self._has_keys():
            raise GuestAreaError(NEEDS_KEYS)

    async def _on_changes(self, caller: NodeId, part: ChangesPart) -> str:
        writer, packed = self._offers.get(part.token, (None, b""))
        if caller != writer:
            raise GuestAreaError("the request has ended")
        return base64.b64encode(packed[part.offset_bytes : part.offset_bytes + PART_BYTES]).decode()

    # --- on the writer -------------------------------------------------------------------------

    async def _on_write(self, caller: NodeId, request: WriteRequest) -> list[str]:
        """Return the guests for which there is no room."""
        self._require_keys(caller)
        check = partial(self._committed_for_holder, caller, request.array)
        check()
        async with self._areas.locks[request.array]:
            changes = _unpack(await self._fetch(caller, request))
            written, without_room = await self._areas.write(request.array, changes, check)
            # The stored state, which chose the members, may have lost one without being committed.
            if any(one.device not in written for one in attached_members(check())):
                raise GuestAreaError("the array's members have changed; try again")
        return [*without_room]

    async def _fetch(self, caller: NodeId, request: WriteRequest) -> bytes:
        if request.size_bytes > GUESTS_MAX * BLOB_BYTES_MAX:
            raise GuestAreaError("the request is too large")
        parts = (ChangesPart(request.token, x) for x in range(0, request.size_bytes, PART_BYTES))
        texts = [await self._calls.call(caller, GUEST_AREA_CHANGES, x, FETCH_S) for x in parts]
        try:
            return b"".join(map(base64.b64decode, texts))
        except binascii.Error:
            raise GuestAreaError("the request cannot be read") from None

    def _committed_for_holder(self, caller: NodeId, array: ArrayId) -> ArrayState:
        """Return the array's committed state, or raise unless `caller` may write its guests."""
        cluster, state = self._committed(CLUSTER_KEY), self._committed(array)
        if not isinstance(cluster, ClusterState) or not isinstance(state, ArrayState):
            raise GuestAreaError("the writer is changing; try again")
        failover = failover_of(cluster, array)
        runs_array = any(one.node == caller for one in state.running)
        if failover is None or caller not in holders(failover) or not runs_array:
            name = self._node.env.name_of(caller)
            raise GuestAreaError(f"{name} does not run the failover of {state.name}")
        return state

    def _committed(self, key: str) -> ArrayState | ClusterState | None:
        term = self._node.term
        pipeline = term.commits.pipelines.get(key) if term else None
        return pipeline.committed.state if pipeline and pipeline.committed else None


def _pack(changes: _Changes) -> bytes:
    """A blob beyond the limit is cut just above it, which is enough to find no room."""
    for guest in changes:
        if not _is_uuid(guest):
            raise GuestAreaError(f"{guest!r} is not a guest's UUID")
    cut = {guest: blob and blob[: BLOB_BYTES_MAX + 1] for guest, blob in changes.items()}
    packed: bytes = msgpack.packb(cut)
    return packed


def _unpack(packed: bytes) -> _Changes:
    with suppress(ValueError):
        changes = msgpack.unpackb(packed)
        if isinstance(changes, dict) and all(
            _is_uuid(guest) and isinstance(blob, bytes | None) for guest, blob in changes.items()
        ):
            return changes
    raise GuestAreaError("the request cannot be read")


def _is_uuid(text: object) -> bool:
    with suppress(ValueError):
        return isinstance(text, str) and str(UUID(text)) == text
    return False
