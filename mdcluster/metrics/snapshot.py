"""Metrics that are computed from the node's status at each scrape."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain

from prometheus_client import Metric

from mdcluster.control.arrays import ArrayDetail, Health, MemberStateName
from mdcluster.control.failover import failure_count, is_outage, is_running, troubled_guests
from mdcluster.control.forecast import ForecastState
from mdcluster.control.member_io import MemberCounters
from mdcluster.control.status import ClusterStatus, NodeRole
from mdcluster.mesh.refusals import RefusalReason

SECTOR_BYTES = 512
HELP = {
    "info": "The daemon's version and its cluster's name.",
    "feature_level": "The cluster's feature level.",
    "health": "0 healthy, 1 degraded, 2 blocked: the exit code of mdcadm --cluster --test.",
    "forecast_state": "1 for the state of the forecast of mdcadm --what-if, and 0 for the others.",
    "is_writer": "Whether this node is the writer.",
    "has_writer": "Whether this node knows a writer.",
    "term": "The current election term.",
    "io_lease_seconds": "Time left of this node's I/O lease.",
    "votes": "Votes in the cluster, including the witness's.",
    "votes_needed": "Votes that make a quorum.",
    "votes_alive": "Votes that this node can reach.",
    "witness_healthy": "Whether the witness has no warning.",
    "waiting_seconds": "Age of the oldest wait of each cause in mdcadm --why.",
    "refusals_total": "Connections and messages refused between nodes.",
    "peer_up": "Whether the peer is connected and not suspected.",
    "site_info": "The site of this node, if it has one.",
    "link_up": "Whether the link is connected.",
    "link_rtt_seconds": "Round-trip time of the link.",
    "drained": "Whether this node is drained.",
    "failover_info": "The mode, state and owner of the failover, and the cause of its last move.",
    "failover_down": "Whether the services of the failover should run, and do not.",
    "failover_failures": "Recent failures that count towards giving up.",
    "failover_holder": "1 for each node that has the failover's arrays.",
    "guest_info": "The state, host and home of a failover's guest, and the failover's owner.",
    "guest_moving": "Whether the guest is moving to another host.",
    "guest_anchored": "Whether the guest can only run on the failover's owner.",
    "guest_memory_bytes": "The memory that a host must have left for the guest.",
    "guest_down": "Whether the guest should execute, and does not.",
    "guest_crashes": "Recent crashes after which the guest was restarted.",
    "array_health": "0 healthy, 1 degraded, 2 blocked, as in mdcadm --detail.",
    "array_problem": "1 for each cause that keeps the array from being healthy.",
    "array_running_nodes": "Nodes that run the array and answer.",
    "array_size_bytes": "Usable size of the array.",
    "array_created_timestamp_seconds": "When the array was created.",
    "array_degraded": "Roles without a member in sync.",
    "array_members": "Members in each state.",
    "member_state": "1 for the state that the member is in.",
    "member_requests_total": "Requests of this node that the member has completed.",
    "member_request_seconds_total": "Time of those requests together.",
    "member_errors_total": "I/O errors of the member on this node.",
    "member_site_info": "The site of the member, if it has one.",
    "array_site_complete": "Whether the site's members in sync hold all data of the array.",
    "array_suspended_seconds": "How long the suspended range has not moved on this node.",
    "array_sync_position_bytes": "Position of the running or pending sync.",
    "array_sync_end_bytes": "Position at which the sync ends.",
    "array_sync_speed_bytes_per_second": "Speed of the sync.",
    "array_crash_repair_remaining_bytes": "What the repair after a host crash has yet to compare.",
    "array_mismatch_bytes": "Mismatches found by the latest check or repair, complete or not.",
    "array_last_check_timestamp_seconds": "Start of the last complete check or repair.",
    "array_last_check_mismatch_bytes": "Mismatches found by the last complete check or repair.",
}

Samples = Iterator[tuple[str, dict[str, str], float]]


def metric_families(
    status: ClusterStatus,
    arrays: Iterable[ArrayDetail],
    suspended_s: Mapping[str, float],
    counters: Iterable[MemberCounters] = (),
) -> Iterable[Metric]:
    found = {}
    for name, text in HELP.items():
        kind = "counter" if name.endswith("_total") else "gauge"
        found[name] = Metric(f"mdcluster_{name.removesuffix('_total')}", text, kind)
    arrays = [*arrays]
    of_members = _member_samples(counters, {array.uuid: array.name for array in arrays})
    of_arrays = (_array_samples(array, suspended_s.get(array.uuid, 0)) for array in arrays)
    for name, labels, value in chain(
        _cluster_samples(status),
        _peer_samples(status),
        _failover_samples(status),
        *of_arrays,
        of_members,
    ):
        found[name].add_sample(f"mdcluster_{name}", {"node": status.node, **labels}, value)
    return found.values()


def _cluster_samples(status: ClusterStatus) -> Samples:
    yield "info", {"version": status.version, "cluster_name": status.name}, 1
    yield "feature_level", {}, status.feature_level
    if status.health:
        yield "health", {}, list(Health).index(status.health)
    if forecast := status.forecast:
        for state in ForecastState:
            yield "forecast_state", {"state": state.value}, forecast.state == state
    yield "is_writer", {}, status.role is NodeRole.WRITER
    yield "has_writer", {}, bool(status.writer)
    yield "term", {}, status.term
    if status.io_lease_ms_left is not None:
        yield "io_lease_seconds", {}, status.io_lease_ms_left / 1000
    yield "votes", {}, status.quorum.voters
    yield "votes_needed", {}, status.quorum.needed
    yield "votes_alive", {}, status.quorum.alive
    if status.witness:
        yield "witness_healthy", {}, not status.witness.warning
    oldest = {w.cause: w.since_ms for w in sorted(status.waiting, key=lambda w: w.since_ms)}
    for cause, since_ms in oldest.items():
        yield "waiting_seconds", {"cause": cause}, since_ms / 1000
    refused = {count.reason: count.total for count in status.refused}
    # Export zeros too, or Prometheus's increase() misses the first refusal.
    for reason in RefusalReason:
        yield "refusals_total", {"reason": reason.value}, refused.get(reason, 0)


def _peer_samples(status: ClusterStatus) -> Samples:
    for peer in status.nodes:
        if peer.name == status.node:
            if peer.site:
                yield "site_info", {"site": peer.site}, 1
            continue
        yield "peer_up", {"peer": peer.name}, peer.alive and not peer.suspect
        for number, link in enumerate(peer.links):
            labels = {"peer": peer.name, "link": str(number)}
            yield "link_up", labels, link.up
            if link.up and link.rtt_us is not None:
                yield "link_rtt_seconds", labels, link.rtt_us / 1e6


def _failover_samples(status: ClusterStatus) -> Samples:
    yield "drained", {}, any(node.drained for node in status.nodes if node.name == status.node)
    for info in status.failovers:
        name = {"array": info.name}
        labels = {"mode": info.mode, "state": info.state, "owner": info.owner, "cause": info.cause}
        yield "failover_info", name | labels, 1
        yield (
            "failover_down",
            name,
            is_outage(info) or (info.mode == "automatic" and not is_running(info)),
        )
        yield "failover_failures", name, failure_count(info)
        for holder in info.holders:
            yield "failover_holder", name | {"holder": holder}, 1
        troubled = troubled_guests(info)
        for guest in info.guests:
            labels = name | {"guest": guest.name}
            place = {"owner": info.owner, "host": guest.node, "home": guest.home}
            yield "guest_info", labels | {"state": guest.state} | place, 1
            yield "guest_moving", labels, guest.is_moving
            yield "guest_anchored", labels, guest.is_anchored
            yield "guest_memory_bytes", labels, guest.memory_mib << 20
            yield "guest_down", labels, guest in troubled
            yield "guest_crashes", labels, guest.crashes


def _member_samples(counters: Iterable[MemberCounters], names: Mapping[str, str]) -> Samples:
    for one in counters:
        labels = {"array": names.get(one.array, one.array), "member": one.member}
        yield "member_requests_total", labels, one.requests
        yield "member_request_seconds_total", labels, one.time_ms / 1000
        yield "member_errors_total", labels, one.errors


def _array_samples(array: ArrayDetail, suspended_s: float) -> Samples:
    name = {"array": array.name}
    states = [member.state for member in array.members]
    if array.health:
        yield "array_health", name, list(Health).index(array.health)
    for cause in dict.fromkeys(str(problem.cause) for problem in array.problems):
        yield "array_problem", {**name, "cause": cause}, 1
    yield "array_running_nodes", name, len(array.serving if array.health else array.running)
    yield "array_size_bytes", name, array.array_sectors * SECTOR_BYTES
    yield "array_created_timestamp_seconds", name, array.created_s
    yield "array_degraded", name, array.raid_disks - states.count(MemberStateName.IN_SYNC)
    yield "array_suspended_seconds", name, suspended_s
    yield "array_mismatch_bytes", name, array.mismatched_sectors * SECTOR_BYTES
    for state in MemberStateName:
        yield "array_members", {**name, "state": state.value}, states.count(state)
    for member in array.members:
        yield "member_state", {**name, "member": member.uuid, "state": member.state.value}, 1
    for site in array.sites:
        yield "array_site_complete", {**name, "site": site.name}, site.complete
        for uuid in site.members:
            yield "member_site_info", {**name, "member": uuid, "site": site.name}, 1
    if sync := array.sync:
        labels = {**name, "kind": sync.kind.value}
        yield "array_sync_position_bytes", labels, sync.position_sectors * SECTOR_BYTES
        yield "array_sync_end_bytes", labels, sync.end_sectors * SECTOR_BYTES
        yield "array_sync_speed_bytes_per_second", labels, sync.speed_kib * 1024
    if repair := array.crash_repair:
        left_sectors = repair.end_sectors - repair.position_sectors
        yield "array_crash_repair_remaining_bytes", name, left_sectors * SECTOR_BYTES
    if check := array.last_check:
        labels = {**name, "kind": check.kind.value}
        yield "array_last_check_timestamp_seconds", labels, check.started_s
        yield "array_last_check_mismatch_bytes", labels, check.mismatched_sectors * SECTOR_BYTES
