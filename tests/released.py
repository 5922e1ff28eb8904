"""Earlier releases, installed from the git history."""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

RELEASES = {
    "bb6213a": ("0.2.0.dev0", 2),
    "589c7a5": ("0.3.0", 3),
    "227e223": ("0.4.0", 4),
    "fc30869": ("0.4.0", 5),  # The changelog calls this release 0.5.0.
    "aeb0b32d": ("0.6.0", 6),
    "a8d0b702": ("0.7.0", 7),
    "4af4c283": ("0.8.0", 8),
    "f248598c": ("0.9.0", 9),
    "4fb6613c": ("0.10.0", 10),
}
"""The reported version and the feature level of each release, by git commit."""
PREVIOUS = list(RELEASES)[-1]
ROOT = Path(__file__).parents[1]
CACHE = ROOT / ".pytest_cache/releases"
# The releases ran on Debian's Python, which has these calls. The tests' Python may lack them.
ADD_MISSING_CALLS = """
import signal
os.pidfd_open, os.memfd_create = lambda pid, flags=0: pidfd_open(pid), memfd_create
signal.pidfd_send_signal = pidfd_send_signal

def pwritev(fd, buffers, offset, flags=0, plain=os.pwritev):
    written = plain(fd, buffers, offset)
    if flags:
        os.fdatasync(fd)
    return written

os.pwritev, os.RWF_DSYNC = pwritev, RWF_DSYNC
"""


def marked(*in_ci):
    """Return all releases as a test's parameters. CI runs `in_ci`, and the soak the others."""
    mark = pytest.mark
    return [pytest.param(x, marks=mark.extended if x in in_ci else mark.soak) for x in RELEASES]


def build_package(target, commit):
    """Build a release's Debian package below `target`, and return its path."""
    target.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit])
    subprocess.run(["tar", "-xC", target, "--exclude=tests"], input=archive, check=True)
    subprocess.run([target / "debian/build-package", target / "dist"], check=True)
    return next(target.glob("dist/*.deb"))


def install(target, commit, version=None):
    """Install a release in `target` as its wheel would. Return a Python command that uses it."""
    if commit in RELEASES:
        shutil.copytree(_compiled(commit), target, symlinks=True, dirs_exist_ok=True)
    else:  # A name such as HEAD can change its meaning.
        _unpack(target, commit)
    version = version or RELEASES[commit][0]
    metadata = target / f"mdcluster-{version}.dist-info/METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: mdcluster\nVersion: {version}\n")
    if not hasattr(os, "pidfd_open"):
        calls = (ROOT / "mdcluster/host/linux_calls.py").read_text()
        (target / "sitecustomize.py").write_text(calls + ADD_MISSING_CALLS)
    return ["env", f"PYTHONPATH={target}", sys.executable, "-P"]


def _compiled(commit):
    """Return the folder with the commit's compiled source. All tests share it, so they copy it."""
    folder = CACHE / commit
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as staging:
                _unpack(staged := Path(staging, "tree"), commit)
                staged.rename(folder)
    return folder


def _unpack(target, commit):
    command = ["git", "-C", ROOT, "archive", commit, "mdcluster", "daemon", "tools"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        pytest.skip(
            f"this copy has no git history with {commit}, so no upgrade is run; "
            "tests/unit/releases/test_released_formats.py still opens that release's stored formats"
        )
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-xC", target], input=archive, check=True)
    for package in ("daemon", "tools"):
        (target / package).rename(target / "mdcluster" / package)
    subprocess.run([sys.executable, "-m", "compileall", "-q", target], check=True)
