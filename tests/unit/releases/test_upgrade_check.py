"""The check that precedes an installation. `tests/cluster/` runs it beside real old daemons."""

import subprocess
from pathlib import Path

import pytest

from mdcluster import upgrade_check
from mdcluster.config import settings
from mdcluster.config.identity import StateLock
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL
from mdcluster.upgrade_check import FLOOR_LEVEL, OVERRIDE_ENV, PREVIOUS_RELEASE, refusal
from mdcluster.version import VERSION
from tests import released
from tests.unit.limits import LIMIT_S

OLD = f"mdcjrnl{FLOOR_LEVEL - 1} 0.8.0\n"


@pytest.fixture
def state(tmp_path):
    (folder := tmp_path / "state").mkdir(mode=0o700)
    (folder / "journal").write_text(OLD)
    (tmp_path / "settings").write_text(f"[paths]\nstate_dir = '{folder}'\nrun_dir = '{tmp_path}'\n")
    return folder


@pytest.fixture
def daemon(state):
    lock = StateLock.acquire(state)
    yield
    lock.release()


def add_array(sys_block, name, metadata):
    (folder := sys_block / name / "md").mkdir(parents=True)
    (folder / "metadata_version").write_text(f"{metadata}\n")


def test_its_constants_are_those_of_this_release():
    version, level = released.RELEASES[released.PREVIOUS]
    assert (version.rpartition(".")[0], level) == (PREVIOUS_RELEASE, FLOOR_LEVEL)
    paths = settings.parse_settings("").paths
    assert Path(settings.SETTINGS_FILE) == upgrade_check.SETTINGS_FILE
    assert (paths.state_dir, paths.run_dir) == (upgrade_check.STATE_DIR, upgrade_check.RUN_DIR)
    assert FLOOR_LEVEL == FLOOR_FEATURE_LEVEL


def test_the_daemons_answer_goes_before_the_journals_format(tmp_path, state, monkeypatch):
    (state / "journal").write_text(f"mdcjrnl{FLOOR_LEVEL} {VERSION}\n")
    monkeypatch.setattr(upgrade_check, "reported_level", lambda _: 5)
    assert "is at feature level 5" in refusal(tmp_path / "settings", "", tmp_path)


@pytest.mark.usefixtures("daemon")
@pytest.mark.parametrize(
    ("header", "installed", "cause"),
    [
        (OLD, "", f"feature level {FLOOR_LEVEL - 1}"),
        (OLD, "0.2.0.dev0", f"feature level {FLOOR_LEVEL - 1}"),
        (OLD, f"{PREVIOUS_RELEASE}.1", f"feature level {FLOOR_LEVEL - 1}"),
        ("\0" * 32, "", "journal is unreadable"),
        (OLD, VERSION, None),
        (f"mdcjrnl{FLOOR_LEVEL} 0.9.0\n", "", None),
        (f"mdcjrnl{FLOOR_LEVEL + 1} 1.0.0\n", "", None),
    ],
)
def test_under_a_running_daemon(tmp_path, state, header, installed, cause):
    (state / "journal").write_text(header)
    message = refusal(tmp_path / "settings", installed, tmp_path)
    assert cause in message.splitlines()[0] if cause else message is None


def test_without_a_daemon_only_the_clusters_arrays_count(tmp_path, state):
    StateLock.acquire(state).release()  # The file keeps the ID of a live process, as after reuse.
    add_array(tmp_path, "md0", "1.2")
    assert refusal(tmp_path / "settings", "", tmp_path) is None
    add_array(tmp_path, "md_data", "external:mdcluster")
    assert "this host still runs md_data," in refusal(tmp_path / "settings", "", tmp_path)
    (state / "journal").unlink()
    assert refusal(tmp_path / "settings", "", tmp_path) is None


@pytest.mark.parametrize("text", ["", "[paths", "paths = 1", "[paths]\nstate_dir = 1"])
def test_settings_without_a_usable_state_directory_give_the_default(tmp_path, text):
    (tmp_path / "settings").write_text(text)
    assert upgrade_check.configured_path(tmp_path / "settings", "state_dir", tmp_path) == tmp_path


@pytest.mark.usefixtures("daemon")
@pytest.mark.parametrize(
    ("installed", "override", "is_refused"),
    [("0.8.0", "", True), ("0.8.0", "1", False), (VERSION, "", False)],
)
def test_make_install_asks_before_it_changes_anything(tmp_path, installed, override, is_refused):
    (tmp_path / f"lib/python3.11/site-packages/mdcluster-{installed}.dist-info").mkdir(parents=True)
    words = f"PREFIX={tmp_path}", f"SETTINGS={tmp_path}/settings"
    options = {"cwd": released.ROOT, "capture_output": True, "text": True, "timeout": LIMIT_S}
    steps = subprocess.run(["make", "-sn", "install", *words], check=True, **options).stdout
    first = f"{OVERRIDE_ENV}={override} {steps.splitlines()[0]}"
    done = subprocess.run(["sh", "-c", first], check=False, **options)
    assert (done.returncode, "cannot upgrade" in done.stderr) == (is_refused, is_refused)
