"""The checks of `--failover`, which lead from the command to the change that is proposed."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Final

from mdcluster.control.routine_waits import ROUTINE_MS
from mdcluster.control.server import ReplySink
from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.changes import SetFailover, StartArray
from mdcluster.core.model.failover import Failover, FailoverConfig, Services
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.data_loss import risk_refusal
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
from mdcluster.requests.acceptance import is_accepted
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.status.failover.reports import array_names
from mdcluster.status.views import array_states, connected_nodes

_CURE: Final = "fix that, or name other nodes with --candidates"


@dataclass(frozen=True, slots=True)
class Checked:
    changes: Changes = ()  # If there are none, the request is built as usual.
    warnings: tuple[str, ...] = ()  # They include the problems that the command has overridden.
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
            importer, warnings = await self._check_candidates(args, config, stack)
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
        request = (ChangeRequest(SetFailover(config, importer=importer)),)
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

    async def _check_candidates(
        self, args: FailoverArgs, config: FailoverConfig, stack: StorageStack
    ) -> tuple[str, list[str]]:
        """Return the node from which the guests are imported or '', and the overridden findings.

        `--force` passes over only the candidates that are down. A finding can mean that a takeover
        loses data, as with a guest's disk outside the arrays, so it needs `--accept-risk`.
        """
        view, calls = self._view(), self._node.runtime.remote_calls
        state = self._node.array(config.services.arrays[0])
        accepted = is_accepted(state, args.accept_risk)
        voters = candidates.candidates_of(view.cluster, config)
        up = tuple(voter.name for voter in voters if voter.node in connected_nodes(view))
        down = [f"{one.name}: not checked: it is down" for one in voters if one.name not in up]
        if down and not (args.force or accepted):
            hint = "start its daemon, name other nodes with --candidates, or give --force"
            raise RequestError(Refusal(Code.NEEDS_FORCE, "; ".join(down), hint))
        config = replace(config, nodes=up or config.nodes)

        def require_acceptance(found: list[str]) -> list[str]:
            if found and not accepted:
                raise RequestError(risk_refusal(state.name, "; ".join(found), _CURE))
            return found

        found = [text async for text in stacks.unmountable_arrays(self._node, config.services)]
        require_acceptance(found and [*found, *stack.problems])
        if problems := await candidates.problems(calls, view.cluster, config):
            is_about_named = await self._named_parts_have_problems(args, config, stack)
            found += require_acceptance(problems) if is_about_named else problems
        found += require_acceptance(await candidates.lost_locks(calls, view.cluster, config))
        claims = await candidates.address_claims(calls, view.cluster, config, args.accept_risk)
        if claims:
            hint = "choose a free address, or remove it there; to keep both, give --accept-risk="
            cause = "; ".join(text for texts in claims.values() for text in texts)
            hint += " --accept-risk=".join(claims)
            raise RequestError(Refusal(Code.NEEDS_ACCEPTANCE, cause, hint))
        importer, of_guests = await guests.prepare(self._node, args, config)
        return importer, [*dict.fromkeys((*down, *found, *require_acceptance(of_guests)))]

    async def _named_parts_have_problems(
        self, args: FailoverArgs, config: FailoverConfig, stack: StorageStack
    ) -> bool:
        """A problem that concerns only mounts which the command has not named is just a warning."""
        if args.mount == AUTO:
            return True
        named = requests.new_config(args, view := self._view(), stack.without_plain_mounts())
        named, calls = replace(named, nodes=config.nodes), self._node.runtime.remote_calls
        return named == config or bool(await candidates.problems(calls, view.cluster, named))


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
