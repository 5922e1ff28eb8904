"""Checks for fencing mistakes that would otherwise show only when a host dies. The calls block."""

import asyncio
import re
from collections.abc import Collection, Iterator
from os.path import realpath

from mdcluster.config.fencing import AgentSettings
from mdcluster.config.settings import Settings
from mdcluster.fence.agent.metadata import AgentMetadata, read_metadata
from mdcluster.fence.reservations.commands import Lun, ReservationError
from mdcluster.fence.reservations.registrations import devices_matching
from mdcluster.host.blockdev import command_timeout_ms

SECRET_OPTION_PATTERN = re.compile(
    r"(passw(or)?d|secret([_-]key)?|token|api[_-]?key|community|hexadecimal_kg)$"
)


def metadata_of(agent: AgentSettings | None) -> AgentMetadata:
    found = asyncio.run(read_metadata(agent.command)) if agent is not None else None
    return found or AgentMetadata()


def agent_warnings(agent: AgentSettings, metadata: AgentMetadata) -> Iterator[str]:
    if refusal := metadata.why_unusable(agent):
        yield f"[fence.agent] {refusal}"
    if agent.verify and not metadata.has_status:
        yield (
            f"[fence.agent] {agent.command.name} has no status action, so no fence can be "
            "confirmed: use another agent, or set verify = false"
        )
    own_ms = max((metadata.total_timeout_ms(agent, node) for node in agent.nodes), default=0)
    if "power_timeout" in metadata.defaults and 0 < agent.deadline_ms <= own_ms:
        yield (
            f"[fence.agent] deadline_ms = {agent.deadline_ms} kills {agent.command.name} before "
            f"its own timeouts end ({own_ms} ms): remove deadline_ms, or lower power_timeout"
        )


def timeout_warnings(settings: Settings, members: Collection[str]) -> Iterator[str]:
    timeout_ms, path = max(((command_timeout_ms(path), path) for path in members), default=(0, ""))
    if timeout_ms > settings.timing.device_timeout_ms:
        yield (
            f"{path} has a command timeout of {timeout_ms} ms, so a fenced host's write may land "
            f"after device_timeout_ms ({settings.timing.device_timeout_ms}): set [timing] "
            f"device_timeout_ms = {timeout_ms} or more"
        )


def reservation_warnings(patterns: Collection[str], members: Collection[str]) -> Iterator[str]:
    for pattern in patterns:
        if not devices_matching([pattern]):
            yield f"[fence] reservations: no device matches {pattern}"
    listed = devices_matching(patterns)
    for path in listed.values():
        try:
            Lun(path).check_support()
        except ReservationError as error:
            yield f"[fence] reservations: {error}"
    for path in members:
        if patterns and realpath(path) not in listed:
            yield f"[fence] reservations does not list the member {path}, so it cannot fence"
