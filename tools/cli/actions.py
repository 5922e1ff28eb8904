"""The function and request of each `mdcadm` action, given by name to avoid needless imports."""

from collections.abc import Callable
from enum import Enum
from importlib import import_module
from typing import Any, Final, NamedTuple


class Needs(Enum):
    """The parameters of the function that implements an `mdcadm` action."""

    NOTHING = "command, output"
    SOCKET = "command, path, output"  # The function opens its own connections to the daemon.
    CLIENT = "command, client, output"
    RUNNER = "runner"  # The function gets a `ChangeRunner`, once for the whole command.
    STEP = "runner, step"  # The function is called for each array, node or device.


class Action(NamedTuple):
    """How an `mdcadm` action runs: its function and, for a change, its request and messages."""

    function: str  # "module:function", relative to `mdcluster.tools`
    needs: Needs
    verb: str = ""  # the type of request that is sent to the daemon, a value of `Verb`
    subject: str = ""  # the kind of operand: "array", "node", "device", or "" for none
    flags: tuple[str, ...] = ()  # options that become boolean arguments of the request
    done_text: str = ""  # success message; `{array}` is a /dev path, `{name}` the plain argument
    plan_text: str = ""  # `--dry-run` prints "Would <plan_text>"; "" means verb and argument

    def load(self) -> Callable[..., Any]:
        module, _, name = self.function.partition(":")
        function: Callable[..., Any] = getattr(import_module(f"mdcluster.tools.{module}"), name)
        return function


def _change(
    verb: str,
    subject: str,
    done: str = "",
    plan: str = "",
    *flags: str,
    by: str = "changes:request",
) -> Action:
    return Action(f"commands.{by}", Needs.STEP, verb, subject, flags, done, plan)


def _whole(function: str, verb: str = "", done: str = "", plan: str = "") -> Action:
    return Action(f"commands.{function}", Needs.RUNNER, verb, done_text=done, plan_text=plan)


