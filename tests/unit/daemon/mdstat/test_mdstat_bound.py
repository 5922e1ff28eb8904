"""The copy that is bind-mounted over `/proc/mdstat`: its array names, and when it is updated."""

import asyncio
import re
import threading

import pytest

from mdcluster.control.arrays import MdstatData
from mdcluster.control.mdstat_text import mdstat
from mdcluster.daemon.mdstat import publisher as copies
from tests.unit.control.samples import MDSTAT
from tests.unit.limits import LIMIT_S

CLUSTER_ARRAY_TEXT = (
    "{} : active raid1 sda[0]\n      8 blocks super external:mdcluster [1/1] [U]\n\n"
)
PLAIN_ARRAY_TEXT = "md0 : active raid1 sdb[0]\n      8 blocks super 1.2 [1/1] [U]\n\n"


@pytest.mark.parametrize(
    ("kernel", "names"),
    [
        ("", ["md0"]),
        (CLUSTER_ARRAY_TEXT.format("md0"), ["md0"]),
        (CLUSTER_ARRAY_TEXT.format("md_0"), ["md_0"]),
        (PLAIN_ARRAY_TEXT, ["md0", "md_0"]),
        (PLAIN_ARRAY_TEXT + CLUSTER_ARRAY_TEXT.format("md_0"), ["md0", "md_0"]),
    ],
)
def test_a_numbered_array_is_listed_once(kernel, names):
    array = MDSTAT.arrays[0]._replace(name="0", device="md0")
    text = mdstat([array], f"Personalities : [raid1]\n{kernel}")
    assert re.findall(r"^md\S+", text, re.MULTILINE) == names


async def test_commits_wait_for_the_copy_unless_it_is_stalled(tmp_path, monkeypatch):
    copy = copies.MdstatCopy(
        tmp_path,
        lambda: MdstatData((*copy.unreported_states,)),
        tmp_path / "proc",
        has_error_gates=False,
    )
    shown, hung = [], threading.Event()
    monkeypatch.setattr(copies, "REFRESH_S", 10 * LIMIT_S)
    monkeypatch.setattr(copy, "_publish", lambda data: shown.append(data.arrays))
    await asyncio.gather(copy.on_applied("a"), copy.on_applied("b"))
    assert shown == [("a", "b")]

    monkeypatch.setattr(copy, "_publish", lambda data: hung.wait(10 * LIMIT_S))
    monkeypatch.setattr(copies, "REFRESH_S", 0.01)
    await copy.on_applied("c")
    monkeypatch.setattr(copies, "REFRESH_S", 10 * LIMIT_S)
    await asyncio.wait_for(copy.on_applied("d"), LIMIT_S)
    hung.set()
    await copy.close()
