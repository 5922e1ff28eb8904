"""Translation of verbs into changes: scans the devices in a request, then calls `build`."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Protocol

from mdcluster.config.sites import Sites
from mdcluster.control.verbs import (
    ActionArgs,
    ActivateArgs,
    AdoptArgs,
    Args,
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
    StillArgs,
    StopArgs,
    Verb,
)
from mdcluster.core.cures import Hint, mdcadm
from mdcluster.core.model import (
    MEMBERS_MAX,
    AddMember,
    AdoptArray,
    ArrayState,
    DeviceId,
    ReAddMember,
)
from mdcluster.core.reasons import Code, Reason
from mdcluster.core.rules import loss
from mdcluster.core.rules.hints import give_up
from mdcluster.core.rules.re_add import SITES_LEVEL
from mdcluster.core.view import NodeView
from mdcluster.errors import IF_OVERWRITTEN
from mdcluster.members.forks import Forks
from mdcluster.members.look import Look
from mdcluster.members.ownership import adopted_reason, outdated
from mdcluster.requests import build, snapshots
from mdcluster.requests.creation import create_over
from mdcluster.requests.errors import RequestError
from mdcluster.requests.exclusive import exclusive_change, owned_here
from mdcluster.requests.forks import resolve_fork
from mdcluster.requests.names import find_array, shown, with_paths
from mdcluster.requests.placement import Placement, new_paths, placed
from mdcluster.requests.scope import scoped
from mdcluster.requests.views import alive, names_of, states_of
from mdcluster.requests.wish import Wish


class DeviceLook(Protocol):
    """Access to this node's devices, implemented by `mdcluster.members.Members`."""

    @property
    def paths(self) -> Mapping[DeviceId, str]:
        """The path at which each member was last seen on this node."""

    @property
    def former_paths(self) -> Mapping[DeviceId, str]:
        """The last paths of the members that can no longer be found."""

    async def look(self, paths: Iterable[str]) -> dict[str, Look]: ...

    async def with_history(self, looks: Mapping[str, Look]) -> dict[str, Look]: ...

    async def adoption(self, paths: Sequence[str], name: str | None, force: bool) -> AdoptArray:
        """Build the change that adopts the plain md array on these devices."""

    async def present(self) -> Mapping[DeviceId, str]:
        """Return the path of every member that is currently visible on this node."""


