"""The names that released modules imported. A program may import them from there in turn.

`tests/released_api/api.py` records them in `imported_names/` at each release. A line has a module,
a name that it imported, and the module that the name came from, all as they were released.
"""

import gzip
from collections import Counter
from importlib import import_module
from pathlib import Path
from typing import Any

_ORIGINS = {
    (module, name): origin
    for file in sorted(Path(__file__).with_name("imported_names").glob("*.txt.gz"))
    for line in gzip.decompress(file.read_bytes()).decode().splitlines()
    for module, name, origin in [line.split()]
}
_USES = Counter((name, origin) for (_, name), origin in _ORIGINS.items())
_USUAL_ORIGINS = dict(sorted(_USES, key=_USES.__getitem__))
"""Any module serves any of the names, since a class's released `__name__` may lead there."""


def find(released_paths: list[str], name: str) -> Any:
    """Return what a module with these paths imported as `name`. Raise KeyError if nothing."""
    recorded = (_ORIGINS.get((path, name)) for path in released_paths)
    origin = next(filter(None, recorded), None) or _USUAL_ORIGINS[name]
    if origin in released_paths:
        raise KeyError(name)
    return getattr(import_module(f"mdcluster.{origin}"), name)
