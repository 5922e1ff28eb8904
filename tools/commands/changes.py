"""The `mdcadm` commands that change the cluster, sent as requests to the local daemon.

Every request carries a proposal ID, so the cluster executes a repeated request only once.
The messages follow mdadm 4.2 (Create.c, Assemble.c, Manage.c). Imports dominate the run time
of `--fail`, so modules that `--fail` does not need are imported inside functions.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from mdcluster.control.client import Client, RefusedError
from mdcluster.control.credentials import own_credentials, safe_name, user_name
from mdcluster.control.json_records import from_json
from mdcluster.control.protocol import Reply, ReplyState
from mdcluster.control.verbs import (
    ActionArgs,
    ActivateArgs,
    AdoptArgs,
    Args,
    ArrayArgs,
    ArrayModeArgs,
    AssembleArgs,
    ContinueWithoutArgs,
    CreateArgs,
    EraseArgs,
    ExclusiveArgs,
    GrowArgs,
    ManageArgs,
    ManageResult,
    MemberStep,
    NoArgs,
    NodeArgs,
    RejoinArgs,
    ReleaseArgs,
    ReloadArgs,
    ResolveForkArgs,
    ShutdownArgs,
    SplitArgs,
    StopArgs,
    SyncActionName,
    SyncSpeedArgs,
    Verb,
)
from mdcluster.core.model.reasons import Code, Reason, prefixed
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import NODE_ACTIONS, Command, Step
from mdcluster.tools.cli.options import Mode
from mdcluster.tools.output import Output, device_of

if TYPE_CHECKING:
    from mdcluster.control.arrays import ArrayDetail, ArraySummary, StartResult
    from mdcluster.control.status import ClusterStatus

_WITNESS_WAIT_S: Final = 10
_MEMBER_VERBS: Final = {
    "fail": Verb.FAIL,
    "remove": Verb.REMOVE,
    "add": Verb.ATTACH,
    "add-spare": Verb.ADD,
    "re-add": Verb.READD,
    "replace": Verb.REPLACE,
}
_MEMBER_TEXTS: Final = {
    Verb.FAIL: "set {device} faulty in {array}",
    Verb.REMOVE: "hot removed {device} from {array}",
    Verb.ADD: "added {device}",
    Verb.ATTACH: "added {device}",
    Verb.READD: "re-added {device}",
    Verb.REPLACE: "marked {device} in {array} for replacement",
}
_STATE_CHANGE_TEXTS: Final = {
    "readonly": "{array} is read-only on all nodes.",
    "readwrite": "{array} is writable.",
    "pause": "{array} is paused: no resync, recovery or spare activation.",
    "resume": "{array} is resumed.",
}
_EXCLUSIVE_TEXTS: Final = {
    "exclusive": "{array} is exclusive.",
    "shared": "{array} is shared; --assemble starts it on the other nodes.",
    "activate": "activated {array} on this node",
    "deactivate": "deactivated {array} on this node",
}
_NODE_VERBS: Final = {
    "transfer": (Verb.TRANSFER, "{node} is the writer now."),
    "admit": (Verb.ADMIT, "{node} is admitted."),
}


class ChangeRunner:
    """Executes the changes of one command line and collects their results for `--json`."""

    def __init__(self, command: Command, client: Client, output: Output) -> None:
        self._command = command
        self._client = client
        self._output = output
        self._last_wait_text = ""
        self._dry_run = command.has("dry-run")
        self.results: list[dict[str, object]] = []

    def run(self) -> int:
        """Run the command and return the exit code. A refusal does not undo earlier changes."""
        try:
            return _MODES[self._command.mode](self)
        except RefusedError as error:
            self._report_refusal(error, array=self._command.array)
            return 1
        finally:
            if self._command.has("json"):
                self._output.print_json({"results": self.results})

    def create(self) -> int:
        self._check_home_cluster()
        args = create_args(self._command)
        text = f"array {device_of(args.name)} started."
        try:
            self._change(Verb.CREATE, args, text, array=args.name)
        except RefusedError as error:
            unasked = args.force or args.run or self._dry_run or self._command.has("json")
            if unasked or not self._confirm_create(error.refusal):
                raise
            again = args._replace(proposal=new_proposal_id(), run=True)
            self._change(Verb.CREATE, again, text, array=args.name)
        return 0

    def _confirm_create(self, refusal: Reason) -> bool:
        """Ask the user to confirm a refused `--create`, as mdadm does. Raise if they decline."""
        if refusal.code != Code.NEEDS_CONFIRMATION:
            return False
        answer = self._output.ask(refusal.cause, "Continue creating array? ")
        if not answer:
            text = f"no answer; {refusal.hint}" if answer is None else "create aborted."
            raise RefusedError(Verb.CREATE, Reason(refusal.code, text))
        return True

    def assemble(self) -> int:
        from mdcluster.tools.commands.assembly import AssemblySelector  # noqa: PLC0415

        self._check_home_cluster()
        command = self._command
        if not command.has("scan"):
            self._check_name_matches_device()
        assembly = AssemblySelector(command, self._client, self._output)
        code = 0
        for name in assembly.names():
            try:
                self._start(*assembly.resolve(name))
            except RefusedError as error:
                self._report_refusal(error, array=name)
                code = 1
        return code

    def manage(self) -> int:
        array = self._command.array
        if self._command.steps:
            self._change_members(array)
            if self._command.has("test") and not self.results:
                return 2
        if self._command.has("run"):
            self._start(array, (), run=True)
        for word in ("readonly", "readwrite"):
            if self._command.has(word):
                self._set_array_state(word, array)
        if self._command.has("stop"):
            self._stop(array)
        return 0

    def grow(self) -> int:
        """Run `--grow` and report the resulting size or device count in mdadm's words (Grow.c)."""
        self._check_level()
        if self._command.has("bitmap") or self._command.has("bitmap-chunk"):
            self._set_bitmap(self._command.options)
            return 0
        args = grow_args(self._command)
        before = self._component_sectors(args) if args.size_max else None
        reply = self._send(Verb.GROW, args)
        device = device_of(args.array)
        text = f"raid_disks for {device} set to {args.raid_disks}"
        action = f"give {device} {args.raid_disks} raid devices"
        if args.raid_disks is None:
            size = self._component_sectors(args)
            shown = "the largest possible" if size is None else f"{size // 2}K"
            text = f"component size of {device} has been set to {shown}"
            action = f"set the component size of {device} to {shown}"
            if before is not None and size == before:
                text = (
                    f"component size of {device} unchanged at {shown}: this host sees no more "
                    "room; if the disks were enlarged, rescan them on every host"
                )
        self._report_done(Verb.GROW, reply, text, action, array=args.array)
        return 0

    def _component_sectors(self, args: GrowArgs) -> int | None:
        if self._dry_run:
            return args.size_sectors
        return self._detail(args.array).size_sectors

    def misc(self) -> int:
        if self._command.steps[0].action == "adopt":
            return self._adopt()
        if self._command.action == "split":
            return self._split()
        if self._command.action == "resolve-fork":
            return self._resolve_fork(self._command.devices[0])
        code = 0
        for step in self._misc_steps():
            try:
                self._misc_step(step)
            except RefusedError as error:
                code |= self._report_failed_step(step, error)
        return code

    def _misc_steps(self) -> Iterator[Step]:
        """Yield the command's steps, expanding a `--scan` step into one step per array."""
        for step in self._command.steps:
            if step.device or step.action not in ("stop", *_STATE_CHANGE_TEXTS):
                yield step
                continue
            for array in self._arrays():
                if array.active or array.unowned or step.action != "stop":
                    yield step._replace(device=array.name)

    def _report_failed_step(self, step: Step, error: RefusedError) -> int:
        """Report a refused step and return the exit code that mdadm would use (Kill.c)."""
        if step.action == "zero-superblock":
            text = prefixed(f"Couldn't open {step.device} for write - not zeroing", error.refusal)
            self._report_refusal(RefusedError(error.verb, text), device=step.device)
            return 2
        what = "node" if step.action in NODE_ACTIONS else "array"
        self._report_refusal(error, **({what: step.device} if step.device else {}))
        return 1

    def _misc_step(self, step: Step) -> None:
        if step.action == "stop":
            self._stop(step.device)
        elif step.action in ("forget", "rejoin"):
            (self._forget if step.action == "forget" else self._rejoin)(step.device)
        elif step.action in _EXCLUSIVE_TEXTS:
            self._change_exclusive(Verb(step.action), step.device)
        elif step.action in _STATE_CHANGE_TEXTS:
            self._set_array_state(step.action, step.device)
        elif step.action == "zero-superblock":
            self._erase(step)
        elif step.action == "release":
            self._release(step.device)
        elif step.action == "run":
            self._start(step.device, (), run=True)
        elif step.action == "action":
            self._sync_action(step.device)
        elif step.action in _NO_ARGUMENT_CHANGES:
            _NO_ARGUMENT_CHANGES[step.action](self)
        elif step.action in _NODE_CHANGES:
            _NODE_CHANGES[step.action](self, step.device)
        else:
            verb, text = _NODE_VERBS[step.action]
            args = NodeArgs(new_proposal_id(), step.device)
            self._change(verb, args, text.format(node=step.device), node=step.device)

    # --- individual changes ----------------------------------------------------------

    def _start(self, array: str, devices: tuple[str, ...], run: bool = False) -> None:
        from mdcluster.tools.commands.assembly import scope_of  # noqa: PLC0415

        given = self._command.options
        args = AssembleArgs(
            new_proposal_id(),
            array,
            devices,
            values.uuid(given["uuid"]) if "uuid" in given else None,
            self._command.has("force"),
            run or self._command.has("run"),
            self._command.has("readonly") and self._command.mode is Mode.ASSEMBLE,
            scope=scope_of(self._command),
            run_after_wait=self._command.has("run-after-wait"),
        )
        reply = self._send(Verb.ASSEMBLE, args)
        self._report_done(Verb.ASSEMBLE, reply, self._start_message(array, reply), array=array)

    def _report_pending_nodes(self, start_result: StartResult, result: dict[str, object]) -> None:
        """Report the nodes that have not started the array yet and will join later."""
        if start_result.pending:
            result["pending"], nodes = start_result.pending, ", ".join(start_result.pending)
            self._output.info(
                f"{device_of(start_result.name)} is not running on {nodes} yet; see --why"
            )

    def _start_message(self, array: str, reply: Reply) -> str:
        return f"{device_of(array)} started" if self._dry_run else started_text(array, reply)

    def _reload(self) -> None:
        reply = self._send(Verb.RELOAD, ReloadArgs(new_proposal_id(), self._command.has("force")))
        rest = f"; {reply.text}" if reply.text and not self._dry_run else "."
        self._report_done(Verb.RELOAD, reply._replace(text=""), f"configuration reloaded{rest}")

    def _shut_down(self) -> None:
        reply = self._send(Verb.SHUTDOWN, ShutdownArgs(new_proposal_id()))
        self._report_done(
            Verb.SHUTDOWN, reply, "stop all daemons" if self._dry_run else f"{reply.text}."
        )

    def _continue_without(self, node: str) -> None:
        args = ContinueWithoutArgs(new_proposal_id(), node, self._command.has("force"))
        text = f"continuing without {node} until it rejoins or this daemon restarts."
        self._change(Verb.CONTINUE_WITHOUT, args, text, node=node)

    def _fence_ack(self, node: str) -> None:
        """Declare `node` fenced. On a terminal, the abbreviation `--fence` asks to confirm."""
        if self._command.fence_ack_abbreviated and not self._dry_run and os.isatty(0):
            cause = (
                f"--fence is short for --fence-ack, which does not stop {node} but declares it "
                "stopped; data is corrupted if it can still write"
            )
            if not self._output.ask(cause, f"Is {node} powered off? "):
                text = f"{node} was not declared fenced; --fence-drill has the cluster fence it"
                raise RefusedError(Verb.FENCE_ACK, Reason(Code.NEEDS_CONFIRMATION, text))
        reply = self._send(Verb.FENCE_ACK, NodeArgs(new_proposal_id(), node))
        text = f"{node} is declared fenced."
        if reply.text and not self._dry_run:
            text = f"{reply.text}."
        self._report_done(Verb.FENCE_ACK, reply, text, node=node)

    def _fence_drill(self, node: str) -> None:
        """Fence `node` as a test. The request is never resent, which could fence it twice."""
        status, args = self._status(), NodeArgs(new_proposal_id(), node)
        if status.writer == node and not self._dry_run:
            self._client.call(Verb.FENCE_DRILL, args, dry_run=True)
            self._send(Verb.TRANSFER, NodeArgs(new_proposal_id(), status.node))
            # The witness's votes count again only after it has acknowledged the new writer.
            deadline_s = time.monotonic() + _WITNESS_WAIT_S
            while self._status().quorum.alive < status.quorum.alive:
                if time.monotonic() > deadline_s:
                    break
                time.sleep(0.1)
        with Client(self._client.path, reconnect_timeout_s=0) as client:
            reply = client.call(Verb.FENCE_DRILL, args, self._report_waiting, dry_run=self._dry_run)
        text = f"fence {node}" if self._dry_run else f"{reply.text}; power it on or reboot it."
        self._report_done(Verb.FENCE_DRILL, reply, text, node=node)

    def _sync_speed(self) -> None:
        speed_kib = values.speed_kib(self._command.options["sync-speed"])
        reply = self._send(Verb.SYNC_SPEED, SyncSpeedArgs(new_proposal_id(), speed_kib))
        limit = {None: "as in the settings", 0: "unlimited"}.get(speed_kib, f"{speed_kib} KiB/s")
        rest = f", but {reply.text}" if reply.text and not self._dry_run else ""
        self._report_done(
            Verb.SYNC_SPEED, reply, f"sync speed: {limit}{rest}.", f"set the sync speed: {limit}"
        )

    def _adopt(self) -> int:
        command = self._command
        name, force = command.options.get("name"), command.has("force")
        devices = " ".join(command.devices)
        try:
            reply = self._send(
                Verb.ADOPT, AdoptArgs(new_proposal_id(), command.daemon_paths, name, force)
            )
        except RefusedError as error:
            self._report_refusal(error, devices=devices)
            return 1
        text = "adopted."
        if reply.data is not None and not self._dry_run:
            text = started_text("", reply)
        self._report_done(Verb.ADOPT, reply, text, devices=devices)
        return 0

    def _split(self) -> int:
        command = self._command
        array, name = map(values.array_name, (command.devices[0], command.options["name"]))
        member = "".join(command.daemon_paths[1:])
        args = SplitArgs(new_proposal_id(), array, name, member, command.has("force"))
        try:
            reply = self._send(Verb.SPLIT, args)
        except RefusedError as error:
            self._report_refusal(error, array=array)
            return 1
        text = f"split snapshot {name} off {device_of(array)}"
        if self._dry_run:
            self._report_done(Verb.SPLIT, reply, text, text, array=array)
            return 0
        from mdcluster.control.arrays import SnapshotInfo  # noqa: PLC0415

        pause_ms = from_json(SnapshotInfo, reply.data, "answer to split", strict=False).pause_ms
        self._report_done(
            Verb.SPLIT, reply, f"{text}; writes paused for {pause_ms} ms.", array=array
        )
        self.results[-1]["snapshot"] = reply.data
        self._output.info(f"to read it, run mdcadm --assemble {name} on any node")
        return 0

    def _resolve_fork(self, array: str) -> int:
        """Send the request without `force` first: the refusal says which data would be lost."""
        keep, loss = self._command.options["keep"], ""
        args = ResolveForkArgs(new_proposal_id(), array, values.absolute(keep))
        try:
            try:
                reply = self._send(Verb.RESOLVE_FORK, args)
            except RefusedError as error:
                goes_on = self._command.has("force") or self._dry_run
                if error.code != Code.NEEDS_FORCE or not goes_on:
                    raise
                self._output.info(loss := error.refusal.cause)
                forced = args._replace(proposal=new_proposal_id(), force=True)
                reply = self._send(Verb.RESOLVE_FORK, forced)
        except RefusedError as error:
            self._report_refusal(error, array=array)
            return 1
        text = f"{device_of(array)} keeps the half on {keep}"
        action = f"keep the half of {device_of(array)} on {keep}"
        self._report_done(Verb.RESOLVE_FORK, reply, text, action, array=array)
        self.results[-1]["text"] = loss
        return 0

    def _rejoin(self, name: str) -> None:
        args = RejoinArgs(new_proposal_id(), name, self._command.has("force"))
        text = f"snapshot {name} has rejoined its array; its member is recovering."
        self._change(Verb.REJOIN, args, text, array=name)

    def _release(self, array: str) -> None:
        args = ReleaseArgs(new_proposal_id(), array, self._command.has("force"))
        text = f"released {device_of(array)}: it is a plain md array now."
        self._change(Verb.RELEASE, args, text, array=array)

    def _forget(self, array: str) -> None:
        text = f"{device_of(array)} was removed from the cluster."
        args = StopArgs(new_proposal_id(), array)
        try:
            self._change(Verb.FORGET, args, text, array=array)
        except RefusedError as error:  # Older daemons reject `force`, so send it only if needed.
            if error.code != Code.NEEDS_FORCE or not self._command.has("force"):
                raise
            forced = args._replace(proposal=new_proposal_id(), force=True)
            self._change(Verb.FORGET, forced, text, array=array)

    def _erase(self, step: Step) -> None:
        args = EraseArgs(new_proposal_id(), step.daemon_path, self._command.has("force"))
        text = f"erased the superblock on {step.device}"
        self._change(Verb.ERASE, args, text, device=step.device)

    def _change_members(self, array: str) -> None:
        """Send all member changes as one all-or-nothing request. Report each as it completes."""
        told: list[MemberStep] = []

        def tell(reply: Reply) -> None:
            if reply.data is None:
                self._report_waiting(reply)
                return
            result = from_json(ManageResult, reply.data, "answer to manage", strict=False)
            for step in result.done[len(told) :]:
                told.append(step)
                what = {"array": array, "device": self._device_as_typed(step.device)}
                done = reply._replace(state=ReplyState.DONE, data=None)
                self._report_done(step.verb, done, self._member_message(array, step), **what)

        args = manage_args(self._command)
        try:
            reply = self._client.call(Verb.MANAGE, args, tell, dry_run=self._dry_run)
        except RefusedError as error:
            if not self._confirm_add(args, error.refusal):
                raise
            args = args._replace(proposal=new_proposal_id(), force=True)
            reply = self._client.call(Verb.MANAGE, args, tell)
        if self._dry_run:
            from mdcluster.tools.render import dry_run  # noqa: PLC0415

            text = "; ".join(self._member_message(array, step) for step in args.steps)
            actions = (
                dry_run.member_action(
                    step.verb,
                    self._device_as_typed(step.device),
                    self._device_as_typed(step.by or ""),
                )
                for step in args.steps
            )
            self._report_done(Verb.MANAGE, reply, text, *actions, array=array)
        else:
            tell(reply)

    def _confirm_add(self, args: ManageArgs, refusal: Reason) -> bool:
        """Ask whether to overwrite the new devices. Never ask if stdin is not a terminal."""
        only_adds = all(step.verb in (Verb.ADD, Verb.ATTACH) for step in args.steps)
        may_ask = os.isatty(0) and not (self._dry_run or self._command.has("json"))
        if refusal.code != Code.NEEDS_CONFIRMATION or not (only_adds and may_ask):
            return False
        return bool(self._output.ask(refusal.cause, "Overwrite and add? "))

    def _member_message(self, array: str, step: MemberStep) -> str:
        text = _MEMBER_TEXTS[step.verb].format(
            device=self._device_as_typed(step.device), array=device_of(array)
        )
        return f"{text} by {self._device_as_typed(step.by)}" if step.by else text

    def _device_as_typed(self, path: str) -> str:
        """Return the device as the user typed it on the command line."""
        words = {step.daemon_path: step.device for step in self._command.steps}
        return words.get(path, path)

    def _set_bitmap(self, given: dict[str, str]) -> None:
        """Run `--grow --bitmap`. As in mdadm, requesting the current setting is an error."""
        array = self._detail(self._command.array)
        device = device_of(array.name)
        kind = values.bitmap(given["bitmap"]) if "bitmap" in given else None
        size = given.get("bitmap-chunk")
        chunk = values.bitmap_chunk_sectors(size) if size else None
        if kind and (array.bitmap is None) == (kind == "none"):
            found = "no bitmap found" if array.bitmap is None else "bitmap already present"
            raise RefusedError(Verb.GROW, Reason(Code.CONFLICT, f"{found} on {device}"))
        args = GrowArgs(new_proposal_id(), array.name, bitmap=kind, bitmap_chunk_sectors=chunk)
        now = f"internal, with chunks of {chunk // 2}K" if chunk else kind
        text, action = f"bitmap of {device} set to {now}", f"set the bitmap of {device} to {now}"
        self._change(Verb.GROW, args, text, action, array=array.name)

    def _stop(self, array: str) -> None:
        from mdcluster.tools.commands.assembly import scope_of  # noqa: PLC0415

        args = StopArgs(new_proposal_id(), array, scope_of(self._command))
        where = " on this node" * self._command.has("local")
        what = f"{device_of(array)}{where}"
        self._change(Verb.STOP, args, f"stopped {what}", f"stop {what}", array=array)

    def _change_exclusive(self, verb: Verb, array: str) -> None:
        args: Args = ExclusiveArgs(new_proposal_id(), array)
        if verb is Verb.ACTIVATE:
            migrate, waits = map(self._command.has, ("migrate", "run-after-wait"))
            args = ActivateArgs(new_proposal_id(), array, migrate, run_after_wait=waits)
        reply, text = self._send(verb, args), _EXCLUSIVE_TEXTS[verb].format(array=device_of(array))
        if verb is Verb.DEACTIVATE and reply.text and not self._dry_run:
            text = reply.text
        self._report_done(verb, reply, text, array=array)

    def _set_array_state(self, word: str, array: str) -> None:
        """Run `--readonly`, `--readwrite`, `--pause` or `--resume`, as named by `word`."""
        args = ArrayModeArgs(new_proposal_id(), array)
        text = _STATE_CHANGE_TEXTS[word].format(array=device_of(array))
        self._change(Verb(word), args, text, array=array)

    def _sync_action(self, array: str) -> None:
        """Run `--action`. Unlike mdadm, print a confirmation."""
        word = values.action(self._command.options["action"])
        args = ActionArgs(new_proposal_id(), array, SyncActionName(word))
        action = f"{'cancel the check or repair of' if word == 'idle' else word} {device_of(array)}"
        self._change(Verb.ACTION, args, f"{word} of {device_of(array)}", action, array=array)

    def _change(self, verb: Verb, args: Args, text: str, *actions: str, **what: str) -> None:
        self._report_done(verb, self._send(verb, args), text, *actions, **what)

    def _send(self, verb: Verb, args: Args) -> Reply:
        return self._client.call(verb, args, self._report_waiting, dry_run=self._dry_run)

    def _report_done(self, verb: Verb, reply: Reply, text: str, *actions: str, **what: str) -> None:
        """Record a successful change and print `text`, or print the plan in a dry run.

        `actions` replaces the dry run's default description, which is built from `verb` and `what`.
        """
        result: dict[str, object] = {
            "action": verb,
            **what,
            "state": reply.state,
            "text": reply.text,
        }
        self.results.append(result)
        if self._dry_run:
            from mdcluster.tools.render import dry_run  # noqa: PLC0415

            result |= {"state": "planned", "plan": reply.data}
            if self._command.has("json"):
                return
            self._output.print(
                dry_run.summary(reply.data, actions or [dry_run.action(verb, **what)])
            )
            if self._command.verbosity > 0:
                self._output.print(dry_run.verbose_text(reply.data, text))
            return
        self._output.info(text)
        tells_loss = verb in (Verb.ERASE, Verb.RELEASE, Verb.GROW, Verb.ADD)
        if reply.text not in text and (tells_loss or self._command.verbosity > 0):
            self._output.info(reply.text)
        if verb in (Verb.CREATE, Verb.ASSEMBLE, Verb.ADOPT) and reply.data is not None:
            start_result = _parse_started(reply, verb)
            self._report_pending_nodes(start_result, result)
            if verb is Verb.CREATE and start_result.nbd_uri:
                result["nbd_uri"] = start_result.nbd_uri
                self._output.info(f"NBD address on this node: {start_result.nbd_uri}")

    def _report_refusal(self, error: RefusedError, **what: str) -> None:
        self.results.append(
            {
                "action": error.verb,
                **what,
                "state": "refused",
                "text": str(error),
                "code": error.code,
            }
        )
        if cures := error.refusal.cures:
            self.results[-1]["cures"] = cures
        self._output.error(str(error))

    def _report_waiting(self, reply: Reply) -> None:
        """Print why the request is waiting, unless the same reason was just printed."""
        if reply.text and reply.text != self._last_wait_text:
            self._last_wait_text = reply.text
            self._output.info(f"waiting: {reply.text}")

    def _check_home_cluster(self) -> None:
        wanted = self._command.options.get("home-cluster")
        if wanted is not None:
            name = self._status().name
            if name != wanted:
                raise values.UsageError(f"this node belongs to cluster {name}, not {wanted}", 1)

    def _check_level(self) -> None:
        if wanted := self._command.options.get("level"):
            array = self._detail(self._command.array)
            if array.level != values.level(wanted):
                text = f"{device_of(array.name)} is raid{array.level}; its level cannot be changed"
                raise values.UsageError(text, 1)

    def _check_name_matches_device(self) -> None:
        """Raise UsageError if `--name` and the md device refer to different arrays."""
        wanted, device = self._command.options.get("name"), self._command.array
        if wanted in (None, device):
            return
        name = values.without_host(str(wanted))
        found = self._detail(name).name
        if found != device:
            raise values.UsageError(
                f"--name={wanted} is {device_of(found)} in this cluster, not {device_of(device)}", 1
            )

    def _status(self) -> ClusterStatus:
        from mdcluster.control.status import ClusterStatus  # noqa: PLC0415

        return self._client.query(Verb.STATUS, NoArgs(), ClusterStatus)

    def _detail(self, array: str) -> ArrayDetail:
        from mdcluster.control.arrays import ArrayDetail  # noqa: PLC0415

        return self._client.query(Verb.DETAIL, ArrayArgs(array), ArrayDetail)

    def _arrays(self) -> tuple[ArraySummary, ...]:
        from mdcluster.control.arrays import ArrayList  # noqa: PLC0415

        return self._client.query(Verb.ARRAYS, NoArgs(), ArrayList).arrays


