"""Simulated witnesses, and the marks that --continue-without leaves on the members."""

from collections import Counter
from dataclasses import replace

from mdcluster.core.events import PeerWaived, WitnessAccessed, WitnessConfigured
from mdcluster.core.model.cluster import Witness
from mdcluster.core.rules.cluster.witness_votes import next_step
from mdcluster.core.ties.waiver import sole_peer


class WitnessStorage:
    """One witness's storage. Other events can occur between an access's write, reads and reply."""

    def __init__(self, world, name):
        self.world = world
        self.id = name
        self.records = {}
        self.snapshots = {}
        self.clear_faults()

    def clear_faults(self):
        self.unreachable_from = set()
        self.read_only_for = set()
        self.hangs_until_us = Counter()
        self.slow_us = 0
        self.torn_probability = 0.0

    def _after_latency(self, host, call, *args):
        hang_us = max(self.hangs_until_us[host.index] - self.world.now_us, 0)
        host.later(hang_us + self.world.rng.randrange(50, 1000 + self.slow_us), call, *args)

    def _fails(self, host, effect):
        torn = self.torn_probability and self.world.rng.random() < self.torn_probability
        if not torn and host.index not in self.unreachable_from:
            return False
        self.world.event_counts["witness accesses torn" if torn else "witness accesses lost"] += 1
        host.step_core(WitnessAccessed(effect.witness, "torn" if torn else "unreachable"))
        return True

    def access(self, host, effect):
        self._after_latency(host, self._write, host, effect)

    def _write(self, host, effect):
        if self._fails(host, effect):
            return
        if effect.record and host.index in self.read_only_for:
            host.step_core(WitnessAccessed(effect.witness, "read-only"))
            return
        if record := effect.record:
            self.world.event_counts["witness writes"] += 1
            term = max(record.term, self.records.get(host.node, record).term)
            self.records[host.node] = replace(record, term=term)
        if effect.snapshot:
            self.snapshots[host.node] = effect.snapshot
            for entry in effect.snapshot.entries:
                self.world.check.witness_stores(self.id, entry)
        self._after_latency(host, self._read, host, effect, [], [])

    def _read(self, host, effect, records, snapshots):
        if self._fails(host, effect):
            return
        for node in list(self.records)[len(records) :]:
            records.append(self.records[node])
            snapshots += [self.snapshots[node]] if effect.fetch and node in self.snapshots else []
            if self.world.rng.random() < 0.3:
                self._after_latency(host, self._read, host, effect, records, snapshots)
                return
        newest = max(snapshots, key=lambda snapshot: snapshot.term, default=None)
        self._after_latency(
            host, host.step_core, WitnessAccessed(self.id, "", tuple(records), newest)
        )


class Witnesses:
    """All witnesses of a run, and the witness that each host is configured to use."""

    def __init__(self, world):
        self.world = world
        self.storages = {}
        self.clones = {}  # by host index: a clone of the witness that the host uses by mistake
        self.settings = {}
        self.wanted = None
        self.survivor_terms = {}  # by node: its term at its last --continue-without, plus one
        self._waived = {}  # by daemon: the peer that it continues without, until the peer connects
        self._stored_alone = set()

    def new(self, last_man_standing=False, kind="disk"):
        name = f"witness-{len(self.storages)}"
        self.storages[name] = WitnessStorage(self.world, name)
        return Witness(name, kind, 0, last_man_standing)

    def configure(self, witness, hosts=None):
        self.wanted = witness
        for host in self.world.hosts if hosts is None else hosts:
            self.settings[host.index] = witness
            self.send_settings(host)

    def send_settings(self, host):
        if host.index in self.settings:
            host.deliver(WitnessConfigured(self.settings[host.index]))

    def access(self, host, effect):
        self.clones.get(host.index, self.storages[effect.witness]).access(host, effect)

    def heal(self):
        self.clones = {}
        for storage in self.storages.values():
            storage.clear_faults()
        if self.settings:
            self.configure(self.wanted)

    def unsettled_reasons(self):
        cluster = self.world.check.newest_cluster()
        settled = cluster is None or next_step(cluster, self.wanted) == cluster.witness
        return [] if settled else [f"the witness is {cluster.witness}, not {self.wanted}"]

    # --- --continue-without, for two nodes that have no witness ---------------------------

    def continue_without(self, host):
        """Run --continue-without on `host`, but only if its peer is really dead."""
        if not host.up or host.frozen or host.core.known_writer() is not None:
            return
        stable_state = host.core.stable_state
        peer = sole_peer(stable_state.cluster, host.node)
        if peer is None or any(h.node == peer and h.md_up for h in self.world.hosts):
            return
        if peer in host.core.connections.up or self.is_outdated(host, peer):
            self.world.event_counts["waivers refused"] += 1
            return
        self.survivor_terms[host.node] = stable_state.term + 1
        self.world.event_counts["waivers"] += 1
        self._waived[host.process] = peer
        host.deliver(PeerWaived(peer, stable_state.term))

    def connected(self, host, node):
        if self._waived.get(host.process) == node:
            del self._waived[host.process]

    def persisted(self, host, entry):
        if host.process in self._waived:
            self._stored_alone.add((entry.key, entry.version))

    def is_outdated(self, host, peer):
        """Whether the members show that `host` has missed commits (see `members/survivor.py`)."""
        stable_state = host.core.stable_state
        if any(
            e.version.term < self.survivor_terms.get(peer, 0) for e in stable_state.entries.values()
        ):
            return True
        found = (d.superblock for d in self.world.disks.values() if d.superblock and not d.plain)
        return any(entry.version > stable_state.version(entry.key) for entry in found)

    def stored_by_survivor(self, entry):
        """Whether a node stored the entry under --continue-without, when one copy is a quorum."""
        return (entry.key, entry.version) in self._stored_alone
