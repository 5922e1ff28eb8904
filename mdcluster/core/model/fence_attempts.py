"""What a fencing method that acts on a node has achieved in one attempt."""

from dataclasses import dataclass
from enum import Enum, auto


class Result(Enum):
    WORKED = auto()
    PROGRESSED = auto()  # The method has done a part, and must wait before it can tell more.
    FAILED = auto()


@dataclass(frozen=True, slots=True)
class FenceAttempt:
    provider: str  # 'agent' or 'reservation'
    result: Result
    detail: str = ""  # why it has failed
