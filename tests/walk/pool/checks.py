"""Compares the guests' own logs, the hosts' files and the cluster's reports with the model."""

from tests.support.mock_libvirt import disk_log
from tests.walk.pool import stored
from tests.walk.pool.model import chains, domain_of
from tests.walk.report import Violation

STORE_S = 5
"""The time within which a change must be on the members, on an idle machine."""


def check_records(rig):
    """Judge what the guests have logged since the last call."""
    for guest in rig.model.everyone:
        records = disk_log(rig.logs_dir, guest.uuid)
        for record in records[guest.records_read :]:
            if "began" in record:
                _check_beginning(guest, record)
            elif "found" in record:
                _check_found(rig.model, guest, record)
            else:
                _check_write(rig.model, guest, record)
        guest.records_read = len(records)


def _check_beginning(guest, record):
    domain, what = domain_of(record["xml"]), f"{guest.name} {record['began']} on {record['node']}"
    if not guest.is_running:
        raise Violation(f"{what}, although it is {'deleted' if guest.is_deleted else 'off'}")
    if record["began"] == "boots" and not guest.may_boot:
        raise Violation(f"{what}, although nobody has asked for that")
    if (domain.findtext("name"), chains(record["xml"])) != (guest.name, guest.disks):
        found = f"{domain.findtext('name')} with {chains(record['xml'])}"
        raise Violation(f"old disks or name: {what} as {found}, but had {guest.disks}")
    allowed = guest.allowed_files
    for position, kind in enumerate(("variables", "tpm")):
        if (found := record["state"][position]) not in [getattr(x, kind) for x in allowed]:
            raise Violation(
                f"old {kind}: {what} with {found!r}, not {getattr(guest.files, kind)!r}"
            )
    titles = [domain_of(one.definition).findtext("title") for one in allowed if one.definition]
    if record["began"] == "boots" and titles and domain.findtext("title") not in titles:
        raise Violation(f"old definition: {what} with {domain.findtext('title')}, not {titles[0]}")


def _check_found(model, guest, record):
    for target, counter in record["found"].items():
        if counter < (written := model.acknowledged.get(source := record["disks"][target], 0)):
            raise Violation(f"lost write: {guest.name} finds {counter} on {source}, not {written}")


def _check_write(model, guest, record):
    writer = record["node"], record["pid"]
    if writer in guest.writers[:-1]:
        raise Violation(f"never two: {guest.name} writes as {writer} after {guest.writers[-1]}")
    if record["wrote"] <= guest.counter:
        raise Violation(f"lost write: {guest.name} logs {record} after {guest.counter}")
    guest.writers += [writer] * (writer not in guest.writers)
    guest.counter = record["wrote"]
    model.acknowledged |= dict.fromkeys(record["disks"].values(), guest.counter)


def _misplacement(rig, owner):
    """Describe how the hosts' libvirt differs from the model, or return ''."""
    found = {(node, name) for node in rig.present for name in rig.libvirt[node].running()}
    if found != (wanted := {(owner, guest.name) for guest in rig.model.running}):
        return f"{sorted(found)} run, instead of {sorted(wanted)}"
    for guest in rig.model.guests:
        files = rig.files(owner, guest)
        if not guest.files.variables:  # Before its first start, libvirt takes whatever it finds.
            files = files._replace(variables="", tpm="")
        if not all(x in pair for x, *pair in zip(files, *guest.allowed_files, strict=True)):
            return f"{guest.name} has {files} on {owner}, instead of {guest.files}"
    defined = {one.stem for one in (rig.libvirt[owner].root / "etc/libvirt/qemu").glob("*.xml")}
    if extra := defined - {guest.name for guest in rig.model.guests}:
        return f"{sorted(extra)} are defined on {owner}, although they were deleted or renamed"
    return ""


def _misreport(rig):
    """Describe how the cluster's status differs from the model, or return ''."""
    wanted = {guest.name: "running" if guest.is_running else "off" for guest in rig.model.guests}
    group = rig.group()
    if (group.state, found := {x.name: x.state for x in group.guests}) != ("running", wanted):
        return f"the failover is {group.state} with {found}, instead of {wanted}; {group.problem}"
    return ""


def check_now(rig):
    """This holds after every step, without any wait."""
    check_records(rig)
    if difference := _misplacement(rig, rig.owner):
        raise Violation(difference)
    for guest in rig.model.everyone:
        if guest.is_running:
            process = rig.owner, rig.libvirt[rig.owner].pid(guest.name)
            if process != guest.process:
                raise Violation(f"{guest.name} was {guest.process}, and is now {process}")
        guest.may_boot = False
    if ended := [node for node in rig.present if not rig[node].alive]:
        raise Violation(f"the daemon of {ended[0]} has ended by itself")


def until_stored(rig):
    """Wait until a power cut would lose nothing."""

    def obstacle():
        check_records(rig)
        return stored.difference(rig) or _misreport(rig)

    rig.wait(obstacle, "a change is not stored", STORE_S)


def settle(rig):
    """Wait until one host runs the guests as the model has them, and each has written there."""
    model = rig.model
    check_records(rig)
    counters = {guest.uuid: guest.counter for guest in model.running}

    def process_of(guest):
        return rig.owner, rig.libvirt[rig.owner].pid(guest.name)

    def obstacle():
        check_records(rig)
        if (owner := rig.group().owner) not in rig.present:
            return f"the owner is {owner or 'nobody'}"
        rig.owner = owner
        if difference := _misreport(rig) or _misplacement(rig, owner):
            return difference
        for guest in model.running:
            if guest.counter == counters[guest.uuid] or guest.writers[-1] != process_of(guest):
                return f"{guest.name} does not write on {owner}"
        return ""

    rig.wait(obstacle, "the guests have not settled")
    rig.report.log(f"settled on {rig.owner}")
    for guest in model.guests:
        guest.files, guest.lost_files = rig.files(rig.owner, guest), None
    for guest in model.running:
        if guest.may_boot and guest.process[0] != rig.owner:
            rig.report.count("guests taken over")
        guest.process = process_of(guest)


def check_order(rig):
    """libvirt numbers the guests in the order of their starts."""

    def number(guest):
        return int(domain_of(rig.libvirt[rig.owner].live_definition(guest.name)).get("id"))

    found, wanted = (sorted(rig.model.running, key=key) for key in (number, rig.model.start_rank))
    if found != wanted:
        raise Violation(f"the order of the starts was {[guest.name for guest in found]}")
