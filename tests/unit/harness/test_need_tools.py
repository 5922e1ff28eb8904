"""`tests/suites/need-tools.sh`, with stand-ins for the package manager and sudo."""

import shutil
import subprocess

import pytest

from tests.released import ROOT


@pytest.mark.parametrize(
    ("uid", "sudo", "installs"),
    [(0, None, True), (1000, '"$@"', True), (1000, "exit 1", False), (1000, None, False)],
)
def test_missing_packages_are_installed_or_named(tmp_path, uid, sudo, installs):
    programs = {"id": f"echo {uid}", "apt-get": 'echo "$DEBIAN_FRONTEND $*" >&2', "sudo": sudo}
    for name in filter(programs.get, programs):
        (tmp_path / name).write_text(f"#!/bin/sh\n{programs[name]}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "env").symlink_to(shutil.which("env"))
    command = [ROOT / "tests/suites/need-tools.sh", "id:present", "no-such-tool:absent"]
    done = subprocess.run(
        command, env={"PATH": tmp_path}, capture_output=True, text=True, check=False
    )
    assert (done.returncode == 0, "noninteractive install" in done.stderr) == (installs, installs)
    assert done.stderr.endswith(" absent\n") and "present" not in done.stderr
