"""The import hook. A module's old and new paths give the same module object."""

import sys
from _thread import _local
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any

from mdcluster.compat import tables
from mdcluster.compat.patching import add_old_names

MOVED = {f"mdcluster.{old}": f"mdcluster.{new}" for old, new in tables.MODULES.items()}


class _Importer:
    """A finder, and the loader of old paths. It avoids `importlib.abc`, which imports slowly."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name in MOVED:
            return ModuleSpec(name, self)  # type: ignore[arg-type]
        spec = _real_spec(name, path) if name.startswith("mdcluster.") else None
        rows = tables.NAMES.get(name.removeprefix("mdcluster."), "")
        if spec is not None and spec.loader:
            loader: Any = spec.loader
            spec.loader = _PatchingLoader(loader, rows)  # type: ignore[assignment]
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])

    def get_code(self, name: str) -> CodeType:
        """Support `python -m` with an old path."""
        text = f"import runpy; runpy.run_module({MOVED[name]!r}, run_name='__main__')"
        return compile(text, name, "exec")


class _PatchingLoader:
    def __init__(self, loader: Any, rows: str) -> None:
        self._loader, self._rows = loader, rows

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        _SHIMS.import_depth += 1
        try:
            self._loader.exec_module(module)
            if self._rows or not module.__name__.startswith("mdcluster.compat"):
                add_old_names(module, self._rows)
            _SHIMS.due += [row[1:] for row in self._rows.split() if row.startswith("+")]
            while _SHIMS.import_depth == 1 and _SHIMS.due:
                import_module(f"mdcluster.compat.{_SHIMS.due.pop(0)}")
        finally:
            _SHIMS.import_depth -= 1


class _Shims(_local):
    """Shims wait for the end of a thread's outermost import, since they need complete modules."""

    def __init__(self) -> None:
        self.import_depth = 0
        self.due: list[str] = []


_SHIMS = _Shims()


def _real_spec(name: str, path: Any) -> ModuleSpec | None:
    others = (finder for finder in sys.meta_path if finder is not _IMPORTER)
    return next(filter(None, (finder.find_spec(name, path) for finder in others)), None)


_IMPORTER = _Importer()


def install() -> None:
    """Put the hook first, so that a file left by an older installation is never loaded."""
    sys.meta_path[:] = [_IMPORTER, *(finder for finder in sys.meta_path if finder is not _IMPORTER)]


def forward_to(module: str) -> Callable[[str], object]:
    """Return a `__getattr__` for a package that replaced a module. It forwards to `module`."""
    package = module.rpartition(".")[0]

    def attribute(name: str) -> object:
        if name.isidentifier() and find_spec(f"{package}.{name}") is not None:
            return import_module(f"{package}.{name}")
        return getattr(import_module(module), name)

    return attribute
