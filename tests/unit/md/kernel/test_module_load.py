"""Tests that no array is created while md's kernel module is still initializing."""

from unittest.mock import Mock

import pytest

from mdcluster.md.kernel.driver import arrays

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
def test_modprobe_comes_first_unless_md_is_ready(tmp_path, monkeypatch, files, waits):
    (tmp_path / "module/md_mod/parameters").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "module/md_mod" / name).write_text(text)
    calls = Mock()
    monkeypatch.setattr(arrays, "_load_modules", calls.modprobe)
    arrays._assemble(calls, {}, 0, tmp_path)
    assert [call[0] for call in calls.mock_calls] == ["modprobe"] * waits + ["assemble"]
