"""One walk on one cluster: epochs of random steps, each followed by `settle`."""

import random
import time
from contextlib import ExitStack

from mdcluster.control.arrays import ArrayDetail
from mdcluster.control.verbs import HistoryArgs, NoArgs, Verb
from mdcluster.core.model.reasons import Code
from tests.timings import TIMEOUT_S
from tests.walk import disasters, faults, requested_work, services
from tests.walk.admin import DONE, Admin
from tests.walk.arrays import Array
from tests.walk.checks import check_anytime
from tests.walk.clients import Clients
from tests.walk.guests.nodes import GuestNodes
from tests.walk.moves import DESTRUCTIVE, HANDOVERS, ArrayView, moves, restore_move
from tests.walk.nodes import SETTINGS, TOPOLOGIES, Nodes
from tests.walk.settle import has_leases, settle, until

COMMAND_S = 2.0
"""How long the walk waits for a command before it lets the command continue in the background."""
VERBS_NEEDING_CLOSED_ARRAY = (
    Verb.STOP,
    Verb.DEACTIVATE,
    Verb.EXCLUSIVE,
    Verb.READONLY,
    Verb.RELEASE,
)
OPTIONAL = (Verb.PAUSE, Verb.READONLY, Verb.ACTION, Verb.EXCLUSIVE, Verb.SHARED, Verb.REJOIN)
FULL_COPIES = (Verb.ADD, Verb.ATTACH, Verb.GROW, Verb.CREATE, Verb.RELEASE)


