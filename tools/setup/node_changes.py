"""The plans for `--add-node`, `--remove-node` and `--doctor --fix`, which run on an existing node.

The edits are ordered so that a running node's settings never name a node that its clusterips lacks.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from mdcluster.config.clusterips import NodeLine, did_you_mean, render_line
from mdcluster.control.provision import ConfigFile, ProvisionOp, SetupError
from mdcluster.control.status import ClusterStatus
from mdcluster.core.model.cures import mdcadm, run_first
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools.setup import choices, files, steps
from mdcluster.tools.setup.cures import add_cures, offers_of
from mdcluster.tools.setup.hosts import (
    HostSession,
    Sessions,
    UnreachableError,
    resolve_ssh_target,
    run_on_all,
)
from mdcluster.tools.setup.request import HostSpec
from mdcluster.tools.setup.steps import SetupPlan, SetupStep

Nodes = dict[str, NodeLine]


def plan_add(sessions: Sessions, spec: HostSpec, *, force: bool) -> SetupPlan:
    local, nodes = _connect_local(sessions)
    new = sessions.open(spec.target)
    others = _without_node(nodes, spec.name or new.survey.hostname)
    (line,) = steps.new_node_lines([spec], [new], list(others.values()))
    keyed = any(node.keys for node in others.values())
    known = replace(line, keys=(new.survey.key,) if keyed else ())
    members = _connect_nodes(sessions, local, others, line.name)
    for host in members:
        if _listed_nodes(host).get(line.name, known) != known:
            raise SetupError(
                f"{host.name} already lists another {line.name} in /etc/clusterips; remove that "
                "node first, or choose another name="
            )
    options = steps.fence_options([spec], [new])
    texts = {x: files.with_settings(x.config_texts[ConfigFile.SETTINGS], options) for x in members}
    text = texts[local]
    settings = files.parse_planned_settings(text)
    voters = [node.name for node in (*others.values(), line) if not node.spectator]
    choices.check_cluster(settings, [*others.values(), line])
    _check_new_host(new, others, text, force=force)
    if new.survey.virtual and settings.fence.watchdog and not line.spectator:
        seen = {host.name: host.disks(*settings.driver.members) for host in (*members, new)}
        if new.name not in choices.hosts_that_only_vote(seen):
            choices.check_virtual_hosts(settings, [new.name])

    def write_new() -> None:
        # Write mdcluster.toml first: it names the state directory, where the new key is stored.
        steps.write_settings(new, text)
        own = replace(line, keys=(new.call(ProvisionOp.KEYGEN),) if keyed else ())
        whole = files.with_node(local.config_texts[ConfigFile.CLUSTERIPS], own)
        if files.nodes_of(whole) is None:
            raise SetupError(f"{new.name} has another node's key; empty its /var/lib/mdcluster")
        new.write(ConfigFile.CLUSTERIPS, whole)

    def write_members(host: HostSession) -> None:
        own = _listed_nodes(new)[line.name]
        host.write(
            ConfigFile.CLUSTERIPS, files.with_node(host.config_texts[ConfigFile.CLUSTERIPS], own)
        )
        cured = host.config_texts[ConfigFile.SETTINGS]  # A cure may have changed the file.
        steps.write_settings(host, files.with_settings(cured, options))

    _check_disks(new, local, [*settings.fence.reservations, settings.quorum.disk or ""])
    made = SetupPlan(local, [*steps.host_test_steps(settings, [(new, line)], members)])
    made.steps += [
        *steps.prepare_watchdog(settings, [new]),
        SetupStep(f"make a key, and write the files on {new.name}", write_new),
        SetupStep(f"check {new.name}", partial(new.call, ProvisionOp.CHECK), checks_hosts=True),
        SetupStep(
            f"add {new.name} to the other nodes' files", lambda: run_on_all(members, write_members)
        ),
        SetupStep("reload the other nodes", lambda: steps.reload_all(members)),
        steps.step_on_all(f"enable and start the services on {new.name}", [new], ProvisionOp.START),
        steps.wait_for_join_step([*members, new], settings),
    ]
    made.sections["New node"] = [render_line(line)]
    made.sections["Its settings"] = files.display_lines(text)
    made.sections["Warnings"] = [
        *steps.configuration_warnings(settings, [*others.values(), line], [new]),
        *choices.fencing_and_quorum_risks(settings, len(voters)),
    ]
    add_cures(made, texts | {new: text}, offers_of(local, text).wwids)
    return made


def _check_new_host(new: HostSession, others: Nodes, text: str, *, force: bool) -> None:
    present = files.nodes_of(new.config_texts[ConfigFile.CLUSTERIPS])
    if _is_in_cluster(new, others):  # Accept a host that was partly added, or removed earlier.
        return
    if new.survey.has_state:
        raise SetupError(
            f"{new.name} has run in another cluster or as another node; stop its daemon and move "
            "its /var/lib/mdcluster away"
        )
    if (
        present != {} or files.changed_keys(new.config_texts[ConfigFile.SETTINGS], text)
    ) and not force:
        raise SetupError(f"{new.name} has another configuration; --force replaces it")


def _check_disks(new: HostSession, local: HostSession, patterns: Sequence[str]) -> None:
    if wanted := [pattern for pattern in patterns if pattern]:
        theirs = {disk.serial for disk in new.disks(*wanted)}
        if missing := [x.path for x in local.disks(*wanted) if x.serial not in theirs]:
            raise SetupError(f"{new.name} does not see {', '.join(missing)}; map the disks to it")


def plan_remove(sessions: Sessions, name: str) -> SetupPlan:
    local, nodes = _connect_local(sessions)
    others = _without_node(nodes, name)
    voters = [node for node in others.values() if not node.spectator]
    if not voters:
        raise SetupError(f"{name} is the last voter; to end the cluster, see mdcadm --release")
    members = _connect_nodes(sessions, local, others, name)
    line = next(
        (_listed_nodes(x)[name] for x in (local, *members) if name in _listed_nodes(x)), None
    )
    status = members[0].status()
    listed = next((node for node in (status.nodes if status else ()) if node.name == name), None)
    leaver = local if local.name == name else _connect_leaving_node(sessions, name, line, others)
    if leaver is None and line is None and listed is None:
        known = ", ".join(others)
        raise SetupError(f"there is no node {name}; there are {known}{did_you_mean(name, others)}")
    if leaver is None and listed is not None and listed.alive:
        raise SetupError(f"{name} is running, but ssh cannot reach it; make 'ssh {name}' work")
    if leaver is None or not leaver.survey.running:
        _refuse_if_running_arrays(members[0], name)
    _refuse_if_failover_needs(status, name)

    spare = status is not None and status.quorum.alive > status.quorum.needed
    made = SetupPlan(members[0], list(_removal_steps(name, members, leaver, has_spare_vote=spare)))
    made.sections["Remaining nodes"] = list(others)
    settings = files.parse_planned_settings(local.config_texts[ConfigFile.SETTINGS])
    warnings = list(choices.fencing_and_quorum_risks(settings, len(voters)))
    if not leaver:
        warnings.append(f"{name} cannot be reached; disable mdclusterd before it returns")
    warnings += _lost_standbys(status, name, [node.name for node in voters])
    made.sections["Warnings"] = warnings
    return made


def _lost_standbys(status: ClusterStatus | None, name: str, voters: list[str]) -> Iterator[str]:
    for info in status.failovers if status else ():
        listed = info.candidates or (name, *voters)
        if name in listed and len(set(listed).intersection(voters)) < 2:
            yield f"afterwards, no other node could take over the failover of {info.name}"


def _refuse_if_failover_needs(status: ClusterStatus | None, name: str) -> None:
    for info in status.failovers if status else ():
        if info.candidates == (name,):
            cause = f"{name} is the only candidate for the failover of {info.name}"
            hint = run_first("--failover", info.name, "--candidates=")
            raise SetupError(Refusal(Code.CONFLICT, cause, hint))
        if name in (info.owner, *info.holders):
            cause = f"{name} runs the failover of {info.name}"
            raise SetupError(Refusal(Code.CONFLICT, cause, run_first("--drain", name)))


def _removal_steps(
    name: str, members: list[HostSession], leaver: HostSession | None, *, has_spare_vote: bool
) -> Iterator[SetupStep]:
    """Yield the steps that remove node `name`. With `has_spare_vote`, the other nodes have a quorum
    on their own, and the node is stopped first so that it cannot become the writer."""

    def stop_arrays(host: HostSession) -> None:
        status = members[0].status()
        if status and status.writer == name:
            successor = next(x for x in members if not _listed_nodes(x)[x.name].spectator)
            successor.run_mdcadm("--transfer", successor.name)
        for array in members[0].call(ProvisionOp.ARRAYS_OF, node=name):
            host.run_mdcadm("--stop", "--local", f"/dev/md/{array}")

    def edit(host: HostSession) -> None:
        settings, clusterips = (
            host.config_texts[ConfigFile.SETTINGS],
            host.config_texts[ConfigFile.CLUSTERIPS],
        )
        steps.write_settings(host, files.without_fence_options(settings, name))
        host.write(ConfigFile.CLUSTERIPS, files.without_node(clusterips, name))

    def edit_all() -> None:
        _refuse_if_running_arrays(members[0], name)
        run_on_all(members, edit)

    def gone(status: ClusterStatus) -> bool:
        return all(node.name != name for node in status.nodes)

    text = f"stop and disable the services on {name}"
    stop = [steps.step_on_all(text, [leaver], ProvisionOp.STOP)] if leaver else []
    if leaver and leaver.survey.running:
        text = f"move the writer role, and stop the arrays on {name}"
        yield SetupStep(text, partial(stop_arrays, leaver))
    if has_spare_vote:
        yield from stop
    yield SetupStep(f"delete {name} from the other nodes' files", edit_all)
    yield SetupStep("reload the other nodes", lambda: steps.reload_all(members))
    yield SetupStep(
        f"wait until {name} has left", lambda: steps.wait_until(members, gone, f"for {name}")
    )
    if not has_spare_vote:
        yield from stop


def _refuse_if_running_arrays(member: HostSession, name: str) -> None:
    """Refuse to remove a node that still runs an array, since it could no longer be fenced."""
    if arrays := member.call(ProvisionOp.ARRAYS_OF, node=name):
        raise SetupError(
            f"{name} may still write to {', '.join(arrays)}; start its daemon, or wait until it is "
            "fenced (see mdcadm --why), then run this command again"
        )


def plan_fix(sessions: Sessions, *, local_only: bool) -> SetupPlan:
    """Plan `--doctor --fix`. It needs ssh, because daemons may not write to /etc."""
    local, nodes = _connect_local(sessions)
    if not local.survey.running:
        raise SetupError(f"mdclusterd is not running on {local.name}; start it first")
    try:
        hosts = [local] if local_only else _connect_nodes(sessions, local, nodes, "")
    except SetupError as error:
        cure = mdcadm("--doctor", "--fix", "--local")
        raise SetupError(f"{error}\nto cure one host at a time, run {cure} on each") from None
    plan = SetupPlan(local)
    add_cures(plan, {host: host.config_texts[ConfigFile.SETTINGS] for host in hosts})
    if not (plan.steps or plan.cures):
        plan.sections["Cures"] = ["none that mdcadm can apply"]
    return plan


def _connect_local(sessions: Sessions) -> tuple[HostSession, Nodes]:
    local = sessions.open("")
    if not local.survey.node or not local.survey.has_state:
        raise SetupError("this host is not in a cluster; run this on a node, or use --setup")
    local.name = local.survey.node
    return local, _listed_nodes(local)


def _connect_nodes(
    sessions: Sessions, local: HostSession, nodes: Nodes, changing: str
) -> list[HostSession]:
    """Open a session with every node. All must be running, because a node that missed the
    edit could not reach or fence `changing`, the node that is being added or removed."""
    hosts = []
    for name, node in nodes.items():
        host = local if name == local.name else sessions.open(_ssh_target(name, node))
        host.name = name
        if host.survey.node != name:
            raise SetupError(f"'ssh {host.target}' does not lead to the node {name}; correct that")
        if not host.survey.running:
            raise SetupError(f"mdclusterd is not running on {name}; start it first")
        if _without_node(_listed_nodes(host), changing) != nodes:
            raise SetupError(f"/etc/clusterips differs on {name} and {local.name}; make it equal")
        hosts.append(host)
    if local.name not in nodes and local.name != changing:
        raise SetupError("this host is not in the cluster; run this on a node")
    return hosts


def _connect_leaving_node(
    sessions: Sessions, name: str, node: NodeLine | None, others: Nodes
) -> HostSession | None:
    """Open a session with the node to remove. Return None if it is down or was reconfigured."""
    if node is None and not resolve_ssh_target(name):
        return None
    try:
        host = sessions.open(_ssh_target(name, node) if node else name)
    except UnreachableError:
        return None
    host.name = name
    return host if _is_in_cluster(host, others) else None


def _is_in_cluster(host: HostSession, others: Nodes) -> bool:
    lists_a_peer = any(others.get(name) == node for name, node in _listed_nodes(host).items())
    return lists_a_peer and host.survey.node == host.name


def _ssh_target(name: str, node: NodeLine) -> str:
    return name if resolve_ssh_target(name) else node.addresses[0].host


def _listed_nodes(host: HostSession) -> Nodes:
    return files.nodes_of(host.config_texts[ConfigFile.CLUSTERIPS]) or {}


def _without_node(nodes: Nodes, name: str) -> Nodes:
    return {other: node for other, node in nodes.items() if other != name}
