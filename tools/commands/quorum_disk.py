"""`mdcadm --init-quorum-disk`, which works without a daemon."""

from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.commands.single_result import report_result
from mdcluster.tools.output import Output
from mdcluster.witness.initialize import check_device, initialize


def run(command: Command, output: Output) -> int:
    if len(command.steps) != 1:
        raise UsageError("--init-quorum-disk takes one device")
    path, force = command.steps[0].device, command.has("force")

    def act() -> str:
        if command.has("dry-run"):
            check_device(path, force=force)
            return f"{path} would become a quorum disk"
        uuid = initialize(path, force=force)
        return f"{path} is now quorum disk {uuid}; set [quorum] disk on every node"

    return report_result(command, output, {"action": "init_quorum_disk", "device": path}, act)
