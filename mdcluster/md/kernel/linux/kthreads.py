"""Finding md's kernel threads in /proc."""

import os
from pathlib import Path

_UNSETTLED_NAMES = ("", "kthreadd")
"""A new kernel thread has its parent's name until it first runs."""


class KernelThreads:
    """A cache of threads by name. Each process's name is read once, not once for each array."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._by_name: dict[str, str] = {}
        # The key is a process ID with its directory's inode, which changes if the ID is reused.
        self._names: dict[tuple[str, int], str] = {}

    def find(self, name: str) -> Path | None:
        """Return the /proc directory of the kernel thread `name`. This method is thread-safe."""
        pid = self._by_name.get(name)
        if pid is not None and self._name_of(pid) == name:
            return self._proc / pid
        known = {key: seen for key, seen in self._names.items() if key[0] != pid}
        with os.scandir(self._proc) as entries:
            keys = [(one.name, one.inode()) for one in entries if one.name.isdecimal()]
        names = {key: known.get(key) or self._name_of(key[0]) for key in reversed(keys)}
        self._names = {key: seen for key, seen in names.items() if seen not in _UNSETTLED_NAMES}
        self._by_name = found = {seen: key[0] for key, seen in names.items()}
        return self._proc / found[name] if name in found else None

    def _name_of(self, pid: str) -> str:
        try:
            with open(f"{self._proc}/{pid}/comm", "rb", buffering=0) as file:
                return file.read().decode(errors="replace").strip()
        except OSError:  # The thread has ended.
            return ""
