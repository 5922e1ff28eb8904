"""Sending changes to the local daemon, and reporting their results.

The messages follow mdadm 4.2 (Create.c, Assemble.c, Manage.c). Imports dominate the run time
of `--fail`, so modules that `--fail` does not need are imported inside functions.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from mdcluster.control.client import Client, RefusedError
from mdcluster.control.credentials import own_credentials, safe_name, user_name
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import ARGS, Args, Verb
from mdcluster.formatting import plural
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.actions import ACTIONS, CallStyle
from mdcluster.tools.cli.command import Command, Step
from mdcluster.tools.output import Output, array_path, waiting_text

if TYPE_CHECKING:
    from mdcluster.control.arrays import StartResult

_VERBS_WITH_OWN_WARNING = (
    *(Verb.FAILOVER, Verb.FAILOVER_MOVE, Verb.FAILOVER_SUSPEND, Verb.FAILOVER_RESUME),
    *(Verb.FAILOVER_STOP, Verb.FAILOVER_REMOVE, Verb.DRAIN, Verb.UNDRAIN),
    *(Verb.GUEST_STOP, Verb.GUEST_START),
)


class ChangeRunner:
    """Runs the changes of one command line and collects their results for `--json`."""

    def __init__(self, command: Command, client: Client, output: Output) -> None:
        self.command = command
        self.client = client
        self.output = output
        self.dry_run = command.has("dry-run")
        self.results: list[dict[str, object]] = []
        self.exit_code = 0
        self._last_wait_text = ""

    def run(self) -> int:
        """Run the command and return the exit code. A refusal does not undo earlier changes."""
        self.exit_code = 0
        try:
            with self.reporting_refusals(array=self.command.array):
                self._run_action(self.command.action)
        finally:
            if self.command.has("json"):
                self.output.print_json({"results": self.results})
        return self.exit_code

    def _run_action(self, name: str) -> None:
        if ACTIONS[name].call_style is CallStyle.RUNNER:
            ACTIONS[name].load_function()(self)
            return
        for step in self._steps():
            with self.reporting_refusals(**_operand_fields(step) if step.device else {}):
                ACTIONS[step.action].load_function()(self, step)

    def _steps(self) -> Iterator[Step]:
        """Yield each (action, device) pair, expanding an omitted array to all arrays."""
        for step in self.command.steps:
            if step.device or ACTIONS[step.action].subject != "array":
                yield step
                continue
            for array in queries.arrays(self.client):
                if array.managed and step.action == "stop":
                    self.output.info(f"skipped {array.name}, which needs --failover-stop")
                elif array.active or array.unowned or step.action != "stop":
                    yield step._replace(device=array.name)

    def send_step(self, step: Step, **fields: object) -> Reply:
        """Send the daemon the request for `step.action`, with `fields` as further arguments."""
        action = ACTIONS[step.action]
        fields |= {flag.replace("-", "_"): self.command.has(flag) for flag in action.flags}
        if action.subject:
            fields[action.subject] = step.daemon_path if action.subject == "device" else step.device
        if "accept_risk" in ARGS[Verb(action.verb)]._fields:
            fields["accept_risk"] = self.command.accepted_risks
        make_args: Callable[..., Args] = ARGS[Verb(action.verb)]
        return self.send(Verb(action.verb), make_args(new_proposal_id(), **fields))

    def send(self, verb: Verb, args: Args) -> Reply:
        return self.client.call(verb, args, self.report_waiting, dry_run=self.dry_run)

    def report_step(self, step: Step, reply: Reply, text: str, *actions: str) -> None:
        self.report_done(
            Verb(ACTIONS[step.action].verb), reply, text, *actions, **_operand_fields(step)
        )

    def report_done(
        self, verb: Verb, reply: Reply, text: str, *actions: str, **subject: str
    ) -> None:
        """Print the success message `text`, and record a JSON result with the fields `subject`.
        A dry run prints "Would ..." instead, with the phrases in `actions` if any are given."""
        result: dict[str, object] = {"action": verb, **subject}
        result |= {"state": reply.state, "text": reply.text}
        self.results.append(result)
        if self.dry_run:
            from mdcluster.tools.render import dry_run  # noqa: PLC0415

            result |= {"state": "planned", "plan": reply.data}
            if self.command.has("json"):
                return
            actions = actions or (dry_run.describe_request(verb, **subject),)
            self.output.print(dry_run.summary(reply.data, actions))
            if self.command.verbosity > 0:
                self.output.print(dry_run.verbose_text(reply.data, ", ".join(actions)))
            return
        self.output.info(text)
        if reply.text not in text and verb not in _VERBS_WITH_OWN_WARNING:
            self.output.info(reply.text)
        if verb in (Verb.CREATE, Verb.ASSEMBLE, Verb.ADOPT) and reply.data is not None:
            started = _parse_start_result(reply, verb)
            if started.pending:
                result["pending"], nodes = started.pending, ", ".join(started.pending)
                device = array_path(started.name)
                self.output.info(f"{device} is not running on {nodes} yet; see --why")
            if verb is Verb.CREATE and started.nbd_uri:
                result["nbd_uri"] = started.nbd_uri
                self.output.info(f"NBD address on this node: {started.nbd_uri}")

    @contextmanager
    def reporting_refusals(self, **subject: str) -> Iterator[None]:
        """Catch a RefusedError from the `with` block, print it, and set the exit code."""
        try:
            yield
        except RefusedError as error:
            self.report_refusal(error, **subject)
            self.exit_code |= 1

    def report_refusal(self, error: RefusedError, **subject: str) -> None:
        outcome = {"state": "refused", "text": str(error), "code": error.code}
        self.results.append({"action": error.verb, **subject, **outcome})
        if cures := error.refusal.cures:
            self.results[-1]["cures"] = cures
        self.output.error(error.refusal.text)

    def report_waiting(self, reply: Reply) -> None:
        for warning in reply.data.get("warnings", ()) if isinstance(reply.data, dict) else ():
            self.output.error(f"warning: {warning}")
        if reply.text and reply.text != self._last_wait_text:
            self._last_wait_text = reply.text
            self.output.info(waiting_text(reply.text))

    def check_home_cluster(self) -> None:
        wanted = self.command.options.get("home-cluster")
        if wanted is not None and (name := queries.status(self.client).name) != wanted:
            raise values.UsageError(f"this node belongs to cluster {name}, not {wanted}", 1)


def request(runner: ChangeRunner, step: Step, **fields: object) -> None:
    """Send a simple action's request to the daemon, and print its success message."""
    text = done_text(step)  # Build this first: the request may remove the /dev path in the text.
    runner.report_step(step, runner.send_step(step, **fields), text)


