"""Finding md's kernel threads in /proc."""

from pathlib import Path


class KernelThreads:
    """A cache of threads by name, so that a restarted daemon scans /proc once for all arrays."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc
        self._by_name: dict[str, Path] = {}

    def find(self, name: str) -> Path | None:
        """Return the /proc directory of the kernel thread `name`. This method is thread-safe."""
        proc_dir = self._by_name.get(name)
        if proc_dir is not None and _name_of(proc_dir) == name:
            return proc_dir
        proc_dirs = [place for place in self._proc.iterdir() if place.name.isdecimal()]
        self._by_name = found = {_name_of(place): place for place in reversed(proc_dirs)}
        return found.get(name)


def _name_of(proc_dir: Path) -> str:
    try:
        return (proc_dir / "comm").read_text(errors="replace").strip()
    except OSError:  # The thread has ended.
        return ""
