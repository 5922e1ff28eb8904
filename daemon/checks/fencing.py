"""The dangers of fencing: no configured method counts, or a fence would end too early.

A method that cannot work does not count, so the first of them loses no data. It is a danger because
the previous release counted the method, and takeovers would now wait for an administrator.
"""

import os
from collections.abc import Collection, Iterator

from mdcluster.config.clusterips import ClusterFile
from mdcluster.config.fencing import FenceSettings
from mdcluster.config.settings import Settings
from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.hazards import FenceHazard
from mdcluster.core.rules.forecast.facts import Provider
from mdcluster.daemon.keys import all_nodes_on_one_machine
from mdcluster.fence.checks import metadata_of
from mdcluster.fence.hazards import host_hazards, watchdog_problems
from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.fence.reservations.power_loss import why_forgetful
from mdcluster.fence.reservations.registrations import devices_matching
from mdcluster.members.command_timeouts import late_write_problem

_Problems = dict[Provider, list[str]]
"""Each configured method, with the reasons why it does not count."""


def fencing_dangers(
    settings: Settings, file: ClusterFile, name: str, members: Collection[str]
) -> Iterator[Finding]:
    """`name` is this node's, and `members` are the paths of the members that it has seen."""
    voters = [node.name for node in file.voters]
    if len(voters) < 2 or name not in voters:
        return
    late = (late_write_problem(path, settings.timing) for path in sorted(members))
    yield from errors(Topic.TIMEOUTS, *filter(None, late))
    fence, metadata = settings.fence, metadata_of(settings.fence.agent)
    shared: _Problems = {}
    if Provider.PROCESS in fence.providers(settings.driver.kind) and all_nodes_on_one_machine(file):
        shared[Provider.PROCESS] = []
    if fence.reservations:
        shared[Provider.RESERVATION] = [
            f"reservations cannot fence on {path}: {why}"
            for path in sorted(members)
            if (why := why_forgetful(path))
        ]
    # A host that has never seen a member only votes, so no takeover waits for its fence.
    hazards = host_hazards(settings) if fence.watchdog and members else ()
    own = [*watchdog_problems(hazards)]
    if own and fence.reservations:  # The watchdog has covered these gaps.
        shared[Provider.RESERVATION] += _unreserved(fence, members)
    has_sites = len({node.site for node in file.voters if node.site}) > 1
    found: list[str] = []
    for voter in voters:
        methods = dict(shared)
        if fence.watchdog:
            methods[Provider.WATCHDOG] = own if voter == name else []
        # An agent cannot reach a lost site, so it does not replace the other methods there.
        if has_sites and _is_left_without_method(methods):
            found += (
                f"no fencing method would work after a site's loss, not even an agent: {text}. To "
                "confirm such a loss by hand instead, remove that method from [fence]"
                for text in _texts(methods)
            )
            continue
        needs_agent = _is_left_without_method(methods)
        if fence.agent is not None and voter in fence.agent.nodes:
            unusable = metadata.why_unusable(fence.agent) if needs_agent else None
            problems = unusable, metadata.why_ambiguous(fence.agent, voter)
            methods[Provider.AGENT] = [*filter(None, problems)]
        if _is_left_without_method(methods):
            found += (f"no fencing method would work: {text}" for text in _texts(methods))
        elif needs_agent and voter == name and FenceHazard.VIRTUAL not in hazards:
            found += (
                f"no fencing method would work if the power switch fails with this host: {text}"
                for text in own
            )
    yield from errors(Topic.FENCING, *dict.fromkeys(found))


def _unreserved(fence: FenceSettings, members: Collection[str]) -> Iterator[str]:
    listed = devices_matching(fence.reservations)
    for path in filter(os.path.exists, sorted(members)):
        if not (fence.reserve_all_members or os.path.realpath(path) in listed):
            yield (
                f"[fence] reservations does not list the member {path}; list it on all nodes, and "
                "run mdcadm --reload on each"
            )
            continue
        try:
            Lun(path).check_support()
        except ReservationError as error:
            yield f"reservations cannot fence: {error}"


def _is_left_without_method(methods: _Problems) -> bool:
    return bool(methods) and all(methods.values())


def _texts(methods: _Problems) -> Iterator[str]:
    return (text for problems in methods.values() for text in problems)
