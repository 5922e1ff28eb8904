"""The marker files that tell libvirt's hook which guests may start or arrive on this host.

Their names are a released format, since an upgrade replaces the hook while the old agent runs.
A guest can be renamed at any time, so the hook also finds its marks by the UUIDs in them.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from pathlib import Path

from mdcluster.failover.model.records import ListedGuest
from mdcluster.host.files import Sync, replace_file


class GuestMark(StrEnum):
    LISTED = "listed"  # A failover has this guest, so it needs one of the other marks.
    MAY_START = "may-start"
    MAY_ARRIVE = "may-arrive"  # by a live migration
    ARRIVING = "arriving"  # The hook writes this one, to tell an arrival from a plain start.
    ELSEWHERE = "elsewhere"  # It has the text of the hook's refusal.
    # These two are given to an array's name. They concern the guests that are not listed yet.
    TAKES_GUESTS = "takes-guests"
    SHARED = "shared"  # Another host has the array too.


class Permits:
    def __init__(self, mailbox_directory: Path) -> None:
        self._directory = mailbox_directory / "guests"

    def give(self, guest: str, mark: GuestMark, text: str = "") -> None:
        if self._text(path := self._directory / f"{guest}.{mark}") != text:
            self._directory.mkdir(exist_ok=True)
            replace_file(path, text.encode(), Sync.NOTHING, staged_name=".staged")

    def has(self, guest: str, mark: GuestMark, text: str = "") -> bool:
        return self._text(self._directory / f"{guest}.{mark}") == text

    def _text(self, path: Path) -> str | None:
        with suppress(FileNotFoundError):
            return path.read_bytes().decode(errors="replace")
        return None

    def may_start(self, name: str, uuid: str) -> bool:
        return any(self._starts_of({name: uuid}))

    def withdraw_starts(self, guests: Mapping[str, str]) -> None:
        """`guests` has each UUID by its name. A permit under a former name goes too."""
        for path in [*self._starts_of(guests)]:
            path.unlink(missing_ok=True)

    def _starts_of(self, guests: Mapping[str, str]) -> Iterator[Path]:
        for path in self._directory.glob(f"*.{GuestMark.MAY_START}") if guests else ():
            name, uuid = path.name.rpartition(".")[0], self._text(path)
            if uuid in guests.values() if uuid and guests.get(name) != "" else name in guests:
                yield path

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
        for name, uuid, _ in guests:
            uuids.setdefault(name, set()).add(uuid)
        advice = {one.name: one.advice for one in guests if one.advice}
        for path in self._directory.glob(f"*.{GuestMark.ELSEWHERE}"):
            if path.stem not in advice:
                path.unlink()
        for name, text in advice.items():
            self.give(name, GuestMark.ELSEWHERE, text)
        for name, found in uuids.items():
            text = "" if "" in found else "".join(f"{one}\n" for one in sorted(found))
            self.give(name, GuestMark.LISTED, text)
        # A renamed guest is listed under one of its names at every moment.
        for path in self._directory.glob(f"*.{GuestMark.LISTED}"):
            if path.stem not in uuids:
                path.unlink()
                self.revoke([path.stem])
