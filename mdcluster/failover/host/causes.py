"""The cause of a unit's failure, since systemctl itself only says that a job has failed."""

import asyncio
import re
from contextlib import suppress
from typing import Final

from mdcluster.failover.host import systemd
from mdcluster.failover.host.commands import Commands, summarise

_DEADLINE_S: Final = 4.0
_JOURNAL_LAG_S: Final = 0.2
_LOG_LINE_BYTES_MAX: Final = 140
_NEEDS: Final = ("Requires", "Requisite", "BindsTo")
_STATE: Final = ("LoadState", "ActiveState", "Result", "ExecMainStatus", "InvocationID")
_RESULTS: Final = {
    "exit-code": "has failed",
    "signal": "was killed by a signal",
    "core-dump": "has crashed",
    "timeout": "has timed out",
    "watchdog": "has not fed its watchdog",
    "oom-kill": "was killed for lack of memory",
    "start-limit-hit": "was started too often",
    "service-start-limit-hit": "has started its service too often",
    "resources": "could not be set up",
    "protocol": "has not started in the way that its unit file says",
}
_RESULTS_WITH_STATUS: Final = {
    "exit-code": "has exited with status {}",
    "signal": "was killed by signal {}",
    "core-dump": "has crashed with signal {}",
}


async def why_unit_failed(commands: Commands, unit: str) -> str | None:
    """Return why the unit has failed or has not started, as a sentence without a full stop.

    Return None if the cause is not found in time. Call this before `systemctl reset-failed`, which
    erases the evidence.
    """
    inquiry = _Inquiry(commands)
    with suppress(OSError, ValueError, systemd.SystemdError):  # This includes the timeout.
        async with asyncio.timeout(_DEADLINE_S):
            await inquiry.examine(unit)
    return inquiry.sentence or None


class _Inquiry:
    """Asks systemd and the journal why a unit has failed.

    `sentence` always holds the best answer so far, so a timeout loses only the details.
    """

    def __init__(self, commands: Commands) -> None:
        self._commands = commands
        self.sentence = ""

    async def examine(self, name: str) -> None:
        unit = (await systemd.show(self._commands, [name], *_STATE, *_NEEDS))[name]
        if unit["LoadState"] == "not-found":
            self.sentence = f"there is no unit {name}"
        elif unit["LoadState"] != "loaded":
            self.sentence = f"{name} cannot be started ({unit['LoadState']})"
        elif unit["Result"] not in ("", "success"):
            await self._examine_run(name, unit)
        elif unit["ActiveState"] == "inactive":
            await self._examine_refusal(name, unit)

    async def _examine_run(self, name: str, unit: systemd.Properties, lead: str = "") -> None:
        result, status = unit["Result"], unit["ExecMainStatus"]
        what = _RESULTS.get(result, f"has failed ({result})")
        if result in _RESULTS_WITH_STATUS and status not in ("", "0"):
            what = _RESULTS_WITH_STATUS[result].format(status)
        self.sentence = f"{lead or name} {what}"
        is_mount = name.endswith(".mount")
        if not (output := await self._output(unit["InvocationID"], 5 if is_mount else 1)):
            return
        if is_mount and not lead:
            self.sentence = summarise(output).rstrip(".")
        else:
            self.sentence += f": {summarise(output, _LOG_LINE_BYTES_MAX).rstrip('.')}"

    async def _output(self, invocation: str, lines: int) -> str:
        """Return the last `lines` lines that a unit's own processes have written to the journal, in
        the run with the systemd invocation ID `invocation`. Return '' if there are none."""
        if not invocation:
            return ""
        query = f"--lines={lines}", "--output=cat", f"_SYSTEMD_INVOCATION_ID={invocation}"
        await asyncio.sleep(_JOURNAL_LAG_S)  # journald may not have stored the last line yet.
        return await self._journal(*query)

    async def _examine_refusal(self, name: str, unit: systemd.Properties) -> None:
        """Set `sentence` to why systemd has not started the inactive unit `name`, if that is found.

        This looks only for a failed or inactive dependency, an unmet condition and a failed
        assertion.
        """
        names = sorted(systemd.related_units(unit, _NEEDS))
        needed = await systemd.show(self._commands, names, *_STATE) if names else {}
        for other, found in needed.items():
            if found["ActiveState"] == "failed":
                await self._examine_run(other, found, lead=f"{name} needs {other}, which")
                return
        # `systemctl show` cannot print assertions and conditions.
        status = await self._commands.run("systemctl", "status", "--full", "--lines=0", "--", name)
        if unmet := re.search(r"\b(?:Assert|Condition)\w+=.* was not met", status.output):
            self.sentence = f"{name} has not started, because {unmet[0]}"
            return
        # systemd forgets an inactive unit that nothing refers to, but the journal has its last job.
        query = "--since=-1min", "--lines=1", "--output=export", "--output-fields=JOB_RESULT"
        job = (await self._journal(*query, "_PID=1", f"UNIT={name}", "JOB_TYPE=start")).split()
        if "JOB_RESULT=assert" in job:
            self.sentence = f"{name} has not started, because one of its assertions has failed"
        elif "JOB_RESULT=dependency" in job:
            absent = [other for other, found in needed.items() if found["ActiveState"] != "active"]
            self.sentence = f"{name} needs {' or '.join(absent) or 'a unit'}, which has not started"

    async def _journal(self, *query: str) -> str:
        done = await self._commands.run("journalctl", "--quiet", "--boot", *query)
        return "" if done.code else done.output.strip()
