"""The daemon's checks of guests: before `--failover`, for the forecast, and for `--doctor`.

A command's settings do not fit into the argument of a remote call. So the asked node keeps them as
a draft, and sends only its token, with which the other node fetches the draft.
"""

import asyncio
import re
import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from subprocess import CompletedProcess
from typing import Final

from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.failover import Failover, Services, Unfitness
from mdcluster.core.model.ids import ArrayId, NodeId
from mdcluster.core.node import Node
from mdcluster.core.rules.failover.guests import guests_off
from mdcluster.core.rules.failover.lifecycle import clipped, failover_of
from mdcluster.errors import MdclusterError
from mdcluster.failover.guests import checks, memory
from mdcluster.failover.guests.bundles import stamp_epoch
from mdcluster.failover.guests.domain import Domain, GuestError
from mdcluster.failover.guests.obstacles import PROGRAM_OBSTACLE
from mdcluster.failover.guests.processes import find_qemu
from mdcluster.failover.guests.safeguards import missing_safeguards
from mdcluster.failover.guests.virsh import QUERY_S, QUERY_TIMEOUT_MS, Virsh
from mdcluster.failover.host.commands import PATH, CommandOutcome
from mdcluster.failover.model.guests import Draft, PreparedGuests, is_guest_name
from mdcluster.failover.model.records import Blocker, Problem, Spec
from mdcluster.handlers.failover.bundle_exchange import CALL_S, Exchange
from mdcluster.host.programs import normal_priority_prefix, run_program
from mdcluster.runtime.calls import (
    GUESTS_ARRIVAL_CHECK,
    GUESTS_CHECK,
    GUESTS_DRAFT,
    GUESTS_PACK,
    GUESTS_PREPARE,
    GUESTS_SAFEGUARDS,
)
from mdcluster.runtime.remote import RemoteCalls
from mdcluster.scheduling.workers import Workers

STEP_S: Final = 60.0
_VIRSH_DEADLINE_MS: Final = 3 * QUERY_TIMEOUT_MS
# virsh looks a word up as a UUID first if it has 36 characters, wherever its separators are.
_UUID: Final = re.compile(r"(?=.{36}$)([- ]*[0-9a-f]{2}){16}", re.IGNORECASE)


