"""`mdclusterd --evacuate` and its unit."""

import re
from types import SimpleNamespace

import pytest

from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import load_settings
from mdcluster.control.client import Client
from mdcluster.control.verbs import Verb
from mdcluster.daemon.evacuation import evacuate
from mdcluster.handlers.failover.evacuation import HALT_WAIT_S
from mdcluster.host.access import HostAccess
from mdcluster.hostfiles import SHARE_DIR


@pytest.mark.parametrize("is_shutting_down", [False, True])
def test_only_a_shutdown_evacuates(is_shutting_down, monkeypatch, tmp_path, capsys):
    def call(_client, verb, _args, progress):
        assert verb is Verb.EVACUATE
        for text in ("migrating web", "", "migrating web"):
            progress(SimpleNamespace(text=text))
        return SimpleNamespace(text="done")

    monkeypatch.setattr(HostAccess, "is_shutting_down", lambda _: is_shutting_down)
    monkeypatch.setattr(Client, "call", call)
    evacuate(tmp_path)
    assert capsys.readouterr().out == "migrating web\ndone\n" * is_shutting_down


def test_a_shutdown_does_not_wait_for_a_daemon_that_has_stopped(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(HostAccess, "is_shutting_down", lambda _: True)
    evacuate(tmp_path)
    assert capsys.readouterr() == ("", "")


def test_no_limit_can_outlast_the_stop_timeout_of_the_unit(tmp_path):
    unit = (SHARE_DIR / "systemd/mdcluster-evacuate.service").read_text()
    timeout_s = 60 * int(re.search(r"(?m)^TimeoutStopSec=(\d+)min$", unit)[1])
    file = tmp_path / "mdcluster.toml"
    file.write_text(f"[failover]\nevacuation_ms = {round(timeout_s - 2 * HALT_WAIT_S) * 1000}\n")
    with pytest.raises(ConfigError, match=r"evacuation_ms.*1200000"):
        load_settings(file, required=True)
