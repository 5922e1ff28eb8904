"""Assembly and stopping of snapshots (members split off by `--split`) on this node.

`--rejoin` does not overwrite a snapshot while the committed state lists a node as its reader. A
snapshot therefore starts after the commit that lists this node, and stops before its removal.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Final

from mdcluster.control.arrays import SnapshotInfo, StartResult
from mdcluster.control.verbs import Args, SplitArgs, Verb
from mdcluster.core.model.array import ArrayState, Snapshot
from mdcluster.core.model.changes import DeviceClaim
from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import ArrayId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.snapshots import snapshot_array
from mdcluster.core.view import NodeView
from mdcluster.errors import RequestError
from mdcluster.md.driver import Driver
from mdcluster.md.plan import Start, no_hook, run_steps
from mdcluster.md.results import ArrayBusyError
from mdcluster.members.disks.member_disks import MemberDisks
from mdcluster.requests.names import find_snapshot
from mdcluster.requests.snapshots import named_snapshot
from mdcluster.runtime.effects.array_records import EXPECTED_ERRORS
from mdcluster.scheduling.tasks import start_job
from mdcluster.status import views

log = logging.getLogger(__name__)

COMMIT_TIMEOUT_S: Final = 20.0
"""How long to wait for a commit to take effect. It is shorter than the client's reply timeout."""
POLL_S: Final = 0.05


async def inherit_arrays(driver: Driver, known: Sequence[ArrayState]) -> tuple[ArrayId, ...]:
    """Have the driver take over running arrays and snapshots, and return only the arrays."""
    snapshots = {s.snapshot.uuid: snapshot_array(s) for s in known if s.snapshot}
    found = await driver.inherit([*known, *snapshots.values()])
    return tuple(array for array in found if array not in snapshots)


class LocalSnapshots:
    def __init__(self, driver: Driver, disks: MemberDisks, view: Callable[[], NodeView]) -> None:
        self._driver = driver
        self._disks = disks
        self._view = view
        known = {state.snapshot.uuid for state in disks.access.arrays() if state.snapshot}
        self._running = known & set(driver.arrays())
        self._lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    async def before_commit(self, verb: Verb, args: Args) -> None:
        """Find a snapshot's disk, or stop the snapshot. An exception prevents the commit."""
        if (found := named_snapshot(args, self._view())) is None:
            return
        state, snapshot = found
        if verb is Verb.ASSEMBLE:
            await self._find_member_path(snapshot_array(state))
        elif verb is Verb.STOP:
            async with self._lock:
                await self._stop(snapshot.uuid)

    async def after_commit(
        self, verb: Verb, args: Args, applied: Callable[[], bool]
    ) -> SnapshotInfo | StartResult | None:
        """Finish a snapshot request once `applied` returns True, and return the reply's data."""
        if isinstance(args, SplitArgs):
            return await self._wait_for_split(args, applied)
        if named_snapshot(args, self._view()) is None:
            return None
        await _wait_until(applied, "the change is committed, but has not reached this node")
        if verb is not Verb.ASSEMBLE:
            return None
        found = named_snapshot(args, self._view())
        if found is None or found[1].uuid not in self._assembled_here():
            raise RequestError(Refusal(Code.CONFLICT, "the snapshot was stopped meanwhile"))
        return await asyncio.shield(self._start(*found))

    def stop_ended_snapshots(self) -> None:
        """Stop each local snapshot that was rejoined or forgotten while this node was away."""
        for array in self._running - self._assembled_here() if self._running else ():
            log.warning("snapshot %s has ended: stopping it; discard what was read from it", array)
            self._running.discard(array)
            task = start_job("stop of a snapshot", self._force_stop(array))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _assembled_here(self) -> set[ArrayId]:
        view = self._view()
        snapshots = (state.snapshot for state in views.array_states(view))
        return {one.uuid for one in snapshots if one and view.me.node in one.readers}

    async def _wait_for_split(self, args: SplitArgs, applied: Callable[[], bool]) -> SnapshotInfo:
        def current() -> SnapshotInfo | None:
            view = self._view()
            found = find_snapshot(views.array_states(view), args.name)
            return views.snapshot_info(view, found[0]) if found else None

        def decided() -> bool:
            return info.ready if (info := current()) else applied()

        await _wait_until(
            decided, f"{args.name} is split off, but not every node has confirmed it yet"
        )
        if info := current():
            return info
        cause = f"the member failed during the split, so there is no snapshot {args.name}"
        hint = Hint("run ", mdcadm(args.array, "--re-add", "faulty"), ", and split again")
        raise RequestError(Refusal(Code.FAILED, cause, hint))

    async def _find_member_path(self, array: ArrayState) -> str:
        """Return the path of the snapshot's member, rejecting clones and older copies of it."""
        (member,) = array.members
        result = await self._disks.verifier.prepare((DeviceClaim(member.device, "", b""),))
        why = str(result.problem) if result.problem else next((x for _, x in result.missing), None)
        if not why and result.found[0][1] < member.version_at_failure:
            why = "the device found here is an older copy"
        if why:
            cause = f"cannot assemble snapshot {array.name} from member {member.device}: {why}"
            raise RequestError(Refusal(Code.NOT_FOUND, cause, "make the disk visible to this node"))
        return self._disks.registry.paths[member.device]

    async def _start(self, state: ArrayState, snapshot: Snapshot) -> StartResult:
        driver, array = self._driver, snapshot_array(state)

        def detached() -> bool:
            members = driver.status(state.uuid).members if state.uuid in driver.arrays() else ()
            return all(member.device != snapshot.device for member in members)

        async with self._lock:
            if array.uuid not in self._running:
                await _wait_until(
                    detached, f"{state.name} has not detached the member on this node yet"
                )
                paths = ((snapshot.device, await self._find_member_path(array)),)
                try:
                    await run_steps(driver, (Start(array, paths, -1, read_only=True),), no_hook)
                except EXPECTED_ERRORS as error:
                    hint = Hint("try again, or cancel with ", mdcadm("--stop", array.name))
                    raise RequestError(Refusal(Code.FAILED, str(error), hint)) from None
                self._running.add(array.uuid)
            view = self._view()
            self.stop_ended_snapshots()
            result = views.assemble_reply(view, array, driver.status(array.uuid))
            return result._replace(running=(view.name,), pending=())

    async def _stop(self, array: ArrayId) -> None:
        if array in self._driver.arrays():
            try:
                await self._driver.stop(array)
            except ArrayBusyError as error:
                raise RequestError(Refusal(Code.BUSY, str(error), "close it first")) from None
        self._running.discard(array)

    async def _force_stop(self, array: ArrayId) -> None:
        try:
            await self._driver.stop(array, force=True)
        except EXPECTED_ERRORS as error:
            log.error("cannot stop snapshot %s: %s", array, error)


async def _wait_until(reached: Callable[[], bool], timeout_message: str) -> None:
    for _ in range(round(COMMIT_TIMEOUT_S / POLL_S)):
        if reached():
            return
        await asyncio.sleep(POLL_S)
    raise RequestError(Refusal(Code.OUTCOME_UNKNOWN, timeout_message, "see mdcadm --why"))
