"""The longest write stall, and the warnings of `mdclusterd --check` about fencing."""

import json

import pytest

from mdcluster.config.settings import load_settings, parse_settings
from mdcluster.daemon.checks import host
from mdcluster.fence import build, checks
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.stall import longest_stall_ms
from tests.support.fence_settings import AGENT, KERNEL, WATCHDOG


@pytest.fixture
def warnings(tmp_path, monkeypatch):
    monkeypatch.setattr(host, "ROOT", tmp_path)
    monkeypatch.setattr(host, "kernel_version", lambda: (6, 12))
    monkeypatch.setattr(build, "systemd_property", lambda *_: "")

    def of(settings, files=(), mode=0o600):
        toml = f"[paths]\nstate_dir = '{tmp_path}'\n{KERNEL}{settings}"
        for name, text in {"settings": toml, **dict(files)}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text)
        file = tmp_path / "settings"
        file.chmod(mode)
        found = host.findings(load_settings(file, required=True), file)
        return "\n".join(finding.text for finding in found)

    return of


def test_the_queue_timeout_draws_a_warning(warnings):
    timeout = "sys/module/dm_multipath/parameters/queue_if_no_path_timeout_secs"
    assert "set it to 0" in warnings("", {timeout: "30"})
    assert warnings("", {timeout: "0"}) == ""


def test_a_kernel_that_panics_on_warnings_draws_a_warning(warnings):
    assert "would crash this host" in warnings("", {"proc/sys/kernel/panic_on_warn": "1\n"})
    assert warnings("", {"proc/sys/kernel/panic_on_warn": "0\n"}) == ""


def o2cb(threshold):
    return {
        "etc/ocfs2/cluster.conf": "",
        "etc/default/o2cb": f"O2CB_HEARTBEAT_THRESHOLD={threshold}",
    }


@pytest.mark.parametrize(
    ("settings", "seconds"),
    [("[fence]\nreservations = '/x'", 57), (WATCHDOG, 64), (WATCHDOG + AGENT, 64), (AGENT, 91)],
)
def test_the_stalls_in_the_manual(settings, seconds):
    assert (
        round(longest_stall_ms(parse_settings(KERNEL + settings), AgentMetadata()) / 1000)
        == seconds
    )


def test_the_advice_ends_the_warning(warnings):
    assert "O2CB_HEARTBEAT_THRESHOLD=35" in warnings(WATCHDOG)
    assert "io_timeout to 11" in warnings(WATCHDOG)
    assert warnings(WATCHDOG + "stall_limit_ms = 65000") == ""
    assert "O2CB_HEARTBEAT_THRESHOLD=35" in warnings(WATCHDOG, o2cb(34))
    assert warnings(WATCHDOG, o2cb(35)) == ""
    assert "io_timeout to 11" in warnings(WATCHDOG, {"etc/sanlock/sanlock.conf": "io_timeout = 10"})
    assert warnings(WATCHDOG, {"etc/sanlock/sanlock.conf": "io_timeout = 11"}) == ""


def test_ocfs2_without_fencing(warnings):
    assert warnings("") == ""
    assert "no fencing is configured" in warnings("", o2cb(61))


def test_a_password_that_everybody_can_read(warnings, tmp_path):
    tmp_path.chmod(0o755)
    settings = AGENT + "options = { password = 'hunter2' }"
    text = warnings(settings, o2cb(61), 0o644)
    assert "chmod 600" in text and "hunter2" not in text
    assert warnings(settings) == ""
    assert warnings(AGENT + "options = { password_script = '/x' }", mode=0o644) == ""


def test_an_untested_kernel(warnings, monkeypatch):
    monkeypatch.setattr(host, "kernel_version", lambda: (6, 6))
    assert "Linux 6.6 is an untested kernel" in warnings("")


def test_members_are_compared_with_the_settings(warnings, tmp_path, monkeypatch):
    monkeypatch.setattr(checks, "command_timeout_ms", lambda path: 180_000)
    files = {"d1": "", "d2": "", "members.json": json.dumps({"uuid": f"{tmp_path}/d1"})}
    text = warnings(f"[fence]\nreservations = ['{tmp_path}/d2', '{tmp_path}/e*']", files)
    assert "device_timeout_ms = 180000" in text
    assert f"does not list the member {tmp_path}/d1" in text
    assert f"{tmp_path}/d2: it does not support persistent reservations" in text
    assert f"no device matches {tmp_path}/e*" in text