class Walk(ExitStack):
    def __init__(self, base, topology, seed, report, kernel):
        super().__init__()
        self.report, self._seed = report, seed
        settings = SETTINGS + services.install(base)
        if kernel:
            nodes = GuestNodes(base, topology, report, kernel, settings)
        else:
            nodes = Nodes(base, topology, report, settings)
            nodes.use_libvirt()
        self.nodes = self.enter_context(nodes)
        self.admin = Admin(self.nodes, report)
        rng = self._rng("arrays")
        self.arrays = [
            Array(self.nodes, "triple", 1, 3, rng),
            Array(self.nodes, "mirror", 1, 2, rng),
            Array(self.nodes, "stripe", 10, rng.choice((3, 4)), rng),
        ]
        for array in self.arrays:
            self.callback(array.close)
        self.clients = self.enter_context(Clients(self.nodes, self.arrays, report, seed))
        self.writer = ""
        self.faults = []
        self._epochs = 0
        self._admission = None

    def _rng(self, *place):
        """Return a generator per step, so that timing in one step does not shift later choices."""
        return random.Random(f"{self._seed} {place}")

    def begin(self):
        for name in self.nodes.daemons:
            self.nodes.start(name)
        until(self, "the first election", lambda: has_leases(self))
        if self.nodes.topology.witness:
            until(self, "the witness votes", self._witness_votes)
        for array in self.arrays:
            until(self, f"{array.name} is created", lambda array=array: self._created(array))

    def _witness_votes(self):
        status = self.admin.status("a")
        return status and status.witness and status.witness.votes

    def _created(self, array):
        args = array.create_args(array.images[: array.disks])
        return self.admin.detail(array) or self.admin.change("a", Verb.CREATE, args).outcome == DONE

    def check_running(self):
        self.nodes.check_alive()
        self.report.raise_violations()
        if self._admission and self._admission.outcome == DONE:
            self.nodes.reinstalled, self._admission = "", None

    def epoch(self, enough):
        """Take 40 to 89 random steps, or fewer once `enough()` is true, and then settle."""
        self._epochs += 1
        rng = self._rng(self._epochs)
        # Make some verbs rare, so that the others can build up states that these verbs would undo.
        rare = rng.sample(OPTIONAL, 2) + list(FULL_COPIES) * (rng.random() < 0.5)
        if self._epochs > 1 and (rng.random() < 0.1 or not self.report.counts["admit done"]):
            faults.reinstall(self, rng)
        for number in range(rng.randrange(40, 90)):
            if enough():
                break
            self._step(self._rng(self._epochs, number), rare)
            self.report.count("steps")
            self.check_running()
        settle(self, rng)
        if rng.random() < 0.15 or not self.report.counts["shutdown done"]:
            disasters.shutdown(self, rng)
            settle(self, rng)
        rename_rng = self._rng(self._epochs, "rename")
        if rename_rng.random() < 0.15 or not self.report.counts["rename done"]:
            disasters.rename(self, rename_rng)
            settle(self, rename_rng)
        scrub_rng = self._rng(self._epochs, "scrub")
        is_due = scrub_rng.random() < 0.5 or not self.report.counts["interrupted scrubs"]
        if is_due and not enough():
            requested_work.interrupt_a_scrub(self, scrub_rng)
        is_due = rng.random() < 0.25 or not self.report.counts["failover done"]
        if is_due and self._epochs > 1 and not enough():
            disasters.fail_over(self, rng)
            settle(self, rng)
        if self.nodes.topology == TOPOLOGIES["pair"]:
            self._disasters(self._rng(self._epochs, "disasters"))
        self.check_running()

    def _disasters(self, rng):
        """Stage each disaster at the first opportunity, and at random after that."""
        for disaster, count in (
            (disasters.fork_and_resolve, f"{Verb.RESOLVE_FORK} done"),
            (disasters.forced_start, "forced starts"),
        ):
            if rng.random() < 0.3 or not self.report.counts[count]:
                disaster(self, rng)
                settle(self, rng)

    def _step(self, rng, rare):
        array = rng.choice(self.arrays)
        array.hot = rng.sample(array.cells, 4)
        with_fault, pause_s = rng.random() < 0.15, rng.choice((0.05, 0.2, 0.5))
        faults.revive(self.nodes, rng)
        if move := self._choose(array, rng, rare):
            self._inspect(array, move, rng)
            self._run_move(array, move, rng, with_fault and self.may_inject_fault(rng))
        time.sleep(pause_s)
        check_anytime(self, array)

    def may_inject_fault(self, rng):
        """Return whether to inject a fault. Overlapping faults are rare, to keep a quorum."""
        status = self.admin.status(self.nodes.awake_voters[0])
        self.writer = status.writer if status else ""
        whole = len(self.nodes.listening) == len(self.nodes.daemons)
        return self.writer in self.nodes.awake and (whole or rng.random() < 0.2)

    def _choose(self, array, rng, rare):
        if array.last_destructive and array.last_destructive.is_alive():
            return None
        undisturbed = not self.admin.pending
        newest = self.admin.lookup(array)
        if newest == Code.NOT_FOUND and array.last_handover:
            return restore_move(array, rng.choice(self.nodes.listening))
        detail = newest if isinstance(newest, ArrayDetail) else self.admin.detail(array, False)
        if detail is None:
            time.sleep(0.5)
            return None
        offered = moves(ArrayView(self.nodes, array, detail, rng))
        (move,) = rng.choices(offered, [self._weight(move, rare) for move in offered])
        if move.verb in DESTRUCTIVE and not (undisturbed and detail is newest):
            return None
        if array.unavailable_image and rng.random() < 0.4:
            faults.end_outage(array, self.report)
        elif not array.unavailable_image and rng.random() < 0.07 and self._may_lose_disk(move):
            faults.begin_outage(self.nodes, array, detail, rng, self.report)
        return move

    def _may_lose_disk(self, move):
        return move.verb not in HANDOVERS and not move.args.get("force")

    def _weight(self, move, rare):
        if not self.report.counts[f"{move.verb} done"]:
            return move.weight * 3
        return move.weight * (0.03 if move.verb in rare else 1)

    def _inspect(self, array, move, rng):
        """Send read-only requests, which must not crash in any state of the cluster."""
        node = rng.choice(self.nodes.listening)
        if rng.random() < 0.15:
            self.admin.dry_run(*move[1:])
        verb = rng.choice((Verb.MDSTAT, Verb.ARRAYS, Verb.STATUS, Verb.HISTORY, Verb.MEMBER_IO))
        self.admin.query(node, verb, HistoryArgs() if verb is Verb.HISTORY else NoArgs())
        if rng.random() < 0.04:
            image = rng.choice(array.images)
            lines = (f"-D {array.name}", "--mdstat", "--why", "--cluster --test", "-Ds --json")
            line = rng.choice((*lines, "--doctor", "--what-if", f"-X {image}", f"-E {image}"))
            self.admin.mdcadm(node, *line.split())

    def _run_move(self, array, move, rng, with_fault):
        if move.verb in VERBS_NEEDING_CLOSED_ARRAY and rng.random() < 0.9:
            array.quiet = True
            time.sleep(0.15)
        if with_fault or move.verb is Verb.SPLIT:
            self.clients.burst(array, 0.5)
        # Inject the fault 2 to 250 ms into the command, so that faults hit each of its phases.
        wait_s = 10 ** rng.uniform(-2.7, -0.6) if with_fault else COMMAND_S
        command = self.issue(*move[1:], array=array, wait_s=wait_s)
        if with_fault:
            if command.is_alive():
                self.report.count("faults during a command")
            faults.inject_node_fault(self, rng)
        array.quiet = False

    def issue(self, node, verb, args, array=None, wait_s=TIMEOUT_S):
        """Send a command, and record the facts about it that later checks and moves need."""
        if verb is Verb.SPLIT:
            array.splits[args["name"]] = time.monotonic()
        if args.get("migrate"):
            array.migrating = True
        if verb is Verb.CONTINUE_WITHOUT:  # The peer must stay down until the command is answered.
            wait_s = TIMEOUT_S
        command = self.admin.change(node, verb, args, wait_s)
        if verb in DESTRUCTIVE:
            array.last_destructive = command
        if verb in HANDOVERS:
            array.last_handover = command
        if verb is Verb.ADMIT:
            self._admission = command
        return command
