"""Tests that no array is created while md's kernel module is still initializing."""

from unittest.mock import Mock

import pytest

from mdcluster.md.kernel.driver import arrays
from mdcluster.md.kernel.driver.calls import Threads
from mdcluster.md.kernel.error_gates.gates import ErrorGates
from mdcluster.md.kernel.error_gates.state import GatePolicy
from tests.unit.md.driver_suite import array

PARAMETER = {"parameters/new_array": ""}
LOADABLE = PARAMETER | {"holders": ""}


@pytest.mark.parametrize(
    ("files", "waits"),
    [
        ({}, True),
        (LOADABLE, True),
        (LOADABLE | {"initstate": "coming\n"}, True),
        (LOADABLE | {"initstate": "live\n"}, False),
        (PARAMETER, False),  # md is built into the kernel.
    ],
)
async def test_modprobe_comes_first_unless_md_is_ready(tmp_path, monkeypatch, files, waits):
    (tmp_path / "module/md_mod/parameters").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "module/md_mod" / name).write_text(text)
    calls = Mock()
    monkeypatch.setattr(arrays, "_load_modules", calls.modprobe)
    monkeypatch.setattr(arrays.KernelArray, "assemble", calls.assemble)
    gates = ErrorGates(GatePolicy(), enabled=False)
    host = arrays.Arrays(Threads(60_000, 60_000), gates, tmp_path, tmp_path)
    await host.assemble(array(), {}, 0, read_only=False)
    assert [call[0] for call in calls.mock_calls] == ["modprobe"] * waits + ["assemble"]
