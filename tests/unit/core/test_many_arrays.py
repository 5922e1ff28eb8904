"""The periodic refresh on a writer with many arrays."""

from collections import Counter, deque

from mdcluster.core.effects import Apply, Send, SetTimer, WriteSuperblocks
from mdcluster.core.events import Applied, Event, Line, PeerUp, Received, SuperblocksWritten, Tick
from mdcluster.core.messages import (
    ApplyAck,
    ApplyEntry,
    Beat,
    BeatAck,
    Message,
    PreVote,
    PreVoteReply,
    Query,
    Replicate,
    ReplicateAck,
    Report,
    RequestVote,
    Vote,
)
from mdcluster.core.model import (
    CLUSTER_KEY,
    ArrayId,
    ArrayState,
    ClusterState,
    DeviceId,
    Entry,
    Life,
    Member,
    MemberState,
    NodeId,
    Promise,
    Slot,
    Stamp,
    Voter,
)
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing
from mdcluster.core.writer import PATROL_MS

LIVES = tuple(Life(NodeId(name), f"boot of {name}") for name in "abc")
ARRAYS = tuple(ArrayId(f"array {number}") for number in range(10))
STAMP = Stamp(1, 2)


def array(uuid: ArrayId) -> Entry:
    member = Member(DeviceId(f"disk of {uuid}"), 0, 0, MemberState.IN_SYNC, 2048, 8192)
    slots = tuple(Slot(number, life) for number, life in enumerate(LIVES))
    state = ArrayState(
        *(uuid, uuid, 1, 0, 0, 1, 8192, 128, (member,), None, None, 0),
        *(slots, LIVES, True, 0, 0, 1),
    )
    return Entry(uuid, STAMP, state)


class World:
    """A real core for node a, with two fake peers that grant every request immediately."""

    def __init__(self, arrays=ARRAYS, **cluster) -> None:
        self.arrays = arrays
        self.effects = []
        voters = tuple(Voter(life.node, life.node) for life in LIVES)
        self.entries = (
            Entry(CLUSTER_KEY, STAMP, ClusterState("cluster", "c", voters, **cluster)),
            *map(array, arrays),
        )
        self.now_ms = self.timer_ms = 0
        self.events: deque[Event] = deque()
        self.committed: list[tuple[int, str]] = []  # time in ms and key of each `Replicate` sent
        lines = tuple(Line(life.node, False, 100) for life in LIVES)
        self.node = Node(
            *(LIVES[0], "a", Timing(), lines, "lines", 1),
            spectator=False,
            promise=Promise(1, None),
            entries=self.entries,
            projected={},
            cluster_name="c",
            now_ms=0,
            inherited=arrays,
            outlives=True,
        )
        self.node.start()
        self.events.extend(PeerUp(life, life.node) for life in LIVES[1:])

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
            elif isinstance(effect, Send) and effect.to == LIVES[0].node:
                self.events.append(Received(LIVES[0], effect.message))
            elif isinstance(effect, Send):
                life = next(life for life in LIVES if life.node == effect.to)
                if (answer := self.answer(effect.message)) is not None:
                    self.events.append(Received(life, answer))
            elif isinstance(effect, Apply):
                self.events.append(Applied(effect.entry.key, effect.entry.stamp, ""))
            elif isinstance(effect, WriteSuperblocks):
                array, stamp = ArrayId(effect.entry.key), effect.entry.stamp
                disk = DeviceId(f"disk of {array}")
                self.events.append(SuperblocksWritten(array, stamp, (disk,), (), ""))

    def answer(self, msg: Message) -> Message | None:
        match msg:
            case PreVote():
                return PreVoteReply(1, True, "")
            case RequestVote():
                return Vote(msg.term, True, "", self.entries, ())
            case Beat():
                return BeatAck(msg.term, msg.round, msg.round, 0, "lines")
            case Query():
                return Report(msg.term, (), self.arrays, (), False)
            case Replicate():
                self.committed.append((self.now_ms, msg.entry.key))
                return ReplicateAck(msg.term, msg.entry.key, msg.entry.stamp)
            case ApplyEntry():
                return ApplyAck(msg.term, msg.entry.key, msg.entry.stamp, "")
            case _:
                return None


def test_arrays_get_their_new_stamps_one_after_the_other() -> None:
    """Handling the replies for all arrays at the same time would cost the writer its lease."""
    world = World()
    world.run(PATROL_MS // 20)
    assert world.node.election.ready
    world.committed.clear()
    world.run(PATROL_MS + PATROL_MS // 20)
    assert {key for _, key in world.committed} == set(ARRAYS)
    at_once = Counter(now_ms for now_ms, _ in world.committed)
    assert max(at_once.values()) == len(LIVES) - 1