class Inspector:
    def __init__(
        self,
        node: Node,
        calls: RemoteCalls,
        exchange: Exchange,
        settings: Callable[[], Settings],
        spec_of: Callable[[Services], Spec],
    ) -> None:
        self._node, self._calls, self._exchange = node, calls, exchange
        self._settings, self._spec_of = settings, spec_of
        self._workers = Workers()
        self._drafts: dict[str, Draft] = {}
        calls.serve(GUESTS_PREPARE, self._on_prepare)
        calls.serve(GUESTS_DRAFT, self._on_draft)
        calls.serve(GUESTS_PACK, self._on_pack)
        calls.serve(GUESTS_CHECK, self._on_check)
        calls.serve(GUESTS_SAFEGUARDS, self._on_safeguards)
        calls.serve(GUESTS_ARRIVAL_CHECK, self._on_arrival_check)

    # --- stored failovers -------------------------------------------------------------------------

    def subject(self) -> object:
        """Return a value that changes whenever the guests need to be checked again."""
        failovers = self._exchange.failovers()
        return [(x.definitions, x.guests, self._exchange.problems(x)) for x in failovers]

    async def start_problems(self) -> tuple[Unfitness, ...]:
        """Return, for each failover that this host could take over, the first problem that would
        keep a guest from starting here properly. Failovers without such a problem are left out."""
        failovers = [one for one in self._exchange.failovers() if not self._exchange.owns(one)]
        found = zip(
            failovers, await asyncio.gather(*map(self._group_problems, failovers)), strict=True
        )
        fatal = (
            (failover, [x.text for x in some if isinstance(x, Blocker)]) for failover, some in found
        )
        return tuple(
            Unfitness(failover.key, clipped(texts[0])) for failover, texts in fatal if texts
        )

    async def findings(self) -> list[Finding]:
        texts = [
            f"the failover of {self._spec_of(failover.config.services).name}: {text}"
            for failover in self._exchange.failovers()
            for text in _texts(await self._group_problems(failover))
        ]
        if self._exchange.failovers():
            with suppress(MdclusterError):  # The other checks report files that cannot be read.
                texts += await self._on_safeguards(self._node.env.me.node, None)
        return errors(Topic.HOST, *texts)

    async def _on_safeguards(self, _: NodeId, __: None) -> list[str]:
        check = partial(missing_safeguards, self._settings().failover.libvirt_root)
        try:
            return await self._workers.run("the guests' safeguards", QUERY_TIMEOUT_MS, check)
        except OSError as error:
            return [f"cannot read {error.filename}: {error.strerror}"]

    async def _group_problems(self, failover: Failover) -> list[Problem]:
        services, host = failover.config.services, self._host_of(failover)
        try:
            await self._exchange.find_set(failover)
            found = await self._problems(services, failover.definitions, host)
        except MdclusterError as error:
            found = [Blocker(str(error))]
        return [*map(Blocker, self._exchange.problems(failover)), *found]

    def _host_of(self, failover: Failover) -> str:
        return failover.ownership.owner.node if failover.ownership else failover.key

    # --- the checks ----------------------------------------------------------------------------

    async def _problems(self, services: Services, digest: str, host: str) -> list[Problem]:
        key, spec = services.volumes[0].array, self._spec_of(services)
        copies = self._exchange.copies(key)
        if not (domains := await self._domains(key, digest, services.guests)):
            return []
        files, is_host = copies.files, host == self._node.env.me.node

        def of_files() -> Iterator[Problem]:
            for domain in domains:
                yield from checks.file_problems(files, domain, spec)
                if is_host and find_qemu(files, domain.name):
                    live = files.live_domain(domain.name)
                    yield from checks.storage_problems(live or domain, spec)

        found = await copies.in_thread(lambda: [*of_files()])
        virsh = Virsh(partial(self._run, key), self._settings().failover.virsh_program or "")
        found += [Blocker(text) async for text in checks.libvirt_problems(virsh, domains)]
        wanted = await self._memory_with_neighbours(key, domains, host)
        if lack := await copies.in_thread(partial(memory.shortfall, files, wanted)):
            cure = "add memory, or make guests smaller"
            found.append(Blocker(f"the guests would not fit: {lack}; {cure}"))
        return found

    async def _domains(self, key: str, digest: str, guests: Iterable[str]) -> list[Domain]:
        copies = self._exchange.copies(key)
        bundles = await copies.bundles(digest)
        return await copies.in_thread(lambda: [bundles[x].domain for x in guests if x in bundles])

    async def _memory_with_neighbours(
        self, key: ArrayId, domains: list[Domain], host: str
    ) -> dict[str, int]:
        """Return the memory in KiB of each guest that this host would take over if `host` died.

        These are `domains`, which belong to the failover `key`, and the guests of the other
        failovers on `host`. Guests that are shut down are left out.
        """
        domains, off = [*domains], set[str]()
        for failover in self._exchange.failovers():
            off.update(guests_off(failover))
            if failover.key != key and self._host_of(failover) == host:
                guests = failover.config.services.guests
                domains += await self._domains(failover.key, failover.definitions, guests)
        return {one.name: one.memory_kib for one in domains if one.name not in off}

    async def _run(self, key: str, *argv: str) -> CommandOutcome:
        def call() -> CompletedProcess[str]:
            command = [*normal_priority_prefix(argv[0], PATH), *argv]
            return run_program(command, QUERY_S, env={"PATH": PATH})

        done = await self._workers.run(f"virsh for {key}", _VIRSH_DEADLINE_MS, call)
        return CommandOutcome(done.returncode, done.stderr if done.returncode else done.stdout)

    # --- a command -----------------------------------------------------------------------------

    async def _on_arrival_check(self, _: NodeId, key: str) -> str | None:
        """Return why the guests of the failover `key` could not migrate to this host, or None.

        Only two obstacles are checked: a lack of memory, and a `[failover] start_program`, which
        cannot run on two hosts at once.
        """
        if (failover := failover_of(self._node.stable_state.cluster, key)) is None:
            return None
        if self._settings().failover.start_program:
            return PROGRAM_OBSTACLE
        running = {*failover.config.services.guests} - {*guests_off(failover)}
        domains = await self._domains(failover.key, failover.definitions, running)
        copies, wanted = (
            self._exchange.copies(failover.key),
            {x.name: x.memory_kib for x in domains},
        )
        return await copies.in_thread(partial(memory.shortfall, copies.files, wanted))

    async def _on_prepare(self, caller: NodeId, draft: Draft) -> PreparedGuests:
        """Have each candidate check the guests in the settings that `--failover` is about to
        propose.

        If the draft names no set of definitions, the node on which the new guests are defined first
        packs their files into one. Return the set's digest, and each candidate's problems.
        """
        if caller != self._node.env.me.node:
            raise GuestError("only its own commands may ask for that")
        if not draft.definitions:
            with self._published(draft) as token:
                digest = await self._calls.call(draft.source, GUESTS_PACK, token, STEP_S)
            draft = draft._replace(definitions=digest)
        with self._published(draft) as token:
            answers = await asyncio.gather(*(self._ask(node, token) for node in draft.candidates))
        return PreparedGuests(draft.definitions, tuple(answers))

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
        if guest := next(filter(_UUID.fullmatch, draft.services.guests), ""):
            cure = "give the name from virsh list --all, or change that name with virsh domrename"
            raise GuestError(f"{guest} has the form of a UUID, which cannot name a guest; {cure}")
        return draft

    async def _on_pack(self, caller: NodeId, token: str) -> str:
        """Pack this host's files of the guests that `--failover` is about to propose into a set of
        bundles, and return the set's digest. `token` names the proposed settings on `caller`.

        A guest that already belongs to the failover may have run elsewhere since. So it keeps its
        bundle, unless its files here are current.
        """
        draft, stable_state = await self._draft(caller, token), self._node.stable_state
        key, guests = draft.services.volumes[0].array, draft.services.guests
        copies, state = self._exchange.copies(key), stable_state.array(key)
        failover = failover_of(stable_state.cluster, key)
        basis, kept = "", set[str]()
        if failover and failover.config.services.guests:
            await self._exchange.find_set(failover)
            basis = self._exchange.basis(failover)
            if not draft.force or await copies.bundles(basis):
                kept = {*failover.config.services.guests}
        # While no host runs the failover, the files that a command takes outdate its last owner's.
        is_stopped = failover is not None and failover.ownership is None
        epoch = stamp_epoch(state.last_join_epoch if state else 0, is_alone=is_stopped)
        return await copies.pack(guests, basis, epoch, {*guests} - kept, kept - {*guests})

    async def _on_check(self, caller: NodeId, token: str) -> list[str]:
        draft = await self._draft(caller, token)
        key = draft.services.volumes[0].array
        try:
            if draft.source != self._node.env.me.node:
                await self._exchange.fetch(key, draft.source, draft.definitions)
        except MdclusterError as error:
            if not await self._exchange.copies(key).bundles(draft.definitions):
                return [f"cannot fetch the guests' definitions: {error}"]
        return _texts(await self._problems(draft.services, draft.definitions, draft.source))


def _texts(problems: Iterable[Problem]) -> list[str]:
    return [*dict.fromkeys(one.text for one in problems)]
