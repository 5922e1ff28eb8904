"""The names that released modules imported. A program may import them from there in turn.

`tests/released_api/api.py` records them in `imported_names/` at each release. A line has a module,
a name that it imported, and the module that the name came from, all as they were released.
"""

import lzma
from importlib import import_module
from pathlib import Path
from typing import Any

_ORIGINS = {
    (module, name): origin
    for file in sorted(Path(__file__).with_name("imported_names").glob("*.txt.xz"))
    for line in lzma.decompress(file.read_bytes()).decode().splitlines()
    for module, name, origin in [line.split()]
}


def find(released_paths: list[str], name: str) -> Any:
    """Return what a module with these paths imported as `name`. Raise KeyError if nothing."""
    for path in released_paths:
        if (origin := _ORIGINS.get((path, name), path)) not in released_paths:
            return getattr(import_module(f"mdcluster.{origin}"), name)
    raise KeyError(name)
