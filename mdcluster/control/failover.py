"""Reply data about failovers, and the wording that all reports share.

Modes, states and causes are plain strings, so that a client can show those of a later release.
"""

from typing import Final, NamedTuple

from mdcluster.control.remembered import FailedStartInfo

FAULT_TEXTS: Final = {
    "host_lost": "{node} was lost",
    "storage_lost": "{node} lost the storage",
    "service_failed": "a service failed on {node}",
}
_CAUSE_TEXTS: Final = FAULT_TEXTS | {
    "drained": "{node} was drained",
    "shutdown": "{node} shut down",
}
_MODE_TEXTS: Final = {
    "suspended": ", suspended",
    "failed": ", given up",
    "removed": ", to be removed",
}
_GUEST_TROUBLES: Final = {
    "crashed": "keeps crashing",
    "io_error": "is paused after an I/O error",
    "unstarted": "cannot start",
    "paused": "is paused",
    "asleep": "has suspended itself",
    "unresumed": "was not resumed after its migration",
    "restarting": "has crashed and awaits its restart",
    "ended": "has stopped",
}


class GuestInfo(NamedTuple):
    name: str
    state: str  # `docs/json/cluster.json` lists the states
    crashes: int = 0  # the recent ones, after each of which it is restarted
    detail: str = ""  # the cause of its state, or else of its latest crash


class VolumeInfo(NamedTuple):
    array: str
    mount_point: str = ""
    mount_options: str = ""


class LayerInfo(NamedTuple):
    kind: str  # luks or lvm
    name: str


class MappedInfo(NamedTuple):
    name: str  # in /dev/mapper
    mount_point: str
    mount_options: str = ""


class PartitionInfo(NamedTuple):
    array: str
    partition: int  # 0 for a further btrfs subvolume on the whole array
    mount_point: str
    mount_options: str = ""


class BindInfo(NamedTuple):
    source: str
    mount_point: str
    mount_options: str = ""


class ServiceFailure(NamedTuple):
    node: str
    detail: str


class FailoverInfo(NamedTuple):
    """A failover as the cluster has stored it. `docs/json/cluster.json` describes the fields."""

    name: str
    volumes: tuple[VolumeInfo, ...]
    mode: str
    state: str
    owner: str = ""
    epoch: int = 0
    cause: str = ""
    former_owner: str = ""
    target: str = ""
    problem: str = ""
    failures: tuple[ServiceFailure, ...] = ()
    address: str = ""
    interface: str = ""
    units: tuple[str, ...] = ()
    candidates: tuple[str, ...] = ()
    preferred: tuple[str, ...] = ()
    reboots: bool = False
    layers: tuple[LayerInfo, ...] = ()
    mapped: tuple[MappedInfo, ...] = ()
    step: str = ""
    has_fault: bool = False
    failed_move: str = ""
    earlier_failures: int = 0
    failed_starts: tuple[FailedStartInfo, ...] = ()
    partitions: tuple[PartitionInfo, ...] = ()
    binds: tuple[BindInfo, ...] = ()
    more_addresses: tuple[str, ...] = ()
    is_changing: bool = False
    failed_change: str = ""
    guests: tuple[GuestInfo, ...] = ()
    migration: str = ""
    peer: str = ""
    libvirt: bool = False


def failure_count(info: FailoverInfo) -> int:
    return info.earlier_failures + len(info.failures)


def is_outage(info: FailoverInfo) -> bool:
    """Return whether a fault keeps the failover from serving its clients.

    A stop or a move by command is no outage, unless something goes wrong during the move.
    """
    if info.mode in ("stopped", "removed"):
        return False
    if info.has_fault or info.mode == "failed":
        return True
    if info.mode == "suspended" and not info.owner:
        return info.cause not in ("command", "configured")
    return info.state != "running" and info.cause in FAULT_TEXTS


def troubled_guests(info: FailoverInfo) -> list[GuestInfo]:
    """Return the guests that should execute, but do not.

    The list is empty unless the failover is starting or running.
    """
    is_served = info.state in ("starting", "running")
    return [one for one in info.guests if is_served and one.state in _GUEST_TROUBLES]


def guest_text(guest: GuestInfo, info: FailoverInfo) -> str:
    return _guest_event(guest, _GUEST_TROUBLES[guest.state], info)


def crash_text(guest: GuestInfo, info: FailoverInfo) -> str:
    """Report the latest of the crashes that `guest.crashes` counts."""
    is_cause = guest.state in ("running", "starting", "restarting")  # It has no newer trouble.
    return _guest_event(guest if is_cause else guest._replace(detail=""), "has crashed", info)


