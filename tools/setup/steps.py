"""The `SetupPlan` type, and the steps shared by `--setup`, `--add-node` and `--remove-node`."""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from mdcluster.config.clusterips import ClusterFile, NodeLine, parse_cluster_file
from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings
from mdcluster.control.provision import ConfigFile, ProvisionOp, SetupError
from mdcluster.control.status import ClusterStatus, NodeRole
from mdcluster.daemon.checks.sites import site_warnings
from mdcluster.tools.setup import files
from mdcluster.tools.setup.choices import pick_address
from mdcluster.tools.setup.hosts import HostSession, resolve_ssh_target, run_on_all
from mdcluster.tools.setup.request import HostSpec

WAIT_TIMEOUT_S: Final = 180
POLL_S: Final = 0.25


class SetupStep(NamedTuple):
    """One step of `--setup`, `--add-node` or `--remove-node`. It must be safe to repeat."""

    text: str
    run: Callable[[], object]
    checks_hosts: bool = False  # It fails on a danger, so the safety cures must come before it.


@dataclass
class SetupPlan:
    doctor_host: HostSession  # the host that runs `mdcadm --doctor` at the end
    steps: list[SetupStep] = field(default_factory=list)
    sections: dict[str, list[str]] = field(default_factory=dict)  # summary lines, by title
    cures: list[SetupStep] = field(default_factory=list)  # last steps, each only with consent


def step_on_all(
    text: str, hosts: Sequence[HostSession], op: ProvisionOp, **args: object
) -> SetupStep:
    return SetupStep(text, lambda: run_on_all(hosts, lambda host: host.call(op, **args)))


def new_node_lines(
    specs: Sequence[HostSpec], hosts: Sequence[HostSession], others: Sequence[NodeLine] = ()
) -> list[NodeLine]:
    """Return the hosts' /etc/clusterips lines, without public keys, and set each `host.name`."""
    resolved = [[] if spec.addresses else resolve_ssh_target(spec.target) for spec in specs]
    peers = [node.addresses[0].host for node in others]
    peers += [
        a for h, xs in zip(hosts, resolved, strict=True) for a in xs if a in h.survey.addresses
    ]
    rows = []
    for spec, host, found in zip(specs, hosts, resolved, strict=True):
        own = host.survey.addresses
        host.name = spec.name or host.survey.hostname
        far = [peer for peer in peers if peer not in own]
        address = ",".join(spec.addresses) or pick_address(spec.target, own, found, far)
        rows.append(" ".join([address, host.name, *spec.line_options]))
    kept = [files.with_node("", replace(node, keys=(), revoked=False)).strip() for node in others]
    try:
        nodes = parse_cluster_file("\n".join([*rows, *kept]), "the planned clusterips").nodes
    except ConfigError as error:
        raise SetupError(f"{error}\nuse HOST,name=NAME,address=ADDRESS to correct it") from None
    return list(nodes[: len(rows)])


def fence_options(specs: Sequence[HostSpec], hosts: Sequence[HostSession]) -> dict[str, object]:
    nodes = {host.name: spec.fence for spec, host in zip(specs, hosts, strict=True) if spec.fence}
    return {"fence": {"agent": {"nodes": nodes}}} if nodes else {}


def host_test_steps(
    settings: Settings, new: Sequence[tuple[HostSession, NodeLine]], everyone: Sequence[HostSession]
) -> Iterator[SetupStep]:
    idle = [(host, line) for host, line in new if not host.survey.running]

    def try_network() -> None:
        for host, line in idle:
            address = {"host": line.addresses[0].host, "port": line.addresses[0].port}
            host.call(ProvisionOp.LISTEN, **address)
            peers = [one for one in everyone if one is not host]
            step_on_all("", peers, ProvisionOp.CONNECT, **address).run()

    if idle:
        yield SetupStep("test the network", try_network)
    if idle and settings.driver.kind == "kernel":
        yield step_on_all(
            "run the kernel self-test", [host for host, _ in idle], ProvisionOp.SELF_TEST
        )


def prepare_watchdog(settings: Settings, hosts: Sequence[HostSession]) -> Iterator[SetupStep]:
    if device := settings.fence.watchdog:
        for host in (one for one in hosts if not one.survey.running):
            for taken, program in host.survey.watchdog_users:
                # /dev/watchdog and /dev/watchdog0 are the same device.
                if taken.removesuffix("0") == str(device).removesuffix("0"):
                    raise SetupError(
                        f"{program} on {host.name} uses {taken}, which only one program can; "
                        "give mdcluster a fence agent or another watchdog"
                    )
        text = (
            f"prepare {device}: load softdog if needed, turn off RebootWatchdogSec, and mask "
            "sleep.target"
        )
        yield step_on_all(text, hosts, ProvisionOp.PREPARE_WATCHDOG, device=str(device))


def configuration_warnings(
    settings: Settings, nodes: Sequence[NodeLine], new_hosts: Sequence[HostSession]
) -> Iterator[str]:
    """Yield mistakes that `mdclusterd --check` would find only after the files are written."""
    yield from site_warnings(settings, ClusterFile(tuple(nodes)))
    if (agent := settings.fence.agent) is not None:
        path = str(agent.command)
        if lacking := [
            x.name for x in new_hosts if not x.call(ProvisionOp.IS_EXECUTABLE, path=path)
        ]:
            yield f"{', '.join(lacking)} cannot run the fence agent {path}; install it there"


def write_settings(host: HostSession, text: str) -> None:
    host.write(ConfigFile.SETTINGS, text, private=files.has_secrets(text))


def reload_all(hosts: Sequence[HostSession]) -> None:
    """Reload the daemons. The writer goes last, so that every daemon knows the new nodes before
    the writer changes the set of voters."""
    status = hosts[0].status()
    writer = status.writer if status else ""
    for group in (False, True):
        run_on_all(
            [x for x in hosts if (x.name == writer) == group], lambda x: x.run_mdcadm("--reload")
        )


def wait_until(
    hosts: Sequence[HostSession], reached: Callable[[ClusterStatus], bool], what: str
) -> None:
    end_s = time.monotonic() + WAIT_TIMEOUT_S
    for host in hosts:
        while not ((status := host.status()) and status.writer and reached(status)):
            if time.monotonic() > end_s:
                raise SetupError(
                    f"{host.name} has waited {WAIT_TIMEOUT_S} s {what}; see mdcadm --why and "
                    "journalctl -u mdclusterd there, then run this command again"
                )
            time.sleep(POLL_S)


def wait_for_join_step(hosts: Sequence[HostSession], settings: Settings) -> SetupStep:

    def joined(status: ClusterStatus) -> bool:
        up = {x.name for x in status.nodes if x.alive and x.role is not NodeRole.UNKNOWN}
        witness = status.witness
        has_witness = bool(witness and witness.uuid and (witness.usable or not witness.votes))
        return (
            up >= {host.name for host in hosts}
            and status.quorum.alive == status.quorum.voters
            and (has_witness or not settings.quorum.location)
        )

    return SetupStep(
        "wait for all nodes", lambda: wait_until(hosts, joined, "for all nodes to join")
    )
