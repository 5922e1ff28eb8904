"""Entry points of the executables. Each imports only what its command needs."""

import sys
from importlib import import_module

_NODE_OPTIONS = {"--config", "--clusterips", "--name", "--log-format", "--reset-timing"}
"""With only these options, `mdclusterd` runs a node."""


def _run_entry_point(module: str, function: str = "main") -> int:
    code: int = getattr(import_module(f"mdcluster.{module}"), function)()
    return code


def mdclusterd() -> int:
    if sys.argv[1:] == ["--run-failover"]:  # The agent stays small without the daemon's imports.
        return _run_entry_point("daemon.failover_agent")
    if {word.partition("=")[0] for word in sys.argv[1:] if word.startswith("-")} <= _NODE_OPTIONS:
        # Imports are most of a start. At normal priority, a busy host could be fenced meanwhile.
        import_module("mdcluster.daemon.resources").tune_process()
        # The arrays of an earlier daemon are writing, and may share a lone CPU with these imports.
        with import_module("mdcluster.daemon.softirq_priority").lending_priority():
            return _run_entry_point("daemon.main")
    return _run_entry_point("daemon.main")


def mdcadm() -> int:
    return _run_entry_point("tools.launch", "mdcadm")


def mdcinspect() -> int:
    return _run_entry_point("tools.mdcinspect")
