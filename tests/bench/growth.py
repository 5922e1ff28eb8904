"""The growth of each operation's time when one of the cluster's sizes is ten times the usual.

One cluster has the usual sizes, and one more for each dimension has ten times that size. All go
through the same script, so each row compares an operation with itself.
"""

from collections.abc import Sequence
from pathlib import Path

from mdcluster.control.verbs import (
    ArrayArgs,
    ArrayModeArgs,
    CheckupArgs,
    HistoryArgs,
    NoArgs,
    Verb,
    WhatIfArgs,
)
from tests.bench.figures import Figure
from tests.bench.growth_lab import HERE, WRITER, GrowthLab, Sizes
from tests.bench.lab import new_proposal
from tests.support.mock_libvirt import guest_xml

USUAL = Sizes(members=3, arrays=10, failovers=3, guests=2, nodes=2, history=200)
FACTOR = 10
GROWTH_TARGET = 12.0
REPEATS = 3
"""How often a quick operation that changes nothing is timed. The median counts."""


def table(base: Path, dimensions: Sequence[str]) -> list[Figure]:
    base.mkdir()
    usual_ms = measure(base / "usual", USUAL)
    figures = []
    for dimension in dimensions:
        size = getattr(USUAL, dimension)
        large_ms = measure(base / dimension, USUAL._replace(**{dimension: FACTOR * size}))
        part = f"{dimension}: {size} to {FACTOR * size}"
        for what, took_ms in large_ms.items():
            growth, note = took_ms / usual_ms[what], f"{usual_ms[what]:.1f} to {took_ms:.1f} ms"
            figures.append(Figure(part, what, growth, "x", GROWTH_TARGET, note=note))
    return sorted(figures, key=lambda figure: -figure.value)


def measure(base: Path, sizes: Sizes) -> dict[str, float]:
    """Return the time of each operation in milliseconds."""
    base.mkdir()
    with GrowthLab(base, sizes) as lab:
        lab.start_all()
        _set_up_arrays(lab)
        _set_up_failovers(lab)
        _set_up_guests(lab)
        _fill_history(lab)
        for _ in range(REPEATS):
            _report(lab)
            _query(lab)
        _examine_nodes(lab)
        _change_members(lab)
        _change_array(lab)
        _call_hook_and_agent(lab)
        _change_failovers(lab)
        _change_guests(lab)
        _change_cluster(lab)
        return lab.medians_ms()


def _set_up_arrays(lab: GrowthLab) -> None:
    """Create r with the members, and the other arrays. Failovers and guests get their own."""
    sizes = lab.sizes
    members = [str(lab.image(f"r-{number}", 8)) for number in range(sizes.members)]
    lab.mdcadm("--create", "r", "-l1", f"-n{sizes.members}", "--assume-clean", "-R", *members)
    with lab.timed("socket: create, for all arrays"):
        for number in range(sizes.arrays):
            lab.create_mirror(f"shared-{number}", exclusive=False)
    for name in (*lab.failovers, "vms", "solo"):
        lab.create_mirror(name, exclusive=True)


def _set_up_failovers(lab: GrowthLab) -> None:
    with lab.timed("mdcadm --failover, for all failovers"):
        for name in lab.failovers:
            lab.mdcadm("--failover", name, f"--prefer={HERE},{WRITER}", label="--failover, new")


def _set_up_guests(lab: GrowthLab) -> None:
    for number, guest in enumerate(lab.guests, 1):
        lab.libvirt[HERE].define(guest_xml(guest, f"/dev/md/vms{number}"))
    words = ("vms", f"--guest={','.join(lab.guests)}", f"--prefer={HERE},{WRITER}")
    lab.mdcadm("--failover", *words, label="--failover --guest, until all run")


def _fill_history(lab: GrowthLab) -> None:
    with lab[HERE].client() as client:
        while client.call(Verb.HISTORY, HistoryArgs(1 << 53)).data["last"] < lab.sizes.history:
            for verb in (Verb.PAUSE, Verb.RESUME):
                client.call(verb, ArrayModeArgs(new_proposal(), "solo"))