_NO_ARGUMENT_CHANGES: Final = {
    "reload": ChangeRunner._reload,
    "shutdown": ChangeRunner._shut_down,
    "sync-speed": ChangeRunner._sync_speed,
}
_NODE_CHANGES: Final = {
    "continue-without": ChangeRunner._continue_without,
    "fence-ack": ChangeRunner._fence_ack,
    "fence-drill": ChangeRunner._fence_drill,
}
_MODES: Final = {
    Mode.CREATE: ChangeRunner.create,
    Mode.ASSEMBLE: ChangeRunner.assemble,
    Mode.MANAGE: ChangeRunner.manage,
    Mode.GROW: ChangeRunner.grow,
    Mode.MISC: ChangeRunner.misc,
}


def _parse_started(reply: Reply, verb: Verb) -> StartResult:
    from mdcluster.control.arrays import StartResult  # noqa: PLC0415

    return from_json(StartResult, reply.data, f"answer to {verb}", strict=False)


def new_proposal_id() -> str:
    """Return a new proposal ID. The cluster executes requests with the same ID only once.

    The format is `user@host/UUID`, so that `--history` can show who requested the change.
    """
    user = user_name(own_credentials().login_uid)
    return f"{user}@{safe_name(os.uname().nodename)}/{values.uuid(os.urandom(16).hex())}"


