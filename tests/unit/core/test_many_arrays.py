"""The periodic refresh on a writer with many arrays."""

from collections import Counter, deque

from mdcluster.core.effects import Apply, Send, SetTimer, WriteSuperblocks
from mdcluster.core.events import (
    Applied,
    Event,
    NodeSpec,
    PeerUp,
    Received,
    SuperblocksWritten,
    Tick,
)
from mdcluster.core.leader.writer import REFRESH_INTERVAL_MS
from mdcluster.core.messages import (
    ApplyAck,
    ApplyEntry,
    Heartbeat,
    HeartbeatAck,
    Message,
    NodeReport,
    PreVote,
    PreVoteReply,
    Replicate,
    ReplicateAck,
    ReportRequest,
    RequestVote,
    Vote,
)
from mdcluster.core.model.array import ArrayState, BitmapSlot, Member, MemberState
from mdcluster.core.model.cluster import ClusterState, Entry, HardState, Voter
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing

INCARNATIONS = tuple(Incarnation(NodeId(name), f"boot of {name}") for name in "abc")
ARRAYS = tuple(ArrayId(f"array {number}") for number in range(10))
VERSION = CommitVersion(1, 2)


def array(uuid: ArrayId) -> Entry:
    member = Member(DeviceId(f"disk of {uuid}"), 0, 0, MemberState.IN_SYNC, 2048, 8192)
    slots = tuple(
        BitmapSlot(number, incarnation) for number, incarnation in enumerate(INCARNATIONS)
    )
    state = ArrayState(
        *(uuid, uuid, 1, 0, 0, 1, 8192, 128, (member,), None, None, 0),
        *(slots, INCARNATIONS, True, 0, 0, 1),
    )
    return Entry(uuid, VERSION, state)


class World:
    """A real core for node a, with two fake peers that grant every request immediately."""

    def __init__(self, arrays=ARRAYS, **cluster) -> None:
        self.arrays = arrays
        self.effects = []
        voters = tuple(Voter(incarnation.node, incarnation.node) for incarnation in INCARNATIONS)
        self.entries = (
            Entry(CLUSTER_KEY, VERSION, ClusterState("cluster", "c", voters, **cluster)),
            *map(array, arrays),
        )
        self.now_ms = self.timer_ms = 0
        self.events: deque[Event] = deque()
        self.committed: list[tuple[int, str]] = []  # time in ms and key of each `Replicate` sent
        lines = tuple(NodeSpec(incarnation.node, False, 100) for incarnation in INCARNATIONS)
        self.node = Node(
            *(INCARNATIONS[0], "a", Timing(), lines, "lines", 1),
            spectator=False,
            hard_state=HardState(1, None),
            entries=self.entries,
            on_members={},
            cluster_name="c",
            now_ms=0,
            inherited=arrays,
            arrays_outlive_daemon=True,
        )
        self.node.start()
        self.events.extend(
            PeerUp(incarnation, incarnation.node) for incarnation in INCARNATIONS[1:]
        )

    def run(self, until_ms: int) -> None:
        while self.now_ms < until_ms:
            while self.events:
                self.step(self.events.popleft())
            self.now_ms = max(self.timer_ms, self.now_ms)
            self.step(Tick())

    def step(self, event: Event) -> None:
        for effect in self.node.step(event, self.now_ms):
            self.effects.append(effect)
            if isinstance(effect, SetTimer):
                self.timer_ms = effect.at_ms
            elif isinstance(effect, Send) and effect.to == INCARNATIONS[0].node:
                self.events.append(Received(INCARNATIONS[0], effect.message))
            elif isinstance(effect, Send):
                incarnation = next(
                    incarnation for incarnation in INCARNATIONS if incarnation.node == effect.to
                )
                if (answer := self.answer(effect.message)) is not None:
                    self.events.append(Received(incarnation, answer))
            elif isinstance(effect, Apply):
                self.events.append(Applied(effect.entry.key, effect.entry.version, ""))
            elif isinstance(effect, WriteSuperblocks):
                array, version = ArrayId(effect.entry.key), effect.entry.version
                disk = DeviceId(f"disk of {array}")
                self.events.append(SuperblocksWritten(array, version, (disk,), (), ""))

    def answer(self, msg: Message) -> Message | None:
        match msg:
            case PreVote():
                return PreVoteReply(1, True, "")
            case RequestVote():
                return Vote(msg.term, True, "", self.entries, ())
            case Heartbeat():
                return HeartbeatAck(msg.term, msg.round, msg.round, 0, "lines")
            case ReportRequest():
                return NodeReport(msg.term, (), self.arrays, (), False)
            case Replicate():
                self.committed.append((self.now_ms, msg.entry.key))
                return ReplicateAck(msg.term, msg.entry.key, msg.entry.version)
            case ApplyEntry():
                return ApplyAck(msg.term, msg.entry.key, msg.entry.version, "")
            case _:
                return None


def test_arrays_are_refreshed_one_at_a_time() -> None:
    """Handling the replies for all arrays at the same time would cost the writer its lease."""
    world = World()
    world.run(REFRESH_INTERVAL_MS // 20)
    assert world.node.election.ready
    world.committed.clear()
    world.run(REFRESH_INTERVAL_MS + REFRESH_INTERVAL_MS // 20)
    assert {key for _, key in world.committed} == set(ARRAYS)
    at_once = Counter(now_ms for now_ms, _ in world.committed)
    assert max(at_once.values()) == len(INCARNATIONS) - 1
