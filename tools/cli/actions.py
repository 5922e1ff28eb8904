"""A table of how each `mdcadm` action runs. Functions are imported only when they are needed."""

from collections.abc import Callable
from enum import Enum
from importlib import import_module
from typing import Any, Final

from mdcluster.control.named_tuples import NamedTuple


class CallStyle(Enum):
    """The parameters of the function that implements an `mdcadm` action."""

    NOTHING = "command, output"  # The function gets no connection to the daemon.
    SOCKET = "command, path, output"  # The function opens its own connections to the daemon.
    CLIENT = "command, client, output"
    RUNNER = "runner"  # The function gets a `ChangeRunner`, once for the whole command.
    STEP = "runner, step"  # The function is called for each array, node or device.


class CliAction(NamedTuple):
    function: str  # "module:function", relative to `mdcluster.tools`
    call_style: CallStyle
    verb: str = ""  # the type of request that is sent to the daemon, a value of `Verb`
    subject: str = ""  # the kind of operand: "array", "node", "device", or "" for none
    flags: tuple[str, ...] = ()  # options that become boolean arguments of the request
    done_text: str = ""  # success message; `{array}` becomes a /dev path, `{name}` the operand
    plan_text: str = ""  # what `--dry-run` prints after "Would"; by default, verb and operand

    def load_function(self) -> Callable[..., Any]:
        module, _, name = self.function.partition(":")
        function: Callable[..., Any] = getattr(import_module(f"mdcluster.tools.{module}"), name)
        return function


def _step_action(
    verb: str,
    subject: str,
    done: str = "",
    plan: str = "",
    *flags: str,
    by: str = "changes:request",
) -> CliAction:
    return CliAction(f"commands.{by}", CallStyle.STEP, verb, subject, flags, done, plan)


def _runner_action(function: str, verb: str = "", done: str = "", plan: str = "") -> CliAction:
    return CliAction(f"commands.{function}", CallStyle.RUNNER, verb, done_text=done, plan_text=plan)


