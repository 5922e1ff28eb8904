"""The daemon's copy of `/proc/mdstat`, which is updated on commits as well as periodically."""

import asyncio
import resource
import select
import threading
from pathlib import Path

import pytest

from mdcluster.control.arrays import MdstatData
from mdcluster.daemon.mdstat import publisher
from mdcluster.daemon.mdstat.bind_mount import TemporaryBindMount
from mdcluster.runtime import observe
from tests.unit.control.samples import MDSTAT
from tests.unit.limits import LIMIT_S


async def test_a_change_is_shown_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publisher, "REFRESH_S", 3600.0)
    file, data = tmp_path / "mdstat", MdstatData(())

    async def text_after(before):
        async with asyncio.timeout(LIMIT_S):
            while True:
                if file.exists() and (text := file.read_text()) != before:
                    return text
                await asyncio.sleep(0.01)

    copy = publisher.MdstatCopy(tmp_path, lambda: data, None, has_error_gates=False)
    running = asyncio.create_task(copy.run())
    empty = await text_after("")
    assert "md_data" not in empty
    data = MDSTAT
    observe.notify("changed", {})
    assert "md_data : active raid1" in await text_after(empty)
    running.cancel()
    await copy.close()


async def test_show_writes_the_copy_before_it_returns(tmp_path: Path) -> None:
    copy = publisher.MdstatCopy(tmp_path, lambda: MdstatData(()), None, has_error_gates=False)
    await copy.show()
    assert (tmp_path / "mdstat").read_text().startswith("Personalities : ")
    await copy.close()
    await copy.show()
    assert not (tmp_path / "mdstat").exists()


async def test_a_write_in_progress_at_close_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher, "REFRESH_S", LIMIT_S)
    begun, go_on, replace = threading.Event(), threading.Event(), publisher.replace_file

    def slowly(*args, **options) -> None:
        begun.set()
        assert go_on.wait(LIMIT_S)
        replace(*args, **options)

    monkeypatch.setattr(publisher, "replace_file", slowly)
    copy = publisher.MdstatCopy(tmp_path, lambda: MdstatData(()), None, has_error_gates=False)
    running = asyncio.create_task(copy.run())
    assert await asyncio.to_thread(begun.wait, LIMIT_S)
    running.cancel()
    asyncio.get_running_loop().call_later(0.05, go_on.set)
    await copy.close()
    assert not list(tmp_path.iterdir())


def test_the_mount_helper_is_awaited_whatever_the_number_of_open_files(tmp_path, monkeypatch):
    monkeypatch.setattr("mdcluster.daemon.mdstat.bind_mount.CHILD_TIMEOUT_S", LIMIT_S)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(limits[1], 4096), limits[1]))
    many = [(tmp_path / "file").open("a") for _ in range(1024)]
    bound = TemporaryBindMount(tmp_path / "file", tmp_path / "target")
    try:
        bound.start_child()
        helper, answered = bound._child, select.poll()
        assert helper.stdout.fileno() >= 1024  # select(2) cannot handle this descriptor
        answered.register(helper.stdout, select.POLLIN)
        assert answered.poll(0)
        bound.close()
        assert helper.returncode is not None
    finally:
        for file in many:
            file.close()
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
