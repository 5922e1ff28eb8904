"""Entry points of the executables. They start faster by removing the `compat` import hook."""

import sys
from importlib import import_module


def _run_entry_point(module: str, function: str = "main") -> int:
    if hook := sys.modules.get("mdcluster.compat.aliases"):
        hook.uninstall()
    code: int = getattr(import_module(f"mdcluster.{module}"), function)()
    return code


def mdclusterd() -> int:
    return _run_entry_point("daemon.main")


def mdcadm() -> int:
    return _run_entry_point("tools.launch", "mdcadm")


def mdcinspect() -> int:
    return _run_entry_point("tools.mdcinspect")
