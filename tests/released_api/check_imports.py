"""Compatibility with the imports and call signatures of earlier releases, under their names."""

import asyncio
import copy
import inspect
import pickle
import pkgutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, fields, replace
from importlib import import_module
from pathlib import Path

import pytest

from mdcluster.aliases import MOVED
from mdcluster.core import model
from mdcluster.core.leader.evaluation import Evaluation
from mdcluster.core.leader.tracks import Ask, Track
from mdcluster.core.model import CLUSTER_KEY, BindVoter, SetWitness, Voter
from mdcluster.core.reasons import Code
from mdcluster.gate import Gate
from mdcluster.md import member_io
from mdcluster.md.member_io import IoSettings, LateWrites, MemberIo, aligned, aligned_buffer
from tests.released_api import api
from tests.support.writer_world import CREATE, WITNESS, elected

FIXTURES = Path(__file__).parents[1] / "fixtures"
IMPORTED_NAMES = Path(__file__).parents[2] / "mdcluster/compat/imported_names"
OVERLOADED = {
    "bb6213a": ("mdcluster.core.tracks:Track(",),
    "227e223": ("mdcluster.md.member_io:MemberIo(",),
    "fc30869": (),
    "aeb0b32d": ("mdcluster.md.member_io:MemberIo(",),
    "a8d0b702": ("mdcluster.md.member_io:MemberIo(",),
    "4af4c283": ("mdcluster.md.member_io:MemberIo(",),
}
"""For each release, the constructors that the signature check skips. Releases disagree on their
argument order, so no single signature fits. Separate tests below call them in both orders."""


def interface(release):
    return api.read(FIXTURES / release / "api.txt.xz")


@pytest.mark.parametrize("release", OVERLOADED)
def test_every_public_name_is_still_there_and_takes_the_same_arguments(release):
    lines = [line for line in interface(release) if not line.startswith(OVERLOADED[release])]
    broken = [f"{line} {why}" for line in lines if (why := api.breakage(line))]
    assert len(lines) > 4000
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        (lambda a, *, b: 0, lambda a, b=0, c=0, *, d=0: 0, None),
        (lambda a, b: 0, lambda a, c: 0, "no longer takes b"),
        (lambda a, b=0: 0, lambda a, c=0, b=0: 0, "b is no longer argument 2"),
        (lambda a, b: 0, lambda a, *, b: 0, "b is no longer argument 2"),
        (lambda a: 0, lambda a, /: 0, "a is no longer a keyword"),
        (lambda a=0: 0, lambda a: 0, "now requires a"),
        (lambda a: 0, lambda a, *, b: 0, "now requires b"),
        (lambda *a: 0, lambda b=0, *a: 0, "b takes the first of *a"),
        (lambda **a: 0, lambda: 0, "no longer takes **a"),
    ],
)
def test_a_changed_signature_is_noticed(old, new, why):
    assert api.incompatibility(inspect.signature(old), inspect.signature(new)) == why


def test_changed_methods_and_fields_are_noticed(monkeypatch):
    monkeypatch.setattr(MemberIo, "flush", lambda self: None)
    monkeypatch.delattr(MemberIo, "open")
    monkeypatch.delattr(Ask, "force")
    monkeypatch.delitem(Ask.__annotations__, "force")
    lines = [line for line in interface("227e223") if ":MemberIo." in line or ":Ask." in line]
    found = {line.partition(":")[2]: why for line in lines if (why := api.breakage(line))}
    assert found == {
        "Ask.force": "is gone",
        "MemberIo.flush(self, purpose=)": "no longer takes purpose",
        "MemberIo.open(path, settings, *, read_only)": "is gone",
    }


def test_a_name_that_a_module_only_imported_is_still_there():
    """Each line has a released module, a name that it imported, and the name's own module."""
    rows = {row for path in IMPORTED_NAMES.iterdir() for row in api.read(path)}
    rows.remove("tools.inspection.verdicts Member core.model.array")  # An older `Member` hid it.

    def value(module, name):
        return getattr(import_module(f"mdcluster.{module}"), name, None)

    broken = [
        f"{module}:{name}"
        for module, name, origin in map(str.split, sorted(rows))
        if value(module, name) is None or value(module, name) != value(origin, name)
    ]
    assert len(rows) > 6000
    assert not broken, "\n".join(broken)
    assert not hasattr(model, "NeverReleased")


