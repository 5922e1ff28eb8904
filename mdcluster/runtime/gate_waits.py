"""Problems of this node's error gates, for `--why`, `--detail` and the health checks."""

from collections.abc import Iterable, Iterator

from mdcluster.control.arrays import Waiting
from mdcluster.core.model import ArrayState
from mdcluster.core.waits import Cause
from mdcluster.md.gated import GatedDriver


def gate_waits(driver: GatedDriver, states: Iterable[ArrayState], node: str) -> Iterator[Waiting]:
    names = {state.uuid: state.name for state in states}
    for array, device in driver.unreachable():
        text = f"I/O to {device} is failing on {node}"
        ends = f"{node} reaches the disk again, or the member is failed; a last copy never is"
        yield Waiting(names.get(array, array), text, 0, Cause.PATH.value, (device,), ends)
    for array, device in driver.ungated():
        text = f"{device} has no error gate on {node}, so a path failure can lose writes"
        ends = "all nodes are upgraded, the array is writable and in sync, and a mirror works"
        yield Waiting(names.get(array, array), text, 0, Cause.UNGATED.value, (device,), ends)