def create_args(command: Command) -> CreateArgs:
    """Build the request for a validated `--create` command."""
    given = command.options
    level = values.level(given["level"])
    layout = values.raid10_layout(given["layout"]) if "layout" in given else None
    bitmap_chunk = given.get("bitmap-chunk")
    return CreateArgs(
        proposal=new_proposal_id(),
        name=command.array,
        level=level,
        raid_disks=values.count(given["raid-devices"], "raid devices", 1),
        devices=command.daemon_paths,
        spare_disks=values.count(given.get("spare-devices", "0"), "spare-devices", 0),
        layout=layout,
        chunk_sectors=values.chunk_sectors(given["chunk"]) if "chunk" in given else None,
        size_sectors=values.device_sectors(given["size"]) if "size" in given else None,
        bitmap=values.bitmap_of(given),
        bitmap_chunk_sectors=values.bitmap_chunk_sectors(bitmap_chunk) if bitmap_chunk else None,
        uuid=values.uuid(given["uuid"]) if "uuid" in given else None,
        assume_clean=command.has("assume-clean"),
        exclusive=command.has("exclusive"),
        write_mostly=tuple(step.daemon_path for step in command.steps if step.write_mostly),
        force=command.has("force"),
        run=command.has("run"),
        data_offset_sectors=(
            values.data_offset(given["data-offset"]) if "data-offset" in given else None
        ),
        set_name=values.superblock_name(
            given.get("name", command.array), given.get("homehost"), command.array
        ),
    )