def done_text(step: Step) -> str:
    return ACTIONS[step.action].done_text.format(array=array_path(step.device), name=step.device)


def _operand_fields(step: Step) -> dict[str, str]:
    kind = ACTIONS[step.action].subject
    return {kind: step.device} if kind else {}


def new_proposal_id() -> str:
    """Return a request ID, `user@host/UUID`. The cluster executes each ID only once, and
    `--history` shows the user and host."""
    user = user_name(own_credentials().login_uid)
    return f"{user}@{safe_name(os.uname().nodename)}/{values.uuid(os.urandom(16).hex())}"


def started_text(array: str, reply: Reply) -> str:
    """Format mdadm's message "/dev/md/x has been started with 2 drives." (Assemble.c)."""
    if reply.data is None:
        return f"{array_path(array)} has been started."
    result = _parse_start_result(reply, Verb.ASSEMBLE)
    text = f"{array_path(result.name)} has been started with {plural(result.active_disks, 'drive')}"
    if result.active_disks < result.raid_disks:
        text += f" (out of {result.raid_disks})"
    if result.rebuilding_disks:
        text += f"{',' if result.spare_disks else ' and'} {result.rebuilding_disks} rebuilding"
    if result.spare_disks:
        text += f" and {plural(result.spare_disks, 'spare')}"
    return text + "."


def _parse_start_result(reply: Reply, verb: Verb) -> StartResult:
    from mdcluster.control.arrays import StartResult  # noqa: PLC0415

    return from_json(StartResult, reply.data, f"answer to {verb}", strict=False)
