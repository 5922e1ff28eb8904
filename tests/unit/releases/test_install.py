"""The files that `make install` adds to a host, and the files that `make uninstall` keeps."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mdcluster.hostfiles import SHARE_DIR
from mdcluster.version import VERSION
from tests.unit.limits import LIMIT_S

pytestmark = pytest.mark.extended

ROOT = Path(__file__).parents[3]


def make(*words: str) -> str:
    done = subprocess.run(
        ["make", *words], cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=True
    )
    return done.stdout


def files(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if not path.is_dir()}


def test_uninstall_keeps_configuration_and_state(tmp_path: Path) -> None:
    own = {"etc/clusterips", "etc/mdcluster.toml", "var/lib/mdcluster/journal"}
    for name in (*own, "usr/local/bin/mdcadm", "opt/mdcluster/bin/mdcadm"):
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    make("install-host", f"DESTDIR={tmp_path}")
    assert {
        "etc/systemd/system/mdclusterd.service",
        "etc/udev/rules.d/09-mdcluster-gates.rules",
        "etc/udev/rules.d/63-mdcluster.rules",
        "etc/udev/rules.d/63-mdcluster-guests.rules",
        "etc/libvirt/hooks/qemu.d/mdcluster",
        "etc/needrestart/conf.d/mdcluster.conf",
        "usr/lib/dracut/modules.d/90mdcluster/module-setup.sh",
        "usr/share/bash-completion/completions/mdcadm",
    } < files(tmp_path)
    make("uninstall", f"DESTDIR={tmp_path}")
    assert files(tmp_path) == own


@pytest.mark.parametrize("installer", ["make", "package"])
def test_a_hook_that_was_copied_by_hand_is_kept_where_libvirt_does_not_run_it(tmp_path, installer):
    hooks = tmp_path / "etc/libvirt/hooks"
    (hooks / "qemu.d").mkdir(parents=True)
    for name in ("qemu", "qemu.d/other", "qemu.d/mdcluster"):
        (hooks / name).write_text(name)
        (hooks / name).chmod(0o755)
    (tmp_path / "usr/share").mkdir(parents=True)
    (tmp_path / "usr/share/mdcluster").symlink_to(SHARE_DIR)
    env = os.environ | {"DPKG_ROOT": str(tmp_path)}
    for _ in range(2):
        if installer == "make":
            make("install-host", f"DESTDIR={tmp_path}")
        else:
            subprocess.run(["sh", ROOT / "debian/postinst", "configure"], env=env, check=True)
    hook = (SHARE_DIR / "examples/libvirt-qemu-hook").read_text()
    found = {x: ((hooks / x).read_text(), os.access(hooks / x, os.X_OK)) for x in files(hooks)}
    assert found == {
        "qemu": ("qemu", True),
        "qemu.d/other": ("qemu.d/other", True),
        "qemu.d/mdcluster": (hook, True),
        "mdcluster.old": ("qemu.d/mdcluster", False),
    }


def test_nothing_of_an_earlier_build_is_installed() -> None:
    steps = make("--dry-run", "install")
    assert 0 <= steps.find("rm -rf build") < steps.find("pip install")


@pytest.mark.soak
def test_an_environment_of_another_python_is_taken_over(tmp_path) -> None:
    """This downloads the libraries, and builds in a copy of the source."""
    prefix, source = tmp_path / "prefix", tmp_path / "source"
    shutil.copytree(ROOT, source, ignore=shutil.ignore_patterns(".*", "tests", "build", "dist"))
    subprocess.run(["/usr/bin/python3", "-m", "venv", "--without-pip", prefix], check=True)
    (old,) = prefix.glob("lib/*/site-packages")
    (old / "mdcluster-0.9.0.dist-info").mkdir()
    words = f"PYTHON={sys.executable}", f"PREFIX={prefix}", f"SETTINGS={tmp_path}/settings"
    subprocess.run(["make", "install-venv", *words], cwd=source, check=True)
    assert VERSION in subprocess.check_output([prefix / "bin/mdcadm", "--version"], text=True)
    subprocess.run([prefix / "bin/python", "-c", "import cryptography, requests"], check=True)
    subprocess.run([prefix / "bin/pip", "check"], check=True)
    assert not any(old.iterdir())


def test_unit_and_init_script_start_after_the_disks_and_before_their_users():
    def words(file, key):
        lines = (ROOT / "daemon" / file).read_text().splitlines()
        return {word for line in lines if line.startswith(key) for word in line[len(key) :].split()}

    disks = ("open-iscsi", "iscsi-shutdown", "fcoe", "blk-availability", "multipathd")
    assert {f"{name}.service" for name in disks} <= words("mdclusterd.service", "After=")
    users = {"remote-fs-pre.target", "pacemaker.service", "libvirtd.service"}
    assert users <= words("mdclusterd.service", "Before=")
    assert "open-iscsi" in words("mdclusterd.init", "# Should-Start:")
    assert "mountnfs" in words("mdclusterd.init", "# X-Start-Before:")
    assert "$remote_fs" not in words("mdclusterd.init", "# Required-Start:")
