"""The drivers and their parts, with stand-ins for the safeguards that a test does not name."""

from mdcluster.md.embedded.driver import EmbeddedDriver
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.kernel.driver.driver import KernelDriver
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from mdcluster.md.kernel.poll_thread import PollThread
from mdcluster.md.kernel.sync.operation import KernelSync
from mdcluster.md.kernel.watch.array_watcher import ArrayWatcher
from mdcluster.md.scrub import ScrubRun
from mdcluster.md.thin.map_policy import MapPolicy


def ignore(*_):
    pass


def make_embedded_driver(folder, gate_check, *, kind=EmbeddedDriver, **settings):
    return kind(folder, gate_check, is_only_daemon=lambda: True, before_write=ignore, **settings)


def make_kernel_driver(gate_check, *, gates=None, **settings):
    gates = gates or ErrorGates(GatePolicy(), enabled=False)
    return KernelDriver(gate_check, gates=gates, **settings)


def make_kernel_array(state, **settings):
    return KernelArray(state, gates=None, **settings)


def make_watcher(array, report_failure, report_bad_sectors=ignore, thread=None):
    thread = thread or PollThread()
    return ArrayWatcher(array, report_failure, report_bad_sectors, thread, on_foreign_stop=ignore)


def make_scrub(policy=None, save=None, copies=None):
    return ScrubRun(policy, save, copies, MapPolicy(lambda: True))


def make_kernel_sync(array, kind, position_sectors, check, scrub=None):
    scrub = scrub or make_scrub()
    return KernelSync(array, kind, position_sectors, check, scrub, is_crash_repair=False)
