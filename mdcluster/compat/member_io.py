"""The `pool` argument of `MemberIo`, which shuts the pool down when it closes."""

from functools import wraps
from typing import Any

from mdcluster.md.member_io import IoSettings, MemberIo

_init, _close = MemberIo.__init__, MemberIo.close


def _with_pool(self: Any, path: str, opened: Any, pool: Any = None, settings: Any = None) -> None:
    """Accept (path, opened, settings), or version 0.2's (path, opened, pool, settings)."""
    if isinstance(pool, IoSettings):
        pool, settings = None, pool
    if settings is None:
        raise TypeError("MemberIo() needs the argument 'settings'")
    _init(self, path, opened, settings)
    self._pool = pool


@wraps(_close)
async def _close_pool(self: Any) -> None:
    await _close(self)
    if self._pool is not None:
        self._pool.shutdown(wait=False, cancel_futures=True)


MemberIo.__init__ = _with_pool  # type: ignore[method-assign, assignment]
MemberIo.close = _close_pool  # type: ignore[method-assign]
