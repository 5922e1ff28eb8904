"""Translation of verbs into changes: scans the devices in a request, then calls `build`."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Protocol

from mdcluster.config.sites import SiteSettings
from mdcluster.control.verbs import (
    ActionArgs,
    ActivateArgs,
    AdoptArgs,
    Args,
    ArrayModeArgs,
    AssembleArgs,
    CreateArgs,
    EraseArgs,
    ExclusiveArgs,
    GrowArgs,
    ManageArgs,
    MemberArgs,
    MemberStep,
    NodeArgs,
    RejoinArgs,
    ReleaseArgs,
    ReplaceArgs,
    ResolveForkArgs,
    Scope,
    SplitArgs,
    StopArgs,
    Verb,
)
from mdcluster.core.model.array import ArrayState
from mdcluster.core.model.changes import AddMember, AdoptArray, ReAddMember
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import MEMBERS_MAX, DeviceId
from mdcluster.core.model.reasons import Code, Reason
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.core.rules import data_loss
from mdcluster.core.rules.hints import forget_command
from mdcluster.core.rules.re_add import SITES_LEVEL
from mdcluster.core.view import NodeView
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.forks import ForkDetector
from mdcluster.members.ownership import adopted_reason, outdated_hint
from mdcluster.requests import build, snapshots
from mdcluster.requests.change_request import ChangeRequest
from mdcluster.requests.creation import create_or_replace
from mdcluster.requests.errors import RequestError
from mdcluster.requests.exclusive import exclusive_change, with_local_owner
from mdcluster.requests.forks import resolve_fork
from mdcluster.requests.names import find_array, printable, with_paths
from mdcluster.requests.placement import Placement, new_paths, with_placement
from mdcluster.requests.scope import with_scope
from mdcluster.status.views import alive, names_of, states_of


class DeviceScanner(Protocol):
    """Access to this node's devices, implemented by `mdcluster.members.MemberDisks`."""

    @property
    def paths(self) -> Mapping[DeviceId, str]:
        """The path at which each member was last seen on this node."""

    @property
    def former_paths(self) -> Mapping[DeviceId, str]:
        """The last paths of the members that can no longer be found."""

    async def look(self, paths: Iterable[str]) -> dict[str, DeviceScan]: ...

    async def with_history(self, looks: Mapping[str, DeviceScan]) -> dict[str, DeviceScan]: ...

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        """Build the change that adopts the plain md array on these devices."""

    async def present(self) -> Mapping[DeviceId, str]:
        """Return the path of every member that is currently visible on this node."""


