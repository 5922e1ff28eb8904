"""`mdcluster.control`, the one package that other programs may import."""

import subprocess
import sys
from typing import get_args, get_type_hints

import pytest

from mdcluster import control
from mdcluster.control.verbs import ARGS
from tests import released

PRINT_NAMES = """
from mdcluster import control
for name in control.__all__:
    print(name)
    exported = getattr(control, name)
    for member in getattr(exported, "__members__", ()):
        print(f"{name}.{member}")
    declared = getattr(exported, "_declared", exported)  # 0.9 left some fields out of `_fields`.
    for position, field in enumerate(getattr(declared, "_fields", ())):
        print(f"{name}[{position}].{field}")
"""


def test_the_client_does_not_load_the_core():
    command = [sys.executable, "-X", "importtime", "-c", "from mdcluster.control import *"]
    imports = subprocess.run(command, env={}, check=True, capture_output=True, text=True).stderr
    assert 0 < imports.count("mdcluster.core") <= 10


def test_the_client_exports_every_type_of_its_requests_and_replies():
    exported = [getattr(control, name) for name in control.__all__]
    records = [cls for cls in exported if hasattr(cls, "_fields")]
    hints = [hint for cls in records for hint in get_type_hints(cls).values()]
    used = {*ARGS.values(), *hints, *(part for hint in hints for part in get_args(hint))}
    ours = [cls for cls in used if getattr(cls, "__module__", "").startswith("mdcluster")]
    assert [cls for cls in ours if cls not in exported] == []


@pytest.mark.extended
def test_every_name_and_field_of_the_previous_release_remains(tmp_path):
    old, new = (
        set(subprocess.check_output([*python, "-c", PRINT_NAMES], text=True).split())
        for python in (released.install(tmp_path, released.PREVIOUS), [sys.executable])
    )
    assert {"Client", "Verb.DETAIL", "ArrayList[0].arrays"} <= old
    assert sorted(old - new) == []
