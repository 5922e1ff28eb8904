"""The checks in `tests/released_api/`, which need a process with the names of earlier releases."""

import os
import subprocess
import sys
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

from mdcluster import control, hostfiles
from mdcluster.control.verbs import ARGS
from tests import released
from tests.released_api import api, public_names

SLOW = ("check_attributes", "check_fields", "check_imports")
CHECKS = [
    pytest.param(path, marks=[pytest.mark.extended] * (path.stem in SLOW))
    for path in sorted((Path(__file__).parents[2] / "released_api").glob("check_*.py"))
]


@pytest.mark.parametrize("path", CHECKS, ids=lambda path: path.stem)
def test_with_the_old_names(path):
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    done = subprocess.run([sys.executable, "-m", "pytest", "-q", path], env=env, check=False)
    assert done.returncode == 0


def test_the_other_tests_run_without_them():
    with pytest.raises(ImportError):
        __import__("mdcluster.core.ledger")


@pytest.mark.parametrize(
    ("script", "loads_tables"),
    [
        ("from mdcluster.core.ledger import Ledger", True),
        ("from mdcluster.gate import Gate; Gate.shut", True),
        ("from mdcluster.write_gate import WriteGate; WriteGate.shut", True),
        ("from mdcluster._launch import mdcadm; sys.argv[1:] = ['--version']; mdcadm()", False),
    ],
)
def test_only_other_programs_load_the_tables(script, loads_tables):
    check = f"assert ('mdcluster.compat.tables' in sys.modules) is {loads_tables}"
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    subprocess.run([sys.executable, "-c", f"import sys; {script}; {check}"], env=env, check=True)


def test_the_resource_agent_does_not_load_the_tables(tmp_path):
    (agent,) = (path for path in hostfiles.install(tmp_path, None) if path.name == "array")
    env = {"OCF_RESKEY_array": "data", "PYTHONPROFILEIMPORTTIME": "1"}
    imports = subprocess.run(
        [agent, "validate-all"], env=env, check=True, capture_output=True
    ).stderr
    assert b"mdcluster.control" in imports and b"compat.tables" not in imports


def imports_of(*words):
    """Run Python as a user would, and return its log of the imports."""
    command = [sys.executable, "-X", "importtime", *words]
    return subprocess.run(command, env={}, check=True, capture_output=True, text=True).stderr


@pytest.mark.parametrize("module", ["daemon.main", "tools.mdcadm", "tools.mdcinspect"])
def test_a_command_that_is_started_as_a_module_runs_unpatched(module):
    imports = imports_of("-P", "-m", f"mdcluster.{module}", "--help")
    assert "mdcluster.compat" in imports and "compat.tables" not in imports


def test_the_client_does_not_load_the_core():
    assert 0 < imports_of("-c", "from mdcluster.control import *").count("mdcluster.core") <= 10


def test_the_client_exports_every_type_of_its_requests_and_replies():
    exported = [getattr(control, name) for name in control.__all__]
    records = [cls for cls in exported if hasattr(cls, "_fields")]
    hints = [hint for cls in records for hint in get_type_hints(cls).values()]
    used = {*ARGS.values(), *hints, *(part for hint in hints for part in get_args(hint))}
    ours = [cls for cls in used if getattr(cls, "__module__", "").startswith("mdcluster")]
    assert [cls for cls in ours if cls not in exported] == []


SAMPLE = """
LIMIT = 1
vars()["_hidden"] = 2

class Disk:
    size: int

    def open(self):
        self.fd = self._lock = 3

class _Cache:
    def fill(self):
        self.rows = []
"""


def test_each_kind_of_new_public_name_is_found(tmp_path, monkeypatch):
    (tmp_path / "sample").mkdir()
    for name in ("__init__", "_private"):
        (tmp_path / f"sample/{name}.py").write_text(SAMPLE)
    monkeypatch.syspath_prepend(tmp_path)
    names = [name.removeprefix("sample:") for name in sorted(public_names.unreleased("sample"))]
    assert names == ["Disk", "Disk.fd", "Disk.open", "Disk.size", "LIMIT"]


@pytest.mark.extended
def test_the_recorder_can_record_this_code(tmp_path):
    subprocess.run([sys.executable, "-P", api.__file__, tmp_path], check=True)
    lines = api.read(tmp_path / "api.txt.xz")
    assert "mdcluster.daemon.service:Service.run(self)" in lines
    assert not [line for line in lines if line.startswith("mdcluster.compat") or "._" in line]


NAMES_THAT_EXIST = """
import pkgutil, sys
for name in sys.argv[1:]:
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        continue
    print(name)
"""


@pytest.mark.extended
def test_no_new_member_takes_a_name_that_compat_gives_another_meaning(tmp_path):
    python = released.install(tmp_path, public_names.LATEST_RELEASE.name)
    old_name = "mdcluster.write_gate:WriteGate.shut"
    owners = {name: name.rpartition(".")[0] for name in public_names.INTENDED}
    members = [x for x, owner in owners.items() if ":" in owner and owner not in owners]
    command = [*python, "-c", NAMES_THAT_EXIST, old_name, *members]
    env = os.environ | {"MDCLUSTER_COMPAT": "on"}
    assert subprocess.check_output(command, env=env, text=True).split() == [old_name]
