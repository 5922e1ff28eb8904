"""`mdcadm --grow`. The messages follow mdadm's Grow.c."""

import os

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import GrowArgs, Verb
from mdcluster.core.model.cures import Cure, Hint, mdcadm, size_option
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools import queries
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.changes import ChangeRunner, new_proposal_id
from mdcluster.tools.output import array_path


def grow(runner: ChangeRunner) -> None:
    _check_level(runner)
    if runner.command.has("bitmap") or runner.command.has("bitmap-chunk"):
        _set_bitmap(runner, runner.command.options)
        return
    args = grow_args(runner.command)
    before = _component_sectors(runner, args) if args.size_max else None
    args, undo = _confirm_shrink(runner, args)
    reply = runner.send(Verb.GROW, args)
    if undo:  # Only refusals arrive with their cures, which the layout needs.
        reply = reply._replace(text=Hint.received(reply.text, (undo,)))
    device = array_path(args.array)
    text = f"raid_disks for {device} set to {args.raid_disks}"
    action = f"give {device} {args.raid_disks} raid devices"
    if args.raid_disks is None:
        size = _component_sectors(runner, args)
        shown = "the largest possible" if size is None else f"{size // 2}K"
        text = f"component size of {device} has been set to {shown}"
        action = f"set the component size of {device} to {shown}"
        if before is not None and size == before:
            text = (
                f"component size of {device} unchanged at {shown}: this host sees no more "
                "room; if the disks were enlarged, rescan them on every host"
            )
    runner.report_done(Verb.GROW, reply, text, action, array=args.array)


def _confirm_shrink(runner: ChangeRunner, args: GrowArgs) -> tuple[GrowArgs, Cure | None]:
    """Ask on a terminal before a shrink. Return the arguments to send, and the way back."""
    is_attended = os.isatty(0) and runner.output.err.isatty() and not runner.command.has("json")
    if args.size_sectors is None or runner.dry_run or not is_attended:
        return args, None
    array = queries.detail(runner.client, args.array)
    if args.size_sectors >= array.size_sectors:
        return args, None
    question = (
        f"this shrinks {array_path(array.name)} from {size_option(array.size_sectors)} to "
        f"{size_option(args.size_sectors)} per member, and cuts off the data beyond that"
    )
    if not args.accept_risk:
        if not runner.output.ask(question, "Shrink the array? "):
            raise RefusedError(Verb.GROW, Refusal(Code.NEEDS_ACCEPTANCE, "the size is unchanged"))
        args = args._replace(accept_risk=(array.name,))
    return args, mdcadm("--grow", array.name, f"--size={size_option(array.size_sectors)}")


def grow_args(command: Command) -> GrowArgs:
    given = command.options
    size = values.device_sectors(given["size"]) if "size" in given else None
    disks = (
        values.parse_count(given["raid-devices"], "raid devices", 1)
        if "size" not in given
        else None
    )
    return GrowArgs(
        proposal=new_proposal_id(),
        array=command.array,
        raid_disks=disks,
        size_sectors=size,
        size_max="size" in given and size is None,
        devices=command.daemon_paths,
        force=command.has("force"),
        accept_risk=command.accepted_risks,
        protected_cache=command.paths_of("protected-cache"),
    )


def _component_sectors(runner: ChangeRunner, args: GrowArgs) -> int | None:
    if runner.dry_run:
        return args.size_sectors
    return queries.detail(runner.client, args.array).size_sectors


def _set_bitmap(runner: ChangeRunner, given: dict[str, str]) -> None:
    """Run `--grow --bitmap`. As in mdadm, requesting the current setting is an error."""
    array = queries.detail(runner.client, runner.command.array)
    device = array_path(array.name)
    kind = values.bitmap(given["bitmap"]) if "bitmap" in given else None
    size = given.get("bitmap-chunk")
    chunk = values.bitmap_chunk_sectors(size) if size else None
    if kind and (array.bitmap is None) == (kind == "none"):
        found = "no bitmap found" if array.bitmap is None else "bitmap already present"
        raise RefusedError(Verb.GROW, Refusal(Code.CONFLICT, f"{found} on {device}"))
    args = GrowArgs(new_proposal_id(), array.name, bitmap=kind, bitmap_chunk_sectors=chunk)
    now = f"internal, with chunks of {chunk // 2}K" if chunk else kind
    text, action = f"bitmap of {device} set to {now}", f"set the bitmap of {device} to {now}"
    runner.report_done(Verb.GROW, runner.send(Verb.GROW, args), text, action, array=array.name)


def _check_level(runner: ChangeRunner) -> None:
    if wanted := runner.command.options.get("level"):
        array = queries.detail(runner.client, runner.command.array)
        if array.level != values.level(wanted):
            text = f"{array_path(array.name)} is raid{array.level}; its level cannot be changed"
            raise values.UsageError(text, 1)