def test_old_and_new_path_give_one_module():
    for old, new in MOVED.items():
        assert import_module(old) is import_module(new)
        assert import_module(new).__spec__.name == new


@pytest.mark.parametrize("by_position", [2, 3, 4])
@pytest.mark.parametrize("with_pool", [True, False])
def test_member_io_of_either_release_reads_and_writes(tmp_path, with_pool, by_position):
    image, data = tmp_path / "image", b"\x5a" * 4096
    image.write_bytes(bytes(8192))
    settings, pool = IoSettings(10_000, LateWrites(), None, lambda: True), ThreadPoolExecutor(1)
    given = [("path", str(image)), ("opened", member_io._open(str(image), False, settings))]
    given += [("pool", pool)] * with_pool + [("settings", settings)]
    member = MemberIo(*dict(given[:by_position]).values(), **dict(given[by_position:]))

    async def use():
        await member.write(8, aligned(data), durable=True)
        assert await member.read(8, aligned_buffer(4096)) == data
        await member.close()

    asyncio.run(use())
    assert image.read_bytes() == bytes(4096) + data
    if with_pool:
        with pytest.raises(RuntimeError, match="shutdown"):
            pool.submit(print)


@pytest.mark.parametrize("release", ["bb6213a", "227e223"])
def test_track_of_either_release_gets_each_argument_in_its_field(release):
    (line,) = (line for line in interface(release) if "tracks:Track(" in line)
    names = line.partition("(")[2].strip(")").replace("=", "").split(", ")
    given = {name: f"the {name}" for name in names} | {"reproject": True, "again_ms": 7}
    for count in range(len(names) + 1):
        values = list(given.values())[:count]
        track = Track(*values, **{name: given[name] for name in names[count:]})
        assert given.items() <= asdict(track).items(), count


def test_evaluation_without_the_newer_arguments_decides_as_the_writer_does():
    node = elected(1, level=2).node
    commits = node.commits
    old = Evaluation(
        node.env,
        node.ledger,
        node.membership,
        tracks=lambda: commits.tracks,
        missing=commits.applied.missing,
        progress=lambda _: None,
    )
    cluster = commits.tracks[CLUSTER_KEY]

    def evaluate(evaluation, track, change):
        return evaluation.evaluate(track, Ask("p", change, False, None), ())

    created = evaluate(old, Track("new"), CREATE)
    assert created.name == "new"
    assert created == evaluate(commits.evaluation, Track("new"), CREATE)
    assert evaluate(old, cluster, SetWitness(WITNESS)).why.code == Code.NEEDS_UPGRADE
    state = cluster.committed.state
    unbound = replace(state, voters=(*state.voters, Voter("d", None)))
    cluster.committed = replace(cluster.committed, state=unbound)
    assert old.unsettled(cluster, BindVoter("d", "node d")) == ""
    assert evaluate(old, cluster, BindVoter("d", "node d")).named("d").node == "node d"


IMPORT_EACH_FIRST = """
import importlib, os, pkgutil, sys, asyncio
import mdcluster.core.model
for package in sys.argv[1:]:
    for found in pkgutil.iter_modules(importlib.import_module(package).__path__):
        if not os.fork():
            importlib.import_module(f"{package}.{found.name}")
            os._exit(0)
        assert os.wait()[1] == 0, found.name
"""


def test_any_module_of_a_forwarding_package_can_be_imported_first():
    packages = [f"mdcluster.md.{name}" for name in ("kernel", "embedded", "nbd")]
    subprocess.run([sys.executable, "-c", IMPORT_EACH_FIRST, *packages], check=True)


