"""Eight guests that start, stop and migrate side by side, against one guest and plain migrations.

The daemons and agents are real, but libvirt is a mock. It sleeps for the times in `PACE`, which are
assumptions, and claims a host with enough CPUs. So the ratios show what mdcluster adds or does one
guest after the other. They say nothing about real QEMUs, LVM or a real link.
"""

import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from mdcluster.control.verbs import CreateArgs, Verb
from mdcluster.failover.guests.moves.sending import uri_of
from tests.bench.figures import Figure, progress
from tests.bench.lab import BenchLab, clean_environment, new_proposal, script_path
from tests.cluster.support.guests import install_libvirt
from tests.support.mock_libvirt import MockLibvirt, guest_xml

GUESTS = tuple(f"guest-{number}" for number in range(1, 9))
GUEST_MIB = 2048
PACE = {
    "define_s": 0.1,
    "start_s": 1.5,
    "shutdown_s": 3.0,
    "ssh_s": 0.2,  # for each connection
    "incoming_s": 1.5,  # until the target's QEMU takes memory
    "tunnel_gbit": 2,
    "link_gbit": 10,
}
SETTINGS = "[timing]\nfence_delay_ms = 3000\n"  # The wait for the fence is not timed.
PART = "guests, mock libvirt"


def side_by_side(base: Path) -> list[Figure]:
    base.mkdir()
    with _pool(base / "one", GUESTS[:1]) as lab:
        start_one_s, stop_one_s = _takeover_s(lab, GUESTS[:1]), _stop_s(lab)
    with _pool(base / "eight", GUESTS) as lab:
        start_s = _takeover_s(lab, GUESTS)
        lab["a"].start()
        lab.until(lambda: lab["c"].status().quorum.alive == 3, "a is back")
        drain_s = _timed("a drain", lambda: _mdcadm(lab, "--drain", "b"))
        assert _running(lab, "a") == GUESTS and {*map(lab.libvirt["a"].boots, GUESTS)} == {1}
        stop_s = _stop_s(lab)
    plain_s = _plain_s(base / "plain")
    note = f"; {GUEST_MIB} MiB each"
    return [
        _ratio("eight start after a takeover / one", start_s, start_one_s, 2),
        _ratio("eight stop / one", stop_s, stop_one_s, 2),
        _ratio("a drain of eight / plain migrations", drain_s, plain_s, 1.1, note),
        Figure(PART, "a drain's checks and handover add", drain_s - plain_s, "s"),
    ]


def _ratio(what: str, took_s: float, reference_s: float, aim: float, note: str = "") -> Figure:
    note = f"{took_s:.1f} s / {reference_s:.1f} s{note}"
    return Figure(PART, what, took_s / reference_s, "x", aim, note=note)


class _Lab(BenchLab):
    libvirt: dict[str, MockLibvirt]


@contextmanager
def _pool(base: Path, guests: Sequence[str]) -> Iterator[_Lab]:
    """Yield a cluster whose guests run on a. Only a and b may run them."""
    progress(f"{PART}: setting up {len(guests)}")
    base.mkdir()
    lab = _Lab(base, 3, settings=SETTINGS)
    lab.use_keys()
    lab.libvirt = install_libvirt(lab)
    with closing(lab.libvirt["a"]), closing(lab.libvirt["b"]), closing(lab.libvirt["c"]), lab:
        for libvirt in lab.libvirt.values():
            _equip(libvirt, base)
        lab.start_all()
        paths = tuple(str(lab.image(f"r-{leg}", 8)) for leg in range(2))
        args = CreateArgs(new_proposal(), "r", 1, 2, paths, assume_clean=True, exclusive=True)
        lab["a"].request(Verb.CREATE, args)
        _define(lab.libvirt["a"], guests)
        _mdcadm(lab, "--failover", "r", "--libvirt", "--candidates=a,b", node="a")
        _each(lambda guest: lab.libvirt["a"].virsh("start", guest), guests)
        lab.until(lambda: _running(lab, "a") == guests, "the guests run")
        yield lab


def _equip(libvirt: MockLibvirt, disks: Path) -> None:
    libvirt.set_hardware(cpus=16, link_mbit=int(1000 * PACE["link_gbit"]))
    libvirt.set_memory(mib=16 * GUEST_MIB)
    libvirt.set_pace(PACE)
    for number, guest in enumerate(GUESTS, 1):
        libvirt.share_disk(f"/dev/md/r{number}", disks / guest)


def _define(libvirt: MockLibvirt, guests: Sequence[str]) -> None:
    for number, guest in enumerate(guests, 1):
        libvirt.define(guest_xml(guest, f"/dev/md/r{number}", mib=GUEST_MIB))


def _takeover_s(lab: _Lab, guests: Sequence[str]) -> float:
    """Return the time from the choice of the new owner until the cluster shows all as running."""
    lab["a"].kill()
    lab.libvirt["a"].close()
    lab.until(lambda: lab["c"].status().failovers[0].owner == "b", "b takes over")
    return _timed("a takeover", lambda: lab.until(lambda: _running(lab, "b") == guests, "all run"))


def _stop_s(lab: _Lab) -> float:
    took_s = _timed("a stop", lambda: _mdcadm(lab, "--failover-stop", "r"))
    assert not any(libvirt.running() for libvirt in lab.libvirt.values())
    return took_s


def _plain_s(base: Path) -> float:
    """Return the time of the migrations between two hosts without mdcluster or its hook.

    All run at once, which is the best way here: the link is then full from start to end.
    """
    base.mkdir()
    source, target = (MockLibvirt(base / x, x, base / "run", base / "writes") for x in "ab")

    def migrate(guest: str) -> None:
        source.virsh(
            "migrate", "--live", "--persistent", "--p2p", "--tunnelled", guest, uri_of("b")
        )

    with closing(source), closing(target):
        for libvirt in (source, target):
            _equip(libvirt, base)
        _define(source, GUESTS)
        _each(lambda guest: source.virsh("start", guest), GUESTS)
        return _timed("plain migrations", lambda: _each(migrate, GUESTS))


def _running(lab: _Lab, node: str) -> tuple[str, ...]:
    guests = lab["c"].status().failovers[0].guests
    return tuple(sorted(x.name for x in guests if (x.state, x.node) == ("running", node)))


def _mdcadm(lab: _Lab, *words: str, node: str = "c") -> None:
    command = [script_path("mdcadm"), f"--socket={lab[node].socket}", *words]
    ran = subprocess.run(command, env=clean_environment(), capture_output=True, check=False)
    assert not ran.returncode, ran


def _each(work: Callable[[str], object], guests: Sequence[str]) -> None:
    with ThreadPoolExecutor(len(guests)) as threads:
        list(threads.map(work, guests))


def _timed(what: str, work: Callable[[], object]) -> float:
    progress(f"{PART}: {what}")
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s
