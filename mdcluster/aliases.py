"""Old import paths of modules that have moved. Both paths give the same module object."""

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType

MOVED = {
    "mdcluster.core.adoption": "mdcluster.core.rules.adoption",
    "mdcluster.core.arrays": "mdcluster.core.rules.arrays",
    "mdcluster.core.creation": "mdcluster.core.rules.creation",
    "mdcluster.core.geometry": "mdcluster.core.rules.geometry",
    "mdcluster.core.passes": "mdcluster.core.rules.passes",
    "mdcluster.core.replacement": "mdcluster.core.rules.replacement",
    "mdcluster.core.reshape": "mdcluster.core.rules.reshape",
    "mdcluster.core.statecheck": "mdcluster.core.rules.statecheck",
    "mdcluster.core.voters": "mdcluster.core.rules.voters",
    "mdcluster.core.announcer": "mdcluster.core.leader.announcer",
    "mdcluster.core.applied": "mdcluster.core.leader.applied",
    "mdcluster.core.commits": "mdcluster.core.leader.commits",
    "mdcluster.core.evaluation": "mdcluster.core.leader.evaluation",
    "mdcluster.core.foresight": "mdcluster.core.leader.foresight",
    "mdcluster.core.keeper": "mdcluster.core.leader.keeper",
    "mdcluster.core.preparing": "mdcluster.core.leader.preparing",
    "mdcluster.core.resync": "mdcluster.core.leader.resync",
    "mdcluster.core.tracks": "mdcluster.core.leader.tracks",
    "mdcluster.core.windows": "mdcluster.core.leader.windows",
    "mdcluster.core.asks": "mdcluster.core.local.asks",
    "mdcluster.core.departures": "mdcluster.core.local.departures",
    "mdcluster.core.feeding": "mdcluster.core.local.feeding",
    "mdcluster.core.holds": "mdcluster.core.local.holds",
    "mdcluster.core.pins": "mdcluster.core.local.pins",
    "mdcluster.core.replica": "mdcluster.core.local.replica",
    "mdcluster.core.responder": "mdcluster.core.local.responder",
    "mdcluster.md.kernel_array": "mdcluster.md.kernel.array",
    "mdcluster.md.kernel_bits": "mdcluster.md.kernel.bits",
    "mdcluster.md.kernel_copy": "mdcluster.md.kernel.copy",
    "mdcluster.md.kernel_holds": "mdcluster.md.kernel.holds",
    "mdcluster.md.kernel_members": "mdcluster.md.kernel.members",
    "mdcluster.md.kernel_notes": "mdcluster.md.kernel.notes",
    "mdcluster.md.kernel_state": "mdcluster.md.kernel.state",
    "mdcluster.md.kernel_sync": "mdcluster.md.kernel.sync",
    "mdcluster.md.kernel_watch": "mdcluster.md.kernel.watch",
    "mdcluster.md.ioctl": "mdcluster.md.kernel.ioctl",
    "mdcluster.md.selftest": "mdcluster.md.kernel.selftest",
    "mdcluster.md.selftest_bench": "mdcluster.md.kernel.selftest_bench",
    "mdcluster.md.sysfs": "mdcluster.md.kernel.sysfs",
    "mdcluster.md.embedded_array": "mdcluster.md.embedded.array",
    "mdcluster.md.embedded_bitmap": "mdcluster.md.embedded.bitmap",
    "mdcluster.md.embedded_members": "mdcluster.md.embedded.members",
    "mdcluster.md.embedded_sync": "mdcluster.md.embedded.sync",
    "mdcluster.md.embedded_writes": "mdcluster.md.embedded.writes",
    "mdcluster.md.nbd_export": "mdcluster.md.nbd.export",
    "mdcluster.md.nbd_protocol": "mdcluster.md.nbd.protocol",
    "mdcluster.md.nbd_socket": "mdcluster.md.nbd.socket",
    "mdcluster.tools.checks": "mdcluster.tools.cli.checks",
    "mdcluster.tools.command": "mdcluster.tools.cli.command",
    "mdcluster.tools.grammar": "mdcluster.tools.cli.grammar",
    "mdcluster.tools.options": "mdcluster.tools.cli.options",
    "mdcluster.tools.table": "mdcluster.tools.cli.table",
    "mdcluster.tools.usage": "mdcluster.tools.cli.usage",
    "mdcluster.tools.values": "mdcluster.tools.cli.values",
    "mdcluster.tools.inspect_bitmaps": "mdcluster.tools.inspection.bitmaps",
    "mdcluster.tools.inspect_commits": "mdcluster.tools.inspection.commits",
    "mdcluster.tools.inspect_compare": "mdcluster.tools.inspection.compare",
    "mdcluster.tools.inspect_payload": "mdcluster.tools.inspection.payload",
    "mdcluster.tools.inspect_quorum": "mdcluster.tools.inspection.quorum",
    "mdcluster.tools.inspect_report": "mdcluster.tools.inspection.report",
    "mdcluster.tools.inspect_standing": "mdcluster.tools.inspection.standing",
    "mdcluster.tools.inspect_verify": "mdcluster.tools.inspection.verify",
    "mdcluster.tools.inspect_views": "mdcluster.tools.inspection.views",
    "mdcluster.tools.alerts": "mdcluster.tools.live.alerts",
    "mdcluster.tools.events": "mdcluster.tools.live.events",
    "mdcluster.tools.messenger": "mdcluster.tools.live.messenger",
    "mdcluster.tools.monitor": "mdcluster.tools.live.monitor",
    "mdcluster.tools.screen": "mdcluster.tools.live.screen",
    "mdcluster.tools.stream": "mdcluster.tools.live.stream",
    "mdcluster.tools.watch": "mdcluster.tools.live.watch",
    "mdcluster.tools.watch_view": "mdcluster.tools.live.watch_view",
    "mdcluster.tools.mdstat": "mdcluster.control.mdstat",
}


class _Importer:
    """A finder and loader for the old paths. It avoids `importlib.abc`, which imports slowly."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


def install() -> None:
    """Put the importer first, so that a file left by an older installation is never loaded."""
    sys.meta_path.insert(0, _Importer())


def forward_to(module: str) -> Callable[[str], object]:
    """Return a `__getattr__` for a package that replaced a module. It forwards to `module`."""
    package = module.rpartition(".")[0]

    def attribute(name: str) -> object:
        # `from package import submodule` arrives here too. Forwarding it could be circular.
        if name.isidentifier() and find_spec(f"{package}.{name}") is not None:
            return import_module(f"{package}.{name}")
        return getattr(import_module(module), name)

    return attribute
