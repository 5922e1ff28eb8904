"""`mdcadm --create`, `--adopt` and `--import-clone`, which give the cluster a new array."""

from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import AdoptArgs, CreateArgs, Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools.cli import values
from mdcluster.tools.cli.command import Command
from mdcluster.tools.commands.changes import ChangeRunner, new_proposal_id, started_text
from mdcluster.tools.output import array_path


def create(runner: ChangeRunner) -> None:
    runner.check_home_cluster()
    args = create_args(runner.command)
    text = f"array {array_path(args.name)} started."
    try:
        reply = runner.send(Verb.CREATE, args)
    except RefusedError as error:
        cannot_ask = args.force or args.run or runner.dry_run or runner.command.has("json")
        if cannot_ask or error.code != Code.NEEDS_CONFIRMATION:
            raise
        _confirm(runner, error.refusal)
        reply = runner.send(Verb.CREATE, args._replace(proposal=new_proposal_id(), run=True))
    runner.report_done(Verb.CREATE, reply, text, array=args.name)


def _confirm(runner: ChangeRunner, refusal: Refusal) -> None:
    """Ask "Continue creating array?", as mdadm does. Raise RefusedError unless the user agrees."""
    answer = runner.output.ask(refusal.cause, "Continue creating array? ")
    if not answer:
        text = "no answer; add --run to create it anyway" if answer is None else "create aborted."
        raise RefusedError(Verb.CREATE, Refusal(refusal.code, text))


def create_args(command: Command) -> CreateArgs:
    given = command.options
    level = values.level(given["level"])
    layout = values.raid10_layout(given["layout"]) if "layout" in given else None
    bitmap_chunk = given.get("bitmap-chunk")
    return CreateArgs(
        proposal=new_proposal_id(),
        name=command.array,
        level=level,
        raid_disks=values.parse_count(given["raid-devices"], "raid devices", 1),
        devices=command.daemon_paths,
        spare_disks=values.parse_count(given.get("spare-devices", "0"), "spare-devices", 0),
        layout=layout,
        chunk_sectors=values.chunk_sectors(given["chunk"]) if "chunk" in given else None,
        size_sectors=values.device_sectors(given["size"]) if "size" in given else None,
        bitmap=values.bitmap_kind(given),
        bitmap_chunk_sectors=values.bitmap_chunk_sectors(bitmap_chunk) if bitmap_chunk else None,
        uuid=values.uuid(given["uuid"]) if "uuid" in given else None,
        assume_clean=command.has("assume-clean"),
        exclusive=command.has("exclusive"),
        write_mostly=tuple(step.daemon_path for step in command.steps if step.write_mostly),
        protected_cache=command.paths_of("protected-cache"),
        force=command.has("force"),
        run=command.has("run"),
        data_offset_sectors=(
            values.data_offset(given["data-offset"]) if "data-offset" in given else None
        ),
        set_name=values.superblock_name(
            given.get("name", command.array), given.get("homehost"), command.array
        ),
    )


def adopt(runner: ChangeRunner) -> None:
    command = runner.command
    name, devices = command.options.get("name"), " ".join(command.devices)
    args = AdoptArgs(new_proposal_id(), command.daemon_paths, name, command.has("force"))
    args = args._replace(protected_cache=command.paths_of("protected-cache"))
    if command.has("exclusive") or command.has("shared"):
        args = args._replace(exclusive=command.has("exclusive"))
    with runner.reporting_refusals(devices=devices):
        reply = runner.send(Verb.ADOPT, args)
        text = "adopted." if reply.data is None or runner.dry_run else started_text("", reply)
        runner.report_done(Verb.ADOPT, reply, text, devices=devices)


def import_clone(runner: ChangeRunner) -> None:
    command = runner.command
    name, devices = command.options["name"], " ".join(command.devices)
    force = command.has("force")
    args = AdoptArgs(new_proposal_id(), command.daemon_paths, name, force, clone=True)
    args = args._replace(protected_cache=command.paths_of("protected-cache"))
    with runner.reporting_refusals(array=name, devices=devices):
        reply = runner.send(Verb.ADOPT, args)
        text = "" if runner.dry_run else started_text(name, reply)
        plan = f"import {devices} as {array_path(name)}"
        runner.report_done(Verb.ADOPT, reply, text, plan, array=name, devices=devices)
