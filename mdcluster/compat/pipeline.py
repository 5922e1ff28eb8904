"""The positional arguments of `Track` in version 0.2, which had no `blocks_writes`."""

from functools import wraps
from typing import Any

from mdcluster.core.leader.commit.pipeline import Pipeline

_INDEX = 16  # the position of `blocks_writes`
_init = Pipeline.__init__


@wraps(_init)
def _either_order(self: Pipeline, *args: Any, **keywords: Any) -> None:
    """Tell the orders apart by the next argument, which is a bool now and was `again_ms`.

    Without a next argument the value sets both flags, which only makes the writer more careful.
    """
    if len(args) == _INDEX + 1:
        keywords.setdefault("reproject", args[_INDEX])
    elif len(args) > _INDEX + 1 and not isinstance(args[_INDEX + 1], bool):
        args = (*args[:_INDEX], False, *args[_INDEX:])
    _init(self, *args, **keywords)


Pipeline.__init__ = _either_order  # type: ignore[method-assign]
