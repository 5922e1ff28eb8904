"""The checks of `--failover`, which lead from the command to the change that is proposed."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from mdcluster.control.routine_waits import ROUTINE_MS
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.changes import SetFailover, StartArray
from mdcluster.core.model.failover import Failover, FailoverConfig, Services
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover.lifecycle import failover_of
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.failover.model import layout
from mdcluster.failover.model.differences import unrecorded
from mdcluster.failover.model.mount_warnings import mount_warnings
from mdcluster.failover.model.stacks import AUTO, StorageStack
from mdcluster.handlers.failover import candidates, guests, live_changes, stacks
from mdcluster.handlers.node_access import NodeAccess
from mdcluster.requests import failover as requests
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.status.failover.reports import array_names
from mdcluster.status.views import array_states

_FORCE_HINT: Final = "fix that, name other nodes with --candidates, or give --force"


@dataclass(frozen=True, slots=True)
class Checked:
    changes: Changes = ()  # If there are none, the request is built as usual.
    warnings: tuple[str, ...] = ()  # They include the problems that `force` has overridden.
    activations: tuple[StartArray, ...] = ()  # These must be done before `changes`.
    interruptions: tuple[str, ...] = ()  # of a running failover


@contextmanager
def _told_if_slow(sink: ReplySink, text: str) -> Iterator[None]:
    def tell() -> None:
        if not sink.finished:
            sink.waiting(text)

    timer = asyncio.get_running_loop().call_later(ROUTINE_MS / 1000, tell)
    try:
        yield
    finally:
        timer.cancel()


class Configurator:
    def __init__(self, node: NodeAccess) -> None:
        self._node, self._view = node, node.view_without_waits

    async def check(self, args: requests.AnyFailoverArgs, sink: ReplySink) -> Checked:
        if not isinstance(args, FailoverArgs):
            return Checked()
        stack = await stacks.find(self._node, requests.arrays_to_search(args, self._view()))
        config = requests.new_config(args, view := self._view(), stack)
        with _told_if_slow(sink, "waiting for the check of each candidate"):
            warnings = await self._problems(args, config, stack)
            definitions, of_guests = await guests.prepare(self._node, args, config)
        if of_guests and not args.force:
            raise RequestError(Refusal(Code.NEEDS_FORCE, "; ".join(of_guests), _FORCE_HINT))
        warnings += [text for text in of_guests if text not in warnings]
        warnings += mount_warnings(config, view)
        warnings += _left_behind(config.services, stack, view)
        warnings += await candidates.warnings(self._node.runtime.remote_calls, view.cluster, config)
        if failover_of(view.cluster, config.services.arrays[0]) is None:
            warnings += [x async for x in stacks.unmanaged_layers(self._node, config.services)]
        running = _changing_failover(view, config)
        present = stack
        if running and not requests.names_a_mount(args):
            present = await stacks.find(self._node, requests.future_arrays(args, self._view()))
        # Another command may have changed the other settings during the checks.
        config = requests.new_config(args, view := self._view(), stack)
        request = (ChangeRequest(SetFailover(config, definitions)),)
        if (running := _changing_failover(view, config)) is None:
            return Checked(request, tuple(warnings))
        old, new, names = running.config.services, config.services, array_names(view)
        dropped = (names[array] for array in old.arrays if array not in new.arrays)
        warnings += [f"{x} stays active where it is, until you deactivate it" for x in dropped]
        return Checked(
            request,
            tuple(warnings),
            tuple(live_changes.activations(running, new, [*array_states(view)])),
            (*live_changes.interruptions(old, new, present, names),),
        )

    async def _problems(
        self, args: FailoverArgs, config: FailoverConfig, stack: StorageStack
    ) -> list[str]:
        """Check the arrays and the candidates, and raise `RequestError` if they have problems.

        Return the problems as warnings instead if the command has `--force`, or if they only
        concern mounts that the command has not named.
        """
        found = [text async for text in stacks.unmountable_arrays(self._node, config.services)]
        if found and not args.force:
            raise RequestError(Refusal(Code.NEEDS_FORCE, "; ".join((*found, *stack.problems))))
        calls, cluster = self._node.runtime.remote_calls, self._view().cluster
        found += await candidates.problems(calls, cluster, config)
        if not found or args.force:
            return found
        # A problem that only concerns mounts which the command has not named is just a warning.
        if args.mount != AUTO:
            named = requests.new_config(args, self._view(), stack.without_plain_mounts())
            if named != config and not await candidates.problems(calls, cluster, named):
                return found
        raise RequestError(Refusal(Code.NEEDS_FORCE, "; ".join(found), _FORCE_HINT))


def _changing_failover(view: NodeView, config: FailoverConfig) -> Failover | None:
    """Return the stored failover that `config` is for, if that failover has an owner and its
    services differ from those of `config`. Otherwise return None."""
    failover = failover_of(view.cluster, config.services.arrays[0])
    return (
        failover
        if failover and failover.ownership and failover.config.services != config.services
        else None
    )


def _left_behind(services: Services, found: StorageStack, view: NodeView) -> Iterator[str]:
    """Yield the problems and notes of `found`, and a warning for each of its mounts, mount flags
    and LVM or LUKS layers that `services` lacks, and that would therefore not move to another node.

    Mounts that the stored failover has, but `services` lacks, are dropped on purpose and get no
    warning. Layers count only if `services` has any.
    """
    yield from (*found.problems, *found.notes)
    names, failover = array_names(view), failover_of(view.cluster, services.arrays[0])
    dropped = {*(failover.config.services.mount_points if failover else ())} - {
        *services.mount_points
    }
    there = found.services({array: names[array] for array in services.arrays})
    for text in unrecorded(services, layout.without_mounts(there, dropped), names):
        yield f"{text}, so it does not move; to record it, give --mount=auto"
