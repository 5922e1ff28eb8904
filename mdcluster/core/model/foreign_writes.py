"""The verdict on a member whose metadata is not the one that the cluster has written."""

from dataclasses import dataclass
from enum import Enum, auto


class ForeignWriteKind(Enum):
    CHANGED = auto()  # Some metadata still names the member, so `--assemble --force` can accept it.
    WIPED = auto()  # No metadata names the member any more, so `--assemble` refuses its disk.
    OLD_COPY = auto()  # The disk lacks a commit which the writer has written to the member.


@dataclass(frozen=True, slots=True)
class ForeignWrite:
    """Decisions read only `kind`, so `text` may be reworded or given a prefix freely."""

    kind: ForeignWriteKind
    text: str
