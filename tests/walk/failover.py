"""An episode of both walks: an exclusive array has a failover, under random commands and faults.

Its service never runs on two nodes, and runs on one in the end. On the embedded driver the start
program itself sees a second service. Guests share no files, so there the walk samples them.
If the nodes have a mock of libvirt, the failover also has a guest, which `libvirt_guest.py` checks.
The service makes its moves cold. Afterwards, the guest gets a failover of its own, and migrates.
"""

import time
from contextlib import ExitStack
from pathlib import Path

from mdcluster.control.arrays import MemberStateName
from mdcluster.control.verbs import Verb
from tests.walk import faults, hidden_defects, services
from tests.walk.admin import DONE
from tests.walk.forecasts import Forecast
from tests.walk.libvirt_guest import LibvirtGuest
from tests.walk.report import Violation
from tests.walk.settle import has_leases

STEPS = (
    Verb.FAILOVER,
    Verb.FAILOVER_MOVE,
    Verb.FAILOVER_SUSPEND,
    Verb.FAILOVER_RESUME,
    Verb.FAILOVER_STOP,
    Verb.DRAIN,
    Verb.UNDRAIN,
    Verb.CLEAR_FAILURES,
)
NODE_VERBS = (Verb.DRAIN, Verb.UNDRAIN, Verb.CLEAR_FAILURES)
VERBS = {*STEPS, Verb.FAILOVER_REMOVE}
FAULTS = ("kill", "restart", "freeze", "terminate")
FAULT_S = 3.0
MIGRATIONS = 4
FORECAST_SHARE = 0.7
IN_SYNC = MemberStateName.IN_SYNC


