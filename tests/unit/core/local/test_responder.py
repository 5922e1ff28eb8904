"""`Prepare` messages that arrive out of order, which can happen with two links."""

from unittest.mock import MagicMock

import pytest

from mdcluster.core.config import NodeConfig
from mdcluster.core.effects import PrepareDevices
from mdcluster.core.env import Env
from mdcluster.core.local.responder import RoundResponder
from mdcluster.core.messages import Prepare
from mdcluster.core.model.changes import DeviceClaim
from mdcluster.core.model.ids import DeviceId
from mdcluster.core.timing import Timing
from tests.unit.core.samples import ARRAY, N1, N2


def stop(op):
    return Prepare(1, op, ARRAY, (), stopping=True)


def open_members(op):
    return Prepare(1, op, ARRAY, (DeviceClaim(DeviceId("d1"), "", b""),))


@pytest.mark.parametrize(
    ("messages", "carried_out"),
    [
        ((stop(2), open_members(1)), [2]),  # the late round would cancel the prepared stop
        ((open_members(2), stop(1)), [2]),
        ((stop(1), open_members(2)), [1, 2]),
        ((stop(1), stop(1)), [1, 1]),
        ((open_members(2), open_members(1)), [2, 1]),  # dry runs overlap other rounds
    ],
)
def test_a_stop_and_another_round_are_never_carried_out_in_reverse(messages, carried_out):
    env = Env(NodeConfig(N2, "two", Timing(), seed=2))
    departures = MagicMock(shutting_down=False, left={}, still_runs=lambda _: False)
    responder = RoundResponder(
        env, departures, MagicMock(), is_member_in_use=lambda *_: False, spectator=lambda: False
    )
    for message in messages:
        responder.on_prepare(N1, message)
    assert [e.op for e in env.take_effects() if isinstance(e, PrepareDevices)] == carried_out
