"""The guests that `--failover` names, and the records with which the candidates check them."""

import re
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from mdcluster.core.model.failover import GUESTS_MAX, Failover, Services
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.core.rules.failover import guests as rules
from mdcluster.errors import RequestError
from mdcluster.formatting import excerpt

NAME_BYTES_MAX: Final = 244
"""The longest name of a guest. With a permit's suffix, it has the 255 bytes of a file name."""
_UNSTORABLE: Final = re.compile("[/\x00-\x08\x0a-\x1f\ud800-\udfff]")


class Draft(NamedTuple):
    """The settings that `--failover` is about to propose, for the candidates' check of guests."""

    services: Services
    source: NodeId  # the node on which new guests are defined
    candidates: tuple[NodeId, ...]
    is_import: bool  # The failover has no guests yet, and takes all of the source's.
    definitions: tuple[str, ...] = ()  # of the guests that come from the source, without passwords


class PreparedGuests(NamedTuple):
    problems: tuple[tuple[str, ...], ...]  # for each of the draft's candidates


class GuestRequest(NamedTuple):
    failover: str  # its key
    guest: str


class MoveCheck(NamedTuple):
    """Asks whether some of a failover's guests could migrate from one node to another."""

    failover: str  # its key
    source: str
    target: str
    guest_bits: int  # Bit N stands for guest N of the pool, since names would not fit into a call.

    @classmethod
    def of(cls, failover: Failover, source: str, target: str, guests: Collection[str]) -> MoveCheck:
        names = enumerate(rules.guest_names(failover))
        bits = sum(1 << index for index, name in names if name in guests and index < GUESTS_MAX)
        return cls(failover.key, source, target, bits)

    def guests(self, failover: Failover) -> tuple[str, ...]:
        names = enumerate(rules.guest_names(failover))
        return tuple(name for index, name in names if self.guest_bits >> index & 1)


class GuestObstacle(NamedTuple):
    guest: str
    text: str  # It names the guest.


class MoveOutlook(NamedTuple):
    """What one of the two nodes expects of a live migration."""

    obstacle: str | None = None  # It holds back all guests.
    guests: tuple[GuestObstacle, ...] = ()
    warnings: tuple[str, ...] = ()


class PowerRequest(NamedTuple):
    """Asks a guest's host to start the guest, or to shut it down."""

    failover: str  # its key
    guest: str
    is_on: bool
    is_forced: bool = False  # The guest's power is cut.


def is_guest_name(text: str) -> bool:
    """Return whether libvirt can store a guest under this name. It is then safe as a file name."""
    if text in ("", ".", "..") or _UNSTORABLE.search(text):
        return False
    return len(text.encode()) <= NAME_BYTES_MAX


def guest_names(words: Iterable[str]) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(words))
    if invalid := [name for name in names if not is_guest_name(name)]:
        hint = f"give a name from virsh list --all, of at most {NAME_BYTES_MAX} bytes"
        raise RequestError(Refusal(Code.INVALID, f"invalid guest '{excerpt(invalid[0])}'", hint))
    return names


class SetOffer(NamedTuple):
    """A host's newest bundle of a guest that is not converted yet. It is blank if there is none."""

    rank: tuple[int, ...] = ()  # The highest offer is the newest.
    uuid: str = ""
    bundle: tuple[str, ...] = ()  # in base64, in parts that a record's texts can hold
    is_in_committed_set: bool = False  # This host has the set that `Failover.definitions` names.