class Episode:
    def __init__(self, walk, array, rng, until):
        """`walk` is a `Walk` or a `Rig`, and `until(what, attempt)` is its way to wait."""
        self._walk, self._nodes, self._admin = walk, walk.nodes, walk.admin
        self._array, self._rng, self._wait = array, rng, until
        self._guest = LibvirtGuest(self._nodes, array.name)
        self._can_change = self._is_live = False

    def run(self, use=lambda node: None):
        """Call `use` with each settled owner. The array is left without a failover or an owner."""
        rng, topology = self._rng, self._nodes.topology
        self._insist(Verb.FAILOVER)
        use(owner := self._until("one node serves", self._sole_owner))
        has_spare_vote = len(topology.voters) + topology.witness > 2
        if rng.random() < FORECAST_SHARE:
            self._kill_as_forecast(owner, has_spare_vote)
        elif has_spare_vote:
            rng.choice((self._nodes.kill, self._nodes.terminate))(owner)
            self._until("a survivor serves", lambda: self._sole_owner() not in ("", owner))
        self._end_faults()
        self._can_change = True
        for verb in rng.sample(STEPS, len(STEPS)):
            self._step(verb)
        for node in topology.voters:
            self._insist(Verb.UNDRAIN, node=node)
        self._insist(Verb.FAILOVER_RESUME)
        self._insist(Verb.FAILOVER_MOVE)
        use(self._until("in the end one node serves", self._sole_owner))
        self._until("the failover is removed", self._removed)
        self._require_none("the removal")
        if self._guest.arguments:
            with services.left_out(self._nodes):
                self._migrate(use)

    def _migrate(self, use):
        self._is_live = True
        self._insist(Verb.FAILOVER)
        for _ in range(MIGRATIONS):
            owner = self._until("one node runs the guest", self._sole_owner)
            others = [node for node in self._nodes.topology.voters if node != owner]
            boots, target = self._guest.boots(), self._rng.choice(others)
            self._step(Verb.FAILOVER_MOVE, node=target)
            use(owner := self._until("one node runs the guest", self._sole_owner))
            if (owner, self._guest.boots()) == (target, boots):
                self._walk.report.count("live migrations")
        self._until("the failover is removed", self._removed)
        self._require_none("the removal")

    def _draw_obstacles(self, standbys):
        """Return the standbys to drain, and a hidden defect for at most one."""
        rng, defects = self._rng, hidden_defects.possible(self._nodes)
        drained = [node for node in standbys if rng.random() < 0.3]
        is_defective = defects and rng.random() < 0.6
        return drained, {rng.choice(standbys): rng.choice(defects)} if is_defective else {}

    def _kill_as_forecast(self, owner, has_spare_vote):
        standbys = [node for node in self._nodes.topology.voters if node != owner]
        drained, defects = self._draw_obstacles(standbys)
        for node in drained:
            self._insist(Verb.DRAIN, node=node)
        able = set(standbys).difference(drained) if has_spare_vote else set()
        with ExitStack() as planted:
            for node, defect in defects.items():
                self._walk.report.log(f"{node} has a hidden defect: {defect.__name__}")
                images = self._until("the members are known", self._images)
                able -= planted.enter_context(defect(self._nodes, node, images))
            forecast = Forecast(self._walk, self._array, owner, self._until, able)
            if self._sole_owner() == owner:
                self._nodes.kill(owner)
                forecast.compare(self._serving)

    def _images(self):
        detail = self._admin.detail(self._array)
        members = [x for x in detail.members if x.state is IN_SYNC] if detail else []
        return all(x.path for x in members) and [Path(x.path) for x in members]

    def _step(self, verb, **given):
        rng, command = self._rng, self._send(verb, **given)
        if rng.random() < 0.3:
            command.join(10 ** rng.uniform(-2.7, -0.3))
            node = rng.choice([*self._serving(), rng.choice(self._nodes.awake_voters)])
            getattr(self._nodes, rng.choice(FAULTS))(node)
            end_s = time.monotonic() + rng.uniform(0, FAULT_S) * self._nodes.slowdown
            self._until("the fault has lasted", lambda: time.monotonic() > end_s)
            self._end_faults()
        self._finish(command)

    def _send(self, verb, **given):
        voters = self._rng.sample(self._nodes.topology.voters, 2)
        args = {} if verb in NODE_VERBS else {"array": self._array.name}
        if verb in (*NODE_VERBS, Verb.FAILOVER_MOVE):
            args["node"] = voters[0]
        if verb is Verb.FAILOVER:
            # Another unit changes the failover while it runs.
            extra = self._rng.choice(((), ("more",))) if self._can_change else ()
            units = () if self._is_live else ("walk", *extra)
            args |= {"units": units, "prefer": tuple(voters)} | self._guest.arguments
        if verb in (Verb.FAILOVER_MOVE, Verb.DRAIN) and self._guest.arguments:
            args["cold"] = not self._is_live
        return self._admin.change(self._rng.choice(self._nodes.listening), verb, args | given, 0)

    def _finish(self, command):
        """Wait for the command, check its result, and return whether it has succeeded."""
        self._until(f"{command.name} ends", lambda: not command.is_alive())
        if command.outcome != DONE:
            return False
        if command.verb is Verb.FAILOVER_STOP:
            self._require_none(command.name)
        if command.verb is Verb.DRAIN and command.args["node"] in self._serving():
            raise Violation(f"not done: the service is still there after {command.name}")
        return True

    def _insist(self, verb, **args):
        self._until(f"{verb} succeeds", lambda: self._finish(self._send(verb, **args)))

    def _removed(self):
        self._finish(self._send(Verb.FAILOVER_REMOVE))
        detail = self._admin.detail(self._array)
        return detail and not detail.failover

    def _end_faults(self):
        faults.revive(self._nodes, self._rng, everything=True)
        self._until("every node has a lease", lambda: has_leases(self._walk))

    def _until(self, what, attempt):
        def checked():
            self._serving()
            return attempt()

        return self._wait(what, checked)

    def _serving(self):
        """Return the nodes that serve. Services that two samples both find have run together."""
        lasting = dict(self._nodes.services().items() & self._nodes.services().items())
        if len(lasting) > 1 or "twice" in lasting:
            raise Violation(f"never two: the service of {self._array.name} runs twice: {lasting}")
        self._walk.report.count("checks of services")
        hosts = self._guest.hosts()
        if hosts:
            self._walk.report.count("checks of running guests")
        return [*dict.fromkeys((*lasting, *hosts))]

    def _sole_owner(self):
        detail = self._admin.detail(self._array)
        if not (detail and (info := detail.failover) and info.state == "running"):
            return ""
        if not self._guest.runs_on(info.owner):
            return ""
        return info.owner if self._serving() == [info.owner] == [*detail.running] else ""

    def _require_none(self, after):
        if serving := self._serving():
            raise Violation(f"not done: {serving} still serves after {after}")
