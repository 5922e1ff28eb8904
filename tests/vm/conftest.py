"""Fixtures of the VM tests: one lab per module and kernel, repaired before every test.

A module declares the arguments of its `Lab` in a dictionary, `LAB = {"nodes": 3, ...}`. The
environment variable `MDCLUSTER_VM_KERNEL` picks the kernels (`6.12`, `6.1,6.12`; default: all).
"""

import os
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.vm import smoke
from tests.vm.areas import AREA_OF, AREAS, is_core
from tests.vm.cluster.harness import VmCluster
from tests.vm.cluster.installed import InstalledCluster
from tests.vm.cluster.proof import Proof
from tests.vm.lab import Guest, Lab, LabError, debian13
from tests.vm.lab.accelerator import uses_uml
from tests.vm.lab.boot import CHECKOUT
from tests.vm.lab.kernel_log import MD_STATE, KernelLog
from tests.vm.lab.kernels import SERIES, TOOLS_PATH
from tests.vm.lab.qemu import PROGRAM
from tests.vm.results import Results

HERE = Path(__file__).parent
CHOSEN_KERNELS = os.environ.get("MDCLUSTER_VM_KERNEL", "").replace(",", " ").split()
KERNELS = CHOSEN_KERNELS or list(SERIES)
WANTED_AREAS = os.environ.get("MDCLUSTER_VM_AREA", "").replace(",", " ").split()
CONSOLE_LINES = 40
LOG_LINES = 80
SEED = os.environ.get("MDCLUSTER_VM_SEED", "") or str(random.randrange(1 << 32))
ROUNDS = int(os.environ.get("MDCLUSTER_VM_ROUNDS", "0"))
"""How often each proof runs on each kernel. With 0, it runs once on the kernels of its mark."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "vm: stock kernels in virtual machines")
    config.addinivalue_line("markers", "smoke: part of every random sample")
    config.addinivalue_line(
        "markers", "fixed: the sample of the driver that CI runs, in User-Mode Linux"
    )
    config.addinivalue_line("markers", "core: the most telling test of an area (areas.py)")
    config.addinivalue_line("markers", "kernel(series): on this one only, unless it was chosen")
    config.addinivalue_line("markers", "kernel_logs(*texts): problems that the test provokes")
    config.addinivalue_line("markers", "proof: of a cluster under load; vm-soak repeats it")
    config.addinivalue_line("markers", "small: needs one processor, so others may run beside it")
    config.addinivalue_line("markers", "long: takes minutes, only where a kernel was chosen")
    if unknown := [area for area in WANTED_AREAS if area not in AREAS]:
        raise pytest.UsageError(f"there is no area {unknown[0]}; choose from {', '.join(AREAS)}")
    if path := os.environ.get("MDCLUSTER_VM_RESULTS"):
        machine = "uml" if uses_uml() else "qemu"
        if debian13.is_chosen():
            machine += "-debian13"
        again = bool(os.environ.get("MDCLUSTER_VM_AGAIN"))
        results = Results(Path(path).absolute(), config.rootpath, machine=machine, again=again)
        config.pluginmanager.register(results, "vm-results")


def pytest_report_header() -> str:
    return f"vm tier: MDCLUSTER_VM_SEED={SEED}"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "round_" in metafunc.fixturenames:
        metafunc.parametrize("round_", range(max(ROUNDS, 1)), indirect=True)


@pytest.hookimpl(hookwrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Iterator[None]:
    """Select and mark the VM tests, and skip them if QEMU is missing."""
    items.sort(key=_round)  # An interrupted soak has then completed whole rounds.
    if not ROUNDS and not CHOSEN_KERNELS:
        items[:] = [item for item in items if not _is_omitted_by_default(item)]
    proofs = [item for item in items if "round_" in getattr(item, "fixturenames", ())]
    for item in proofs:
        item.add_marker(pytest.mark.proof)
    for item in smoke.sample_tests([item for item in items if HERE in item.path.parents], SEED):
        item.add_marker(pytest.mark.smoke)
    needs_qemu = not uses_uml() and "LAB_GUEST" not in os.environ
    missing = needs_qemu and shutil.which(PROGRAM, path=TOOLS_PATH) is None
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.vm)
            _mark_if_small(item)
            if is_core(item, any_kernel=bool(CHOSEN_KERNELS)):
                item.add_marker(pytest.mark.core)
            if missing:
                item.add_marker(pytest.mark.skip(reason=f"{PROGRAM} is missing"))
    if WANTED_AREAS:
        items[:] = [item for item in items if AREA_OF.get(item.path.name) in WANTED_AREAS]
    if results := config.pluginmanager.get_plugin("vm-results"):
        items[:] = results.select(items)
    yield  # pytest evaluates `-m` after this point, so it sees the new marks.


def _mark_if_small(item: pytest.Item) -> None:
    """Mark single-guest tests, and keep the tests that share a guest in one xdist worker."""
    if isinstance(item, pytest.Function) and getattr(item.module, "LAB", {}).get("nodes") == 1:
        group = f"{item.path.stem}-{item.callspec.params['kernel']}"
        item.add_marker(pytest.mark.small)
        item.add_marker(pytest.mark.xdist_group(group))


def _round(item: pytest.Item) -> int:
    callspec = getattr(item, "callspec", None)
    number: int = callspec.params.get("round_", 0) if callspec else 0
    return number


def _is_omitted_by_default(item: pytest.Item) -> bool:
    if item.get_closest_marker("long"):
        return True
    mark = item.get_closest_marker("kernel")
    if mark is None or not isinstance(item, pytest.Function):
        return False
    return str(item.callspec.params.get("kernel", mark.args[0])) not in mark.args


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Add the consoles, fence requests and daemon logs to the report of a failed test."""
    outcome: pytest.CallInfo[None]
    outcome = yield  # type: ignore[assignment]
    report = outcome.get_result()  # type: ignore[attr-defined]
    lab = getattr(item, "funcargs", {}).get("lab")
    if report.failed and isinstance(lab, Lab):
        text = "\n\n".join(guest.tail(CONSOLE_LINES) for guest in lab.guests)
        report.sections.append(("consoles", text))
        asked = (f"{one.by}: {one.action} {one.target}" for one in lab.fence.requests)
        report.sections.append(("fence device", "\n".join(asked) or "no requests"))
    hosts = getattr(item, "funcargs", {}).get("hosts")
    if report.failed and isinstance(hosts, InstalledCluster):
        report.sections.append(("journals", hosts.logs(LOG_LINES)))
    proof = getattr(item, "funcargs", {}).get("proof")
    if report.failed and isinstance(proof, Proof):
        report.sections.append(("daemons", proof.cluster.logs(LOG_LINES)))
        report.sections += [(f"md on {g.name}", _md_state(g)) for g in proof.lab.guests]


