"""The member disks and the executor, with stand-ins for safeguards that a test does not name."""

from unittest.mock import AsyncMock

from mdcluster.core.model.ids import ZERO_VERSION
from mdcluster.members.discovery.registry import DeviceRegistry
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.members.ownership import OwnerCheck
from mdcluster.runtime.effects.executor import Executor
from mdcluster.runtime.effects.header_poll import HeaderPoller


def make_registry(patterns, workers, deadline_ms, in_use=dict, path_cache=None):
    return DeviceRegistry(
        patterns, workers, deadline_ms, in_use, path_cache, lambda _: True, lambda seen: seen
    )


def make_member_disks(*args, in_use=dict, **given):
    stand_ins = {
        "path_cache": None,
        "is_only_daemon": lambda: True,
        "in_use_by": lambda _: in_use(),
        "member_on": lambda _: None,
        "ownership": OwnerCheck(),
        "version_on_members": lambda _: ZERO_VERSION,
        "md_raises_block_size": False,
        "call_node": None,
    }
    return MemberDisks(*args, in_use=in_use, **stand_ins | given)


def make_executor(*args, inherited=(), start_problem=None):
    """Return an executor that polls no headers, has no reservations and saves no sectors."""
    poller = AsyncMock(HeaderPoller)
    poller.find_foreign_write.return_value = None
    return Executor(
        *args,
        inherited=inherited,
        reservations=None,
        header_poller=poller,
        saver_for_repair=lambda _: lambda *_: None,
        may_skip_blank=lambda: True,
        start_problem=AsyncMock(return_value=start_problem),
    )
