"""A failover's errors give their cause whole."""

import asyncio

import pytest

from mdcluster.core.rules.failover.lifecycle import clipped
from mdcluster.failover.host import causes
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.host.stack import Devices
from mdcluster.failover.parts.layers import VolumeGroup
from mdcluster.failover.parts.part import PartError
from tests.support.failover_host import FakeHost
from tests.support.mapper_host import UNIT, MapperHost

UUID = "Zk3dQ1-aaaa-bbbb-cccc-dddd-eeee-ffffff"
REFUSAL = "Refusing activation of partial LV vg/a. Use '--activationmode partial' to override."
PARTIAL = f"""  WARNING: Couldn't find device with uuid {UUID}.
  WARNING: VG vg is missing PV {UUID} (last written to /dev/md_logs).
  {REFUSAL}
  {REFUSAL.replace("vg/a", "vg/bb")}
  {REFUSAL.replace("vg/a", "vg/c")}
  0 logical volume(s) in volume group "vg" now active
"""
FAILED = {"ActiveState": "failed", "Result": "exit-code", "InvocationID": "1f"}


class JournalHost(FakeHost):
    """A command with a word in `answers` prints that text, or hangs if it is None."""

    def __init__(self, root):
        super().__init__(root)
        self.answers = {}

    async def run(self, *words):
        for word in self.answers.keys() & {*words}:
            if isinstance(answer := self.answers[word], Exception):
                raise answer
            return CommandOutcome(0, answer) if answer is not None else await asyncio.Future()
        return await super().run(*words)


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr(causes, "_JOURNAL_LAG_S", 0)
    return JournalHost(tmp_path)


async def test_lvms_refusal_survives_its_warnings_which_go_to_the_log(tmp_path, caplog):
    class Failing:
        async def run(self, *_):
            return CommandOutcome(5, PARTIAL)

    with pytest.raises(PartError) as raised:
        await VolumeGroup(Failing(), Devices(tmp_path, []), "vg").activate()
    text = str(raised.value)
    assert text == clipped(text)
    assert f"vg: {REFUSAL}" in text
    assert text.endswith("to override.")
    assert PARTIAL.strip() in caplog.text


def test_a_summary_cuts_no_word_and_is_never_empty():
    assert {*CommandOutcome(1, "größer " * 99).summary.split()} == {"größer", "..."}
    assert len(CommandOutcome(1, "größer " * 99).summary.encode()) <= 180
    assert CommandOutcome(1, "  WARNING: only this\n").summary == "WARNING: only this"
    assert CommandOutcome(3, "\n").summary == "exit code 3"


async def test_a_mount_gives_the_message_of_its_own_run(host):
    host.units["srv.mount"] |= FAILED
    host.answers["_SYSTEMD_INVOCATION_ID=1f"] = "mount: /srv: wrong fs type.\n"
    assert await causes.why_unit_failed(host, "srv.mount") == "mount: /srv: wrong fs type"


@pytest.mark.parametrize(
    ("result", "status", "what"),
    [
        ("exit-code", "3", "has exited with status 3"),
        ("exit-code", "0", "has failed"),
        ("signal", "9", "was killed by signal 9"),
        ("timeout", "15", "has timed out"),
        ("novel", "", "has failed (novel)"),
    ],
)
async def test_a_service_gives_its_result_and_last_line(host, result, status, what):
    host.units["db.service"] |= FAILED | {"Result": result, "ExecMainStatus": status}
    host.answers["_SYSTEMD_INVOCATION_ID=1f"] = "no such table\n"
    assert await causes.why_unit_failed(host, "db.service") == f"db.service {what}: no such table"


async def test_a_failed_dependency_is_named_with_its_cause(host):
    host.units["db.timer"] |= {"Requires": "a.service key.service"}
    host.units["key.service"] |= FAILED
    host.answers["_SYSTEMD_INVOCATION_ID=1f"] = "no key"
    expected = "db.timer needs key.service, which has failed: no key"
    assert await causes.why_unit_failed(host, "db.timer") == expected


@pytest.mark.parametrize(
    ("word", "answer", "end"),
    [
        ("status", "Assert: failed\n  AssertPathExists=/a was not met\n", "=/a was not met"),
        ("JOB_TYPE=start", "_BOOT_ID=1\nJOB_RESULT=assert\n", "its assertions has failed"),
        ("JOB_TYPE=start", "JOB_RESULT=dependency\n", "needs a.device, which has not started"),
    ],
)
async def test_a_unit_that_has_never_run_says_why(host, word, answer, end):
    host.units["db.socket"] |= {"BindsTo": "a.device"}
    assert await causes.why_unit_failed(host, "db.socket") is None
    host.answers[word] = answer
    assert (await causes.why_unit_failed(host, "db.socket")).endswith(end)


@pytest.mark.parametrize("fault", [None, FileNotFoundError()])
@pytest.mark.parametrize(
    ("word", "text"), [("show", None), ("journalctl", "db.service has failed")]
)
async def test_a_hung_or_missing_tool_costs_only_its_details(host, monkeypatch, word, text, fault):
    monkeypatch.setattr(causes, "_DEADLINE_S", 0.01)
    host.units["db.service"] |= FAILED
    host.answers[word] = fault
    assert await causes.why_unit_failed(host, "db.service") == text


async def test_a_luks_device_that_stays_closed_gives_its_units_result(tmp_path):
    host = MapperHost(tmp_path)
    host.failing.add(UNIT)
    host.units[UNIT] |= {"Result": "timeout"}
    with pytest.raises(PartError, match=f"secret: {UNIT} has timed out; see /etc/crypttab"):
        await host.layers.start()
