"""Text output of `--dry-run`: a summary sentence, and each node's steps with `--verbose`."""

from collections.abc import Sequence
from typing import Final

from mdcluster.control.dry_run import ChangePlan, DryRunData, NodePlan
from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import Verb
from mdcluster.core.model.labels import change_label
from mdcluster.formatting import printable
from mdcluster.tools.cli.actions import ACTIONS_BY_VERB
from mdcluster.tools.output import array_path

_LABEL_WIDTH: Final = 10
_MEMBER_ACTION_WORDS: Final = {Verb.ATTACH: "add", Verb.READD: "re-add"}


def describe_request(verb: Verb, **what: str) -> str:
    """Describe a request as a verb phrase, such as "stop /dev/md/data"."""
    if "array" in what:
        what["array"] = array_path(what["array"])
    text = ACTIONS_BY_VERB[verb].plan_text if verb in ACTIONS_BY_VERB else ""
    return text.format(**what) if text else " ".join([verb, *what.values()])


def describe_member_action(verb: Verb, device: str, by: str = "") -> str:
    action = f"{_MEMBER_ACTION_WORDS.get(verb, verb)} {device}"
    return f"{action} with {by}" if by else action


def summary(data: object, actions: Sequence[str]) -> str:
    """Summarise a dry run, as in "Would add /dev/sdd and recover 251 MiB", and list its risks."""
    plan = from_json(DryRunData, data, "answer to a dry run", strict=False)
    if _does_nothing(plan):
        return "Would change nothing.\n"
    *first, last = filter(None, (*actions, *plan.moves, plan.sync))
    lines = [f"Would {', '.join(first)} and {last}." if first else f"Would {last}."]
    lines += [f"Warning: {risk}." for risk in plan.risks]
    lines += [f"Pending now: {why}." for why in plan.waits]
    return "".join(f"{printable(line)}\n" for line in lines)


def _does_nothing(plan: DryRunData) -> bool:
    return not any(c.first or c.entry or c.nodes or c.afterwards for c in plan.changes)


def verbose_text(data: object, request: str) -> str:
    """Format the plan of `--dry-run --verbose`. `request` is a phrase such as "fail /dev/sdb"."""
    plan = from_json(DryRunData, data, "answer to a dry run", strict=False)
    if _does_nothing(plan):
        return ""
    lines = [f"Steps to {request}:"]
    for number, change in enumerate(plan.changes, start=1):
        if len(plan.changes) > 1:
            lines.append(f"  {number}. {change_label(change.change)}")
        lines += _change_lines(change)
    return "".join(f"{printable(line)}\n" for line in lines)


def _change_lines(change: ChangePlan) -> list[str]:
    lines = _node_lines("prepare", change.first)
    lines += [_labelled_line("change", what) for what in change.entry]
    lines += [_labelled_line("commit", f"when {change.commit}")] if change.commit else []
    lines += _node_lines("apply", change.nodes)
    lines += [_labelled_line("done", change.release)] if change.release else []
    return [*lines, *(_labelled_line("afterwards", what) for what in change.afterwards)]


def _node_lines(word: str, plans: tuple[NodePlan, ...]) -> list[str]:
    return [_labelled_line(word, f"{plan.node}: {step}") for plan in plans for step in plan.steps]


def _labelled_line(word: str, what: str) -> str:
    return f"  {word:>{_LABEL_WIDTH}} : {what}"
