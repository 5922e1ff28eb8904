"""The check before `--release` that only one host could assemble the plain array.

A release clears the guard bit. udev and the boot scripts of every host that sees the members would
then assemble them, unless its mdadm.conf forbids that, and two such hosts corrupt the array.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Final
from uuid import UUID

from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import DeviceId, NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError
from mdcluster.host import mdadmconf
from mdcluster.metadata.superblock import md_uuid
from mdcluster.requests.names import find_array
from mdcluster.runtime.calls import MAY_ASSEMBLE
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.status.views import array_states, node_names

_CALL_TIMEOUT_S: Final = 10.0


class AutoAssembly:
    """`listed` returns the names in clusterips, and `paths` the members' paths on this node."""

    def __init__(
        self,
        calls: RemoteCalls,
        view: Callable[[], NodeView],
        listed: Callable[[], Iterable[str]],
        paths: Callable[[], Mapping[DeviceId, str]],
    ) -> None:
        self._calls, self._view, self._listed, self._paths = calls, view, listed, paths
        calls.serve(MAY_ASSEMBLE, self._on_call)

    async def release_refusal(self, state: ArrayState) -> Refusal | None:
        """Refuse unless every other node, spectators included, says that it ignores the array."""
        view = self._view()
        names = sorted({*self._listed(), *(x.name for x in view.cluster.voters)} - {view.name})
        connected = {name: node for node, name in node_names(view).items() if node in view.up}
        asked = await asyncio.gather(*(self._ask(connected.get(name), state) for name in names))
        answers, refused = dict(zip(names, asked, strict=True)), f"cannot release {state.name}"
        if eager := [name for name, answer in answers.items() if answer is True]:
            cause = f"mdadm could then assemble it on {', '.join(eager)} too, and corrupt it"
            hint = (
                f"in mdadm.conf there, put 'ARRAY <ignore> UUID={md_uuid(UUID(state.uuid))}' in "
                "place of any other line for the array, and rebuild the initramfs"
            )
            return Refusal(Code.CONFLICT, f"{refused}: {cause}", hint)
        for name, answer in answers.items():
            if isinstance(answer, MdclusterError):
                cause = f"{name} cannot confirm that its mdadm ignores the array: {answer}"
                removal = mdcadm("--remove-node", name, risky=True)
                hint = Hint("repair that, or unmap the disks from that host and run ", removal)
                return Refusal(Code.PREPARE_FAILED, f"{refused}: {cause}", hint)
        return None

    async def _ask(self, node: NodeId | None, state: ArrayState) -> bool | MdclusterError:
        if node is None:
            return MdclusterError("its daemon is not connected")
        try:
            return await self._calls.call(node, MAY_ASSEMBLE, state.uuid, _CALL_TIMEOUT_S)
        except MdclusterError as error:
            return error

    async def _on_call(self, _caller: NodeId, array: str) -> bool:
        state, paths = find_array(array_states(self._view()), array), self._paths()
        members = [paths[one.device] for one in state.members if one.device in paths]
        name = state.set_name or state.name
        return await asyncio.to_thread(mdadmconf.may_assemble, UUID(state.uuid), name, members)
