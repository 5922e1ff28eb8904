"""The released ways to configure a node: constructor arguments, and assignments into its parts."""

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from inspect import signature
from typing import Any

from mdcluster.core.config import DEGRADED_WAIT_MS, NodeConfig, StoredState
from mdcluster.core.env import Env
from mdcluster.core.leader.auto_re_add import ReAdder
from mdcluster.core.leader.commit.outages import SuperblockOutages
from mdcluster.core.leader.commit.round_planner import RoundPlanner
from mdcluster.core.leader.sync.unowned_schedule import InactiveArraySyncs
from mdcluster.core.local.departures import Departures
from mdcluster.core.model.array import SyncLimits
from mdcluster.core.model.ids import Incarnation, NodeId
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing

Function = Callable[..., Any]


def released(owner: Any, name: str = "__init__") -> Callable[[Function], Function]:
    """Give `owner.name` the signature of the decorated adapter, which may call the present form.

    A call goes to the adapter if it passes a node, or does not fit the present signature.
    """
    present = vars(owner).get(name)
    shape = present and signature(present)

    def install(adapter: Function) -> Function:
        @wraps(adapter)
        def call(*args: Any, **named: Any) -> Any:
            passed = (*args[isinstance(owner, type) :], *named.values())
            if present is None or shape is None or any(isinstance(x, Node) for x in passed):
                return adapter(*args, **named)
            try:
                shape.bind(*args, **named)
            except TypeError:
                return adapter(*args, **named)
            return present(*args, **named)

        vars(call)["present"] = present
        setattr(owner, name, call)
        return adapter

    return install


def construct(instance: object, cls: Any, *args: Any, **named: Any) -> None:
    """Run the present constructor of `cls`."""
    cls.__init__.present(instance, *args, **named)


def configure(part: Any, **settings: Any) -> None:
    env = part if isinstance(part, Env) else part.env if isinstance(part, Node) else part._env
    if not hasattr(env, "config"):  # a program's own stand-in for `Env`
        env.config = NodeConfig(Incarnation(NodeId(""), ""), "", Timing(), 0)
    env.config = replace(env.config, **settings)


def add_settings(cls: type, **fields: str) -> None:
    """Add attributes that read and replace fields of the node's `NodeConfig`."""

    def setting(field: str) -> property:
        return property(
            lambda part: getattr(getattr(part, "_env", part).config, field),
            lambda part, value: configure(part, **{field: value}),
        )

    for name, field in fields.items():
        setattr(cls, name, setting(field))


add_settings(Env, may_lose_bits="may_lose_bits", has_metadata_write="has_metadata_write")
add_settings(Node, registers="uses_reservations", lines="node_specs")
add_settings(Node, lines_digest="clusterips_digest")
add_settings(Departures, local_fault="local_fault")
add_settings(ReAdder, delay_ms="re_add_delay_ms")
add_settings(ReAdder, only_after_site_loss="re_add_only_after_site_loss")
add_settings(SuperblockOutages, retry_ms="path_retry_ms")
add_settings(InactiveArraySyncs, delay_ms="unowned_sync_delay_ms")
START_DELAY_MS = NodeConfig.__dataclass_fields__["unowned_sync_delay_ms"].default

RoundPlanner.degraded_wait_ms = property(  # type: ignore[attr-defined]
    lambda self: lambda: self._env.config.degraded_wait_ms,
    lambda self, read: configure(self, degraded_wait_ms=read()),
)


@released(Env)
def _env(self: Env, me: Incarnation, name: str, timing: Timing, seed: int) -> None:
    construct(self, Env, NodeConfig(me, name, timing, seed))


@released(SuperblockOutages)
def _outages(self: SuperblockOutages) -> None:
    config = NodeConfig(Incarnation(NodeId(""), ""), "", Timing(), 0)
    construct(self, SuperblockOutages, Env(config))


@released(Node)
def _node(
    self: Node,
    me: Incarnation,
    name: str,
    timing: Timing,
    lines: Any,
    lines_digest: str,
    seed: int,
    *,
    spectator: bool,
    promise: Any,
    entries: Any,
    projected: Any,
    cluster_name: str,
    now_ms: int,
    local_fault: str = "fail",
    limits: SyncLimits | None = None,
    lease_before_ms: int = 0,
    serial_holds: bool = False,
    start: int = 0,
    inherited: Any = (),
    outlives: bool = False,
    configured_timing: Timing | None = None,
    reset_timing: bool = False,
    version: str = "",
    degraded_wait_ms: int = DEGRADED_WAIT_MS,
    left: Any = (),
) -> None:
    config = NodeConfig(
        me,
        name,
        timing,
        seed,
        cluster_name=cluster_name,
        version=version,
        configured_timing=configured_timing,
        reset_timing=reset_timing,
        local_fault=local_fault,
        serial_suspend=serial_holds,
        arrays_outlive_daemon=outlives,
        inherited=tuple(inherited),
        node_specs=lines,
        clusterips_digest=lines_digest,
        spectator=spectator,
        limits=limits or SyncLimits(),
        degraded_wait_ms=degraded_wait_ms,
    )
    stored = StoredState(promise, tuple(entries), projected, start, lease_before_ms, tuple(left))
    construct(self, Node, config, stored, now_ms)