def manage_args(command: Command) -> ManageArgs:
    """Build one request for all member changes of a validated `--manage` command."""
    spares = [step.daemon_path for step in command.steps if step.action == "with"]
    steps = []
    for step in command.steps:
        if step.action == "replace":
            by = spares.pop(0) if spares else None
            steps.append(MemberStep(Verb.REPLACE, step.daemon_path, by))
        elif step.action != "with":
            steps.append(MemberStep(_MEMBER_VERBS[step.action], step.daemon_path))
    added = [step for step in command.steps if step.action in ("add", "add-spare", "re-add")]
    flagged = tuple(step.daemon_path for step in added if step.write_mostly)
    cleared = tuple(step.daemon_path for step in added if step.write_mostly is False)
    if command.has("write-mostly") and not (flagged and all(x.startswith("/") for x in flagged)):
        raise values.UsageError("--write-mostly must precede the paths of devices to add or re-add")
    force = command.has("force")
    return ManageArgs(new_proposal_id(), command.array, tuple(steps), force, flagged, cleared)


def grow_args(command: Command) -> GrowArgs:
    """Build the request for a validated `--grow` command."""
    given = command.options
    size = values.device_sectors(given["size"]) if "size" in given else None
    disks = values.count(given["raid-devices"], "raid devices", 1) if "size" not in given else None
    return GrowArgs(
        proposal=new_proposal_id(),
        array=command.array,
        raid_disks=disks,
        size_sectors=size,
        size_max="size" in given and size is None,
        devices=command.daemon_paths,
        force=command.has("force"),
    )


def started_text(array: str, reply: Reply) -> str:
    """Format mdadm's message "/dev/md/x has been started with 2 drives." (Assemble.c)."""
    if reply.data is None:
        return f"{device_of(array)} has been started."
    result = _parse_started(reply, Verb.ASSEMBLE)
    text = f"{device_of(result.name)} has been started with {_plural(result.active_disks, 'drive')}"
    if result.active_disks < result.raid_disks:
        text += f" (out of {result.raid_disks})"
    if result.rebuilding_disks:
        text += f"{',' if result.spare_disks else ' and'} {result.rebuilding_disks} rebuilding"
    if result.spare_disks:
        text += f" and {_plural(result.spare_disks, 'spare')}"
    return text + "."


def _plural(number: int, word: str) -> str:
    return f"{number} {word}{'' if number == 1 else 's'}"
