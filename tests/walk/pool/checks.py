"""Compares the guests' own logs, the hosts' files and the cluster's reports with the model."""

from contextlib import suppress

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


def _check_single(rig):
    """A guest that migrates has two processes, but only one of them may execute."""

    def executing(guest):
        found = set()
        for node in rig.present:
            with suppress(FileNotFoundError):  # Its state goes with its process.
                libvirt = rig.libvirt[node]
                if (pid := libvirt.pid(guest.name)) and not libvirt.is_paused(guest.name):
                    found.add((node, pid))
        return found

    for guest in rig.model.guests:
        # The hosts are read one after another, so a single look could straddle a migration.
        if len(found := executing(guest)) > 1 and found == executing(guest):
            raise Violation(f"never two: {guest.name} runs as {sorted(found)}")


def _misplacement(rig, nodes):
    """Describe how the hosts' libvirt differs from the model, or return ''. `nodes` has the host
    of each guest by its name."""
    found = {(node, name) for node in rig.present for name in rig.libvirt[node].running()}
    if found != (wanted := {(nodes[guest.name], guest.name) for guest in rig.model.running}):
        return f"{sorted(found)} run, instead of {sorted(wanted)}"
    for guest in rig.model.guests:
        files = rig.files(nodes[guest.name], guest)
        if not guest.files.variables:  # Before its first start, libvirt takes whatever it finds.
            files = files._replace(variables="", tpm="")
        if not all(x in pair for x, *pair in zip(files, *guest.allowed_files, strict=True)):
            return f"{guest.name} has {files} on {nodes[guest.name]}, instead of {guest.files}"
    return ""


def _leftovers(rig, holders):
    """Each holder must be free to give a guest any unused name."""
    for node in holders:
        if extra := rig.defined(node) - {guest.name for guest in rig.model.guests}:
            return f"{sorted(extra)} are defined on {node}, although they were deleted or renamed"
    return ""


def _misreport(rig, group):
    """Describe how the cluster's status differs from the model, or return ''."""
    wanted = {guest.name: "running" if guest.is_running else "off" for guest in rig.model.guests}
    if (group.state, found := {x.name: x.state for x in group.guests}) != ("running", wanted):
        return f"the failover is {group.state} with {found}, instead of {wanted}; {group.problem}"
    if group.migration or group.target or group.next_owner or any(x.target for x in group.guests):
        return f"a move has not ended: {group}"
    if {*group.holders} != {group.owner, *(guest.node for guest in group.guests)}:
        return f"the holders are {group.holders}, but the guests are {group.guests}"
    if absent := {*group.holders} - {*rig.present}:
        return f"the absent {sorted(absent)} hold the array"
    return ""


def check_now(rig):
    """This holds after every step, without any wait."""
    check_records(rig)
    if difference := _misplacement(rig, {guest.name: guest.node for guest in rig.model.guests}):
        raise Violation(difference)
    for guest in rig.model.everyone:
        if guest.is_running:
            process = guest.node, rig.libvirt[guest.node].pid(guest.name)
            if process != guest.process:
                raise Violation(f"{guest.name} was {guest.process}, and is now {process}")
        guest.may_boot, guest.may_move, guest.booted_after = False, False, ""
    if ended := [node for node in rig.present if not rig[node].alive]:
        raise Violation(f"the daemon of {ended[0]} has ended by itself")


def until_stored(rig):
    """Wait until a power cut would lose nothing."""

    def obstacle():
        check_records(rig)
        return (
            stored.difference(rig) or _misreport(rig, rig.group()) or _leftovers(rig, rig.holders)
        )

    rig.wait(obstacle, "a change is not stored", STORE_S)


def settle(rig):
    """Wait until the guests run where the cluster reports them, and each has written there.

    A guest that the step had no reason to touch must still have its host and its process.
    """
    model, nodes = rig.model, {}
    check_records(rig)
    counters = {guest.uuid: guest.counter for guest in model.running}

    def process_of(guest):
        return nodes[guest.name], rig.libvirt[nodes[guest.name]].pid(guest.name)

    def obstacle():
        check_records(rig)
        _check_single(rig)
        if difference := _misreport(rig, group := rig.group()):
            return difference
        rig.owner = group.owner
        nodes.update((guest.name, guest.node) for guest in group.guests)
        if difference := _misplacement(rig, nodes) or _leftovers(rig, group.holders):
            return difference
        for guest in model.running:
            if guest.counter == counters[guest.uuid] or guest.writers[-1] != process_of(guest):
                return f"{guest.name} does not write on {nodes[guest.name]}"
        return ""

    rig.wait(obstacle, "the guests have not settled")
    rig.report.log(f"settled with the owner {rig.owner}: {nodes}")
    for guest in model.guests:
        node = nodes[guest.name]
        if node != guest.node and not guest.may_move:
            raise Violation(f"{guest.name} has gone from {guest.node} to {node} without a reason")
        if guest.is_running:
            _note_process(rig, guest, process_of(guest))
        guest.node, guest.files, guest.lost_files = node, rig.files(node, guest), None


def _note_process(rig, guest, process):
    has_moved = process[0] != guest.node
    if process != guest.process and not (guest.may_boot or guest.may_move):
        raise Violation(f"{guest.name} was {guest.process}, and is now {process}")
    if guest.may_boot and process != guest.process:
        guest.booted_after = guest.node
    if guest.may_boot and has_moved:
        rig.report.count("guests taken over")
    guest.process = process


def check_order(rig):
    """libvirt numbers the guests in the order of their starts. That order holds among those that
    came to a host together."""

    def number(guest):
        return int(domain_of(rig.libvirt[guest.node].live_definition(guest.name)).get("id"))

    for way in {(x.booted_after, x.node) for x in rig.model.running if x.booted_after}:
        guests = [x for x in rig.model.running if (x.booted_after, x.node) == way]
        if (found := sorted(guests, key=number)) != sorted(found, key=rig.model.start_rank):
            raise Violation(f"the order of the starts was {[guest.name for guest in found]}")
