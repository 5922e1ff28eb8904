"""The part that runs and watches a failover's systemd units."""

import logging
from collections.abc import Sequence
from typing import Final

from mdcluster.failover.host import systemd
from mdcluster.failover.host.causes import why_unit_failed
from mdcluster.failover.host.cgroups import Cgroups
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.names import is_trigger
from mdcluster.failover.model.records import Progress
from mdcluster.failover.parts.part import PartError, ServicePart
from mdcluster.failover.parts.unit_watch import (
    STABLE_MS,
    IdleTimer,
    RestartWatch,
    has_hit_rate_limit,
)
from mdcluster.host.blockdev import read_attribute

log = logging.getLogger("mdcluster.daemon")

_WATCHED: Final = ("ActiveState", "SubState", "Result", "Job", "NRestarts", "TimeoutStartUSec")
_REARM_INTERVAL_MS: Final = 4000
"""The least time between two restarts of a path or socket unit, whose job may fail at once."""
_WORKING_CPU_SHARE: Final = 0.1
"""A starting unit that uses less than this share of a CPU counts as waiting, not as working."""


class Units(ServicePart):
    """The part that runs some or all of a failover's units, and the services that those trigger."""

    def __init__(
        self, host: Host, commands: Commands, progress: Progress, units: Sequence[str] = ()
    ) -> None:
        listed = progress.job.spec.units
        self._host, self._commands, self._units = host, commands, units or listed
        pairs = zip(progress.job.spec.volumes, progress.devices, strict=False)
        self._devices = [device for volume, device in pairs if not volume.is_bind]
        self._timeout_ms, others = progress.setup.timeout_ms, {*listed} - {*self._units}
        shared = {*listed, *(one.service for one in progress.triggers if one.unit in others)}
        ours = {one.service for one in progress.triggers if one.unit in self._units}
        self._triggered = sorted(ours - shared)
        self._cgroups = Cgroups(host, [*self._units, *self._triggered])
        self._restarts: dict[str, RestartWatch] = {}
        self._rearmed_ms: dict[str, int] = {}
        self._refusal = ""  # If systemd rejects a start, only systemctl's output has the cause.
        self._idle = IdleTimer()

    @property
    def has_processes(self) -> bool:
        return bool(self._cgroups.pids())

    async def start(self) -> None:
        """Ask systemd to start the units, without waiting. `is_up` reports the outcome.

        A start may never end, and `Restart=` may still repair one that fails.
        """
        await self._commands.run("systemctl", "reset-failed", "--", *self._units)
        done = await self._commands.run("systemctl", "start", "--no-block", "--", *self._units)
        self._refusal = done.logged_summary("systemctl start").rstrip(".") if done.code else ""

    async def is_up(self) -> bool:
        units = await systemd.show_shared(self._host, self._units, *_WATCHED)
        self.step, self.outage, now_ms = "", "", self._host.now_ms()
        limited = [name for name, unit in units.items() if has_hit_rate_limit(unit)]
        for name in limited:
            await self._rearm(name, now_ms)
        units = {name: unit for name, unit in units.items() if name not in limited}
        for name, unit in units.items():
            if systemd.has_ended(unit):
                self._idle = IdleTimer()
                what = "has failed" if unit["ActiveState"] == "failed" else "is not running"
                what += f": {self._refusal}" if self._refusal else ""
                cause = await why_unit_failed(self._commands, name) or f"{name} {what}"
                raise PartError(f"{cause}; see journalctl -u {name}")
            self._restarts.setdefault(name, RestartWatch(name, unit, now_ms)).check(unit, now_ms)
        for name, unit in units.items():
            if unit["ActiveState"] not in ("active", "reloading", "refreshing"):
                self._require_progress(name, unit)
                self.step = f"waiting for {name}"
                if self._restarts[name].has_crashed:
                    self.outage = f"{name} is restarting after a crash; see journalctl -u {name}"
                return False
        self._idle, self._refusal = IdleTimer(), ""
        return True

    async def _rearm(self, name: str, now_ms: int) -> None:
        """Restart a path or socket unit that a busy or failing job has ended.

        A move would not help, because the files and the clients move too. The job's service is not
        reset, so its start limit still applies, and systemd still shows its failure.
        """
        last_ms = self._rearmed_ms.get(name)
        if last_ms is not None and now_ms - last_ms < _REARM_INTERVAL_MS:
            return
        if last_ms is None or now_ms - last_ms >= STABLE_MS:
            log.warning(
                "%s has started its service too often, and is restarted; see systemctl --failed",
                name,
            )
        self._rearmed_ms[name] = now_ms
        await self._commands.run("systemctl", "start", "--no-block", "--", name)

    def _require_progress(self, name: str, unit: systemd.Properties) -> None:
        """Raise `PartError` if the unit's start has been idle for `[failover] timeout_ms`.

        Idle means no I/O on the failover's devices and hardly any CPU time, so a log recovery is
        not idle. A start that has its own timeout is left to systemd.
        """
        if unit["ActiveState"] == "activating" and unit["TimeoutStartUSec"] != "infinity":
            return
        io = [read_attribute(self._host.block_dir(one), "stat") for one in self._devices]
        cpu = self._cgroups.cpu_ms() // (self._timeout_ms * _WORKING_CPU_SHARE)
        counters = name, unit["ActiveState"], io, cpu
        if self._idle.idle_ms(counters, self._host.now_ms()) >= self._timeout_ms:
            cause = f"the start of {name} has been idle for [failover] timeout_ms"
            raise PartError(f"{cause}; see systemctl list-jobs, and journalctl -u {name}")

    async def stop(self) -> None:
        if self._triggered:  # Their triggers stop first, or they could start them again.
            await stop_units(self._commands, *filter(is_trigger, self._units))
            patterns = (one.replace("@.", "@*.") for one in self._triggered)
            await self._commands.run("systemctl", "stop", "--", *patterns)
        await stop_units(self._commands, *reversed(self._units))
        if pids := self._cgroups.pids():
            self.kill()
            raise PartError(f"process {min(pids)} of the units does not end; see mdcadm --why")

    def pause(self) -> None:
        self._cgroups.set_frozen(True)

    def resume(self) -> None:
        self._cgroups.set_frozen(False)
        self._restarts, self._idle = {}, IdleTimer()

    def kill(self) -> None:
        self._cgroups.kill()


async def stop_units(commands: Commands, *units: str) -> None:
    if (await commands.run("systemctl", "stop", "--", *units)).code:
        for name, unit in (await systemd.show(commands, units, "ActiveState", "Job")).items():
            if not systemd.has_ended(unit):
                raise PartError(f"{name} does not stop; see journalctl -u {name}")