class Requests:
    """Builds the changes for one daemon's requests. `view` returns the core's current state."""

    def __init__(
        self,
        devices: DeviceLook,
        view: Callable[[], NodeView],
        now_s: Callable[[], int] = lambda: int(time.time()),
        *,
        scope: Scope = Scope.CLUSTER,
        forks: Forks | None = None,
        sites: Callable[[], Sites] = Sites,
    ) -> None:
        self._sites = sites
        self._forks = forks
        self.scope = scope
        self._devices = devices
        self._view = view
        self._now_s = now_s

    async def wishes(self, verb: Verb, args: Args) -> tuple[Wish, ...]:
        """Return the changes to propose, in order, or no changes if there is nothing to do.

        Raise RequestError if the arguments are invalid, or if the verb is not a change.
        """
        if isinstance(args, SplitArgs):
            looks = await self._devices.look([args.device] if args.device.startswith("/") else [])
            return (snapshots.split(args, self._view(), looks, self._known, self._now_s()),)
        if isinstance(args, ResolveForkArgs) and self._forks is not None:
            keep = build.look_at(args.keep, await self._devices.look([args.keep]))
            seen = await self._devices.look((await self._devices.present()).values())
            found = (keep, *seen.values())
            return await resolve_fork(args, states_of(self._view()), found, self._forks)
        if isinstance(args, RejoinArgs):
            await self._devices.present()  # Rescan, since nothing else tracks a split-off member.
        if wish := snapshots.wish_for(verb, args, self._view(), self._known):
            return (wish,)
        wishes = await self._of_arrays_and_nodes(verb, args)
        if not isinstance(args, CreateArgs):  # `--create` has already asked for confirmation.
            wishes = tuple(map(self._with_warning, wishes))
        if isinstance(args, CreateArgs | ManageArgs | MemberArgs | GrowArgs):
            return await self._placed(wishes, args)
        return wishes

    def _with_warning(self, wish: Wish) -> Wish:
        array = getattr(wish.change, "array", None)
        state = next((state for state in states_of(self._view()) if state.uuid == array), None)
        warning = state and loss.warning(state, wish.change)
        return replace(wish, warning=warning) if warning else wish

    async def _placed(
        self, wishes: tuple[Wish, ...], args: CreateArgs | ManageArgs | MemberArgs | GrowArgs
    ) -> tuple[Wish, ...]:
        flagged = args.write_mostly if isinstance(args, CreateArgs | ManageArgs) else ()
        view, sites = self._view(), self._sites()
        if view.cluster.level < SITES_LEVEL:
            if flagged:
                cause = f"--write-mostly needs feature level {SITES_LEVEL}"
                raise RequestError(Reason(Code.CONFLICT, cause, "upgrade all nodes first"))
            return wishes
        paths = list(new_paths(wishes)) if sites.devices else []
        found = await asyncio.to_thread(sites.of, paths) if paths else []
        placement = Placement(
            dict(zip(paths, found, strict=True)),
            await self._all_names(flagged),
            await self._all_names(args.readwrite if isinstance(args, ManageArgs) else ()),
        )
        return tuple(placed(wish, placement, states_of(view), force=args.force) for wish in wishes)

    async def _all_names(self, devices: Sequence[str]) -> set[str]:
        """Return all the paths by which a change may refer to these devices."""
        paths = [device for device in devices if device.startswith("/")]
        looks = (await self._devices.look(paths)).values() if paths else ()
        return {*paths, *(name for seen in looks for name in (seen.path, seen.everywhere) if name)}

    async def _of_arrays_and_nodes(self, verb: Verb, args: Args) -> tuple[Wish, ...]:  # noqa: PLR0912
        if isinstance(args, CreateArgs):
            looks = await self._devices.look(build.devices_named(args))
            self._refuse_shared_history(looks.values())
            if any(seen.header for seen in looks.values()):
                looks = await self._devices.with_history(looks)
            made = create_over(args, looks, states_of(self._view()), self._now_s(), self.scope)
            return owned_here(made, self._view()) if args.exclusive else made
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
            wish = build.forget if verb is Verb.FORGET else build.stop
            view = self._view()
            return (scoped(wish(args, states_of(view)), args.scope or self.scope, view),)
        if isinstance(args, StillArgs):
            return (build.still(verb, args, states_of(self._view()), self._now_s()),)
        if isinstance(args, ActionArgs):
            view = self._view()
            # Feature level 2 cannot store the start time.
            now_s = self._now_s() if view.cluster.level >= 3 else 0
            return (build.action(args, states_of(view), now_s),)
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

    async def _assemble(self, args: AssembleArgs, looks: dict[str, Look]) -> tuple[Wish, ...]:
        await self._refuse_copies(looks.values())
        start = build.assemble(args, states_of(self._view()), looks)
        state, visible = find_array(states_of(self._view()), args.array), {}
        if args.force and not state.running:
            present = await self._devices.present()
            paths = [present[m.device] for m in state.in_sync if m.device in present]
            visible = await self._devices.with_history(await self._devices.look(paths) | looks)
            looks = {name: visible[name] for name in looks}
        first = build.restore(args, states_of(self._view()), looks, visible)
        return (*first, scoped(start, args.scope or self.scope, self._view()))

    def _node(self, verb: Verb, args: NodeArgs) -> Wish:
        view = self._view()
        names, there = names_of(view), alive(view)
        if verb is Verb.TRANSFER:
            return build.transfer(args, names, there)
        return build.admit(args, view.cluster, names, there)

    def _refuse_shared_history(self, looks: Iterable[Look]) -> None:
        """Keep a boot script's `--create --run` from destroying an array that changed clusters."""
        view = self._view()
        known = {s.uuid for s in states_of(view)} | {gone.array for gone in view.cluster.gone}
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
                hint = outdated(state.name)
                raise RequestError(adopted_reason(seen.path, seen.other_cluster, hint))

    async def _refuse_copies(self, listed: Collection[Look]) -> None:
        """Refuse a copy of a member: members are found by UUID, so the original would start."""
        present = await self._devices.present() if listed else {}
        paths = {x.path: present[x.device] for x in listed if x.device and x.device in present}
        members = await self._devices.look(tuple(paths.values()))
        for path, member in paths.items():
            if all(one.identity != members[member].identity for one in listed):
                raise RequestError(
                    f"{path} is a copy of member {member}, or another path to it; list {member}"
                )

    async def _adopt(self, args: AdoptArgs) -> Wish:
        """Build an adoption. Raise MdclusterError if any of the devices cannot be adopted."""
        paths = tuple(dict.fromkeys(args.devices))
        if bad := [path for path in paths if not path.startswith("/")]:
            raise RequestError(f"{shown(bad[0])} is not an absolute device path")
        if not 0 < len(paths) <= MEMBERS_MAX:
            raise RequestError(f"{len(paths)} devices to adopt; expected 1 to {MEMBERS_MAX}")
        arrays = {state.uuid: state.name for state in states_of(self._view())}
        looks = (await self._devices.look(paths)).values()
        for seen in looks:
            if seen.array in arrays:
                name = arrays[seen.array]
                if seen.other_cluster:
                    cause = f"{seen.path} belongs to another {seen.other_cluster}"
                    hint = Hint(f"this cluster has its own array {name}: first run ", give_up(name))
                    raise RequestError(Reason(Code.CONFLICT, cause, hint))
                raise RequestError(
                    Reason(
                        Code.CONFLICT,
                        f"{seen.path} already belongs to array {name} of this cluster",
                    )
                )
        everywhere = [seen.everywhere or seen.path for seen in looks]
        change = await self._devices.adoption(everywhere, args.name, args.force)
        return build.adopted(args, change, states_of(self._view()))

    async def _erase(self, args: EraseArgs) -> tuple[Wish, ...]:
        present = await self._devices.present()
        named = build.devices_named(args)
        looks = await self._devices.look(named)
        owners = [seen.left_by[1] for seen in looks.values() if seen.left_by is not None]
        looks |= await self._devices.look([present[one] for one in owners if one in present])
        return build.erase(args, states_of(self._view()), looks, build.Places({}, present))

    async def _manage(self, args: ManageArgs) -> tuple[Wish, ...]:
        """Build the changes for several steps, each against the state that earlier steps leave."""
        arrays = states_of(self._view())
        new: dict[str, DeviceId] = {}  # UUIDs of added devices, which have no superblock yet
        wishes: list[Wish] = []
        refused = ""  # the first predicted refusal, which explains any later errors
        doubts: list[str] = []  # the warnings of all steps, since one confirmation overrides all
        for step, named in _without_sets(args.steps, find_array(arrays, args.array)):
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
            for wish in meant:
                arrays, why = build.foreseen(arrays, wish)
                refused = refused or why
                if isinstance(wish.change, AddMember):
                    new[step.device] = wish.change.member.device
                wishes.append(replace(wish, step=self._told(step, wish)))
        if doubts:
            # Check the site rules now, because a confirmed retry would override them.
            await self._placed(tuple(wishes), args)
            raise RequestError(Reason(Code.NEEDS_CONFIRMATION, "; ".join(doubts), IF_OVERWRITTEN))
        return tuple(wishes)

    def _told(self, step: MemberStep, wish: Wish) -> MemberStep:
        """Return the step to report, with its actual verb and with keywords resolved to devices."""
        if step.verb is Verb.ATTACH:
            verb = Verb.READD if isinstance(wish.change, ReAddMember) else Verb.ADD
            step = step._replace(verb=verb)
        if step.device not in build.KEYWORDS:
            return step
        device = getattr(wish.change, "device", DeviceId(""))
        return step._replace(device=self._devices.paths.get(device, device))

    @property
    def _known(self) -> Mapping[DeviceId, str]:
        """The current or last known path of each member."""
        return {**self._devices.former_paths, **self._devices.paths}

    async def _members(
        self, verb: Verb, args: MemberArgs | ReplaceArgs, arrays: Sequence[ArrayState]
    ) -> tuple[Wish, ...]:
        looks = await self._devices.look(build.devices_named(args))
        if isinstance(args, ReplaceArgs):
            places = build.Places(self._known, {})
            return (build.replacement(args, arrays, looks, places),)
        if verb is Verb.ADD:
            return (build.add(args, arrays, looks),)
        if verb is Verb.ATTACH:
            return (build.attach(args, arrays, looks),)
        kinds = {Verb.FAIL: build.fail, Verb.REMOVE: build.remove, Verb.READD: build.re_add}
        if verb not in kinds:
            raise RequestError(f"{verb} does not apply to a member")
        present = await self._devices.present() if args.device in build.KEYWORDS else {}
        wishes = kinds[verb](args, arrays, looks, build.Places(self._known, present))
        await self._refuse_forked(wishes)
        return wishes

    async def _refuse_forked(self, wishes: Sequence[Wish]) -> None:
        """Refuse to re-add a forked member. The writer would first advise overwriting the disk."""
        paths = [wish.change.path for wish in wishes if isinstance(wish.change, ReAddMember)]
        if self._forks is not None and paths:
            for seen in (await self._devices.look(paths)).values():
                if why := await self._forks.refusal(seen):
                    raise RequestError(why)


def _without_sets(
    steps: Sequence[MemberStep], state: ArrayState
) -> Iterator[tuple[MemberStep, str]]:
    """Yield each step with its device, expanding the removal of a raid10 set such as `set-A`.
    The set is resolved first, because members that an earlier step fails belong to no set."""
    for step in steps:
        if step.verb is Verb.REMOVE and step.device in build.SETS:
            yield from ((step, member.device) for member in build.in_set(state, step.device))
        else:
            yield step, step.device
