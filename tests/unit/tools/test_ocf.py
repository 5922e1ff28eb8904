"""The timeouts that the resource agent advises."""

import subprocess
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

from mdcluster import hostfiles
from mdcluster.daemon.service import RESTART_GRACE_MS
from mdcluster.tools import ocf


@pytest.mark.parametrize("action", ["start", "stop", "monitor", "migrate_to", "migrate_from"])
def test_an_action_waits_out_an_announced_restart(action, monkeypatch, tmp_path):
    metadata = subprocess.check_output(["sh", hostfiles.SHARE_DIR / "ocf/array", "meta-data"])
    advice = ElementTree.fromstring(metadata).find(f"actions/action[@name='{action}']")
    timeout_ms = 1000 * int(advice.get("timeout").removesuffix("s"))
    monkeypatch.setenv("OCF_RESKEY_array", "data")
    monkeypatch.setenv("OCF_RESKEY_socket", str(tmp_path / "absent"))
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", str(timeout_ms))
    (md := tmp_path / "md_data/md").mkdir(parents=True)
    (md / "metadata_version").write_text("external:mdcluster\n")
    monkeypatch.setattr(ocf, "SYS_BLOCK", tmp_path)
    sleeps_s = []
    clock = SimpleNamespace(sleep=sleeps_s.append, monotonic=lambda: sum(sleeps_s))
    monkeypatch.setattr(ocf, "time", clock)

    assert ocf.main(action) == ocf.ERR_GENERIC
    assert RESTART_GRACE_MS < 1000 * sum(sleeps_s) < timeout_ms
