"""Translation of `mdcadm` requests into changes: scans the named devices, then calls `build`."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, Protocol

from mdcluster.config.sites import SiteSettings
from mdcluster.control import verbs
from mdcluster.control.verbs import Args, MemberArgs, MemberStep, ReplaceArgs, Scope, Verb
from mdcluster.core.model.array import ArrayState, Member
from mdcluster.core.model.changes import (
    AddMember,
    AdoptArray,
    FailMember,
    ForgetArray,
    ReAddMember,
    ReleaseArray,
    RemoveMember,
    RenameArray,
)
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import MEMBERS_MAX, DeviceId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.model.refusal_texts import OVERWRITE_HINT
from mdcluster.core.rules import data_loss
from mdcluster.core.rules.copies import survivors
from mdcluster.core.rules.copies.fitting import block_size_refusal
from mdcluster.core.rules.copies.records import Copies, DiskFinding, Evidence
from mdcluster.core.rules.copies.twins import Clone
from mdcluster.core.rules.hints import forget_command
from mdcluster.core.view import NodeView
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.formatting import excerpt
from mdcluster.host.devnames import array_name_of
from mdcluster.members.adoption import stand_in_paths
from mdcluster.members.claims import newer_data_refusal
from mdcluster.members.discovery.device_scan import DeviceScan
from mdcluster.members.forks import ForkDetector
from mdcluster.members.ownership import adopted_elsewhere_message, outdated_array_hint
from mdcluster.metadata.superblock import ROLE_MAX
from mdcluster.requests import build, snapshots, write_caches
from mdcluster.requests.acceptance import is_accepted, require_acceptance
from mdcluster.requests.change_request import ChangeRequest, Changes
from mdcluster.requests.creation import create_or_replace
from mdcluster.requests.exclusive import exclusive_change, with_adopted_mode, with_local_owner
from mdcluster.requests.failover import (
    FAILOVER_VERBS,
    AnyFailoverArgs,
    clearing_change,
    failover_change,
)
from mdcluster.requests.forks import resolve_fork
from mdcluster.requests.import_clone import import_clone
from mdcluster.requests.names import find_array, find_member, replace_uuids_with_paths, reworded
from mdcluster.requests.placement import MemberOptions, new_member_paths, with_placement
from mdcluster.requests.scope import with_scope
from mdcluster.scheduling.workers import Workers
from mdcluster.status.failover.cures import adapt_refusal
from mdcluster.status.views import array_states, connected_nodes, node_names

_AddMemberArgs = verbs.CreateArgs | verbs.ManageArgs | MemberArgs | verbs.GrowArgs
"""The arguments of requests that may add members, each of which then needs a site."""
_CacheArgs = verbs.CreateArgs | verbs.AdoptArgs | verbs.ManageArgs | verbs.GrowArgs


class DeviceScanner(Protocol):
    """Access to this node's devices, implemented by `MemberDisks`."""

    md_raises_block_size: bool  # of a running array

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
        scope: Scope,
        detector: ForkDetector,
        sites: Callable[[], SiteSettings],
        release_refusal: Callable[[ArrayState], Awaitable[Refusal | None]],
        new_array_refusal: Callable[[], Refusal | None],
    ) -> None:
        self._release_refusal = release_refusal
        self._new_array_refusal = new_array_refusal
        self._sites = sites
        self._detector = detector
        self.scope = scope
        self._devices = devices
        self._view = view
        self._now_s = now_s
        self._cache_workers = Workers()

    async def build_changes(self, verb: Verb, args: Args) -> Changes:
        """Return the changes to propose, in order. Raise RequestError for an invalid request."""
        if verb not in BUILDERS:
            raise RequestError(f"{verb} is not a change")
        if verb in (Verb.CREATE, Verb.ADOPT) and (unsafe := self._new_array_refusal()):
            raise RequestError(unsafe)
        starts_or_stops = isinstance(args, verbs.AssembleArgs | verbs.StopArgs)
        if starts_or_stops and (requests := self._snapshot_changes(verb, args)):
            return requests
        try:
            requests = await BUILDERS[verb](self, verb, args)
        except MdclusterError as error:
            if error.refusal.cures:
                refusal = adapt_refusal(error.refusal, self._view())
                error.args = (self._with_paths(refusal, self._array_states()),)
            raise
        if verb not in (Verb.CREATE, Verb.RESOLVE_FORK):  # Those two add their own warnings.
            requests = tuple(map(self._with_loss_warning, requests))
        if isinstance(args, _AddMemberArgs):
            requests = await self._with_placement(requests, args)
        if isinstance(args, _CacheArgs):
            requests = await self._with_cache_declarations(requests, args)
        return requests

    async def switch_off_caches(self, verb: Verb, requests: Changes, *, dry_run: bool) -> str:
        """Prepare the new members, and return a note for the user. Raise RequestError if a cache
        stays on. The members of a fork are not new, and their array must be able to start."""
        if verb is Verb.RESOLVE_FORK:
            return ""
        return await write_caches.switch_off_new_caches(
            requests, self._cache_workers, dry_run=dry_run
        )

    async def _with_cache_declarations(self, requests: Changes, args: _CacheArgs) -> Changes:
        withdrawn = args.volatile_cache if isinstance(args, verbs.ManageArgs) else ()
        if not (named := (*args.protected_cache, *withdrawn)):
            return requests
        if bad := [path for path in named if not path.startswith("/")]:
            raise RequestError(f"{excerpt(bad[0])} is not an absolute device path")
        scans = await self._devices.look(named)
        declared = [(scans[path], path not in withdrawn) for path in dict.fromkeys(named)]
        state = None
        if isinstance(args, verbs.ManageArgs | verbs.GrowArgs):
            state = find_array(self._array_states(), args.array)
        return write_caches.with_declarations(requests, declared, state, self._known_paths)

    def _array_states(self) -> tuple[ArrayState, ...]:
        return array_states(self._view())

    def _with_loss_warning(self, request: ChangeRequest) -> ChangeRequest:
        array = getattr(request.change, "array", None)
        state = next((state for state in self._array_states() if state.uuid == array), None)
        warning = data_loss.loss_warning(state, request.change) if state else ""
        if state and isinstance(request.change, ReleaseArray):
            warning = "; ".join(filter(None, (warning, survivors.release_warning(Copies(state)))))
        return replace(request, warning=warning) if warning else request

    async def _refuse_risky_disks(
        self, args: MemberArgs | verbs.GrowArgs, disks: Collection[DeviceScan]
    ) -> None:
        """Refuse in a dry run too, and before the request's first step. Each node checks the block
        size again."""
        state = find_array(self._array_states(), args.array)
        former = {seen.path: seen for seen in disks if seen.array == state.uuid}
        for seen in (await self._devices.with_history(former)).values() if former else ():
            require_acceptance(newer_data_refusal(seen, state), state, args.accept_risk)
        for new in (seen for seen in disks if seen.block_bytes > state.block_bytes):
            members = await self._devices.look(await self._visible_paths(state.writable))
            array_bytes = max([state.block_bytes, *(x.block_bytes for x in members.values())])
            sizes = new.block_bytes, array_bytes
            raises = self._devices.md_raises_block_size
            force = args.force and is_accepted(state, args.accept_risk)
            if refusal := block_size_refusal(
                state, new.path, *sizes, force=force, md_raises=raises
            ):
                raise RequestError(refusal)

    async def _with_placement(self, requests: Changes, args: _AddMemberArgs) -> Changes:
        flagged = args.write_mostly if isinstance(args, verbs.CreateArgs | verbs.ManageArgs) else ()
        view, settings = self._view(), self._sites()
        paths = list(new_member_paths(requests)) if settings.devices else []
        found = await asyncio.to_thread(settings.sites_of, paths) if paths else []
        options = MemberOptions(
            dict(zip(paths, found, strict=True)),
            await self._path_aliases(flagged),
            await self._path_aliases(args.readwrite if isinstance(args, verbs.ManageArgs) else ()),
        )
        return tuple(
            with_placement(request, options, array_states(view), force=args.force)
            for request in requests
        )

    async def _path_aliases(self, devices: Sequence[str]) -> set[str]:
        paths = [device for device in devices if device.startswith("/")]
        scans = (await self._devices.look(paths)).values() if paths else ()
        return {*paths, *(name for seen in scans for name in (seen.path, seen.stable_path) if name)}

    async def _create(self, _verb: Verb, args: verbs.CreateArgs) -> Changes:
        scans = await self._devices.look(build.devices_named(args))
        self._refuse_array_of_other_cluster(scans.values())
        if any(seen.header for seen in scans.values()):
            scans = await self._devices.with_history(scans)
        elif self.scope is Scope.CLUSTER and not any(seen.device for seen in scans.values()):
            await self._refuse_name_of_lost_array(array_name_of(args.name))
        made = create_or_replace(args, scans, self._array_states(), self._now_s(), self.scope)
        return with_local_owner(made, self._view()) if args.exclusive else made

    async def _refuse_name_of_lost_array(self, name: str) -> None:
        """The usual advice, to erase the members, cannot work once they are blank or gone."""
        old = next((state for state in self._array_states() if state.name == name), None)
        if old and not (old.active or old.running or await self._visible_paths(old.members)):
            cause = f"cannot create {name}: the name is taken by a stopped array"
            forget = mdcadm("--forget", name, risky=True)
            hint = Hint("this node finds no member; if they are permanently lost, run ", forget)
            raise RequestError(Refusal(Code.CONFLICT, cause, hint))

    async def _exclusive_array_changes(
        self, verb: Verb, args: verbs.ActivateArgs | verbs.ExclusiveArgs
    ) -> Changes:
        return (exclusive_change(verb, args, self._view()),)

    async def _failover(self, verb: Verb, args: AnyFailoverArgs) -> Changes:
        return (ChangeRequest(failover_change(verb, args, self._view())),)

    async def _clear_failures(self, _verb: Verb, args: verbs.NodeArgs) -> Changes:
        return (ChangeRequest(clearing_change(args, self._view())),)

    async def _release(self, _verb: Verb, args: verbs.ReleaseArgs) -> Changes:
        state = find_array(self._array_states(), args.array)
        scans = (await self._devices.look(await self._visible_paths(state.writable))).values()
        for seen in scans:
            if seen.other_cluster:
                hint = outdated_array_hint(state.name)
                raise RequestError(adopted_elsewhere_message(seen.path, seen.other_cluster, hint))
        # udev and mdadm assemble only block devices.
        are_files = scans and all(seen.identity and seen.identity[0] for seen in scans)
        if not (state.released or are_files) and (refusal := await self._release_refusal(state)):
            raise RequestError(refusal)
        return (build.release(args, self._array_states()),)

    async def _rename(self, _verb: Verb, args: verbs.RenameArgs) -> Changes:
        array = find_array(self._array_states(), args.array).uuid
        return (ChangeRequest(RenameArray(array, array_name_of(args.name), args.set_name)),)

    async def _stop(self, verb: Verb, args: verbs.StopArgs) -> Changes:
        request = (build.forget if verb is Verb.FORGET else build.stop)(args, self._array_states())
        return (with_scope(request, args.scope or self.scope, self._view()),)

    async def _set_readonly_or_paused(self, verb: Verb, args: verbs.ArrayModeArgs) -> Changes:
        return (build.set_readonly_or_paused(verb, args, self._array_states(), self._now_s()),)

    async def _sync_action(self, _verb: Verb, args: verbs.ActionArgs) -> Changes:
        now_s = self._now_s()
        trusted = None
        if args.trust:
            state = find_array(self._array_states(), args.array)
            scans = await self._devices.look([args.trust] if args.trust.startswith("/") else [])
            trusted = find_member(
                state, args.trust, self._known_paths, scans.get(args.trust)
            ).device
        return (build.sync_action(args, self._array_states(), now_s, trusted),)

    async def _sync_budget(self, _verb: Verb, args: verbs.SyncBudgetArgs) -> Changes:
        return (build.sync_budget(args),)

    async def _grow(self, _verb: Verb, args: verbs.GrowArgs) -> Changes:
        if args.raid_disks is None and (args.size_max or args.size_sectors is not None):
            present = await self._devices.present()
            members = find_array(self._array_states(), args.array).members
            paths = [present[m.device] for m in members if m.device in present]
            return build.grow(args, self._array_states(), await self._devices.look(paths))
        scans = await self._devices.look(build.devices_named(args))
        requests = build.grow(args, self._array_states(), scans)
        await self._refuse_risky_disks(args, scans.values())
        return requests

    async def _split(self, _verb: Verb, args: verbs.SplitArgs) -> Changes:
        scans = await self._devices.look([args.device] if args.device.startswith("/") else [])
        return (snapshots.split(args, self._view(), scans, self._known_paths, self._now_s()),)

    async def _rejoin(self, verb: Verb, args: verbs.RejoinArgs) -> Changes:
        await self._devices.present()  # Rescan, since nothing else tracks a snapshot's disk.
        return self._snapshot_changes(verb, args)

    def _snapshot_changes(self, verb: Verb, args: Args) -> Changes:
        request = snapshots.snapshot_change(verb, args, self._view(), self._known_paths)
        return (request,) if request else ()

    async def _resolve_fork(self, _verb: Verb, args: verbs.ResolveForkArgs) -> Changes:
        keep = build.scan_of(args.keep, await self._devices.look([args.keep]))
        seen = await self._devices.look((await self._devices.present()).values())
        return await resolve_fork(
            args, self._array_states(), (keep, *seen.values()), self._detector
        )

    async def _assemble(self, _verb: Verb, args: verbs.AssembleArgs) -> Changes:
        scans = await self._devices.look(build.devices_named(args))
        start = build.assemble(args, self._array_states(), scans)
        state, visible = find_array(self._array_states(), args.array), {}
        if args.force and not state.running:
            paths = await self._visible_paths(state.in_sync)
            visible = await self._devices.with_history(await self._devices.look(paths) | scans)
            scans = {name: visible[name] for name in scans}
        first = build.changes_before_assemble(args, self._array_states(), scans, visible)
        # `--activate` has no `--force`, so a forced start activates an exclusive array here.
        default = Scope.NODE if state.exclusive and args.force else self.scope
        return (*first, with_scope(start, args.scope or default, self._view()))

    async def _transfer_writer(self, _verb: Verb, args: verbs.NodeArgs) -> Changes:
        return (build.transfer(args, node_names(view := self._view()), connected_nodes(view)),)

    async def _admit_voter(self, _verb: Verb, args: verbs.NodeArgs) -> Changes:
        view = self._view()
        return (build.admit(args, view.cluster, node_names(view), connected_nodes(view)),)

    async def _visible_paths(self, members: Iterable[Member]) -> list[str]:
        present = await self._devices.present()
        return [present[m.device] for m in members if m.device in present]

    def _refuse_array_of_other_cluster(self, scans: Iterable[DeviceScan]) -> None:
        """Keep a boot script's `--create --run` from destroying an array that changed clusters."""
        view = self._view()
        known = {s.uuid for s in array_states(view)} | {t.array for t in view.cluster.tombstones}
        for seen in scans:
            if seen.other_cluster and seen.array in known:
                cause = f"{seen.path} belongs to another {seen.other_cluster}"
                cure = mdcadm("--zero-superblock", "--force", seen.path, risky=True)
                hint = Hint("only if that cluster no longer exists, run ", cure)
                raise RequestError(Refusal(Code.CONFLICT, cause, hint))

    async def _adopt(self, _verb: Verb, args: verbs.AdoptArgs) -> Changes:
        paths = tuple(dict.fromkeys(args.devices))
        if bad := [path for path in paths if not path.startswith("/")]:
            raise RequestError(f"{excerpt(bad[0])} is not an absolute device path")
        if not 0 < len(paths) <= MEMBERS_MAX:
            raise RequestError(f"{len(paths)} devices to adopt; expected 1 to {MEMBERS_MAX}")
        if args.clone:
            named = await self._devices.with_history(await self._devices.look(paths))
            return import_clone(args, [*named.values()], self._view(), self._now_s())
        arrays = {state.uuid: state.name for state in self._array_states()}
        scans = (await self._devices.look(paths)).values()
        for seen in scans:
            if seen.array in arrays:
                name = arrays[seen.array]
                if seen.other_cluster:
                    cause = f"{seen.path} belongs to another {seen.other_cluster}"
                    hint = Hint(
                        f"this cluster has its own array {name}: first run ", forget_command(name)
                    )
                    raise RequestError(Refusal(Code.CONFLICT, cause, hint))
                if isinstance(seen.twin, Clone):
                    cure = mdcadm("--import-clone", f"--name={name[:24]}-clone", *paths)
                    hint = Hint("to start it as a new array, run ", cure)
                    cause = f"{seen.path} is a clone of {seen.twin.original}"
                    raise RequestError(Refusal(Code.CONFLICT, cause, hint))
                cause = f"{seen.path} already belongs to array {name} of this cluster"
                raise RequestError(Refusal(Code.CONFLICT, cause))
        everywhere = [seen.stable_path or seen.path for seen in scans]
        change = await self._devices.adoption(everywhere, args.name, args.force)
        request = build.adopt(args, change, self._array_states())
        notes = [f"{path} {survivors.STAND_IN_WARNING}" for path in stand_in_paths(change, scans)]
        history = await self._devices.with_history({x.path: x for x in scans if x.header})
        request = with_adopted_mode(request, args.exclusive, history.values(), self._view())
        return (replace(request, warning="; ".join(filter(None, (request.warning, *notes)))),)

    async def _erase(self, _verb: Verb, args: verbs.EraseArgs) -> Changes:
        scans = await self._devices.look(build.devices_named(args))
        requests = build.erase(args, self._array_states(), scans, build.LocalPaths({}, {}))
        seen, view = scans[args.device], self._view()
        path = seen.stable_path or seen.path
        is_block_device = seen.identity is not None and seen.identity[0] == 0
        may_differ = is_block_device and not path.startswith("/dev/disk/by-id/")
        if seen.twin is not None and may_differ and view.writer != view.me.node:
            cause = f"other disks have the UUID of {path}, and the writer may know one by that name"
            hint = "run the command on the writer, with the path that the disk has there"
            raise RequestError(Refusal(Code.CONFLICT, cause, hint))
        state = next((one for one in self._array_states() if one.uuid == seen.array), None)
        had_role = seen.superblock is not None and seen.superblock.role <= ROLE_MAX
        ends_array = isinstance(requests[0].change, ForgetArray)
        if state is None or not had_role or seen.twin is not None or ends_array:
            return requests
        others = (await self._devices.present()).keys() - {seen.device}
        refusal = survivors.erasure_refusal(Copies(state), seen.path, others)
        require_acceptance(refusal, state, args.accept_risk)
        return requests

    async def _manage(self, _verb: Verb, args: verbs.ManageArgs) -> Changes:
        """Build the changes for several steps, each against the state that earlier steps leave."""
        arrays = self._array_states()
        new: dict[str, DeviceId] = {}  # UUIDs of added devices, which have no superblock yet
        requests: list[ChangeRequest] = []
        refused: Refusal | None = None  # The first predicted refusal explains any later errors.
        warnings: list[str] = []  # the warnings of all steps, since one confirmation overrides all
        for step, named in _expand_raid10_sets(args.steps, find_array(arrays, args.array)):
            device, by = new.get(named, named), new.get(step.by or "", step.by)
            one: MemberArgs | ReplaceArgs = MemberArgs(
                args.proposal, args.array, device, args.force, args.accept_risk
            )
            if step.verb is Verb.REPLACE:
                one = ReplaceArgs(args.proposal, args.array, device, by, args.force)
            try:
                built = await self._build_member_step(step.verb, one, arrays)
            except RequestError as error:
                earlier = refused and self._with_paths(refused, arrays)
                if earlier or error.refusal.code != Code.NEEDS_CONFIRMATION:
                    raise RequestError(earlier or error.refusal) from None
                warnings.append(error.refusal.cause)
                built = await self._build_member_step(step.verb, one._replace(force=True), arrays)
            for request in built:
                arrays, why = build.predict_states(arrays, request)
                refused = refused or why
                if isinstance(request.change, AddMember):
                    new[step.device] = request.change.member.device
                requests.append(replace(request, step=self._step_as_executed(step, request)))
        if warnings:
            # Check the members' sites now: once the user confirms, `force` skips that check.
            await self._with_placement(tuple(requests), args)
            raise RequestError(
                Refusal(Code.NEEDS_CONFIRMATION, "; ".join(warnings), OVERWRITE_HINT)
            )
        return tuple(requests)

    def _with_paths(self, refusal: Refusal, arrays: Sequence[ArrayState]) -> Refusal:
        paths = self._devices.paths, self._devices.former_paths
        return reworded(refusal, lambda text: replace_uuids_with_paths(text, arrays, *paths))

    def _step_as_executed(self, step: MemberStep, request: ChangeRequest) -> MemberStep:
        """Return `step` as executed: with its actual action, and a device in place of a keyword."""
        if step.verb is Verb.ATTACH:
            verb = Verb.READD if isinstance(request.change, ReAddMember) else Verb.ADD
            step = step._replace(verb=verb)
        if step.device not in build.DEVICE_KEYWORDS:
            return step
        device = getattr(request.change, "device", DeviceId(""))
        return step._replace(device=self._devices.paths.get(device, device))

    @property
    def _known_paths(self) -> Mapping[DeviceId, str]:
        return {**self._devices.former_paths, **self._devices.paths}

    async def _build_member_step(
        self, verb: Verb, args: MemberArgs | ReplaceArgs, arrays: Sequence[ArrayState] | None = None
    ) -> Changes:
        """Build one `--fail`, `--add` or similar step. `arrays` defaults to the current state."""
        arrays = self._array_states() if arrays is None else arrays
        scans = await self._devices.look(build.devices_named(args))
        if isinstance(args, ReplaceArgs):
            paths = build.LocalPaths(self._known_paths, {})
            return (build.replace_member(args, arrays, scans, paths),)
        if verb in (Verb.ADD, Verb.ATTACH):
            request = (build.add if verb is Verb.ADD else build.add_or_re_add)(args, arrays, scans)
            if isinstance(request.change, AddMember):
                await self._refuse_risky_disks(args, scans.values())
            return (request,)
        kinds = {Verb.FAIL: build.fail, Verb.REMOVE: build.remove, Verb.READD: build.re_add}
        if verb not in kinds:
            raise RequestError(f"{verb} does not apply to a member")
        present = await self._devices.present() if args.device in build.DEVICE_KEYWORDS else {}
        requests = kinds[verb](args, arrays, scans, build.LocalPaths(self._known_paths, present))
        await self._refuse_forked_members(requests)
        await self._keep_last_intact_copy(find_array(arrays, args.array), requests, scans)
        return requests

    async def _keep_last_intact_copy(
        self, state: ArrayState, requests: Changes, named: Iterable[str]
    ) -> None:
        """Read a stopped array's members before one is taken out, since no node watches them."""
        changes = (request.change for request in requests)
        leaving = {x.device for x in changes if isinstance(x, FailMember | RemoveMember)}
        in_sync = {member.device for member in state.in_sync}
        if state.running or leaving.isdisjoint(in_sync):
            return
        visible = await self._visible_paths(state.in_sync)
        # A member beside its clone may not count as visible.
        known = (path for device, path in self._known_paths.items() if device in in_sync)
        scans = await self._devices.look([*named, *visible, *known])
        intact = {
            seen.device
            for seen in (await self._devices.with_history(scans)).values()
            if not (seen.is_old_copy or seen.lost_header or seen.plain_md_problem)
        }
        damage = dict.fromkeys(in_sync - intact, Evidence(DiskFinding.OVERWRITTEN, 0))
        for device in sorted(leaving):
            if refusal := survivors.failure_refusal(Copies(state, damage), device):
                raise RequestError(refusal)
            state = replace(state, members=tuple(m for m in state.members if m.device != device))

    async def _refuse_forked_members(self, requests: Sequence[ChangeRequest]) -> None:
        """Refuse to re-add a forked member here, as the writer would advise overwriting it."""
        paths = [x.change.path for x in requests if isinstance(x.change, ReAddMember)]
        if paths:
            for seen in (await self._devices.look(paths)).values():
                if why := await self._detector.why_not_use(seen, Code.INVALID):
                    raise RequestError(why)

    BUILDERS: Final[Mapping[Verb, Callable[[RequestBuilder, Verb, Any], Awaitable[Changes]]]] = {
        Verb.CREATE: _create,
        Verb.ADOPT: _adopt,
        Verb.RELEASE: _release,
        Verb.RENAME: _rename,
        Verb.ASSEMBLE: _assemble,
        Verb.STOP: _stop,
        Verb.FORGET: _stop,
        Verb.ACTIVATE: _exclusive_array_changes,
        Verb.DEACTIVATE: _exclusive_array_changes,
        Verb.EXCLUSIVE: _exclusive_array_changes,
        Verb.SHARED: _exclusive_array_changes,
        Verb.READONLY: _set_readonly_or_paused,
        Verb.READWRITE: _set_readonly_or_paused,
        Verb.PAUSE: _set_readonly_or_paused,
        Verb.RESUME: _set_readonly_or_paused,
        Verb.ACTION: _sync_action,
        Verb.SYNC_BUDGET: _sync_budget,
        Verb.GROW: _grow,
        Verb.MANAGE: _manage,
        Verb.FAIL: _build_member_step,
        Verb.REMOVE: _build_member_step,
        Verb.ADD: _build_member_step,
        Verb.READD: _build_member_step,
        Verb.ATTACH: _build_member_step,
        Verb.REPLACE: _build_member_step,
        Verb.SPLIT: _split,
        Verb.REJOIN: _rejoin,
        Verb.RESOLVE_FORK: _resolve_fork,
        Verb.ERASE: _erase,
        Verb.TRANSFER: _transfer_writer,
        Verb.ADMIT: _admit_voter,
        Verb.CLEAR_FAILURES: _clear_failures,
        **dict.fromkeys(FAILOVER_VERBS, _failover),
    }


BUILDERS: Final = RequestBuilder.BUILDERS
"""The kinds of request that become proposals, each with the method that builds its changes."""


def _expand_raid10_sets(
    steps: Sequence[MemberStep], state: ArrayState
) -> Iterator[tuple[MemberStep, str]]:
    """Yield each step with its device, expanding the removal of a raid10 set such as `set-A`.
    The set is resolved first, because members that an earlier step fails belong to no set."""
    for step in steps:
        if step.verb is Verb.REMOVE and step.device in build.RAID10_SETS:
            yield from (
                (step, member.device) for member in build.members_in_raid10_set(state, step.device)
            )
        else:
            yield step, step.device
