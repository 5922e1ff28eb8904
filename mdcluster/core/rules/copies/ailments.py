"""The meaning of a disk's read problem for its array. Health and its cures follow from that."""

from enum import Enum, auto

from mdcluster.core.rules.copies.records import Content, Copies, Copy, DiskFinding


class Ailment(Enum):
    DISPENSABLE = auto()  # usable copies have all its data, or it has none
    LAST_COPY_WORN = auto()  # its metadata has a bad sector, but its data can be copied
    LAST_COPY_UNREACHABLE = auto()
    LAST_COPY_OVERWRITTEN = auto()


def ailment_of(copies: Copies, copy: Copy) -> Ailment:
    if copies.can_spare(copy.device):
        return Ailment.DISPENSABLE
    if copy.content is Content.OVERWRITTEN:
        return Ailment.LAST_COPY_OVERWRITTEN
    answers = copy.evidence is not None and copy.evidence.finding is DiskFinding.INTACT
    return Ailment.LAST_COPY_WORN if answers else Ailment.LAST_COPY_UNREACHABLE
