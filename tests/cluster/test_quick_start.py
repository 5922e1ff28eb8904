"""The README's demo, and its sandbox, run word for word from a wheel outside the checkout."""

import json
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path

import pytest

from mdcluster import hostfiles
from tests.cluster.support.polling import is_listening, wait_for
from tests.cluster.support.user_shell import UserShell
from tests.timings import TIMEOUT_S
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[2]


def install_wheel(home):
    """Build and install the wheel offline. Its dependencies come from the test environment."""
    source, env = home / "source", home / "mdcluster-env"
    shutil.copytree(
        ROOT, source, ignore=shutil.ignore_patterns(".*", "tests", "build", "*.egg-info", "*.pyc")
    )
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    offline = ["--no-deps", "--no-index"]
    subprocess.run([*pip, "wheel", *offline, "--no-build-isolation", source], cwd=home, check=True)
    (wheel,) = home.glob("*.whl")
    venv.create(env, symlinks=True)
    subprocess.run([*pip, "--python", env, "install", *offline, wheel], cwd=home, check=True)
    (packages,) = env.glob("lib/*/site-packages")
    # Python does not read .pth files in an added path, so the editable install stays hidden.
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))


@pytest.fixture
def home():
    with tempfile.TemporaryDirectory() as folder:  # `tmp_path` can be too long for socket paths.
        install_wheel(Path(folder))
        yield Path(folder)


def check_host_files(home):
    python, root = home / "mdcluster-env/bin/python", home / "root"
    command = [python, "-m", "mdcluster.hostfiles", "install", f"--root={root}"]
    subprocess.run(command, cwd=home, check=True)
    assert [target for _, target in hostfiles.files_to_install(root) if not target.is_file()] == []
    assert (root / "usr/local/bin/mdcadm").readlink() == python.with_name("mdcadm")


@pytest.mark.soak
def test_a_sandbox_loses_a_site_and_gets_it_back():
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        first = UserShell(home, f"PATH={sysconfig.get_path('scripts')}:$PATH")
        with first.running("mdclusterd --sandbox trial --sites", until="Ctrl-C") as (_, printed):
            setup, create, off, write, detail, on, _ = re.findall(r"(?m)^  (.*)", printed)
            second = UserShell(home, setup)
            second.run(create)
            assert re.search(r"beta .* west ", second.run("mdcadm --cluster"))
            second.run(off)
            wait_for(lambda: "west: NO full copy, member 1" in second.run(detail))
            second.run(write)
            second.run(on)
            wait_for(lambda: "west: full copy" in second.run(detail))
            wait_for(lambda: is_listening(home / "trial/beta/nbd/data.sock"))
            assert "read 1048576/" in second.run(
                write.replace("write", "read").replace("alpha", "beta")
            )


def test_the_demo_prints_the_lines_that_the_readme_shows():
    def without_figures_and_nodes(text):
        return [re.sub(r"\b(\d+\.\d+|[abc])\b", "_", line).strip() for line in text.splitlines()]

    shown = re.search(r"```text\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[1]
    command = ["timeout", str(2 * TIMEOUT_S), sys.executable, "-m", "tests.demo"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    printed = iter(without_figures_and_nodes(done.stdout))
    assert all(line in printed for line in without_figures_and_nodes(shown)), done.stdout


def test_quick_start(home):
    check_host_files(home)
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    start = blocks[1].splitlines()[-1]
    setup, create, write, replace, read, watch = blocks[2].splitlines()
    first = UserShell(home, "cd source; . ~/mdcluster-env/bin/activate")
    second = UserShell(home, setup)
    root = home / "sandbox"

    with first.running(start, until="Ctrl-C") as (sandbox, printed):
        assert "\n  ".join([create, write, replace, read, watch]) in printed
        imported = second.run("python -c 'import mdcluster; print(mdcluster.__file__)'")
        assert imported.startswith(f"{home}/mdcluster-env/")

        uri = f"nbd+unix:///data?socket={root}/alpha/nbd/data.sock"
        assert uri in second.run(create)
        assert "wrote 1048576/1048576" in second.run(write)
        second.run(replace)
        assert "read 1048576/1048576" in second.run(read)
        with second.running(watch, until="c[2] in sync") as (_, screen):
            assert "/dev/md/data" in screen

        assert f"NBD Address : {uri}\n" in second.run("mdcadm --detail /dev/md/data")
        detail = json.loads(second.run("mdcadm --detail --json /dev/md/data"))
        schemas.check("detail", detail)
        assert detail["arrays"][0]["nbd_uri"] == uri
        pids = [int(file.read_text()) for file in root.glob("*/pid")]
    assert sandbox.returncode == 0
    assert [Path(f"/proc/{pid}").exists() for pid in pids] == [False] * 3

    with first.running(start, until="Ctrl-C"):
        wait_for(lambda: is_listening(root / "alpha/nbd/data.sock"))
        assert "read 1048576/1048576" in second.run(f"qemu-io -f raw -c 'read -P 42 0 1M' '{uri}'")