def _md_state(guest: Guest) -> str:
    try:
        return guest.run(MD_STATE).out
    except LabError as error:
        return str(error)


@pytest.fixture(scope="module", params=KERNELS)
def kernel(request: pytest.FixtureRequest) -> str:
    """The kernel series that the guests boot, such as "6.12"."""
    series: str = request.param
    return series


@pytest.fixture(scope="module")
def booted_lab(request: pytest.FixtureRequest, kernel: str) -> Iterator[Lab]:
    """The module's lab, as the last test left it."""
    with Lab(kernel=kernel, **getattr(request.module, "LAB", {})) as lab:
        yield lab


@pytest.fixture
def lab(booted_lab: Lab, request: pytest.FixtureRequest) -> Iterator[Lab]:
    """The module's lab, with all guests running and all faults of earlier tests removed. The test
    fails if a kernel logs a problem that the test's mark `kernel_logs` does not name."""
    try:
        booted_lab.clear_faults()
    except LabError:  # A leftover fence request has powered a guest off.
        booted_lab.reset()
    log = KernelLog(booted_lab)
    yield booted_lab
    provoked = [text for mark in request.node.iter_markers("kernel_logs") for text in mark.args]
    problems = [line for line in log.new_problems() if not any(x in line for x in provoked)]
    assert not problems, "\n".join(map(_kernel_traces, booted_lab.guests))


def _kernel_traces(guest: Guest) -> str:
    """Return the call traces in the kernel's log, which the console's log level leaves out."""
    try:
        return guest.run("hostname; dmesg | grep -B6 -A25 'Call Trace' | tail -n 120").out
    except LabError as error:
        return str(error)


@pytest.fixture
def round_(request: pytest.FixtureRequest) -> int:
    """The index of the current repetition of a proof."""
    number: int = getattr(request, "param", 0)
    return number


@pytest.fixture(scope="module")
def proofs(request: pytest.FixtureRequest, booted_lab: Lab) -> Proof:
    """The module's shared `Proof`. The module's `CLUSTER` holds the arguments of `VmCluster`."""
    cluster = VmCluster(booted_lab, **getattr(request.module, "CLUSTER", {}))
    return Proof(booted_lab, cluster, random.Random(SEED))


@pytest.fixture
def proof(lab: Lab, proofs: Proof, request: pytest.FixtureRequest, round_: int) -> Proof:
    """A healthy cluster, seeded from `SEED` and the test's name. A new array may still resync."""
    proofs.rng = random.Random(f"{SEED} {request.node.name}")
    proofs.ensure_ready()
    return proofs


@pytest.fixture
def hosts(lab: Lab) -> Iterator[InstalledCluster]:
    """Newly installed hosts with a running cluster. Build `LAB` with `installed_lab_args`."""
    if lab["node1"].run("test -e /etc/mdcluster.toml", check=False).ok:
        lab.reset()
    made = InstalledCluster(lab)
    made.install()
    yield made
    print(made.logs())


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deb")
    command = ["env", f"PYTHON={sys.executable}", CHECKOUT / "debian/build-package", folder]
    subprocess.run(command, check=True)
    (built,) = folder.glob("*.deb")
    return built