def _report(lab: GrowthLab) -> None:
    lab.mdcadm("--detail", "r")
    lab.mdcadm("--detail", "vms", label="--detail, with guests")
    lab.mdcadm("--detail", "--scan", "--json", label="--detail --scan --json")
    lab.mdcadm("--examine", str(lab.images / "r-0"))
    lab.mdcadm("--wait-ready", "r")
    for option in ("--mdstat", "--cluster", "--why", "--history"):
        lab.mdcadm(option)
    words = ("--oneshot", "--config=/dev/null", "--program=/bin/true", "--scan")
    lab.mdcadm("--monitor", *words, label="--monitor --oneshot")


def _query(lab: GrowthLab) -> None:
    for verb in (Verb.STATUS, Verb.ARRAYS, Verb.MDSTAT, Verb.WHY, Verb.MEMBER_IO):
        lab.request(verb, NoArgs())
    lab.request(Verb.DETAIL, ArrayArgs("r"))
    lab.request(Verb.HISTORY, HistoryArgs())
    for verb in (Verb.PAUSE, Verb.RESUME):
        lab.request(verb, ArrayModeArgs(new_proposal(), "r"))
    lab.scrape_metrics()


def _examine_nodes(lab: GrowthLab) -> None:
    for option in ("--what-if", "--doctor"):
        lab.mdcadm(option, verdicts=(1, 2))
    lab.request(Verb.WHAT_IF, WhatIfArgs())
    lab.request(Verb.CHECKUP, CheckupArgs(HERE))
    lab.mdcadm("--report", str(lab.base / "report.tar.gz"))


def _change_members(lab: GrowthLab) -> None:
    member, spare = str(lab.images / "r-0"), str(lab.image("r-spare", 8))
    lab.mdcadm("r", "--fail", member)
    lab.sync("r", "--re-add", member)
    lab.mdcadm("r", "--add", spare)
    lab.sync("r", "--replace", member)
    lab.mdcadm("r", "--remove", member)
    lab.mdcadm("--zero-superblock", member)
    lab.sync("--grow", "r", f"--raid-devices={lab.sizes.members + 1}", "--add", member)
    lab.mdcadm("--split", "r", "--name=snapshot", member)
    lab.sync("--rejoin", "snapshot")


def _change_array(lab: GrowthLab) -> None:
    lab.sync("--action=check", "r")
    for option in ("--readonly", "--readwrite", "--exclusive", "--deactivate", "--activate"):
        lab.mdcadm(option, "r")
    lab.mdcadm("--shared", "r")
    lab.mdcadm("--stop", "r")
    lab.mdcadm("--assemble", "r")
    members = [member.path for member in lab.detail("r").members]
    lab.mdcadm("--stop", "r")
    lab.mdcadm("--release", "r")
    lab.mdcadm("--adopt", *members)


def _call_hook_and_agent(lab: GrowthLab) -> None:
    plain, protected = guest_xml("plain", "/dev/md/solo"), guest_xml(lab.guests[0], "/dev/md/vms1")
    lab.hook("plain", "release", plain)
    lab.hook("plain", "prepare", plain)
    lab.hook(lab.guests[0], "started", protected, label="started, of a failover's guest")
    for action in ("stop", "start", "monitor"):
        lab.resource_agent(action, "solo")


def _change_failovers(lab: GrowthLab) -> None:
    name = lab.failovers[0]
    lab.mdcadm("--failover", name, f"--prefer={WRITER}", label="--failover, a change")
    lab.mdcadm("--failover-move", name, WRITER)
    for option in ("suspend", "resume", "stop", "resume", "stop", "remove"):
        lab.mdcadm(f"--failover-{option}", name)


def _change_guests(lab: GrowthLab) -> None:
    guest = lab.guests[0]
    lab.mdcadm("--failover-stop", guest, label="--failover-stop GUEST")
    lab.mdcadm("--failover-resume", guest, label="--failover-resume GUEST")
    lab.mdcadm("--failover-move", guest, WRITER, label="--failover-move GUEST")


def _change_cluster(lab: GrowthLab) -> None:
    lab.mdcadm("--drain", HERE)
    lab.mdcadm("--undrain", HERE)
    lab.mdcadm("--sync-speed=50M")
    lab.mdcadm("--sync-budget", "--max-syncs=2")
    lab.mdcadm("--reload")
    lab.mdcadm("--transfer", HERE)
    lab.mdcadm("--failover-stop", "vms", label="--failover-stop, of all guests")
    lab.mdcadm("--shutdown")
