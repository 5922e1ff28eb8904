"""The interfaces that the runtime needs from the core, md, fencing, the watchdog and peers."""

from typing import Protocol

from mdcluster.core.effects import Effect, Fence
from mdcluster.core.events import Event, Fenced, FencePending
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.ids import ArrayId
from mdcluster.md.plan import BeforeRunHook


class StateMachine(Protocol):
    """The state machine that makes all decisions, implemented by `mdcluster.core.node.Node`."""

    def start(self) -> list[Effect]: ...

    def step(self, event: Event, now_ms: int) -> list[Effect]: ...


class Applier(Protocol):
    async def apply(self, state: ArrayState, before_run: BeforeRunHook) -> None:
        """Bring the array to `state`, or raise `MdclusterError`. If this starts the array,
        `before_run` is called before applications can use it."""

    def wants(self, state: ArrayState) -> bool:
        """Return whether `state` requires this node to run the array."""

    async def leave(self, array: ArrayId, *, force: bool) -> bool:
        """Stop the array, and return True if every write completed on every member.

        This waits without a time limit until no write to a member can still land. Without `force`,
        it raises `ArrayBusyError` if the array is in use."""


class Fencing(Protocol):
    """Fences a node by trying each configured method in turn. `FenceChain` implements it."""

    async def fence(self, ask: Fence) -> Fenced | FencePending: ...


class WatchdogFeeder(Protocol):
    """This host's watchdog, implemented by `mdcluster.fence.watchdog.device.Watchdog`."""

    def allow(self, until_ms: int) -> None: ...

    def extend(self, timeout_ms: int) -> None: ...


class PeerMesh(Protocol):
    """The connections to other nodes, implemented by `mdcluster.mesh.mesh.Mesh`."""

    def send(self, node: str, payload: bytes) -> bool: ...

    def refuse_payload(self, node: str, why: str) -> None: ...
