"""The daemon's checks of guests: before `--failover`, for the forecast, and for `--doctor`.

A command's settings do not fit into the argument of a remote call. So the asked node keeps them as
a draft, and sends only its token, with which the other node fetches the draft.
"""

import asyncio
import secrets
import shlex
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from subprocess import CompletedProcess
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.failover import Failover, Services, Unfitness
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover import places
from mdcluster.core.rules.failover.guests import guest_names, guests_off
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests.checks import checks, memory
from mdcluster.failover.guests.checks.safeguards import missing_safeguards, shutdown_problem
from mdcluster.failover.guests.checks.validation import Validator
from mdcluster.failover.guests.libvirt.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.local import LocalGuest, LocalGuests
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.failover.guests.libvirt.virsh import QUERY_S, QUERY_TIMEOUT_MS, Virsh
from mdcluster.failover.guests.pool.imports import new_guests
from mdcluster.failover.guests.pool.receipts import Receipts
from mdcluster.failover.guests.pool.sealing import sealing_problems
from mdcluster.failover.host.commands import PATH, CommandOutcome
from mdcluster.failover.model.guests import Draft, PreparedGuests, is_guest_name
from mdcluster.failover.model.records import Blocker, Hazard, Problem, Spec
from mdcluster.handlers.failover.pools import CALL_S, Pools
from mdcluster.host.programs import normal_priority_prefix, run_program
from mdcluster.mesh.mesh import Mesh
from mdcluster.runtime.calls import (
    GUESTS_CHECK,
    GUESTS_DRAFT,
    GUESTS_NEW,
    GUESTS_PREPARE,
    GUESTS_PROBLEMS,
    GUESTS_SAFEGUARDS,
)
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.clock import boottime_ms
from mdcluster.scheduling.workers import Workers

STEP_S: Final = 60.0
FILES_DEADLINE_MS: Final = 30_000
_VIRSH_DEADLINE_MS: Final = 3 * QUERY_TIMEOUT_MS
_POLL_GAP_MS: Final = 500
_Approvals = dict[tuple[str, frozenset[str]], int]
"""When libvirt was asked and had no objection, by the virsh program and the guests' definitions."""


@dataclass
class _Polls:
    """A holder's latest check of one failover for the other candidates."""

    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    began_ms: int = 0
    problems: list[str] = field(default_factory=list)


