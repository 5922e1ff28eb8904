"""A real core as the writer of a cluster whose other nodes are fakes."""

from collections import deque
from dataclasses import replace

from mdcluster.core.config import NodeConfig, StoredState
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
from mdcluster.core.model.changes import CreateArray, NewMember
from mdcluster.core.model.cluster import ClusterState, Entry, HardState, Voter, Witness
from mdcluster.core.model.features import MAX_FEATURE_LEVEL
from mdcluster.core.model.ids import (
    CLUSTER_KEY,
    ArrayId,
    CommitVersion,
    DeviceId,
    Incarnation,
    NodeId,
)
from mdcluster.core.model.reasons import Code
from mdcluster.core.node import Node
from mdcluster.core.timing import Timing
from mdcluster.core.writer.commit.pipeline import Pipeline, Proposal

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
        config = NodeConfig(
            INCARNATIONS[0],
            "a",
            Timing(),
            seed=1,
            node_specs=lines,
            clusterips_digest="lines",
            cluster_name="c",
            inherited=arrays,
            arrays_outlive_daemon=True,
        )
        stored = StoredState(HardState(1, None), self.entries)
        self.node = Node(config, stored, 0)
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


ELECTED_MS = 3500
WITNESS = Witness("w", "disk", 0, False)
DISKS = tuple(NewMember(f"new {n}", f"/dev/new{n}", 32768, 8192, n) for n in range(2))
CREATE = CreateArray("new", "new", 1, 0, 0, 2, 8192, 128, DISKS, True, 0)


class LargeWorld(World):
    def __init__(self, arrays, level=MAX_FEATURE_LEVEL, *, peers_vote=True):
        super().__init__(tuple(f"r{n:03}" for n in range(arrays)), level=level)
        self.peers_vote = peers_vote
        self.events = type(self.events)(replace(up, level=level) for up in self.events)

    def answer(self, msg):
        answer = super().answer(msg)
        if isinstance(answer, HeartbeatAck):
            return replace(answer, digest=self.node.replica.digest)
        return answer if self.peers_vote or not isinstance(answer, Vote) else None

    def drain(self):
        while self.events:
            self.step(self.events.popleft())

    def messages_sent_on(self, kind, event):
        self.effects.clear()
        self.step(event)
        return [e.message for e in self.effects if isinstance(getattr(e, "message", None), kind)]

    def refusal(self, change):
        commits = self.node.term.commits
        pipeline = Pipeline("new") if change is CREATE else commits.pipelines[CLUSTER_KEY]
        why = commits.evaluator.refusal(pipeline, Proposal("p", change, False, None))
        assert not why or why.code == Code.LIMIT, why
        return why


def elected(arrays, level=MAX_FEATURE_LEVEL):
    world = LargeWorld(arrays, level)
    world.run(ELECTED_MS)
    world.drain()
    assert world.node.election.ready
    return world