class RequestBuilder:
    """Builds the changes for one daemon's requests. `view` returns the core's current state."""

    def __init__(
        self,
        devices: DeviceScanner,
        view: Callable[[], NodeView],
        now_s: Callable[[], int] = lambda: int(time.time()),
        *,
        scope: Scope = Scope.CLUSTER,
        detector: ForkDetector | None = None,
        sites: Callable[[], SiteSettings] = SiteSettings,
    ) -> None:
        self._sites = sites
        self._forks = detector
        self.scope = scope
        self._devices = devices
        self._view = view
        self._now_s = now_s

    async def build_changes(self, verb: Verb, args: Args) -> tuple[ChangeRequest, ...]:
        """Return the changes to propose, in order, or no changes if there is nothing to do.

        Raise RequestError if the arguments are invalid, or if the verb is not a change.
        """
        if isinstance(args, SplitArgs):
            looks = await self._devices.look([args.device] if args.device.startswith("/") else [])
            return (snapshots.split(args, self._view(), looks, self._known_paths, self._now_s()),)
        if isinstance(args, ResolveForkArgs) and self._forks is not None:
            keep = build.scan_of(args.keep, await self._devices.look([args.keep]))
            seen = await self._devices.look((await self._devices.present()).values())
            found = (keep, *seen.values())
            return await resolve_fork(args, states_of(self._view()), found, self._forks)
        if isinstance(args, RejoinArgs):
            await self._devices.present()  # Rescan, since nothing else tracks a split-off member.
        if request := snapshots.snapshot_change(verb, args, self._view(), self._known_paths):
            return (request,)
        requests = await self._array_or_node_changes(verb, args)
        if not isinstance(args, CreateArgs):  # `--create` has already asked for confirmation.
            requests = tuple(map(self._with_warning, requests))
        if isinstance(args, CreateArgs | ManageArgs | MemberArgs | GrowArgs):
            return await self._with_placement(requests, args)
        return requests

    def _with_warning(self, request: ChangeRequest) -> ChangeRequest:
        array = getattr(request.change, "array", None)
        state = next((state for state in states_of(self._view()) if state.uuid == array), None)
        warning = state and data_loss.loss_warning(state, request.change)
        return replace(request, warning=warning) if warning else request

    async def _with_placement(
        self,
        requests: tuple[ChangeRequest, ...],
        args: CreateArgs | ManageArgs | MemberArgs | GrowArgs,
    ) -> tuple[ChangeRequest, ...]:
        flagged = args.write_mostly if isinstance(args, CreateArgs | ManageArgs) else ()
        view, settings = self._view(), self._sites()
        if view.cluster.level < SITES_LEVEL:
            if flagged:
                cause = f"--write-mostly needs feature level {SITES_LEVEL}"
                raise RequestError(Reason(Code.CONFLICT, cause, "upgrade all nodes first"))
            return requests
        paths = list(new_paths(requests)) if settings.devices else []
        found = await asyncio.to_thread(settings.sites_of, paths) if paths else []
        placement = Placement(
            dict(zip(paths, found, strict=True)),
            await self._all_names(flagged),
            await self._all_names(args.readwrite if isinstance(args, ManageArgs) else ()),
        )
        return tuple(
            with_placement(request, placement, states_of(view), force=args.force)
            for request in requests
        )

    async def _all_names(self, devices: Sequence[str]) -> set[str]:
        """Return all the paths by which a change may refer to these devices."""
        paths = [device for device in devices if device.startswith("/")]
        looks = (await self._devices.look(paths)).values() if paths else ()
        return {*paths, *(name for seen in looks for name in (seen.path, seen.stable_path) if name)}

    async def _array_or_node_changes(self, verb: Verb, args: Args) -> tuple[ChangeRequest, ...]:  # noqa: PLR0912
        if isinstance(args, CreateArgs):
            looks = await self._devices.look(build.devices_named(args))
            self._refuse_moved_array(looks.values())
            if any(seen.header for seen in looks.values()):
                looks = await self._devices.with_history(looks)
            made = create_or_replace(
                args, looks, states_of(self._view()), self._now_s(), self.scope
            )
            return with_local_owner(made, self._view()) if args.exclusive else made
        if isinstance(args, ActivateArgs | ExclusiveArgs):
            return (exclusive_change(verb, args, self._view()),)
        if isinstance(args, AdoptArgs):
            return (await self._adopt(args),)
        if isinstance(args, ReleaseArgs):
            await self._refuse_adopted(find_array(states_of(self._view()), args.array))
            return (build.release(args, states_of(self._view())),)
        if isinstance(args, AssembleArgs):
            looks = await self._devices.look(build.devices_named(args))
            return await self._assemble(args, looks)
        if isinstance(args, StopArgs):
            request = build.forget if verb is Verb.FORGET else build.stop
            view = self._view()
            return (with_scope(request(args, states_of(view)), args.scope or self.scope, view),)
        if isinstance(args, ArrayModeArgs):
            return (
                build.set_readonly_or_paused(verb, args, states_of(self._view()), self._now_s()),
            )
        if isinstance(args, ActionArgs):
            view = self._view()
            # Feature level 2 cannot store the start time.
            now_s = self._now_s() if view.cluster.level >= 3 else 0
            return (build.sync_action(args, states_of(view), now_s),)
        if isinstance(args, GrowArgs):
            if args.raid_disks is None and (args.size_max or args.size_sectors is not None):
                present = await self._devices.present()
                members = find_array(states_of(self._view()), args.array).members
                paths = [present[m.device] for m in members if m.device in present]
                return build.grow(args, states_of(self._view()), await self._devices.look(paths))
            looks = await self._devices.look(build.devices_named(args))
            return build.grow(args, states_of(self._view()), looks)
        if isinstance(args, EraseArgs):
            return await self._erase(args)
        if isinstance(args, ManageArgs):
            return await self._manage(args)
        if isinstance(args, MemberArgs | ReplaceArgs):
            return await self._members(verb, args, states_of(self._view()))
        if isinstance(args, NodeArgs) and verb in (Verb.TRANSFER, Verb.ADMIT):
            return (self._node(verb, args),)
        raise RequestError(f"{verb} is not a change")

    async def _assemble(
        self, args: AssembleArgs, looks: dict[str, DeviceScan]
    ) -> tuple[ChangeRequest, ...]:
        await self._refuse_copies(looks.values())
        start = build.assemble(args, states_of(self._view()), looks)
        state, visible = find_array(states_of(self._view()), args.array), {}
        if args.force and not state.running:
            present = await self._devices.present()
            paths = [present[m.device] for m in state.in_sync if m.device in present]
            visible = await self._devices.with_history(await self._devices.look(paths) | looks)
            looks = {name: visible[name] for name in looks}
        first = build.restore_before_start(args, states_of(self._view()), looks, visible)
        return (*first, with_scope(start, args.scope or self.scope, self._view()))

    def _node(self, verb: Verb, args: NodeArgs) -> ChangeRequest:
        view = self._view()
        names, there = names_of(view), alive(view)
        if verb is Verb.TRANSFER:
            return build.transfer(args, names, there)
        return build.admit(args, view.cluster, names, there)

    def _refuse_moved_array(self, looks: Iterable[DeviceScan]) -> None:
        """Keep a boot script's `--create --run` from destroying an array that changed clusters."""
        view = self._view()
        known = {s.uuid for s in states_of(view)} | {
            tombstone.array for tombstone in view.cluster.tombstones
        }
        for seen in looks:
            if seen.other_cluster and seen.array in known:
                cause = f"{seen.path} belongs to another {seen.other_cluster}"
                cure = mdcadm("--zero-superblock", "--force", seen.path, risky=True)
                hint = Hint("only if that cluster no longer exists, run ", cure)
                raise RequestError(Reason(Code.CONFLICT, cause, hint))

    async def _refuse_adopted(self, state: ArrayState) -> None:
        present = await self._devices.present()
        paths = [present[m.device] for m in state.writable if m.device in present]
        for seen in (await self._devices.look(paths)).values():
            if seen.other_cluster:
                hint = outdated_hint(state.name)
                raise RequestError(adopted_reason(seen.path, seen.other_cluster, hint))

    async def _refuse_copies(self, listed: Collection[DeviceScan]) -> None:
        """Refuse a copy of a member: members are found by UUID, so the original would start."""
        present = await self._devices.present() if listed else {}
        paths = {x.path: present[x.device] for x in listed if x.device and x.device in present}
        members = await self._devices.look(tuple(paths.values()))
        for path, member in paths.items():
            if all(one.identity != members[member].identity for one in listed):
                raise RequestError(
                    f"{path} is a copy of member {member}, or another path to it; list {member}"
                )

    async def _adopt(self, args: AdoptArgs) -> ChangeRequest:
        """Build an adoption. Raise MdclusterError if any of the devices cannot be adopted."""
        paths = tuple(dict.fromkeys(args.devices))
        if bad := [path for path in paths if not path.startswith("/")]:
            raise RequestError(f"{printable(bad[0])} is not an absolute device path")
        if not 0 < len(paths) <= MEMBERS_MAX:
            raise RequestError(f"{len(paths)} devices to adopt; expected 1 to {MEMBERS_MAX}")
        arrays = {state.uuid: state.name for state in states_of(self._view())}
        looks = (await self._devices.look(paths)).values()
        for seen in looks:
            if seen.array in arrays:
                name = arrays[seen.array]
                if seen.other_cluster:
                    cause = f"{seen.path} belongs to another {seen.other_cluster}"
                    hint = Hint(
                        f"this cluster has its own array {name}: first run ", forget_command(name)
                    )
                    raise RequestError(Reason(Code.CONFLICT, cause, hint))
                raise RequestError(
                    Reason(
                        Code.CONFLICT,
                        f"{seen.path} already belongs to array {name} of this cluster",
                    )
                )
        everywhere = [seen.stable_path or seen.path for seen in looks]
        change = await self._devices.adoption(everywhere, args.name, args.force)
        return build.adopt(args, change, states_of(self._view()))

    async def _erase(self, args: EraseArgs) -> tuple[ChangeRequest, ...]:
        present = await self._devices.present()
        named = build.devices_named(args)
        looks = await self._devices.look(named)
        owners = [seen.member_ids[1] for seen in looks.values() if seen.member_ids is not None]
        looks |= await self._devices.look([present[one] for one in owners if one in present])
        return build.erase(args, states_of(self._view()), looks, build.MemberPaths({}, present))

    async def _manage(self, args: ManageArgs) -> tuple[ChangeRequest, ...]:
        """Build the changes for several steps, each against the state that earlier steps leave."""
        arrays = states_of(self._view())
        new: dict[str, DeviceId] = {}  # UUIDs of added devices, which have no superblock yet
        requests: list[ChangeRequest] = []
        refused = ""  # the first predicted refusal, which explains any later errors
        doubts: list[str] = []  # the warnings of all steps, since one confirmation overrides all
        for step, named in _expand_sets(args.steps, find_array(arrays, args.array)):
            device, by = new.get(named, named), new.get(step.by or "", step.by)
            one: MemberArgs | ReplaceArgs = MemberArgs(
                args.proposal, args.array, device, args.force
            )
            if step.verb is Verb.REPLACE:
                one = ReplaceArgs(args.proposal, args.array, device, by, args.force)
            try:
                meant = await self._members(step.verb, one, arrays)
            except RequestError as error:
                told = with_paths(refused, arrays, self._devices.paths, self._devices.former_paths)
                if told or error.refusal.code != Code.NEEDS_CONFIRMATION:
                    raise RequestError(told or error.refusal) from None
                doubts.append(error.refusal.cause)
                meant = await self._members(step.verb, one._replace(force=True), arrays)
            for request in meant:
                arrays, why = build.predict_states(arrays, request)
                refused = refused or why
                if isinstance(request.change, AddMember):
                    new[step.device] = request.change.member.device
                requests.append(replace(request, step=self._reported_step(step, request)))
        if doubts:
            # Check the site rules now, because a confirmed retry would override them.
            await self._with_placement(tuple(requests), args)
            raise RequestError(Reason(Code.NEEDS_CONFIRMATION, "; ".join(doubts), OVERWRITE_HINT))
        return tuple(requests)

    def _reported_step(self, step: MemberStep, request: ChangeRequest) -> MemberStep:
        """Return the step to report, with its actual verb and with keywords resolved to devices."""
        if step.verb is Verb.ATTACH:
            verb = Verb.READD if isinstance(request.change, ReAddMember) else Verb.ADD
            step = step._replace(verb=verb)
        if step.device not in build.KEYWORDS:
            return step
        device = getattr(request.change, "device", DeviceId(""))
        return step._replace(device=self._devices.paths.get(device, device))

    @property
    def _known_paths(self) -> Mapping[DeviceId, str]:
        """The current or last known path of each member."""
        return {**self._devices.former_paths, **self._devices.paths}

    async def _members(
        self, verb: Verb, args: MemberArgs | ReplaceArgs, arrays: Sequence[ArrayState]
    ) -> tuple[ChangeRequest, ...]:
        looks = await self._devices.look(build.devices_named(args))
        if isinstance(args, ReplaceArgs):
            paths = build.MemberPaths(self._known_paths, {})
            return (build.replacement(args, arrays, looks, paths),)
        if verb is Verb.ADD:
            return (build.add(args, arrays, looks),)
        if verb is Verb.ATTACH:
            return (build.add_or_re_add(args, arrays, looks),)
        kinds = {Verb.FAIL: build.fail, Verb.REMOVE: build.remove, Verb.READD: build.re_add}
        if verb not in kinds:
            raise RequestError(f"{verb} does not apply to a member")
        present = await self._devices.present() if args.device in build.KEYWORDS else {}
        requests = kinds[verb](args, arrays, looks, build.MemberPaths(self._known_paths, present))
        await self._refuse_forked(requests)
        return requests

    async def _refuse_forked(self, requests: Sequence[ChangeRequest]) -> None:
        """Refuse to re-add a forked member. The writer would first advise overwriting the disk."""
        paths = [
            request.change.path for request in requests if isinstance(request.change, ReAddMember)
        ]
        if self._forks is not None and paths:
            for seen in (await self._devices.look(paths)).values():
                if why := await self._forks.refusal(seen):
                    raise RequestError(why)


def _expand_sets(
    steps: Sequence[MemberStep], state: ArrayState
) -> Iterator[tuple[MemberStep, str]]:
    """Yield each step with its device, expanding the removal of a raid10 set such as `set-A`.
    The set is resolved first, because members that an earlier step fails belong to no set."""
    for step in steps:
        if step.verb is Verb.REMOVE and step.device in build.RAID10_SETS:
            yield from (
                (step, member.device) for member in build.members_in_set(state, step.device)
            )
        else:
            yield step, step.device
