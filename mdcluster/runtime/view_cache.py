"""A cache of `NodeView`, the read-only copy of the core's state, valid until the next step."""

from mdcluster.core.node import Node
from mdcluster.core.view import NodeView, view_of
from mdcluster.runtime.loop import Runtime


class ViewCache:
    """A callable that returns the core's current `NodeView`, leaving its `waiting` empty."""

    def __init__(self, node: Node, runtime: Runtime) -> None:
        self._node = node
        self._runtime = runtime
        self._cached: tuple[int, NodeView] | None = None

    def __call__(self) -> NodeView:
        if self._cached is None or self._cached[0] != self._runtime.steps:
            self._cached = self._runtime.steps, view_of(self._node, with_waits=False)
        return self._cached[1]