class Inspector:
    def __init__(
        self,
        node: Node,
        calls: RemoteCalls,
        mesh: Mesh,
        pools: Pools,
        settings: Callable[[], Settings],
        spec_of: Callable[[Services], Spec],
    ) -> None:
        self._node, self._calls, self._mesh, self._pools = node, calls, mesh, pools
        self._settings, self._spec_of = settings, spec_of
        self._workers, self._validator = Workers(), Validator()
        self._drafts: dict[str, Draft] = {}
        self._polls = defaultdict[ArrayId, _Polls](_Polls)
        self._approvals: _Approvals = {}
        # The last `findings` had no blocker. Its checks include those of `start_problems`.
        self.has_passed_checkup = False
        calls.serve(GUESTS_PREPARE, self._on_prepare)
        calls.serve(GUESTS_DRAFT, self._on_draft)
        calls.serve(GUESTS_NEW, self._on_new)
        calls.serve(GUESTS_PROBLEMS, self._on_problems)
        calls.serve(GUESTS_CHECK, self._on_check)
        calls.serve(GUESTS_SAFEGUARDS, self._on_safeguards)

    # --- stored failovers -------------------------------------------------------------------------

    def subject(self) -> object:
        """Return a value that changes whenever the guests need to be checked again."""
        pools = self._pools
        return [
            (pools.version(x.key), x.guests, x.places is None, self._own(x), pools.problems(x))
            for x in pools.failovers()
        ]

    def _own(self, failover: Failover) -> tuple[str, ...]:
        return places.guests_on(failover, self._node.env.me.node)

    def forget_approvals(self) -> None:
        """Make the next `start_problems` ask libvirt. A check under way keeps the old dict."""
        self._approvals = {}

    def has_approvals_older_than(self, age_ms: int) -> bool:
        return any(boottime_ms() - asked_ms >= age_ms for asked_ms in self._approvals.values())

    async def start_problems(self) -> tuple[Unfitness, ...]:
        """Return, for each failover of which this host could take over guests, the first problem
        that would keep one from starting here properly, if there is any.

        libvirt is not asked again about definitions that it has approved. Its answer does not
        depend on where the guests run, and every candidate calls this whenever one has moved.
        """
        pools, approvals = self._pools, self._approvals
        failovers = [x for x in pools.failovers() if places.is_spread(x) or not pools.owns(x)]
        checked = (self._group_problems(one, approvals, self._own(one)) for one in failovers)
        found = zip(failovers, await asyncio.gather(*checked), strict=True)
        fatal = (
            (failover, [x.text for x in some if isinstance(x, Blocker)]) for failover, some in found
        )
        return tuple(
            Unfitness(failover.key, clipped(texts[0])) for failover, texts in fatal if texts
        )

    async def findings(self) -> list[Finding]:
        found = [(one, await self._group_problems(one, {})) for one in self._pools.failovers()]
        self.has_passed_checkup = not any(isinstance(x, Blocker) for _, some in found for x in some)
        texts = [
            f"the failover of {self._spec_of(failover.config.services).name}: {text}"
            for failover, problems in found
            for text in _texts(problems)
        ]
        if self._pools.failovers():
            with suppress(MdclusterError):  # The other checks report files that cannot be read.
                texts += await self._on_safeguards(self._node.env.me.node, None)
                texts += await self._shutdown_problems()
        return errors(Topic.HOST, *texts)

    async def _shutdown_problems(self) -> list[str]:
        problem = await self._in_thread("shutdown", partial(shutdown_problem, self._files.root))
        return [problem] if problem else []

    async def _on_safeguards(self, _: NodeId, __: None) -> list[str]:
        check = partial(missing_safeguards, self._settings().failover.libvirt_root)
        try:
            return await self._workers.run("the guests' safeguards", QUERY_TIMEOUT_MS, check)
        except OSError as error:
            return [f"cannot read {error.filename}: {error.strerror}"]

    async def _group_problems(
        self, failover: Failover, approvals: _Approvals, without: Collection[str] = ()
    ) -> list[Problem]:
        services, host = failover.config.services, self._host_of(failover)
        domains = [one for one in self._stored(failover.key) if one.name not in without]
        off = guests_off(failover)
        # The forecast compares the memory of guests that have places with that of all survivors.
        takes_all = failover.places is None
        check = partial(self._problems, services, approvals, host=host, takes_all=takes_all)
        try:
            found = await check([x for x in domains if x.name not in off])
            # A guest that is off, such as a template, keeps no takeover from working.
            if others := [x for x in domains if x.name in off]:
                found += [Hazard(x.text) for x in await check(others)]
        except MdclusterError as error:
            found = [Blocker(str(error))]
        return [*map(Blocker, self._pools.problems(failover)), *found]

    async def _on_problems(self, caller: NodeId, key: str) -> list[str]:
        """Return the obstacles to a takeover that only this holder of the failover can see.

        Every candidate polls this. The callers that have to wait share the next check, so the work
        does not grow with their number, and yet no answer is older than its question.
        """
        failover = failover_of(self._node.stable_state.cluster, key)
        if caller == self._node.env.me.node or failover is None:
            return await self._holders_problems(key)
        polls, asked_ms = self._polls[failover.key], boottime_ms()
        with suppress(TimeoutError):  # Calls must not pile up behind a check that hangs.
            async with asyncio.timeout(CALL_S), polls.turn:
                if polls.began_ms <= asked_ms:
                    await asyncio.sleep((polls.began_ms + _POLL_GAP_MS - boottime_ms()) / 1000)
                    began_ms = boottime_ms()
                    polls.problems, polls.began_ms = await self._holders_problems(key), began_ms
                return polls.problems
        raise GuestError("the check of its guests does not end")

    async def _holders_problems(self, key: str) -> list[str]:
        failover = failover_of(self._node.stable_state.cluster, key)
        if not (failover and self._pools.holds(failover)):
            return []
        files, spec = self._files, self._spec_of(failover.config.services)
        names = self.array_names

        def of_disks() -> list[str]:
            running = (guest for guest in guest_names(failover) if find_qemu(files, guest))
            domains = filter(None, map(files.live_domain, running))
            found = (one for x in domains for one in checks.storage_problems(x, spec, files, names))
            return [one.text for one in found if isinstance(one, Blocker)]

        own = (
            f"on {self._node.config.name}: {x}" for x in self._pools.holders_problems(failover.key)
        )
        return [*own, *await self._in_thread(key, of_disks)]

    def _host_of(self, failover: Failover) -> str:
        return failover.ownership.owner.node if failover.ownership else failover.key

    # --- the checks ----------------------------------------------------------------------------

    @property
    def _files(self) -> LibvirtFiles:
        return LibvirtFiles(self._settings().failover.libvirt_root)

    @property
    def array_names(self) -> tuple[str, ...]:
        stable_state = self._node.stable_state
        return tuple(
            sorted(one.name for one in map(stable_state.array, stable_state.entries) if one)
        )

    async def _in_thread[T](self, key: str, work: Callable[[], T]) -> T:
        try:
            return await self._workers.run(f"guests/{key}", FILES_DEADLINE_MS, work)
        except OSError as error:
            raise GuestError(f"cannot read libvirt's files: {error}") from None

    def _stored(self, key: ArrayId) -> list[Domain]:
        return [one.domain for one in self._pools.definitions(key) if not one.is_stub]

    async def _problems(
        self,
        services: Services,
        approvals: _Approvals,
        domains: list[Domain],
        host: str,
        *,
        takes_all: bool,
    ) -> list[Problem]:
        """`takes_all` says that this host alone must have the memory for the guests of `host`."""
        key, spec, files = services.volumes[0].array, self._spec_of(services), self._files
        failover = failover_of(self._node.stable_state.cluster, key)
        is_holder = host == self._node.env.me.node or bool(failover and self._pools.holds(failover))
        names, failovers = self.array_names, self._node.stable_state.cluster.failovers
        others = [self._spec_of(one.config.services) for one in failovers if one.key != key]

        def of_files() -> Iterator[Problem]:
            yield from self.namesakes(key, domains, is_holder=is_holder)
            yield from sealing_problems(spec, domains)
            for domain in domains:
                for other in others:
                    yield from checks.straddling_problems(files, domain, spec, other, names)
                yield from checks.file_problems(files, domain, spec, names)
                if is_holder and find_qemu(files, domain.name):
                    live = files.live_domain(domain.name)
                    yield from checks.storage_problems(live or domain, spec, files, names)

        found = await self._in_thread(key, lambda: [*of_files()])
        found += await self._libvirt_problems(key, domains, approvals)
        # The writer does not count huge pages, so it may send all guests that use them to one host.
        wanted = [x for x in self._with_neighbours(key, domains, host) if takes_all or x.huge_kib]
        if lack := await self._in_thread(key, partial(memory.shortfall, files, wanted)):
            cure = "add memory, or make guests smaller"
            found.append(Blocker(f"the guests would not fit: {lack}; {cure}"))
        return found

    async def _libvirt_problems(
        self, key: ArrayId, domains: list[Domain], approvals: _Approvals
    ) -> list[Blocker]:
        virsh = Virsh(partial(self._run, key), self._settings().failover.virsh_program or "")
        question, asked_ms = (virsh.program, frozenset(x.xml for x in domains)), boottime_ms()
        if question in approvals:
            return []
        found = [Blocker(x) async for x in checks.libvirt_problems(virsh, domains, self._validator)]
        if not found:
            approvals[question] = asked_ms
        return found

    def namesakes(
        self, key: ArrayId, domains: Collection[Domain], *, is_holder: bool
    ) -> Iterator[Blocker]:
        """Yield a problem for each guest of this host that would be in the way of one of `domains`.

        A start removes the leftovers of renamed and deleted guests itself. This blocks.
        """
        receipts = Receipts(self._settings().paths.state_dir, key)
        failover = failover_of(self._node.stable_state.cluster, key)
        spec = self._spec_of(failover.config.services) if failover else None

        def is_leftover(guest: LocalGuest) -> bool:
            is_on_arrays = spec is not None and checks.uses_arrays(
                self._files, guest.domain, spec, self.array_names
            )
            return receipts.is_leftover(guest, is_on_arrays=is_on_arrays)

        uuids = {one.name: one.uuid for one in domains}
        for uuid, guest in LocalGuests(self._files).scan().guests.items():
            name, is_stored = shlex.quote(guest.name), uuid in uuids.values()
            if guest.is_running and is_stored and not is_holder:
                yield Blocker(f"the guest {name} also runs on this host; shut that copy down")
            elif guest.name in uuids and not (is_stored or is_leftover(guest)):
                yield Blocker(
                    f"another guest is also called {name}; rename it with virsh domrename"
                )

    def _with_neighbours(self, key: ArrayId, domains: list[Domain], host: str) -> list[Domain]:
        """Return the guests that this host would take over if `host` died.

        These are `domains`, which belong to the failover `key`, and the guests of the other
        failovers on `host`. Guests that are shut down are left out.
        """
        domains, off = [*domains], set[str]()
        for failover in self._pools.failovers():
            off.update(guests_off(failover))
            stored = self._stored(failover.key) if failover.key != key else []
            if places.is_spread(failover):
                domains += [x for x in stored if x.name in places.guests_on(failover, NodeId(host))]
            elif self._host_of(failover) == host:
                domains += stored
        return [one for one in domains if one.name not in off]

    async def _run(self, key: str, *argv: str) -> CommandOutcome:
        def call() -> CompletedProcess[str]:
            command = [*normal_priority_prefix(argv[0], PATH), *argv]
            return run_program(command, QUERY_S, env={"PATH": PATH})

        done = await self._workers.run(f"virsh for {key}", _VIRSH_DEADLINE_MS, call)
        return CommandOutcome(done.returncode, done.stderr if done.returncode else done.stdout)

    # --- a command -----------------------------------------------------------------------------

    async def _on_prepare(self, caller: NodeId, draft: Draft) -> PreparedGuests:
        """Have each candidate check the guests in the settings that `--failover` is about to
        propose, and return each candidate's problems."""
        if caller != self._node.env.me.node:
            raise GuestError("only its own commands may ask for that")
        with self._published(draft) as token:
            definitions = await self._calls.call(draft.source, GUESTS_NEW, token, STEP_S)
        with self._published(draft._replace(definitions=(*definitions,))) as token:
            answers = await asyncio.gather(*(self._ask(node, token) for node in draft.candidates))
        return PreparedGuests(tuple(answers))

    async def _ask(self, node: NodeId, token: str) -> tuple[str, ...]:
        try:
            return tuple(await self._calls.call(node, GUESTS_CHECK, token, STEP_S))
        except MdclusterError as error:
            return (f"not checked: {error}",)

    @contextmanager
    def _published(self, draft: Draft) -> Iterator[str]:
        self._drafts[token := secrets.token_hex(8)] = draft
        try:
            yield token
        finally:
            del self._drafts[token]

    async def _on_draft(self, _: NodeId, token: str) -> Draft:
        if token not in self._drafts:
            raise GuestError("the command has ended")
        return self._drafts[token]

    async def _draft(self, caller: NodeId, token: str) -> Draft:
        draft = await self._calls.call(caller, GUESTS_DRAFT, token, CALL_S)
        if not all(map(is_guest_name, draft.services.guests)):
            raise GuestError("the command names an impossible guest")
        return draft

    async def _on_new(self, caller: NodeId, token: str) -> list[str]:
        """Return the definitions of this host's guests that the settings which `--failover` is
        about to propose would add to the guest area. `token` names those settings on `caller`."""
        if self._mesh.roster.key is None:
            raise GuestError("guests need links with keys; see mdclusterd --keygen")
        draft = await self._draft(caller, token)
        key, spec = draft.services.volumes[0].array, self._spec_of(draft.services)
        failover = failover_of(self._node.stable_state.cluster, key)
        digests, stored = await self._pools.read(key)
        before = failover.config.services.guests if failover and not draft.is_import else ()
        named = {*spec.guests} - {*before}
        if not draft.is_import:
            named -= {one.domain.name for one in stored}
            if named and not (failover and self._pools.owns(failover)):
                cure = "start the failover, and define the guest on its owner"
                raise GuestError(f"{min(named)} is not one of the failover's guests; {cure}")
        receipts = Receipts(self._settings().paths.state_dir, key)
        area = {one.domain.name: (one.domain.uuid, digests[one.domain.uuid]) for one in stored}
        work = partial(
            new_guests, self._files, receipts, spec, named, area, array_names=self.array_names
        )
        return await self._in_thread(key, partial(work, takes_all=draft.is_import))

    async def _on_check(self, caller: NodeId, token: str) -> list[str]:
        draft = await self._draft(caller, token)
        _, stored = await self._pools.read(key := draft.services.volumes[0].array)
        failover = failover_of(self._node.stable_state.cluster, key)
        off = {*(guests_off(failover) if failover else ())} - {*draft.services.guests}
        domains = [
            *(x.domain for x in stored if not x.is_stub),
            *map(parse_domain, draft.definitions),
        ]
        newest = [*{one.uuid: one for one in domains if one.name not in off}.values()]
        takes_all = bool(places.obstacle(draft.services)) or len(draft.candidates) <= 2
        found = await self._problems(draft.services, {}, newest, draft.source, takes_all=takes_all)
        return [*_texts(found), *await self._shutdown_problems()]


def _texts(problems: Iterable[Problem]) -> list[str]:
    return [*dict.fromkeys(one.text for one in problems)]
