"""Scenario commands for a witness that works or is unreachable. The simulator has other faults."""

from dataclasses import replace

from mdcluster.core.events import (
    CarrierChanged,
    KeysRevoked,
    SelfChecked,
    WitnessAccessed,
    WitnessConfigured,
)
from mdcluster.core.model.checks import Checks
from mdcluster.core.model.cluster import Witness


class WitnessStorage:
    def __init__(self):
        self.records, self.snapshots = {}, {}
        self.unreachable_from = self.read_only_for = ()

    def access(self, name, effect):
        if name in self.unreachable_from:
            return WitnessAccessed(effect.witness, "no answer", (), None)
        if effect.record and name in self.read_only_for:
            return WitnessAccessed(effect.witness, "read-only", (), None)
        if record := effect.record:
            term = max(record.term, self.records.get(record.node, record).term)
            self.records[record.node] = replace(record, term=term)
        if effect.snapshot:
            self.snapshots[effect.snapshot.term] = effect.snapshot
        newest = self.snapshots[max(self.snapshots)] if effect.fetch and self.snapshots else None
        return WitnessAccessed(effect.witness, "", tuple(self.records.values()), newest)


class WitnessCommands:
    def do_witness(self, kind, option=""):
        """`witness disk|etcd [last-man-standing]` silently starts all voters with a witness, and
        makes the first the writer."""
        before, first = len(self.out), next(iter(self.hosts))
        self.world.witness = WitnessStorage()
        voters = [x.name for x in self.hosts[first].node_specs if not x.spectator]
        self.do_start(*voters)
        for host in map(self.hosts.get, voters):
            host.event(WitnessConfigured(Witness("w", kind, 0, option == "last-man-standing")))
        self.do_advance("9000")
        self.do_propose(first, "first-writer", "hand-over", first)
        self.do_advance("1000")
        self.do_expect("writer", first)
        del self.out[before:]

    def do_witness_fails(self, *names):
        """`witness-fails a b`: only these nodes cannot reach the witness."""
        self.world.witness.unreachable_from = names

    def do_witness_read_only(self, *names):
        """`witness-read-only a b`: only these nodes cannot write to the witness."""
        self.world.witness.read_only_for = names

    def do_checks(self, name, *findings):
        """`checks b [no-journal] [no-driver] [failing=r0] [unfenceable=a] [cramped=r0]`"""
        named = dict(one.split("=") for one in findings if "=" in one)
        lists = (tuple(named.get(x, "").split()) for x in ("failing", "unfenceable", "cramped"))
        can_store, can_start = (x not in findings for x in ("no-journal", "no-driver"))
        self._live(name).event(SelfChecked(Checks(can_store, can_start, *lists)))

    def do_carrier(self, state, *names):
        """`carrier off a b` tells these daemons about their links. It cuts no connection."""
        for name in names:
            self._live(name).event(CarrierChanged(state == "on"))

    def do_revoke(self, at, name):
        """`revoke a b` tells the daemon of a that the key of b is revoked."""
        self._live(at).event(KeysRevoked(frozenset({name})))

    def is_witness_usable(self, name):
        """`witness-usable b` is true if b knows of no reason why it could not use the witness."""
        return not self._live(name).core.witness.problem

    def is_bid(self, name):
        """`bid b` is true if b's record on the witness has a bid."""
        record = self.world.witness.records.get(name)
        return record is not None and record.bid is not None