# fmt: off
ACTIONS: Final = {
    "examine": CliAction("mdadm.examine:run", CallStyle.NOTHING),
    "examine-bitmap": CliAction("mdadm.examine_bitmap:run", CallStyle.NOTHING),
    "examine-badblocks": CliAction("mdadm.query:badblocks", CallStyle.NOTHING),
    "query": CliAction("mdadm.query:query", CallStyle.NOTHING),
    "check-timing": CliAction("commands.reports:check_timing", CallStyle.NOTHING),
    "init-quorum-disk": CliAction("commands.quorum_disk:run", CallStyle.NOTHING),
    "setup": CliAction("setup.command:run", CallStyle.NOTHING),
    "add-node": CliAction("setup.command:run", CallStyle.NOTHING),
    "remove-node": CliAction("setup.command:run", CallStyle.NOTHING),

    "events": CliAction("live.events:run", CallStyle.SOCKET),
    "monitor": CliAction("monitor.command:run", CallStyle.SOCKET),
    "watch": CliAction("live.watch:run", CallStyle.SOCKET),
    "wait-ready": CliAction("commands.readiness:run", CallStyle.SOCKET),
    "serve": CliAction("serve.command:run", CallStyle.SOCKET),

    "detail": CliAction("commands.reports:detail", CallStyle.CLIENT),
    "mdstat": CliAction("commands.reports:mdstat", CallStyle.CLIENT),
    "cluster": CliAction("commands.reports:cluster", CallStyle.CLIENT),
    "why": CliAction("commands.reports:why", CallStyle.CLIENT),
    "what-if": CliAction("commands.what_if:run", CallStyle.CLIENT),
    "history": CliAction("commands.reports:history", CallStyle.CLIENT),
    "wait": CliAction("commands.reports:wait", CallStyle.CLIENT),
    "wait-clean": CliAction("commands.reports:wait_clean", CallStyle.CLIENT),
    "doctor": CliAction("commands.doctor:run", CallStyle.CLIENT),
    "report": CliAction("commands.support_bundle:run", CallStyle.CLIENT),
    "test-fencing": CliAction("commands.fence_test:run", CallStyle.CLIENT),
    "migrate-guest": CliAction("commands.migrate_guest:run", CallStyle.CLIENT),
    "test-storage": CliAction("storage_test.command:run", CallStyle.CLIENT),
    "scheduled-check": CliAction("commands.scheduled_check:run", CallStyle.CLIENT),

    "create": _runner_action("create:create", "create", plan="create {array}"),
    "adopt": _runner_action("create:adopt", "adopt", plan="adopt {devices}"),
    "import-clone": _runner_action("create:import_clone"),
    "assemble": _runner_action("assembly:assemble", "assemble", plan="start {array}"),
    "grow": _runner_action("grow:grow", "grow"),
    "split": _runner_action("array_changes:split", "split"),

    "manage": _runner_action("manage:manage", "manage"),
    "fail": _runner_action("manage:manage", "fail", "set {device} faulty in {array}"),
    "remove": _runner_action("manage:manage", "remove", "hot removed {device} from {array}"),
    "add": _runner_action("manage:manage", "attach", "added {device}"),
    "add-spare": _runner_action("manage:manage", "add", "added {device}"),
    "re-add": _runner_action("manage:manage", "readd", "re-added {device}"),
    "replace": _runner_action("manage:manage", "replace",
        "marked {device} in {array} for replacement"),
    "with": _runner_action("manage:manage"),

    "run": _step_action("assemble", "array", plan="start {array}", by="assembly:start_degraded"),
    "stop": _step_action("stop", "array", by="assembly:stop"),
    "readonly": _step_action("readonly", "array", "{array} is read-only on all nodes.",
        "make {array} read-only"),
    "readwrite": _step_action("readwrite", "array", "{array} is writable.",
        "make {array} writable"),
    "pause": _step_action("pause", "array",
        "{array} is paused: no resync, recovery or spare activation."),
    "resume": _step_action("resume", "array", "{array} is resumed."),
    "action": _step_action("action", "array", by="array_changes:sync_action"),
    "exclusive": _step_action("exclusive", "array", "{array} is exclusive.",
        "make {array} exclusive", by="array_changes:change_activation"),
    "shared": _step_action("shared", "array",
        "{array} is shared; --assemble starts it on the other nodes.", "make {array} shared",
        by="array_changes:change_activation"),
    "activate": _step_action("activate", "array", "activated {array} on this node",
        "activate {array} on this node", "migrate", "run-after-wait",
        by="array_changes:change_activation"),
    "deactivate": _step_action("deactivate", "array", "deactivated {array} on this node",
        "deactivate {array} on this node", by="array_changes:change_activation"),
    "rejoin": _step_action("rejoin", "array",
        "snapshot {name} has rejoined its array; its member is recovering.", "", "force"),
    "resolve-fork": _step_action("resolve_fork", "array", by="array_changes:resolve_fork"),
    "release": _step_action("release", "array", "released {array}: it is a plain md array now.",
        "turn {array} into a plain md array", "force"),
    "forget": _step_action("forget", "array", "{array} was removed from the cluster.",
        by="array_changes:forget"),
    "zero-superblock": _step_action("erase", "device", "erased the superblock on {name}",
        "erase the superblock on {device}", "force", by="array_changes:erase"),

    "failover": _step_action("failover", "array", "", "configure the failover of {array}", "force",
        by="failover:configure"),
    "failover-move": _runner_action("failover:move", "failover_move",
        plan="move {array} to {node}"),
    "failover-suspend": _step_action("failover_suspend", "array", "",
        "suspend the failover of {array}", by="failover:control"),
    "failover-resume": _step_action("failover_resume", "array", "",
        "resume the failover of {array}", by="failover:stop_or_resume"),
    "failover-stop": _step_action("failover_stop", "array", "",
        "stop the failover of {array}", by="failover:stop_or_resume"),
    "failover-remove": _step_action("failover_remove", "array",
        "{array} has no failover now; --activate starts it.", "remove the failover of {array}",
        by="failover:control"),
    "drain": _step_action("drain", "node", "{name} is drained.", "", "force", "cold",
        by="failover:control"),
    "undrain": _step_action("undrain", "node", "{name} is no longer drained.",
        by="failover:control"),
    "clear-failures": _step_action("clear_failures", "node",
        "no failed start or fence is remembered for {name}.",
        "forget the failed starts and fences of {node}"),

    "transfer": _step_action("transfer", "node", "{name} is the writer now.",
        "make {node} the writer"),
    "admit": _step_action("admit", "node", "{name} is admitted."),
    "continue-without": _step_action("continue_without", "node",
        "continuing without {name} until it rejoins or this daemon restarts.",
        "continue without {node}", "force"),
    "fence-ack": _step_action("fence_ack", "node", "{name} is declared fenced.",
        "declare {node} fenced", by="cluster_changes:fence_ack"),
    "fence-drill": _step_action("fence_drill", "node", "", "fence {node}",
        by="cluster_changes:fence_drill"),
    "reload": _step_action("reload", "", "", "reload the configuration", "force",
        by="cluster_changes:reload"),
    "shutdown": _step_action("shutdown", "", "", "stop the daemons of all nodes",
        by="cluster_changes:shut_down"),
    "sync-speed": _step_action("sync_speed", "", by="cluster_changes:sync_speed"),
    "sync-budget": _step_action("sync_budget", "", by="cluster_changes:sync_budget"),
}
# fmt: on
"""How to run each mode and action option (see `table.py`) that works on cluster arrays."""
ACTIVATE_WITH_TIMEOUT: Final = CliAction("commands.readiness:activate", CallStyle.SOCKET)
ACTIONS_BY_VERB: Final = {action.verb: action for action in ACTIONS.values() if action.verb}
