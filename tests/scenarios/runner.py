"""The scenario runner, which executes a script's commands in order against a fresh `World`.

README.md lists the commands. The command `some-name` is the method `do_some_name`. The conditions
of `expect` and `until` are the methods `is_...`.
"""

import inspect
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from mdcluster.core.events import (
    ChangeRequested,
    ClusteripsChanged,
    DryRunRequested,
    NodeSpec,
    RestartRequested,
    ShutdownRequested,
)
from mdcluster.core.local.suspensions import ALL_SECTORS
from mdcluster.core.model import changes as m
from mdcluster.core.model.array import ArrayState, SyncLimits
from mdcluster.core.model.ids import ZERO_VERSION, ArrayId, DeviceId, NodeId
from mdcluster.core.rules.geometry import needs_sync
from tests.scenarios import formatting
from tests.scenarios.changes import CREATE_OPTIONS, Changes
from tests.scenarios.failover import FailoverCommands
from tests.scenarios.fault_commands import FaultCommands
from tests.scenarios.formatting import SECTORS_PER_MIB
from tests.scenarios.hosts import Host
from tests.scenarios.script import Block, Command, ScenarioError, parse, render
from tests.scenarios.sites import SiteCommands
from tests.scenarios.witness import WitnessCommands
from tests.scenarios.world import LOG_MAX, World

UNTIL_MS = 20_000
WINDOW_SECTORS = 16 * SECTORS_PER_MIB
ALWAYS_WATCHED = frozenset(
    {"OpenWriteGate", "CloseWriteGate", "ClientReply", "Fence", "Reset", "ShutdownComplete"}
)


def scenario_path(name: str) -> Path:
    """Return the script with this name, whichever topic's folder it is in."""
    (path,) = Path(__file__).parent.glob(f"*/{name}.txt")
    return path


