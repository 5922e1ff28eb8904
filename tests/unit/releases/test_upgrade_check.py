"""The check that precedes an installation. `tests/cluster/` runs it beside real old daemons."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster import hostfiles, upgrade_check
from mdcluster.config.identity import StateLock
from mdcluster.config.settings import Paths
from mdcluster.control.checkup import Topic, errors
from mdcluster.core.model import failover as model
from mdcluster.core.model.cluster import ClusterState
from mdcluster.core.model.features import FLOOR_FEATURE_LEVEL as FLOOR
from mdcluster.core.model.ids import CLUSTER_KEY
from mdcluster.daemon.checks import dangers
from mdcluster.upgrade_check import OVERRIDE_ENV, PREVIOUS_RELEASE, level_refusal, needed_cures
from mdcluster.version import VERSION
from tests import released
from tests.unit.limits import LIMIT_S

OLD = f"mdcjrnl{FLOOR - 1} 0.8.0\n"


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


def cures(folder, installed=""):
    return [*needed_cures(folder / "settings", folder / "clusterips", "a", installed)]


def add_array(sys_root, name, metadata):
    (folder := sys_root / "block" / name / "md").mkdir(parents=True)
    (folder / "metadata_version").write_text(f"{metadata}\n")


def test_its_previous_release_is_that_of_the_floor():
    version, level = released.RELEASES[released.PREVIOUS]
    assert (version.rpartition(".")[0], level) == (PREVIOUS_RELEASE, FLOOR)


def test_the_daemons_answer_goes_before_the_journals_format(state):
    (state / "journal").write_text(f"mdcjrnl{FLOOR} {VERSION}\n")
    assert "is at feature level 5" in level_refusal(state, 5)


@pytest.mark.usefixtures("daemon")
@pytest.mark.parametrize(
    ("header", "installed", "cause"),
    [
        (OLD, "", f"feature level {FLOOR - 1}"),
        (OLD, "0.2.0.dev0", f"feature level {FLOOR - 1}"),
        (OLD, f"{PREVIOUS_RELEASE}.1", f"feature level {FLOOR - 1}"),
        ("\0" * 32, "", "journal is unreadable"),
        (OLD, VERSION, None),
        (f"mdcjrnl{FLOOR} 0.9.0\n", "", None),
        (f"mdcjrnl{FLOOR + 1} 1.0.0\n", "", None),
    ],
)
def test_under_a_running_daemon(tmp_path, state, header, installed, cause):
    (state / "journal").write_text(header)
    found = cures(tmp_path, installed)
    assert [cause in text.splitlines()[0] for text in found] == [True] if cause else not found


def test_without_a_daemon_only_the_clusters_arrays_count(tmp_path, state):
    StateLock.acquire(state).release()  # The file keeps the ID of a live process, as after reuse.
    add_array(tmp_path, "md0", "1.2")
    assert level_refusal(state, None, tmp_path) is None
    add_array(tmp_path, "md_data", "external:mdcluster")
    assert "this host still runs md_data," in level_refusal(state, None, tmp_path)


@pytest.mark.usefixtures("daemon")
def test_all_cures_are_listed_at_once_and_only_the_level_can_be_skipped(
    tmp_path, state, monkeypatch, capsys
):
    monkeypatch.setattr(dangers, "read_entries", lambda _: [])
    monkeypatch.setattr(dangers, "CHECKS", [lambda _: errors(Topic.HOST, "first", "second")])
    with (tmp_path / "settings").open("a") as file:
        file.write("[driver]\nwithdrawn = true\n")
    (tmp_path / "clusterips").write_text("127.0.0.1 a\n")
    files = [f"--config={tmp_path}/settings", f"--clusterips={tmp_path}/clusterips"]
    assert upgrade_check.main(files) == 1
    said = capsys.readouterr().err
    for text in ("1. mdclusterd is running", "key 'withdrawn'", "3. first", "4. second"):
        assert text in said
    monkeypatch.setenv(OVERRIDE_ENV, "1")
    assert upgrade_check.main([*files, "--json"]) == 1
    assert json.loads(capsys.readouterr().out)[1:] == ["first", "second"]

    (tmp_path / "clusterips").write_text("127.0.0.1 b\n")
    assert "the other checks need a valid configuration" in cures(tmp_path)[-1]
    assert not cures(tmp_path, VERSION)
    (state / "journal").unlink()
    assert not cures(tmp_path)


@pytest.mark.parametrize(
    ("level", "fields", "is_refused"),
    [
        (FLOOR, {"definitions": "d"}, True),
        (FLOOR, {"definitions": "d", "mode": model.Mode.SUSPENDED, "ownership": "a"}, True),
        (FLOOR, {"migration": model.Migration("b")}, True),
        (FLOOR, {"definitions": "d", "mode": model.Mode.STOPPED}, False),
        (FLOOR, {"pool": ("web",), "ownership": "a"}, False),
        (FLOOR - 1, {"definitions": "d", "ownership": "a"}, False),
    ],
)
@pytest.mark.usefixtures("state")
def test_guests_that_may_run_from_sets_stop_a_rolling_upgrade(
    tmp_path, monkeypatch, level, fields, is_refused
):
    config = model.FailoverConfig(model.Services((model.Volume("r"),), guests=("web",)))
    cluster = ClusterState("u", "c", (), level=level, failovers=(model.Failover(config, **fields),))
    entry = SimpleNamespace(key=CLUSTER_KEY, state=cluster)
    monkeypatch.setattr(upgrade_check, "read_entries", lambda _: [entry])
    found = cures(tmp_path, f"{PREVIOUS_RELEASE}.0")
    assert ["mdcadm --failover-stop r" in text for text in found] == [True] * is_refused


@pytest.mark.parametrize("text", ["", "[paths", "paths = 1", "[paths]\nstate_dir = 1"])
def test_settings_without_a_usable_state_directory_give_the_default(tmp_path, text):
    (tmp_path / "settings").write_text(text)
    assert upgrade_check.configured_path(tmp_path / "settings", "state_dir") == Paths().state_dir


@pytest.mark.usefixtures("daemon")
@pytest.mark.parametrize(("installed", "is_refused"), [("0.8.0", True), (VERSION, False)])
@pytest.mark.extended
def test_make_install_asks_before_it_changes_anything(tmp_path, installed, is_refused):
    (tmp_path / f"lib/python3.11/site-packages/mdcluster-{installed}.dist-info").mkdir(parents=True)
    stage = Path(sys.executable).parents[1]
    words = f"PREFIX={tmp_path}", f"SETTINGS={tmp_path}/settings", f"STAGE={stage}"
    options = {"cwd": released.ROOT, "capture_output": True, "text": True, "timeout": LIMIT_S}
    steps = subprocess.run(["make", "-sn", "install", *words], check=True, **options).stdout
    first_on_host = next(step for step in steps.splitlines() if str(tmp_path) in step)
    assert upgrade_check.__name__ in first_on_host
    done = subprocess.run(["sh", "-c", first_on_host], check=False, **options)
    assert (done.returncode, "cannot upgrade" in done.stderr) == (is_refused, is_refused)


@pytest.mark.parametrize(("running", "code"), [("0.9.0", 1), (VERSION, 0), (None, 0)])
def test_a_wheels_host_files_wait_for_the_cures(
    tmp_path, state, monkeypatch, capsys, running, code
):
    (tmp_path / "clusterips").write_text("192.0.2.1 a\n192.0.2.2 b\n")
    status = {"version": running, "node": "a", "feature_level": FLOOR} if running else {}
    monkeypatch.setattr(upgrade_check, "daemon_status", lambda _: status)
    monkeypatch.setattr(upgrade_check, "SETTINGS_FILE", tmp_path / "settings")
    monkeypatch.setattr(upgrade_check, "CLUSTER_FILE", tmp_path / "clusterips")
    monkeypatch.setattr(dangers, "CHECKS", dangers.CHECKS[:1])
    monkeypatch.setattr(hostfiles, "install", lambda *_: ["installed"])
    monkeypatch.setattr("os.umask", lambda _: 0)
    monkeypatch.setattr(sys, "argv", ["hostfiles", "install"])
    assert hostfiles.main() == code
    out, err = capsys.readouterr()
    assert ("installed" in out, "mdclusterd --keygen" in err) == (code == 0, code == 1)
