"""The network between the guests, with link cuts, delays and traffic counters.

>>> lab.network.isolate("node1")             # node1 can neither send nor receive
>>> lab.network.cut("node1", "node2")        # drops packets from node1 to node2
>>> lab.network.heal()
"""

import socket
import sys
import threading
from collections.abc import Iterable
from pathlib import Path

from tests.vm.lab.errors import LabError
from tests.vm.lab.processes import start
from tests.vm.standalone.fabric import TrafficCounters
from tests.vm.standalone.frames import Message, Reader, pack

SWITCH = Path(__file__).parents[1] / "standalone" / "switch.py"
ANSWER_LIMIT_S = 20.0


class Network:
    """The client of the switch process. Each change is in force when its method returns."""

    def __init__(self, folder: Path) -> None:
        self._lock = threading.RLock()
        self._ours, theirs = socket.socketpair()
        self._ours.settimeout(ANSWER_LIMIT_S)
        with theirs:
            command = [sys.executable, "-I", "-S", str(SWITCH), str(theirs.fileno())]
            self._log = folder / "switch.log"
            self._process = start(command, self._log, fds=[theirs.fileno()])
        self._cut_from: set[str] = set()
        self._cut_to: set[str] = set()
        self._cut_pairs: set[tuple[str, str]] = set()
        self._delays_s: dict[tuple[str, str], float] = {}

    def plug(self, port: str, ours: Path, guests: Path) -> None:
        """Prepare a switch port for a guest that is about to be powered on."""
        self._ask({"do": "plug", "port": port, "ours": str(ours), "guests": str(guests)})

    # --- cuts and delays ---------------------------------------------------------------------

    def isolate(self, node: str) -> None:
        """Drop all packets from and to this node."""
        self.block_outgoing(node)
        self.block_incoming(node)

    def block_outgoing(self, node: str) -> None:
        """Drop the packets that this node sends. It still receives."""
        with self._lock:
            self._cut_from.add(node)
            self._send_rules()

    def block_incoming(self, node: str) -> None:
        """Drop the packets that are sent to this node. It can still send."""
        with self._lock:
            self._cut_to.add(node)
            self._send_rules()

    def cut(self, source: str, target: str, *, both_ways: bool = False) -> None:
        """Drop the packets from `source` to `target`, and with `both_ways` the reverse too."""
        with self._lock:
            self._cut_pairs |= _pairs(source, target, both_ways)
            self._send_rules()

    def split(self, *sides: Iterable[str]) -> None:
        """Partition the network, so that guests on different sides cannot reach each other."""
        groups = [tuple(side) for side in sides]
        with self._lock:
            for number, group in enumerate(groups):
                for other in groups[number + 1 :]:
                    for one in group:
                        for two in other:
                            self._cut_pairs |= _pairs(one, two, both_ways=True)
            self._send_rules()

    def delay(self, source: str, target: str, delay_s: float, *, both_ways: bool = False) -> None:
        """Delay the packets from `source` to `target` by `delay_s`. 0 removes the delay."""
        with self._lock:
            for pair in _pairs(source, target, both_ways):
                self._delays_s[pair] = delay_s
            self._send_rules()

    def heal(self) -> None:
        """Remove all cuts and delays."""
        with self._lock:
            for rules in (self._cut_from, self._cut_to, self._cut_pairs, self._delays_s):
                rules.clear()
            self._send_rules()

    def _send_rules(self) -> None:
        late = [(*pair, late_s) for pair, late_s in self._delays_s.items()]
        self._ask(
            {
                "do": "rules",
                "cut_from": sorted(self._cut_from),
                "cut_to": sorted(self._cut_to),
                "cut_pairs": sorted(self._cut_pairs),
                "delays": late,
            }
        )

    def counts(self) -> dict[tuple[str, str], TrafficCounters]:
        """Return the traffic counters for each pair of source and target guest."""
        listed = self._ask({"do": "counts"})["counts"]
        return {(one, other): TrafficCounters(**count) for one, other, count in listed}

    # --- the switch process ------------------------------------------------------------------

    def _ask(self, message: Message) -> Message:
        reader = Reader()
        with self._lock:
            self._ours.sendall(pack(message))
            while data := self._ours.recv(1 << 16):
                for answer in reader.feed(data):
                    if "error" in answer:
                        raise LabError(f"switch: {message['do']}: {answer['error']}")
                    return answer
        raise LabError(f"the switch has ended: {self._log.read_text(errors='replace')}")

    @property
    def pid(self) -> int:
        return self._process.pid

    def close(self) -> None:
        """Kill the switch process."""
        self._ours.close()
        self._process.kill()
        self._process.wait()


def _pairs(source: str, target: str, both_ways: bool) -> set[tuple[str, str]]:
    return {(source, target), (target, source)} if both_ways else {(source, target)}
