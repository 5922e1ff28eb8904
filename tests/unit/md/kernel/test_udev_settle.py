"""The wait for udev after a start, with a fake udevadm."""

import pytest

from mdcluster.md.kernel import udev
from tests.unit.limits import LIMIT_S


@pytest.fixture
def udevadm(tmp_path, monkeypatch):
    monkeypatch.setattr(udev, "SYS", tmp_path)
    monkeypatch.setattr(udev, "QUEUE_FLAG", tmp_path / "queue")
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "queue").touch()
    for name, version in (("md0", "1.2"), ("md_0", "external:mdcluster")):
        (tmp_path / "block" / name / "md").mkdir(parents=True)
        (tmp_path / "block" / name / "md/metadata_version").write_text(f"{version}\n")

    def install(script):
        (tmp_path / "udevadm").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "udevadm").chmod(0o755)

    return install


async def test_only_our_array_is_awaited_and_only_while_udev_is_busy(udevadm, tmp_path, caplog):
    udevadm(f'echo "$4" >>{tmp_path}/calls')
    await udev.settle("0")
    (tmp_path / "queue").unlink()
    await udev.settle("0")
    assert (tmp_path / "calls").read_text() == f"{tmp_path}/block/md_0\n"
    assert "disappear" not in caplog.text


@pytest.mark.parametrize(
    ("script", "timeout_s", "why"),
    [
        (None, LIMIT_S, "cannot run"),
        ("exit 3", LIMIT_S, "code 3"),
        ("exec /bin/sleep 600", 0.01, "within"),
    ],
)
async def test_a_broken_udev_only_warns(udevadm, monkeypatch, caplog, script, timeout_s, why):
    monkeypatch.setattr(udev, "SETTLE_TIMEOUT_S", timeout_s)
    if script:
        udevadm(script)
    await udev.settle("0")
    assert why in caplog.text
