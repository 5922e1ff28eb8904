"""The marker files that tell libvirt's hook which guests may start or arrive on this host.

Their names are a released format, since an upgrade replaces the hook while the old agent runs.
"""

from collections.abc import Collection
from enum import StrEnum
from pathlib import Path

from mdcluster.failover.model.records import ListedGuest


class GuestMark(StrEnum):
    LISTED = "listed"  # A failover has this guest, so it needs one of the other marks.
    MAY_START = "may-start"
    MAY_ARRIVE = "may-arrive"  # by a live migration
    ARRIVING = "arriving"  # The hook writes this one, to tell an arrival from a plain start.
    # These two are given to an array's name. They concern the guests that are not listed yet.
    TAKES_GUESTS = "takes-guests"
    SHARED = "shared"  # Another host has the array too.


class Permits:
    def __init__(self, mailbox_directory: Path) -> None:
        self._directory = mailbox_directory / "guests"

    def give(self, guest: str, mark: GuestMark) -> None:
        if not (path := self._directory / f"{guest}.{mark}").exists():
            self._directory.mkdir(exist_ok=True)
            path.touch()

    def has(self, guest: str, mark: GuestMark) -> bool:
        return (self._directory / f"{guest}.{mark}").exists()

    def revoke(self, guests: Collection[str]) -> None:
        self.withdraw(guests, GuestMark.MAY_START)
        self.end_arrivals(guests)

    def end_arrivals(self, guests: Collection[str]) -> None:
        for mark in (GuestMark.MAY_ARRIVE, GuestMark.ARRIVING):
            self.withdraw(guests, mark)

    def withdraw(self, guests: Collection[str], mark: GuestMark) -> None:
        for guest in guests:
            (self._directory / f"{guest}.{mark}").unlink(missing_ok=True)

    def list_only(self, guests: Collection[ListedGuest]) -> None:
        """Each mark has the UUIDs of the guests with that name, so that the hook can pass any other
        guest. If one of them is unknown, the mark is empty, and concerns all with that name."""
        uuids: dict[str, set[str]] = {}
        for name, uuid in guests:
            uuids.setdefault(name, set()).add(uuid)
        for path in self._directory.glob(f"*.{GuestMark.LISTED}"):
            if path.stem not in uuids:
                path.unlink()
                self.revoke([path.stem])
        for name, found in uuids.items():
            self._directory.mkdir(exist_ok=True)
            # The hook finds the file empty meanwhile, which refuses more and not less.
            text = "" if "" in found else "".join(f"{one}\n" for one in sorted(found))
            (self._directory / f"{name}.{GuestMark.LISTED}").write_text(text)
