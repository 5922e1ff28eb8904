"""Revocation of a node's key, in an order that keeps the trusted nodes running.

The revoked node sees only a lost link and assumes that this node has failed. If it is or can become
the writer, it will fence this node. So the writer role moves to a trusted node first, then the core
removes the revoked node's vote (`core/quorum/revocation.py`), and last the link is cut. Without the
link, that commit would depend on the witness, and a stall there would elect the revoked node.
"""

import asyncio
import json
import logging
from collections.abc import Callable, Collection, Container, Iterable
from contextlib import suppress
from pathlib import Path

from mdcluster.config.clusterips import ClusterFile, load_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.core.events import ChangeRequested, Event, KeysRevoked
from mdcluster.core.model.changes import TransferWriter
from mdcluster.core.model.ids import CLUSTER_KEY, Incarnation, NodeId
from mdcluster.core.model.reasons import Refusal
from mdcluster.core.quorum.revocation import have_quorum, revoked_voters_if_quorum
from mdcluster.core.rules.cluster.witness_votes import next_step
from mdcluster.core.view import NodeView
from mdcluster.daemon.peers import Peers
from mdcluster.errors import MdclusterError
from mdcluster.host.files import Sync, read_bounded, replace_file
from mdcluster.md.driver import Driver
from mdcluster.status.views import node_names

log = logging.getLogger(__name__)

TRANSFER_TIMEOUT_S = 10.0
"""The time limit for moving the writer role. It allows for an election if the writer just died."""
VOTE_REMOVAL_TIMEOUT_S = 5.0
POLL_S = 0.1
REVOKED_NAMES_FILE = "revoked.json"
"""The file of revoked nodes' names, which the fence agent needs after the journal drops them."""
NAMES_FILE_MAX_BYTES = 1 << 16


