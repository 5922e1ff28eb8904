"""Replies and the mdstat copy of the largest cluster."""

import json
from dataclasses import replace

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import LINE_MAX_BYTES, Reply, ReplyState, encode
from mdcluster.control.status import WhyData
from mdcluster.control.verbs import Scope
from mdcluster.core.model.ids import ARRAYS_MAX
from mdcluster.core.rules.cluster.capacity import CLUSTER_MEMBERS_MAX
from mdcluster.runtime.wait_exchange import merge_waits
from mdcluster.status import views
from mdcluster.status.mdstat_rows import MdstatRows
from mdcluster.status.speed import SyncSpeeds
from tests.support import largest_array
from tests.support.writer_world import World


def test_mdstat_fits_in_a_reply():
    state = largest_array.array(0)
    state = replace(state, members=state.members[: CLUSTER_MEMBERS_MAX // ARRAYS_MAX])
    states = tuple(replace(state, uuid=largest_array.uuid(n)) for n in range(ARRAYS_MAX))
    view = replace(World(()).node.view(), states=states)
    here = views.LocalState(0, {member.device: "/" * 160 for member in state.members})
    data = views.mdstat(view, here, SyncSpeeds())
    line = encode(Reply(1, ReplyState.DONE, "", data))
    assert len(line) < LINE_MAX_BYTES
    assert from_json(type(data), json.loads(line)["data"], "reply") == data


def test_why_fits_in_a_reply_and_keeps_the_rare_cause():
    many = [WaitInfo(f"r{n}", "x" * 200, 0, "member", ("b",), "y" * 200) for n in range(6000)]
    rare = WaitInfo("cluster", "no quorum", 0, "writer", (), "")
    data = merge_waits(WhyData((*many, rare), "a", "a"), {})
    assert rare in data.waiting and len(data.waiting) > ARRAYS_MAX
    assert len(encode(Reply(1, ReplyState.DONE, "", data))) < LINE_MAX_BYTES


def test_cached_rows_follow_states_and_paths():
    view, rows = World().node.view(), MdstatRows(SyncSpeeds())
    state = views.array_states(view)[0]
    changed = replace(view, states=(replace(state, readonly=True),))
    disk, untouched = state.members[0].device, []
    for now, paths in ((view, {}), (view, {disk: "/a"}), (changed, {disk: "/a"}), (changed, {})):
        here = views.LocalState(0, paths)
        data = rows.refresh(now, here, Scope.CLUSTER, {})
        assert data == views.mdstat(now, here, SyncSpeeds())
        untouched.append(data.arrays[1])
    assert untouched[0] is untouched[-1]
