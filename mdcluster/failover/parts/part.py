"""The interface of the parts of a running failover.

Every step may be repeated, since an agent can die at any point.
"""

from mdcluster.errors import MdclusterError


class PartError(MdclusterError):
    """A part of a failover, such as a mount or an address, has failed, or did not start or stop."""


class ServicePart:
    """One piece of a running failover, such as a mount, an address or the units.

    `pause`, `resume` and `kill` must return at once, even if the storage or systemd hangs.
    """

    step = ""
    """The part's current work, in words for the status, if that work may take long, as fsck may."""
    outage = ""
    """The fault that has made `step` necessary. It is reported, but does not move the failover."""

    async def start(self) -> None:
        raise NotImplementedError

    async def stop(self) -> None:
        raise NotImplementedError

    async def drop(self) -> None:
        """Stop this part while the failover's remaining parts keep running, or raise
        `PartError`."""
        await self.stop()

    async def is_up(self) -> bool:
        """Return True if the part works, and False while it is still starting or recovering.

        Raise `PartError` if the part has failed.
        """
        raise NotImplementedError

    def pause(self) -> None:
        pass

    def resume(self) -> None:
        pass

    def kill(self) -> None:
        self.pause()
