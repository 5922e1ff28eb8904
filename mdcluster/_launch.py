"""Entry points of the executables. They start faster by removing the `compat` import hook."""

import sys
from importlib import import_module


def _run(module: str, function: str = "main") -> int:
    if hook := sys.modules.get("mdcluster.compat.aliases"):
        hook.uninstall()
    code: int = getattr(import_module(f"mdcluster.{module}"), function)()
    return code


def mdclusterd() -> int:
    return _run("daemon.main")


def mdcadm() -> int:
    return _run("tools.launch", "mdcadm")


def mdcinspect() -> int:
    return _run("tools.mdcinspect")
