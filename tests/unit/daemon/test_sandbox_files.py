"""Creating and reopening the directory of `--sandbox`, and refusing unsuitable directories."""

import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from mdcluster.config.clusterips import load_cluster_file
from mdcluster.config.settings import Settings, load_settings
from mdcluster.daemon.main import main
from mdcluster.daemon.sandbox.files import NODES, open_sandbox


@pytest.fixture
def base():
    with tempfile.TemporaryDirectory() as folder:  # `tmp_path` can be too long for a socket path.
        yield Path(folder)


def create(path):
    with open_sandbox(str(path)) as root:
        return root


@pytest.mark.parametrize("name", ["plain", 'it\'s "a" $(b) \\ é'])
def test_nodes_use_default_timings_and_only_the_sandbox_disks(base, name):
    root = create(base / name)
    for node in NODES:
        settings = load_settings(root / node / "mdcluster.toml", required=True)
        assert settings.driver.members == (str(root / "disks"),)
        assert settings.paths.lock_dir == root / "locks"
        assert settings.timing == Settings().timing
    assert [disk.stat().st_blocks < 64 for disk in (root / "disks").iterdir()] == [True] * 4
    script = '. ./env; printf %s "$MDCLUSTER_SOCKET"'
    exported = subprocess.check_output(["sh", "-c", script], cwd=root, text=True)
    assert exported == f"{root}/alpha/control.sock"


def test_reopening_keeps_disks_ports_and_edited_settings(base):
    create(base)
    (base / "disks/a").write_text("data")
    with (base / "beta/mdcluster.toml").open("a") as config:
        config.write("[resync]\nspeed_max_kib = 1000\n")
    files = [base / "disks/a", base / "beta/mdcluster.toml", base / "clusterips"]
    before = [file.read_text() for file in files]
    create(base)
    assert [file.read_text() for file in files] == before


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        (".", "not empty"),
        ("env", "File exists"),
        ("env/below", "Not a directory"),
        ("x" * 80, "too long"),
        ("a*", "wildcard"),
        ("a\nb", "unprintable"),
    ],
)
def test_an_unsuitable_directory_is_left_alone(base, capsys, name, cause):
    (base / "env").write_text("mine")
    assert main(["--sandbox", str(base / name)]) == 1
    assert cause in capsys.readouterr().err
    assert [file.read_text() for file in base.iterdir()] == ["mine"]


def test_a_second_run_is_refused(base, capsys):
    with open_sandbox(str(base)):
        assert main(["--sandbox", str(base)]) == 2
    assert "already running" in capsys.readouterr().err


def test_a_copy_does_not_run_on_the_original(base, capsys):
    shutil.copytree(create(base / "one"), base / "two", ignore=shutil.ignore_patterns("disks"))
    assert main(["--sandbox", str(base / "two")]) == 1
    assert f"belongs to a sandbox in {base / 'one'}" in capsys.readouterr().err


def test_a_port_in_use_is_named(base, capsys):
    port = load_cluster_file(create(base) / "clusterips").nodes[1].addresses[0].port
    with socket.create_server(("127.0.0.1", port)):
        assert main(["--sandbox", str(base)]) == 4
    assert f"port {port} of node beta" in capsys.readouterr().err


def test_other_options_are_not_silently_ignored(base, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--sandbox", str(base), "--check"])
    assert "no other option" in capsys.readouterr().err
    assert list(base.iterdir()) == []
