"""This node's fencing methods and their times, as a forecast needs them."""

from collections.abc import Iterable

from mdcluster.config.fencing import uses_abort
from mdcluster.config.settings import Settings
from mdcluster.core.model.hazards import Hazards
from mdcluster.core.rules.forecast.facts import FenceMethod, Provider
from mdcluster.fence.agent.metadata import AgentMetadata
from mdcluster.fence.agent.suspended_guests import powers_on_first
from mdcluster.fence.build import settle_ms
from mdcluster.fence.reservations.commands import Lun
from mdcluster.fence.stall import POWER_OFF_MS


def fence_methods(
    settings: Settings, members: Iterable[str], hazards: Hazards = ()
) -> tuple[FenceMethod, ...]:
    """Return the configured methods, without defects. `members` are paths, and `hazards` are those
    of the hosts to be fenced. The call blocks."""
    names = settings.fence.providers(settings.driver.kind)
    providers = (provider for provider in Provider if provider in names)
    return tuple(FenceMethod(one, _action_ms(settings, one, members, hazards)) for one in providers)


def _action_ms(
    settings: Settings, provider: Provider, members: Iterable[str], hazards: Hazards
) -> int:
    if provider is Provider.AGENT:
        agent = settings.fence.agent
        runs = 2 if agent and powers_on_first(agent, AgentMetadata(), hazards) else 1
        return runs * POWER_OFF_MS + settle_ms(settings)
    if provider is not Provider.RESERVATION:
        return 0
    setting = settings.fence.preempt_abort
    aborts = setting is not False and all(
        uses_abort(setting, path, is_safe=Lun(path).can_abort) for path in members
    )
    return 0 if aborts else settings.timing.write_settle_ms
