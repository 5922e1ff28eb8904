"""The part that runs and watches a group's systemd units."""

from mdcluster.daemon._failover import systemd
from mdcluster.daemon._failover.cgroups import Cgroups
from mdcluster.daemon._failover.commands import Commands, Outcome
from mdcluster.daemon._failover.host import Host
from mdcluster.daemon._failover.part import Part, PartError


class Units(Part):
    def __init__(self, host: Host, commands: Commands, units: tuple[str, ...]) -> None:
        self._commands, self._units, self._cgroups = commands, units, Cgroups(host, units)

    @property
    def has_processes(self) -> bool:
        return bool(self._cgroups.pids())

    async def start(self) -> None:
        await start_units(self._commands, *self._units)  # Restart= may yet mend a failed start.

    async def is_up(self) -> bool:
        units = await systemd.show(self._commands, self._units, "ActiveState", "Job")
        for name, unit in units.items():
            if systemd.has_ended(unit):
                what = "has failed" if unit["ActiveState"] == "failed" else "is not running"
                raise PartError(f"{name} {what}; see journalctl -u {name}")
        return all(unit["ActiveState"] in ("active", "reloading") for unit in units.values())

    async def stop(self) -> None:
        await stop_units(self._commands, *reversed(self._units))
        if pids := self._cgroups.pids():
            self.kill()
            raise PartError(f"process {min(pids)} of the units does not end; see mdcadm --why")

    def pause(self) -> None:
        self._cgroups.set_frozen(True)

    def resume(self) -> None:
        self._cgroups.set_frozen(False)

    def kill(self) -> None:
        self._cgroups.kill()


async def start_units(commands: Commands, *units: str) -> Outcome:
    await commands.run("systemctl", "reset-failed", "--", *units)
    return await commands.run("systemctl", "start", "--", *units)


async def stop_units(commands: Commands, *units: str) -> None:
    if (await commands.run("systemctl", "stop", "--", *units)).code:
        for name, unit in (await systemd.show(commands, units, "ActiveState", "Job")).items():
            if not systemd.has_ended(unit):
                raise PartError(f"{name} does not stop; see journalctl -u {name}")