# fmt: off
ACTIONS: Final = {
    "examine": Action("mdadm.examine:run", Needs.NOTHING),
    "examine-bitmap": Action("mdadm.examine_bitmap:run", Needs.NOTHING),
    "examine-badblocks": Action("mdadm.query:badblocks", Needs.NOTHING),
    "query": Action("mdadm.query:query", Needs.NOTHING),
    "check-timing": Action("commands.reports:check_timing", Needs.NOTHING),
    "init-quorum-disk": Action("commands.quorum_disk:run", Needs.NOTHING),
    "setup": Action("setup.command:run", Needs.NOTHING),
    "add-node": Action("setup.command:run", Needs.NOTHING),
    "remove-node": Action("setup.command:run", Needs.NOTHING),

    "events": Action("live.events:run", Needs.SOCKET),
    "monitor": Action("live.monitor:run", Needs.SOCKET),
    "watch": Action("live.watch:run", Needs.SOCKET),
    "wait-ready": Action("commands.readiness:run", Needs.SOCKET),
    "serve": Action("serve.command:run", Needs.SOCKET),

    "detail": Action("commands.reports:detail", Needs.CLIENT),
    "mdstat": Action("commands.reports:mdstat", Needs.CLIENT),
    "cluster": Action("commands.reports:cluster", Needs.CLIENT),
    "why": Action("commands.reports:why", Needs.CLIENT),
    "history": Action("commands.reports:history", Needs.CLIENT),
    "wait": Action("commands.reports:wait", Needs.CLIENT),
    "wait-clean": Action("commands.reports:wait_clean", Needs.CLIENT),
    "doctor": Action("commands.doctor:run", Needs.CLIENT),
    "report": Action("commands.support_bundle:run", Needs.CLIENT),
    "test-fencing": Action("commands.fence_test:run", Needs.CLIENT),
    "scheduled-check": Action("commands.scheduled_check:run", Needs.CLIENT),

    "create": _whole("create:create", "create", plan="create {array}"),
    "adopt": _whole("create:adopt", "adopt", plan="adopt {devices}"),
    "assemble": _whole("assembly:assemble", "assemble", plan="start {array}"),
    "grow": _whole("grow:grow", "grow"),
    "split": _whole("array_changes:split", "split"),

    "manage": _whole("manage:manage", "manage"),
    "fail": _whole("manage:manage", "fail", "set {device} faulty in {array}"),
    "remove": _whole("manage:manage", "remove", "hot removed {device} from {array}"),
    "add": _whole("manage:manage", "attach", "added {device}"),
    "add-spare": _whole("manage:manage", "add", "added {device}"),
    "re-add": _whole("manage:manage", "readd", "re-added {device}"),
    "replace": _whole("manage:manage", "replace", "marked {device} in {array} for replacement"),
    "with": _whole("manage:manage"),

    "run": _change("assemble", "array", plan="start {array}", by="assembly:start_degraded"),
    "stop": _change("stop", "array", by="assembly:stop"),
    "readonly": _change("readonly", "array", "{array} is read-only on all nodes.",
        "make {array} read-only"),
    "readwrite": _change("readwrite", "array", "{array} is writable.", "make {array} writable"),
    "pause": _change("pause", "array",
        "{array} is paused: no resync, recovery or spare activation."),
    "resume": _change("resume", "array", "{array} is resumed."),
    "action": _change("action", "array", by="array_changes:sync_action"),
    "exclusive": _change("exclusive", "array", "{array} is exclusive.", "make {array} exclusive",
        by="array_changes:change_activation"),
    "shared": _change("shared", "array",
        "{array} is shared; --assemble starts it on the other nodes.", "make {array} shared",
        by="array_changes:change_activation"),
    "activate": _change("activate", "array", "activated {array} on this node",
        "activate {array} on this node", "migrate", "run-after-wait",
        by="array_changes:change_activation"),
    "deactivate": _change("deactivate", "array", "deactivated {array} on this node",
        "deactivate {array} on this node", by="array_changes:change_activation"),
    "rejoin": _change("rejoin", "array",
        "snapshot {name} has rejoined its array; its member is recovering.", "", "force"),
    "resolve-fork": _change("resolve_fork", "array", by="array_changes:resolve_fork"),
    "release": _change("release", "array", "released {array}: it is a plain md array now.",
        "turn {array} into a plain md array", "force"),
    "forget": _change("forget", "array", "{array} was removed from the cluster.",
        by="array_changes:forget"),
    "zero-superblock": _change("erase", "device", "erased the superblock on {name}",
        "erase the superblock on {device}", "force", by="array_changes:erase"),

    "transfer": _change("transfer", "node", "{name} is the writer now.", "make {node} the writer"),
    "admit": _change("admit", "node", "{name} is admitted."),
    "continue-without": _change("continue_without", "node",
        "continuing without {name} until it rejoins or this daemon restarts.",
        "continue without {node}", "force"),
    "fence-ack": _change("fence_ack", "node", "{name} is declared fenced.",
        "declare {node} fenced", by="cluster_changes:fence_ack"),
    "fence-drill": _change("fence_drill", "node", "", "fence {node}",
        by="cluster_changes:fence_drill"),
    "reload": _change("reload", "", "", "reload the configuration", "force",
        by="cluster_changes:reload"),
    "shutdown": _change("shutdown", "", "", "stop the daemons of all nodes",
        by="cluster_changes:shut_down"),
    "sync-speed": _change("sync_speed", "", by="cluster_changes:sync_speed"),
}
# fmt: on
"""How to run each mode and action option (see `table.py`) that works on cluster arrays."""
ACTIVATE_WITH_TIMEOUT: Final = Action("commands.readiness:activate", Needs.SOCKET)
BY_VERB: Final = {action.verb: action for action in ACTIONS.values() if action.verb}