class Runner(FaultCommands, Changes, SiteCommands, FailoverCommands, WitnessCommands):
    """The state of one run of a scenario. `out` collects the output of the current block."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.world = World(self._note)
        self.hosts: dict[str, Host] = {}
        self.watched = set(ALWAYS_WATCHED)
        self.watched_nodes: set[str] = set()
        self.log: list[str] = []
        self.out: list[str] = []
        self.block_from = 0
        self._replies: list[str] = []
        self._searched: dict[str, int] = {}  # by text: the line of the log at which `saw` goes on
        self.line = 0
        self.proposals: dict[str, m.Change] = {}

    # --- running a script ----------------------------------------------------------------

    def run(self) -> str:
        """Run the script, and return its text with the actual output in place of the expected."""
        blocks = parse(self.path)
        return render(blocks, [self._run_block(block) for block in blocks])

    def prints_expected(self) -> bool:
        """Run the script up to the first block whose output differs."""
        return all(self._run_block(block) == block.expected for block in parse(self.path))

    def _run_block(self, block: Block) -> list[str]:
        self.out = []
        self.block_from, self._searched = len(self.log), {}
        for command in block.commands:
            self.line = command.line
            self._run_command(command)
        return _merged(self.out)

    def _run_command(self, command: Command) -> None:
        name, *arguments = command.words
        try:
            self._call("do_", name, arguments)
        except (AssertionError, KeyError) as error:
            where = f"{self.path.name}:{command.line}: {' '.join(command.words)}"
            raise ScenarioError(f"{where}\n  {error}") from error

    def _call(self, prefix: str, name: str, arguments: list[str]) -> Any:
        return self._bound(prefix, name, arguments)()

    def _bound(self, prefix: str, name: str, arguments: list[str]) -> Callable[[], Any]:
        method = getattr(self, prefix + name.replace("-", "_"), None)
        if method is None:
            raise ScenarioError(f"unknown command or condition {name!r}")
        try:
            inspect.signature(method).bind(*arguments)
        except TypeError as error:
            raise ScenarioError(f"{name}: {error}") from None
        return partial(method, *arguments)

    def _note(self, text: str) -> None:
        if len(self.log) >= LOG_MAX:
            raise ScenarioError(f"more than {LOG_MAX} effects")
        self.log.append(text)
        who, _, what = text.partition(": ")
        kind = what.partition(" ")[0]
        if kind == "ClientReply":
            self._replies.append(what)
        if kind in self.watched and (
            not self.watched_nodes or who.split(" ")[0] in self.watched_nodes
        ):
            self.out.append(text)

    def _print(self, text: str) -> None:
        self.out.append(text)

    # --- starting and stopping hosts -----------------------------------------------------

    def do_nodes(self, *names: str) -> None:
        """`nodes a b c [s=spectator] [local-fault=leave] [serial-holds=yes] [md=kernel]` defines
        the hosts without starting them. With `md=kernel`, arrays outlive their daemons."""
        policy, serial_suspend, arrays_outlive_daemon = "fail", False, False
        lines: list[NodeSpec] = []
        for word in names:
            name, _, option = word.partition("=")
            if name == "local-fault":
                policy = option
            elif name == "serial-holds":
                serial_suspend = option == "yes"
            elif name == "md":
                arrays_outlive_daemon = option == "kernel"
            else:
                # The first node has the highest priority, so that a script knows who is elected.
                lines.append(NodeSpec(name, option == "spectator", 100 if lines else 200))
        for index, line in enumerate(lines):
            host = Host(self.world, line.name, tuple(lines), policy, index + 1)
            host.limits = SyncLimits(window_start_sectors=WINDOW_SECTORS)
            host.serial_suspend = serial_suspend
            host.arrays_outlive_daemon = arrays_outlive_daemon
            self.hosts[line.name] = self.world.hosts[line.name] = host

    def do_start(self, *names: str) -> None:
        """`start a b` starts these daemons."""
        for name in names:
            self._dead(name).start()

    def do_cluster(self, *names: str) -> None:
        """`cluster a b c` starts these nodes and elects the first, without printing anything."""
        before = len(self.out)
        self.do_nodes(*names)
        self.do_start(*self.hosts)
        self.do_advance("3000")
        del self.out[before:]
        self.do_expect("writer", next(iter(self.hosts)))

    def do_array(self, array: str, *devices: str) -> None:
        """`array r0 d1 d2 [clean] [small]` silently creates an array on new disks."""
        before = len(self.out)
        first = next(iter(self.hosts))
        self.do_disks(*(d for d in devices if d not in CREATE_OPTIONS))
        self.do_propose(first, f"create-{array}", "create", array, *devices)
        self.do_until("done", f"create-{array}")
        del self.out[before:]

    def do_more_arrays(self, count):
        """`more-arrays 40` silently creates that many clean arrays, x0 and on."""
        for n in range(int(count)):
            self.do_array(f"x{n}", f"x{n}a", f"x{n}b", "clean")

    def do_kill(self, name: str) -> None:
        """`kill a` kills the daemon. With `md=kernel`, the host's arrays keep running."""
        self._live(name).kill()

    def do_kill_suspended(self, name: str) -> None:
        """`kill-suspended a` kills the daemon in a step for which it has suspended its arrays."""
        host = self._live(name)
        host.suspended_ranges.update(dict.fromkeys(host.md, (0, ALL_SECTORS)))
        host.kill()

    def do_power_off(self, name: str) -> None:
        """`power-off a` stops the whole host, whether or not its daemon is running."""
        self._host(name).power_off()

    def do_md_stops(self, name: str, array: str) -> None:
        """`md-stops a r0` stops the array on host a without telling the daemon."""
        del self._host(name).md[ArrayId(array)]

    def do_freeze(self, name: str) -> None:
        """`freeze a` pauses the daemon. Its events are queued until `thaw`."""
        self._live(name).frozen = True

    def do_thaw(self, name: str) -> None:
        self._live(name).thaw()

    def do_lose_state(self, name: str, node: str) -> None:
        """`lose-state c c2` empties the state directory of dead host c, whose UUID becomes c2."""
        host = self._dead(name)
        host.wipe()
        del self.world.hosts[str(host.node)]
        host.node, host.boots = NodeId(node), 0
        del self.hosts[name]
        self.hosts[node] = self.world.hosts[node] = host

    def do_shutdown(self, name: str, restart_ms: str = "") -> None:
        if restart_ms:
            self._live(name).event(RestartRequested(int(restart_ms)))
        self._live(name).event(ShutdownRequested())

    def do_lines(self, name: str, *names: str) -> None:
        """`lines a a b c [s=spectator]` makes host a reload clusterips, now with a, b and c."""
        lines = tuple(_node_spec(word, 200 if i == 0 else 100) for i, word in enumerate(names))
        host = self._host(name)
        host.node_specs, host.digest = lines, ",".join(names)
        if host.core is not None:
            host.event(ClusteripsChanged(lines, host.digest))

    # --- advancing time ------------------------------------------------------------------

    def do_advance(self, ms: str) -> None:
        self.world.run(self.world.now_ms + int(ms))

    def do_until(self, *condition: str) -> None:
        """`until CONDITION` advances time until the condition is true, for at most 20 s."""
        if not self.world.run(self.world.now_ms + UNTIL_MS, self._condition(condition)):
            raise ScenarioError(f"not so within {UNTIL_MS} ms")

    # --- requests from administrators ----------------------------------------------------

    def do_propose(self, name: str, proposal: str, *what: str) -> None:
        """`propose b p1 fail r0 d1` requests a change on node b with ID p1. See `Changes`."""
        verb, *arguments = [w for w in what if w != "force"]
        change = self._call("change_", verb, arguments)
        self.proposals[proposal] = change
        self._live(name).event(ChangeRequested(proposal, change, "force" in what))

    def do_dry_run(self, name: str, proposal: str, *what: str) -> None:
        """`dry-run b p1 fail r0 d1 then remove r0 d1` requests a dry run of these changes on b."""
        changes, verb = [], list(what)
        while verb:
            end = verb.index("then") if "then" in verb else len(verb)
            changes.append(self._call("change_", verb[0], [w for w in verb[1:end] if w != "force"]))
            verb = verb[end + 1 :]
        self._live(name).event(DryRunRequested(proposal, tuple(changes), "force" in what))

    def do_keep_committing(self, name: str, array: str, ms: str) -> None:
        """`keep-committing a r0 500` advances time, and silently commits to r0 every 50 ms."""
        before = len(self.out)
        for _ in range(int(ms) // 50):
            change = m.BumpEventCount(ArrayId(array))
            self._live(name).event(ChangeRequested(f"bump-{self.world.now_ms}", change))
            self.do_advance("50")
        self.out[before:] = [x for x in self.out[before:] if "ClientReply bump-" not in x]

    def do_retry(self, name: str, proposal: str) -> None:
        """`retry c p1` requests change p1 again on node c, with the same proposal ID."""
        self._live(name).event(ChangeRequested(proposal, self.proposals[proposal]))

    # --- printing state ------------------------------------------------------------------

    def do_watch(self, *kinds: str) -> None:
        """`watch Apply Probe` prints these effects and messages too, besides `ALWAYS_WATCHED`."""
        for kind in kinds:
            self._known_kind(kind)
        self.watched = {*ALWAYS_WATCHED, *kinds}

    def do_watch_only(self, *names: str) -> None:
        """`watch-only a b` limits the output to these nodes. Without names it shows all nodes."""
        self.watched_nodes = set(names)

    def do_view(self) -> None:
        """`view` prints each node's role, term and write gate."""
        for host in self.hosts.values():
            self._print(f"{host.node}: {self._role(host)}")

    def _role(self, host: Host) -> str:
        if host.core is None:
            return "no daemon" if host.runs_md else "dead"
        if host.frozen:
            return "frozen"
        view = host.core.view()
        out = [f"{view.role} of term {view.term}" if view.role == "writer" else view.role]
        if view.role == "writer":
            out.append("gate open" if host.gate_open else "gate shut")
        elif view.writer is not None:
            out[0] += f" of {view.writer}, term {view.term}"
        if host.all_suspended and not host.spared:
            out.append("holds all")
        return ", ".join(out)

    def do_state(self, key: str) -> None:
        """`state r0` or `state cluster` prints the newest entry that a live node has stored."""
        entry = self.world.newest(key)
        if entry is None:
            raise ScenarioError(f"nobody knows {key}")
        self._print(
            f"{key} {formatting.version(entry.version)}: "
            + "; ".join(formatting.entry_state(entry.state))
        )

    def do_applied(self, key: str) -> None:
        """`applied r0` prints the commit versions that each node has applied and unblocked."""
        for host in self.hosts.values():
            if host.core is not None:
                replica = host.core.replica
                applied = formatting.version(replica.applied.get(key, ZERO_VERSION))
                unblocked = formatting.version(replica.unblocked_versions.get(key, ZERO_VERSION))
                self._print(f"{host.node}: applied {applied}, released {unblocked}")

    def do_why(self, name: str) -> None:
        """`why a` prints what node a is waiting for, like `mdcadm --why`."""
        core = self._live(name).core
        assert core is not None
        for wait in core.view().waiting:
            facts = f"[{' '.join((wait.cause, *wait.blocked_by))}; until {wait.ends_when}]"
            self._print(f"{name}: {wait.key}: {wait.text} {facts}")

    def do_bits(self, array: str) -> None:
        """`bits r0` prints the dirty chunks of each bitmap slot."""
        for (a, slot), chunks in sorted(self.world.bits.items()):
            if a == array:
                self._print(f"slot {slot}: {' '.join(map(str, sorted(chunks))) or 'clean'}")

    # --- conditions of `expect` and `until` ----------------------------------------------

    def do_expect(self, *condition: str) -> None:
        """`expect CONDITION` fails the scenario if the condition is false, even with --rewrite."""
        if not self._condition(condition)():
            raise ScenarioError("it does not hold")

    def _condition(self, words: tuple[str, ...]) -> Callable[[], bool]:
        is_negated = words[0] == "not"
        name, *arguments = words[is_negated:]
        holds = self._bound("is_", name, arguments)
        return lambda: bool(holds()) != is_negated

    def is_writer(self, name: str) -> bool:
        """`writer b` is true if b is the writer and its write gate is open."""
        host = self._host(name)
        return host.core is not None and host.core.view().role == "writer" and host.gate_open

    def is_elected(self, name: str) -> bool:
        """`elected b` is true if b is the writer of its term, even if its write gate is closed."""
        host = self._host(name)
        return host.core is not None and host.core.view().role == "writer"

    def is_open(self, name: str) -> bool:
        """`open b` is true if b's write gate is open."""
        return self._host(name).gate_open

    def is_saw(self, *text: str) -> bool:
        """`saw TEXT` is true if a line of this block starts with TEXT. The node is optional."""
        wanted = " ".join(text)
        for line in self.log[self._searched.get(wanted, self.block_from) :]:
            if line.startswith(wanted) or line.partition(": ")[2].startswith(wanted):
                return True
        self._searched[wanted] = len(self.log)
        return False

    def is_done(self, proposal: str) -> bool:
        wanted = f"ClientReply {proposal} done"
        return any(reply.startswith(wanted) for reply in self._replies)

    def is_holds(self, array: str, name: str) -> bool:
        """`holds r0 a` is true if host a suspends any writes to the array, for any reason."""
        host = self._host(name)
        lo, hi = host.suspended_ranges.get(ArrayId(array), (0, 0))
        return host.holds_all_of(array) or lo < hi or ArrayId(array) in host.write_pending

    def is_writable(self, array: str, name: str) -> bool:
        """`writable r0 a` is true if host a runs the array and it is not read-only there."""
        host, uuid = self._host(name), ArrayId(array)
        return (
            uuid in host.md
            and not host.md[uuid].readonly
            and uuid not in host.prepared_readonly.values()
        )

    def is_holding(self, name: str) -> bool:
        return self._host(name).all_suspended

    def is_fed(self, name: str) -> bool:
        """`fed c` is true while c's daemon runs and its watchdog feeding deadline is not missed."""
        host = self._host(name)
        return host.core is not None and not host.watchdog.starved

    def is_member(self, array: str, device: str, state: str) -> bool:
        found = self._array(array).member(DeviceId(device))
        return found is not None and found.state == state

    def is_plain(self, device: str) -> bool:
        """`plain d1` is true if d1 is a plain mdadm member, with no guard bit and no nonce."""
        disk = self.world.disks[DeviceId(device)]
        return disk.plain and not disk.nonce

    def is_same_age(self, *devices):
        """`same-age d1 d2` is true if these disks' superblocks have the same event count."""
        return len({self.world.disks[DeviceId(device)].version for device in devices}) == 1

    def is_known(self, array: str, name: str) -> bool:
        """`known r0 a` is true if node a has stored or applied an entry of the array."""
        core = self._live(name).core
        assert core is not None
        return array in core.stable_state.entries or array in core.replica.applied

    def is_runs(self, array: str, name: str) -> bool:
        return ArrayId(array) in self._host(name).md

    def is_synced(self, array: str) -> bool:
        """`synced r0` is true if no sync of the array is running or due."""
        state = self._array(array)
        return needs_sync(state) is None and state.sync is None

    def _array(self, array: str) -> ArrayState:
        entry = self.world.newest(array)
        if entry is None or not isinstance(entry.state, ArrayState):
            raise ScenarioError(f"there is no array {array}")
        return entry.state


def _node_spec(word: str, priority: int) -> NodeSpec:
    """Parse a node such as "a" or "s=spectator" into a line of clusterips."""
    name, _, option = word.partition("=")
    return NodeSpec(name, option == "spectator", priority)


def _merged(lines: list[str]) -> list[str]:
    """Merge the lines of one message to several nodes, and replace repeated lines by a count."""
    out: list[list[str]] = []  # pairs of the part before ": " and the text after it
    times: list[int] = []
    for line in lines:
        who, _, what = line.partition(": ")
        sender, arrow, to = who.partition(" > ")
        last = out[-1] if out else ["", ""]
        known = last[0].partition(" > ")[2].split(" ")
        if last == [who, what]:
            times[-1] += 1
        elif arrow and last[1] == what and last[0].startswith(f"{sender} > ") and to not in known:
            last[0] += f" {to}"
        else:
            out.append([who, what])
            times.append(1)
    return [
        f"{who}: {what}" + (f" ({n} times)" if n > 1 else "")
        for (who, what), n in zip(out, times, strict=True)
    ]
