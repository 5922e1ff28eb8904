"""What is known about the write cache of one whole disk, or of one path to it."""

from enum import Enum, auto


class CacheState(Enum):
    OFF = auto()  # The disk has no cache, or it was already off.
    SWITCHED_OFF = auto()  # In a trial, the disk only says that it allows the switch.
    DECLARED = auto()  # An administrator has told this host's kernel to treat the cache as off.
    KEPT_ON = auto()
    NO_ANSWER = auto()