def test_the_flat_names_of_a_kernel_array_lead_to_its_parts(tmp_path):
    from mdcluster.md.kernel.holds import KernelHolds  # noqa: PLC0415
    from mdcluster.md.kernel.selftest_bench import trial_state  # noqa: PLC0415

    array = KernelHolds(trial_state(2048), read_only=False, notes_dir=tmp_path, root=tmp_path)
    array.held_sectors = (8, 16)
    array.note_copies_all(True)
    assert (array.ranges.held_sectors, array.record.copies_all) == ((8, 16), True)
    assert (array.name, array.members, array.held_by_failure()) == ("selftest", {}, "")


def test_renamed_fields_work_as_keywords_attributes_and_patterns():
    life = model.Life("node", "boot")
    change = model.JoinRunner(array="r", life=life)
    assert change.life is change.incarnation is life
    assert replace(change, life=None).life is replace(change, incarnation=None).life is None
    assert list(asdict(change)) == ["array", "life"]
    match change:
        case model.JoinRunner(life=found):
            assert found is life
        case _:
            pytest.fail("no match")
    track = Track("r")
    track.reproject = True
    assert track.rewrite_superblocks
    assert model.Doubt.MISSED is model.Doubt["MISSED"] is model.Doubt.MISSED_WRITES


def test_an_assignment_to_an_old_name_takes_effect(monkeypatch):
    monkeypatch.setattr("mdcluster.workers.SPARE_MAX", 1)
    assert import_module("mdcluster.workers").IDLE_THREADS_MAX == 1
    monkeypatch.setattr("mdcluster.runtime.effects.executor.RETRY_MIN_S", 7)
    assert import_module("mdcluster.runtime.effects._executor.runner").RETRY_MIN_S == 7


def test_an_override_of_an_old_name_is_called():
    class Recording(Gate):
        shut_calls = 0

        def shut(self):
            self.shut_calls += 1
            super().shut()

    gate = Recording()
    gate.close()
    assert gate.shut_calls == 1


def test_star_imports_and_old_module_paths_of_programs_work():
    names = {}
    exec("from mdcluster.core.model import *; from mdcluster.members import *", names)
    assert {"Stamp", "ArrayState", "Members"} <= names.keys()
    subprocess.run([sys.executable, "-m", "mdcluster.tools.table"], check=True)


def test_effects_messages_and_changes_keep_their_class_names():
    modules = ("effects", "events", "messages")
    paths = [line.partition("(")[0] for line in interface("fc30869")]
    paths = [p for p in paths if p.startswith(tuple(f"mdcluster.core.{m}:" for m in modules))]
    found = {p: pkgutil.resolve_name(p) for p in paths if "." not in p.partition(":")[2]}
    classes = {p: value for p, value in found.items() if inspect.isclass(value)}
    assert len(classes) > 90
    assert [p for p, cls in classes.items() if not p.endswith(f":{cls.__name__}")] == []
    assert model.JoinRunner.__name__ == "JoinRunner"


def test_a_record_with_renamed_fields_can_be_copied_and_extended():
    @dataclass(frozen=True, slots=True)
    class Noted(model.JoinRunner):
        note: str = ""

    life = model.Life("node", "boot")
    change = model.JoinRunner("r", life)
    assert copy.copy(change) == pickle.loads(pickle.dumps(change)) == change
    assert [field.name for field in fields(model.JoinRunner)] == list(asdict(change))
    assert copy.copy(Noted("r", incarnation=life, note="new")).life is life


ADAPTED_WHEN_FIRST = """
import importlib, os, sys
for name in sys.argv[1:]:
    if not os.fork():
        importlib.import_module(name)
        os._exit("mdcluster.compat.core_term" not in sys.modules)
    assert os.wait()[1] == 0, name
"""


def test_the_core_is_adapted_whichever_part_is_imported_first():
    parts = ("env", "node", "commits", "quorum.explain", "routes")
    modules = [f"mdcluster.core.{part}" for part in parts]
    subprocess.run([sys.executable, "-c", ADAPTED_WHEN_FIRST, *modules], check=True)
