"""Entry points of the executables. They start faster by removing the `compat` import hook."""

from importlib import import_module

from mdcluster import compat


def _run_entry_point(module: str, function: str = "main") -> int:
    compat.disable()
    code: int = getattr(import_module(f"mdcluster.{module}"), function)()
    return code


def mdclusterd() -> int:
    return _run_entry_point("daemon.main")


def mdcadm() -> int:
    return _run_entry_point("tools.launch", "mdcadm")


def mdcinspect() -> int:
    return _run_entry_point("tools.mdcinspect")
