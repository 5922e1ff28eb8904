"""`mdcadm --init-quorum-disk`, which works without a daemon."""

from mdcluster.errors import MdclusterError
from mdcluster.tools.cli.command import Command
from mdcluster.tools.cli.values import UsageError
from mdcluster.tools.output import Output
from mdcluster.witness.initialize import check_device, initialize


def run(command: Command, output: Output) -> int:
    if len(command.steps) != 1:
        raise UsageError("--init-quorum-disk takes one device")
    path, force = command.steps[0].device, command.has("force")
    result = {"action": "init_quorum_disk", "device": path}
    try:
        if command.has("dry-run"):
            check_device(path, force=force)
            result |= {"state": "planned", "text": f"{path} would become a quorum disk"}
        else:
            uuid = initialize(path, force=force)
            text = f"{path} is now quorum disk {uuid}; set [quorum] disk on every node"
            result |= {"state": "done", "text": text}
        output.info(result["text"])
    except MdclusterError as error:
        result |= {"state": "refused", "text": str(error), "code": error.refusal.code}
        output.error(str(error))
    if command.has("json"):
        output.print_json({"results": [result]})
    return int(result["state"] == "refused")
