"""The interface of the parts of a running group.

Every step may be repeated, since an agent can die at any point.
"""

from mdcluster.errors import MdclusterError


class PartError(MdclusterError):
    """A part has failed, or did not start or stop."""


class Part:
    """`pause`, `resume` and `kill` return at once, whatever hangs."""

    step = ""
    """The work in progress that may rightly take long, for the status."""
    outage = ""
    """The fault that has made `step` necessary. It is reported, but moves nothing."""

    async def start(self) -> None:
        raise NotImplementedError

    async def stop(self) -> None:
        raise NotImplementedError

    async def drop(self) -> None:
        """Stop the part without disturbing the others, or raise `PartError`."""
        await self.stop()

    async def is_up(self) -> bool:
        """Return False while the part is changing. Raise `PartError` if it has failed."""
        raise NotImplementedError

    def pause(self) -> None:
        pass

    def resume(self) -> None:
        pass

    def kill(self) -> None:
        self.pause()
