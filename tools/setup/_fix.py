"""The plan for `mdcadm --doctor --fix`. It needs ssh, because daemons may not write to /etc."""

from mdcluster.control.provision import ConfigFile, SetupError
from mdcluster.core.model.cures import mdcadm
from mdcluster.tools.setup._cures import add_cures
from mdcluster.tools.setup.hosts import Sessions
from mdcluster.tools.setup.node_changes import _connect_local, _connect_nodes
from mdcluster.tools.setup.steps import SetupPlan


def plan_fix(sessions: Sessions, *, local_only: bool) -> SetupPlan:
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
    if not plan.cures:
        plan.sections["Cures"] = ["none that mdcadm can apply"]
    return plan
