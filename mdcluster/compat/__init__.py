"""The import paths, names and keywords of earlier releases, for other people's programs.

An import hook (`aliases.py`) adds them to each module after it loads. `tables.py` lists moves and
renames, and the other modules here adapt interfaces that changed their shape. mdcluster itself
uses only `json_keys.py`: its commands skip the hook, and its tests set `MDCLUSTER_COMPAT=off`.
"""

import sys


class _Trigger:
    """Installs the hook at the first import that may need it, as its tables take time to load."""

    @staticmethod
    def find_spec(name, path=None, target=None):  # type: ignore[no-untyped-def]  # `typing` is slow
        if not name.startswith("mdcluster.") or name.startswith((__name__, "mdcluster._launch")):
            return None
        disable()
        from mdcluster.compat import aliases  # noqa: PLC0415

        aliases.install()
        return sys.meta_path[0].find_spec(name, path, target)


def enable() -> None:
    sys.meta_path.insert(0, _Trigger)


def disable() -> None:
    """Undo `enable`. This has no effect once the hook is installed."""
    sys.meta_path[:] = [finder for finder in sys.meta_path if finder is not _Trigger]