def _guest_event(guest: GuestInfo, event: str, info: FailoverInfo) -> str:
    hosts = f"{info.owner} or {info.peer}" if info.peer else info.owner
    text = f"the guest {guest.name} {event} on {hosts}"
    return f"{text}: {guest.detail}" if guest.detail else text


def unwatched_text(info: FailoverInfo) -> str | None:
    """Say that libvirt does not answer about running guests, or return None."""
    found = [one for one in info.guests if one.state == "unwatched"]
    if not (found and info.state in ("starting", "running")):
        return None
    cause = next((one.detail for one in found if one.detail), "libvirt does not answer")
    return f"its guests run, but are not watched, so one that crashes is not restarted: {cause}"


def guests_text(info: FailoverInfo) -> str:
    """List the guests, as in "web, db (off)".

    "off" means that the guest itself was shut down on purpose, and stays off while its failover
    runs.
    """
    remarks = ((one.name, _guest_remark(one)) for one in info.guests)
    return ", ".join(f"{name} ({remark})" if remark else name for name, remark in remarks)


def _guest_remark(guest: GuestInfo) -> str:
    if guest.state not in ("running", "starting", "stopping", "stopped"):
        remark = _GUEST_TROUBLES.get(guest.state, guest.state)
    elif guest.crashes:
        crashes = "a crash" if guest.crashes == 1 else f"{guest.crashes} crashes"
        remark = f"restarted after {crashes}"
    else:
        return ""
    return f"{remark}: {guest.detail}" if guest.detail and guest.state != "unwatched" else remark


def state_text(info: FailoverInfo) -> str:
    """Say where the failover is, as in "running on beta, suspended"."""
    text = "waiting for a node" if info.state == "waiting" else info.state
    text += f" on {info.owner}" if info.owner else ""
    if info.migration:
        text += _migration_text(info)
    elif info.target not in ("", info.owner):
        text += f", to move to {info.target}"
    text += f", {info.step}" if info.step else ""
    text += ", being changed" if info.is_changing else ""
    text += ", not serving" if info.has_fault and info.state == "running" else ""
    return text + _MODE_TEXTS.get(info.mode, "")


def _migration_text(info: FailoverInfo) -> str:
    if info.migration == "split":
        return f" and {info.peer}"
    if info.migration == "ending":
        return f", releasing {info.peer}"
    return "" if info.step else f", migrating to {info.peer}"


def summary(info: FailoverInfo) -> str:
    """Say where the failover is and why, as in "running on beta (alpha was lost)"."""
    why = _CAUSE_TEXTS.get(info.cause, "").format(node=info.former_owner)
    if info.cause == "service_failed" and info.failures:
        why += f": {info.failures[-1].detail}"
    elif info.failed_move:
        why = f"a move has failed: {info.failed_move}"
    elif info.cause == "command":
        why = _command_text(info)
    elif info.cause == "service_failed" and info.state == "running":
        why = ""  # The failure has expired, or an administrator has dealt with it.
    return f"{state_text(info)} ({why})" if why else state_text(info)


def _command_text(info: FailoverInfo) -> str:
    if info.state == "stopped":
        return f"a command stopped it on {info.former_owner}"
    if info.owner in ("", info.former_owner):
        return "by a command"
    return f"moved from {info.former_owner} by a command"


def settings_of(info: FailoverInfo) -> dict[str, str]:
    """Return the text of each of the failover's settings, by its label.

    A setting that is not in use has '', except that "Candidates" then says "all voters" and
    "Self-Reboot" says "no".
    """
    divided = {one.array for one in info.partitions}
    mounts = [x for x in info.volumes if x.mount_point or not (info.layers or x.array in divided)]
    mounts += [
        VolumeInfo(f"partition {number} of {array}" if number else array, point, options)
        for array, number, point, options in info.partitions
    ]
    mounts += [VolumeInfo(*one) for one in (*info.mapped, *info.binds)]
    addresses = ", ".join((info.address, *info.more_addresses))
    below = ", ".join(one.array for one in info.volumes if not one.mount_point)
    layers = ", ".join(f"{one.kind.upper()} {one.name}" for one in info.layers)
    return {
        "Layers": layers and f"{layers} (on {below})",
        "Mounts": ", ".join(map(_volume_text, mounts)),
        "Address": " on ".join(filter(None, (addresses, info.interface))),
        "Units": ", ".join(info.units),
        "Guests": ", ".join(one.name for one in info.guests),
        "Candidates": ", ".join(info.candidates) or "all voters",
        "Preferred": ", ".join(info.preferred),
        "Self-Reboot": "yes" if info.reboots else "no",
    }


def _volume_text(volume: VolumeInfo) -> str:
    where = f"on {volume.mount_point}" if volume.mount_point else "not mounted"
    options = f" ({volume.mount_options})" if volume.mount_options else ""
    return f"{volume.array} {where}{options}"
