"""Forwarding logic of the lab's Ethernet switch: target ports, delays and cuts. It does no I/O.

The switch process has no site packages, so this module may import only the standard library.

>>> fabric = Fabric()
>>> fabric.add("node1"), fabric.add("node2")
>>> fabric.cut_pairs.add(("node1", "node2"))
>>> fabric.forward("node1", frame)
[]
"""

from dataclasses import asdict, dataclass, field

HEADER_BYTES = 14
"""Size of the Ethernet header: two addresses and the type. Shorter frames are dropped."""
ADDRESS_BYTES = 6
GROUP_BIT = 1
"""The bit in an address's first byte that marks a broadcast or multicast."""


@dataclass(slots=True)
class TrafficCounters:
    """Traffic counters for one direction between two ports."""

    frames: int = 0
    octets: int = 0
    dropped: int = 0

    def add(self, frame: bytes) -> None:
        self.frames += 1
        self.octets += len(frame)


@dataclass(slots=True)
class Fabric:
    """The switch's ports, its cuts and delays, and the port that last saw each MAC address."""

    ports: set[str] = field(default_factory=set)
    cut_from: set[str] = field(default_factory=set)
    """Ports whose guests cannot send: all frames from these ports are dropped."""
    cut_to: set[str] = field(default_factory=set)
    """Ports whose guests cannot receive: all frames to these ports are dropped."""
    cut_pairs: set[tuple[str, str]] = field(default_factory=set)
    """The (source, target) pairs whose frames are dropped."""
    delays_s: dict[tuple[str, str], float] = field(default_factory=dict)
    """Added latency by (source, target)."""
    counts: dict[tuple[str, str], TrafficCounters] = field(default_factory=dict)
    """Counters by (source, target). `dropped` counts frames lost to a cut or a full queue."""
    _mac_table: dict[bytes, str] = field(default_factory=dict)

    def add(self, port: str) -> None:
        """Add a port. Its cuts persist when its guest restarts."""
        self.ports.add(port)

    def forward(self, source: str, frame: bytes) -> list[tuple[str, float]]:
        """Return (port, delay in seconds) for each port that must receive the frame."""
        if len(frame) < HEADER_BYTES:
            return []
        self._mac_table[frame[ADDRESS_BYTES : 2 * ADDRESS_BYTES]] = source
        target = None if frame[0] & GROUP_BIT else self._mac_table.get(frame[:ADDRESS_BYTES])
        others = [target] if target is not None else sorted(self.ports)
        return [
            (other, self.delays_s.get((source, other), 0.0))
            for other in others
            if other != source and self._passes(source, other, frame)
        ]

    def _passes(self, source: str, target: str, frame: bytes) -> bool:
        count = self.count(source, target)
        pair = (source, target)
        if source in self.cut_from or target in self.cut_to or pair in self.cut_pairs:
            count.dropped += 1
            return False
        count.add(frame)
        return True

    def count(self, source: str, target: str) -> TrafficCounters:
        return self.counts.setdefault((source, target), TrafficCounters())

    def report(self) -> list[tuple[str, str, dict[str, int]]]:
        """Return all counters in a form that JSON can encode."""
        return [(*pair, asdict(count)) for pair, count in sorted(self.counts.items())]
