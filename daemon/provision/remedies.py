"""The fixes that this host offers for its members, and for the disks that may become members."""

from collections.abc import Collection, Iterator
from os.path import realpath

from mdcluster.config.settings import Settings
from mdcluster.control.remedies import HostRemedy, Offers, RemedyOffer
from mdcluster.daemon.checks import host
from mdcluster.daemon.checks.advice import manual_advice
from mdcluster.daemon.checks.host import known_members, likely_members
from mdcluster.daemon.host_changes import NO_REBOOT_WATCHDOG
from mdcluster.daemon.tuning.apply import apply_fixes
from mdcluster.daemon.tuning.command_timeouts import command_timeout_fixes
from mdcluster.daemon.tuning.fix import Fix
from mdcluster.daemon.tuning.kernel import gate_fixes
from mdcluster.daemon.tuning.stalls import long_stalls, nvme_deletions
from mdcluster.fence.hazards import with_systemd_hazards
from mdcluster.host import blockdev
from mdcluster.members.discovery.device_scan import candidate_paths, scan_device

_WATCHDOG_FIX = Fix(
    HostRemedy.WATCHDOG,
    "etc/systemd/system.conf.d/mdcluster.conf",
    NO_REBOOT_WATCHDOG,
    ("systemctl", "mask", "sleep.target"),  # This also makes systemd read the file.
)


def offers(settings: Settings, wwids: Collection[str]) -> Offers:
    disks = _disks(settings, wwids)
    found = (RemedyOffer(fix.remedy, disk, f"/{fix.file}") for disk, fix in _fixes(settings, disks))
    examined = [*disks, *likely_members(settings)]
    lowered = {realpath(disk) for disk in disks if command_timeout_fixes(disk, settings.timing)}
    unchanged = (path for path in examined if realpath(path) not in lowered)
    return Offers(
        tuple(dict.fromkeys(found)),
        tuple(filter(None, map(blockdev.wwid, disks))),
        max(map(blockdev.command_timeout_ms, unchanged), default=0),
        tuple(one.text for one in manual_advice(settings, disks)),
    )


def accept(settings: Settings, wwids: Collection[str], files: Collection[str]) -> None:
    """Apply the offers with these files. Look again, since disks may have new names by now."""
    found = _fixes(settings, _disks(settings, wwids))
    apply_fixes([(disk, fix) for disk, fix in found if f"/{fix.file}" in files], host.ROOT)


def _disks(settings: Settings, wwids: Collection[str]) -> list[str]:
    # A remembered path can lead to a disk that has another use by now.
    members = [path for path in known_members(settings) if scan_device(path).member_ids]
    wanted = set(wwids) - {"", *map(blockdev.wwid, members)}
    others = candidate_paths(settings.driver.members) if wanted else ()
    return [*members, *(path for path in others if blockdev.wwid(path) in wanted)]


def _fixes(settings: Settings, members: list[str]) -> Iterator[tuple[str, Fix]]:
    yield from ((member, stall.fix) for member, stall in long_stalls(members) if stall.fix)
    yield from ((member, fix) for member, one in nvme_deletions(members) for fix in one.fixes)
    for member in members:
        yield from ((member, fix) for fix in command_timeout_fixes(member, settings.timing))
    # A host without members is being set up, which prepares its watchdog anyway.
    if settings.fence.watchdog and known_members(settings) and with_systemd_hazards(()):
        yield "", _WATCHDOG_FIX
    if settings.driver.kind != "kernel":
        return
    yield from (("", fix) for fix in gate_fixes(host.ROOT))
