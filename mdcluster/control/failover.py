"""Reply data about failovers, and the wording that all reports share.

Modes, states and causes are plain strings, so that a client can show those of a later release.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from mdcluster.control.named_tuples import NamedTuple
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
    "waiting": "waits for a host",
}


class GuestInfo(NamedTuple):
    name: str
    state: str  # `docs/json/cluster.json` lists the states
    crashes: int = 0  # the recent ones, after each of which it is restarted
    detail: str = ""  # the cause of its state, or else of its latest crash
    node: str = ""  # the one node that may run it; '' if it has none, or if that is not known
    home: str = ""  # the node that an administrator has chosen for it
    target: str = ""  # the node to which it moves, or is to move
    is_moving: bool = False
    is_leaving: bool = False  # It is to move to any other node.
    is_anchored: bool = False  # It can only run on the owner.
    memory_mib: int = 0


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
    holders: tuple[str, ...] = ()  # the nodes that have the arrays, the owner first
    stopping_holders: tuple[str, ...] = ()
    source: str = ""  # During a `migration`, guests move from this node to `peer`.
    moves_cold: bool = False
    next_owner: str = ""
    together: str = ""  # why all guests must stay on the owner


def is_spread(info: FailoverInfo) -> bool:
    """Return whether some guest is, or was last, on another node than the owner."""
    return any(x.node not in ("", info.owner) or x.state == "waiting" for x in info.guests)


def hosts_of(info: FailoverInfo) -> tuple[str, ...]:
    """Return the owner, and each other node on which a guest has its place."""
    used = {info.owner, *(one.node for one in info.guests)}
    return tuple(one for one in info.holders if one in used)


def listed(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def guests_named(names: Sequence[str], limit: int = 4) -> str:
    """Name a few guests, as in "db and web", or count many, as in "12 guests"."""
    return listed(names) if len(names) <= limit else f"{len(names)} guests"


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
    return not is_running(info) and info.cause in FAULT_TEXTS


def is_running(info: FailoverInfo) -> bool:
    """Return whether the services run on the owner, or some guests run on another holder."""
    return info.state == "running" or any(
        one.state == "running" and one.node not in ("", info.owner) for one in info.guests
    )


def troubled_guests(info: FailoverInfo) -> list[GuestInfo]:
    """Return the guests that should execute, but do not.

    The list is empty unless the failover is starting or running.
    """
    is_served = info.state == "starting" or is_running(info)
    return [one for one in info.guests if is_served and one.state in _GUEST_TROUBLES]


def guest_text(guest: GuestInfo, info: FailoverInfo) -> str:
    return _guest_event(guest, _GUEST_TROUBLES[guest.state], info)


def crash_text(guest: GuestInfo, info: FailoverInfo) -> str:
    """Report the latest of the crashes that `guest.crashes` counts."""
    is_cause = guest.state in ("running", "starting", "restarting")  # It has no newer trouble.
    return _guest_event(guest if is_cause else guest._replace(detail=""), "has crashed", info)


def _guest_event(guest: GuestInfo, event: str, info: FailoverInfo) -> str:
    where = "" if guest.state == "waiting" else f" on {guest.node or ' or '.join(info.holders)}"
    text = f"the guest {guest.name} {event}{where}"
    return f"{text}: {guest.detail}" if guest.detail else text


def unwatched_text(info: FailoverInfo) -> str | None:
    """Say that libvirt does not answer about running guests, or return None."""
    found = [one for one in info.guests if one.state == "unwatched"]
    if not (found and info.state in ("starting", "running")):
        return None
    cause = next((one.detail for one in found if one.detail), "libvirt does not answer")
    where = f" on {listed(unwatched_hosts(info))}" if is_spread(info) else ""
    return (
        f"its guests{where} run, but are not watched, so one that crashes is not restarted: {cause}"
    )


def unwatched_hosts(info: FailoverInfo) -> tuple[str, ...]:
    """Return the nodes on which libvirt may not be answering."""
    nodes = {one.node for one in info.guests if one.state in ("unwatched", "ended")}
    return tuple(one for one in info.holders if one in nodes or "" in nodes)


def guest_lines(info: FailoverInfo) -> list[str]:
    """List the guests in one line, as in "web, db (off)", or in a line for each node if they are
    spread, as in "on beta: web, db (off)".

    "off" means that the guest itself was shut down on purpose, and stays off while its failover
    runs.
    """
    if not is_spread(info):
        return [_guests_text(info.guests)] if info.guests else []
    nodes = dict.fromkeys((*info.holders, *(one.node for one in info.guests)))
    texts = {x: _guests_text(one for one in info.guests if one.node == x) for x in nodes}
    return [f"on {node or 'no node'}: {text}" for node, text in texts.items() if text]


def restriction_text(info: FailoverInfo) -> str | None:
    """Say which guests cannot move on their own, and why."""
    if info.together and info.guests:
        return f"all guests stay on the owner, and move only together and cold: {info.together}"
    if not (names := [one.name for one in info.guests if one.is_anchored]):
        return None
    verbs = "stay on the owner, and move" if names[1:] else "stays on the owner, and moves"
    why = "only one host can have a snapshot, a thin pool or a start_program active"
    return f"{listed(names)} {verbs} only cold and with the owner's role: {why}"


def _guests_text(guests: Iterable[GuestInfo]) -> str:
    remarks = ((x.name, "; ".join(filter(None, (*_place_remarks(x), _remark(x))))) for x in guests)
    return ", ".join(f"{name} ({remark})" if remark else name for name, remark in remarks)


def _place_remarks(guest: GuestInfo) -> tuple[str, ...]:
    if guest.is_moving:
        move = f"moving to {guest.target}"
    elif guest.target or guest.is_leaving:
        move = f"to move to {guest.target or 'another node'}"
    else:
        move = f"home: {guest.home}" if guest.home not in ("", guest.node) else ""
    return "anchored" if guest.is_anchored else "", move


def _remark(guest: GuestInfo) -> str:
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
    hosts = hosts_of(info)
    if info.state != "running" and is_running(info):
        text = f"running on {listed(hosts[1:])}, {text} on {info.owner}"
    elif hosts:
        text += f" on {listed(hosts)}"
        text += f", owned by {info.owner}" if hosts[1:] and is_spread(info) else ""
    if info.migration:
        text += _migration_text(info)
    elif info.next_owner:
        text += f", to be owned by {info.next_owner}"
    elif info.target not in ("", info.owner):
        text += f", to move to {info.target}"
    text += f", {info.step}" if info.step else ""
    text += ", being changed" if info.is_changing else ""
    if info.has_fault and info.state == "running":
        text += ", with a fault" if info.holders[1:] else ", not serving"
    return text + _MODE_TEXTS.get(info.mode, "")


def _migration_text(info: FailoverInfo) -> str:
    if info.step:
        return ""
    moving = [one.name for one in info.guests if one.is_moving]
    if not moving and info.next_owner:
        return f", to be owned by {info.next_owner}"
    names = f" {guests_named(moving)}" if 0 < len(moving) < len(info.guests) else ""
    return f", {'moving' if info.moves_cold else 'migrating'}{names} to {info.peer}"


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
