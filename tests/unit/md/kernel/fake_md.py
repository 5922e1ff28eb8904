"""Files that imitate md's sysfs."""

from pathlib import Path

import pytest

from mdcluster.core.model.array import MemberState
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.device import array_device as kernel_state
from mdcluster.md.kernel.device.attached_member import AttachedMember
from mdcluster.md.kernel.linux import sysfs
from mdcluster.md.kernel.linux.sysfs import MemberDir
from mdcluster.md.kernel.parts import read_policy as kernel_reads
from mdcluster.md.kernel.parts import suspended_ranges as kernel_holds
from tests.support.md_builders import (
    make_kernel_array,
)
from tests.unit.md.driver_suite import (
    array,
    member,
)

FLAG_SPELLINGS = {"writemostly": "write_mostly"}
"""The flags that a member's `state` shows in a different spelling (md.c, state_show)."""


def set_kernel(monkeypatch, version):
    for module in (kernel_holds, kernel_reads, kernel_state):
        monkeypatch.setattr(module, "kernel_version", lambda: version)


class FakeMd:
    """A fake sysfs tree of a two-disk raid1. A member's `state` sets and clears flags as in md."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.written: list[tuple[str, str]] = []
        monkeypatch.setattr(sysfs, "write_attribute", self._write)
        set_kernel(monkeypatch, (6, 12))
        self.path = root / "block/md_data/md"
        for number in (0, 1):
            self.set_member(number, "in_sync")
        self.set_attribute("array_state", "active")
        self.set_attribute("sync_action", "frozen")
        for end in ("lo", "hi"):
            self.set_attribute(f"suspend_{end}", "0")

    def set_attribute(self, name: str, text: str) -> None:
        place = self.path / name
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(f"{text}\n")

    def set_member(self, number: int, flags: str, errors: int = 0) -> None:
        for name, text in (("state", flags), ("unacknowledged_bad_blocks", ""), ("errors", errors)):
            self.set_attribute(f"dev-{number}/{name}", str(text))
        self.set_attribute(f"dev-{number}/bad_blocks", "")
        self.set_attribute(f"dev-{number}/block/inflight", "0 0")

    def _write(self, path: Path, value: str | int) -> None:
        text = str(value)
        self.written.append((str(path.relative_to(self.path)), text))
        if path.name == "state":
            word = text.removeprefix("-")
            flags = set(path.read_text().strip().split(",")) - {FLAG_SPELLINGS.get(word, word)}
            flags |= set() if text.startswith("-") else {FLAG_SPELLINGS.get(word, word)}
            text = ",".join(sorted(flags))
        path.write_text(f"{text}\n")

    def kernel_array(self, root: Path, *, read_only: bool = False, state=None) -> KernelArray:
        """Return the driver's `KernelArray` for this sysfs tree, with all members attached."""
        state = state or array()
        found = make_kernel_array(state, read_only=read_only, notes_dir=root / "run", root=root)
        for number, entry in enumerate(state.members):
            place = MemberDir(self.path / f"dev-{number}")
            found.table.add(
                AttachedMember(entry, "/dev/x", (7, number), place, committed_in_sync=True)
            )
        return found

    def add_spare(self, found: KernelArray) -> None:
        """Attach a third device as a spare."""
        for number, slot in enumerate(("0", "1", "none")):
            self.set_attribute(f"dev-{number}/slot", slot)
        self.set_member(2, "spare")
        entry = member(2, MemberState.SPARE, role=-1)
        place = MemberDir(self.path / "dev-2")
        found.table.add(AttachedMember(entry, "/dev/x", (7, 2), place, committed_in_sync=False))