class Revocations:
    def __init__(
        self, state_dir: Path, view: Callable[[], NodeView], feed_event: Callable[[Event], None]
    ) -> None:
        self._path = state_dir / REVOKED_NAMES_FILE
        self._view, self._feed_event = view, feed_event
        self._revoked_names: frozenset[str] = frozenset()
        self._names = _load_names(self._path)

    def unfenced_names(self, running_nodes: Iterable[Incarnation]) -> dict[NodeId, str]:
        """Return the names of the revoked nodes that still run an array and must be fenced."""
        return {x.node: self._names[x.node] for x in running_nodes if x.node in self._names}

    def revoke(self, names: set[str]) -> None:
        """Record that these peers were cut off. Each counts as revoked until it connects again."""
        if names <= self._revoked_names:
            return
        self._revoked_names |= names
        self._store_names(self._revoked_names)
        self._feed_event(KeysRevoked(self._revoked_names))

    def _store_names(self, names: Container[str]) -> None:
        nodes = {node: name for node, name in node_names(self._view()).items() if name in names}
        if nodes != self._names:
            self._names = nodes
            _save_names(self._path, nodes)

    def on_connected(self, name: str) -> None:
        if name in self._revoked_names:
            self._revoked_names -= {name}
            self._feed_event(KeysRevoked(self._revoked_names))

    def warnings(self) -> list[str]:
        if self._view().role == "writer":
            return []  # No warning is needed: the writer itself removes revoked nodes' votes.
        return self._remaining_vote_warnings()

    def _remaining_vote_warnings(self) -> list[str]:
        return [
            f"the key of {voter.name} is revoked, but it still has a vote: with the witness it can "
            f"be the writer and fence this node; power {voter.name} off, or withdraw its access to "
            "the witness"
            for voter in revoked_voters_if_quorum(self._view().cluster, self._revoked_names)
        ]

    def _could_be_elected(self, names: set[str]) -> bool:
        """Return whether `names` includes a voter that could be elected without this node."""
        view = self._view()
        others = {v.name for v in view.cluster.voters if v.node not in (None, view.me.node)}
        return bool(others & names) and have_quorum(view.cluster, others)

    async def wait_until_safe_to_revoke(self, names: Callable[[], set[str]]) -> None:
        """Wait until the named peers can be cut off safely. Raise ConfigError on a timeout."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + TRANSFER_TIMEOUT_S
        while self._could_be_elected(revoked := names()):
            view = self._view()
            if (refusal := _why_unsafe_to_revoke(view, revoked)) is None:
                await self._remove_votes(revoked)
                return
            if loop.time() > deadline_s:
                raise ConfigError(refusal)
            if _writer_name(view) in revoked and view.cluster.voter(view.me.node):
                # The proposal ID is constant within a term, so repeats count as retries.
                proposal = f"revoke/{view.me.boot_id}/{view.term}"
                self._feed_event(ChangeRequested(proposal, TransferWriter(view.me.node)))
            await asyncio.sleep(POLL_S)

    async def _remove_votes(self, names: set[str]) -> None:
        """On the writer, remove the votes with which connected peers could win the witness."""
        view = self._view()
        linked = {name for node, name in view.names if node in view.up} & names
        if view.role != "writer" or not (linked and revoked_voters_if_quorum(view.cluster, names)):
            return
        # The journal drops a name with its vote, and this daemon may die right after that commit.
        self._store_names(self._revoked_names | names)
        self._feed_event(KeysRevoked(self._revoked_names | names))
        try:
            await self._wait_for_vote_removal(names)
        finally:
            # The caller cuts the peers off before this runs. If it fails to, they vote again.
            loop = asyncio.get_running_loop()
            loop.call_soon(lambda: self._feed_event(KeysRevoked(self._revoked_names)))
        if not _are_votes_removed(self._view(), names):
            step = "check the witness with mdcadm --cluster"
            raise ConfigError(_refusal(", ".join(sorted(linked)), "it still has a vote", step))

    async def revoke_before_stop(self, clusterips: Path, peers: Peers, driver: Driver) -> None:
        """Revoke now the peers whose keys this node will reject after a restart. If one is the
        writer, the role must move first, since the restarted daemon could not reach that peer."""
        names = await _rejected_by_next_daemon(clusterips, peers, driver)
        if self._could_be_elected(names):
            log.warning("revoking the key of %s before the stop", ", ".join(sorted(names)))
            try:
                await self.wait_until_safe_to_revoke(lambda: names)
            except ConfigError as error:
                log.error("stopping without that: %s", error)
                return
            peers.revoke(names)
            self.revoke(names)
        await self._wait_for_vote_removal(self._revoked_names)
        for warning in self._remaining_vote_warnings():
            log.error("%s", warning)

    async def _wait_for_vote_removal(self, names: Collection[str]) -> None:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + VOTE_REMOVAL_TIMEOUT_S
        while loop.time() < deadline_s:
            view = self._view()
            witness = view.cluster.witness
            if view.role != "writer" or witness is None or not names:
                return
            # A voter's removal also changes the witness's vote count, in a later step. Await both.
            adjusted = next_step(view.cluster, witness) == witness
            if adjusted and _are_votes_removed(view, names):
                return
            await asyncio.sleep(POLL_S)


def revoked_names_in(file: ClusterFile) -> set[str]:
    return {line.name for line in file.nodes if line.revoked}


def rekeyed_nodes(old: ClusterFile, new: ClusterFile) -> set[str]:
    """Return the nodes that keep none of their old keys in `new`."""
    before = {line.name: set(line.keys) for line in old.nodes if line.keys}
    return {x.name for x in new.nodes if x.name in before and before[x.name].isdisjoint(x.keys)}


async def _rejected_by_next_daemon(clusterips: Path, peers: Peers, driver: Driver) -> set[str]:
    """Return the peers to revoke before this daemon stops: those marked `key=revoked`. If arrays
    stay running, this node could be fenced while down, so add peers with a changed key or deleted
    line. Without running arrays, such edits may be part of a planned restart of all daemons."""
    try:
        file = load_cluster_file(clusterips)
    except ConfigError:
        return set()
    refused = peers.names_rejected_by(file) if file.uses_keys else set()
    if refused - revoked_names_in(file) and await _leaves_arrays_running(driver):
        return refused
    return refused & revoked_names_in(file)


async def _leaves_arrays_running(driver: Driver) -> bool:
    for array in driver.arrays() if driver.outlives_daemon else ():
        with suppress(MdclusterError):  # The array has just stopped, or md is slow to answer.
            if await driver.why_in_use(array):
                return True
    return False


def _are_votes_removed(view: NodeView, names: Collection[str]) -> bool:
    """Return whether the stored voter set is committed, and cannot elect the named nodes."""
    stored = ((entry.key, entry.version) for entry in view.entries if entry.key == CLUSTER_KEY)
    is_committed = all(one in view.applied for one in stored)
    return is_committed and not revoked_voters_if_quorum(view.cluster, names)


def _writer_name(view: NodeView) -> str:
    return node_names(view).get(view.writer, "") if view.writer else ""


def _why_unsafe_to_revoke(view: NodeView, revoked: set[str]) -> Refusal | None:
    """Return why cutting off the `revoked` nodes now could get this node fenced, if it could."""
    linked = {name for node, name in view.names if node in view.up}
    if not linked & revoked:
        return None
    who, writer = ", ".join(sorted(linked & revoked)), _writer_name(view)
    if writer in revoked:
        cause = f"{writer} is the writer and has not given up the role"
        step = "run mdcadm --transfer with the name of a trusted node"
    elif not writer or (view.role == "writer" and not view.ready):
        cause, step = "there is no writer", "wait until mdcadm --cluster shows a trusted writer"
    elif revoked_voters_if_quorum(view.cluster, revoked) and not view.witness_usable:
        cause, step = "this node cannot use the witness", "repair its access to the witness"
    else:
        return None
    return _refusal(who, cause, step)


def _refusal(who: str, cause: str, step: str) -> Refusal:
    return Refusal(
        ConfigError.default_code,
        f"revoking the key of {who} now could get this node fenced: {cause}; {step}, or power "
        f"{who} off, and reload again (docs/reference/SECURITY.md)",
    )


def _load_names(path: Path) -> dict[NodeId, str]:
    try:
        names = json.loads(read_bounded(path, NAMES_FILE_MAX_BYTES))
        if not isinstance(names, dict) or not all(isinstance(x, str) for x in names.values()):
            raise ValueError("expected a JSON object of node names")
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError) as error:
        log.warning("ignoring %s: %s; a revoked node may be known by its UUID only", path, error)
        return {}
    return {NodeId(node): name for node, name in names.items()}


def _save_names(path: Path, names: dict[NodeId, str]) -> None:
    try:
        replace_file(path, (json.dumps(names, indent=1, sort_keys=True) + "\n").encode(), Sync.ALL)
    except OSError as error:
        log.warning("cannot write %s: %s; fence the revoked node before a restart", path, error)
