"""The administrator's and the guests' own work. No step here waits until the cluster has noticed.

After each command, the model takes the guest's files and disks from the libvirt that ran it.
"""

import re
import uuid

from tests.support.mock_libvirt import guest_uuid, guest_xml
from tests.walk.pool import checks
from tests.walk.pool.model import Guest, chains, normalized
from tests.walk.pool.rig import ARRAY
from tests.walk.report import Violation

NAMES = ("shop", "books", "wiki", "1", "büro-pc", "win10 (old)", "a,b")
"""They are few, so that the names of deleted and renamed guests are used again."""
GUESTS_MAX = 4
TARGETS = ("vdb", "vdc")


class Impossible(Exception):
    """The step cannot be taken now. It has changed nothing."""


def pick(rng, choices):
    if not (choices := list(choices)):
        raise Impossible
    return rng.choice(choices)


def new_disk(rig):
    return f"/dev/md/{ARRAY}{rig.model.next_number()}"


def free_name(rig, rng, node):
    """A name that was given up on another host is free here only once that is stored."""
    taken = {guest.name for guest in rig.model.guests} | rig.defined(node)
    return pick(rng, (name for name in NAMES if name not in taken))


def observe(rig, guest):
    libvirt = rig.libvirt[node := guest.node]
    guest.files, pid = rig.files(node, guest), libvirt.pid(guest.name)
    guest.disks = chains(libvirt.live_definition(guest.name)) if pid else None
    guest.process = (node, pid) if pid else None


def submit(rig, node, verb, xml):
    rig.virsh(node, verb, rig.write(node, "mock/new.xml", xml))


def reported_name(rig, rng, guest):
    """Return the guest's name for mdcadm, which knows a new name only once it is stored."""
    checks.until_stored(rig)
    return rng.choice((guest.name, f"{ARRAY}/{guest.name}"))


def retitled(xml, title):
    return re.sub("<title>.*?</title>", f"<title>{title}</title>", xml)


def install(rig, rng, verbs=None):
    """virt-install creates a guest and then defines it. Other tools define it first."""
    if len(rig.model.guests) >= GUESTS_MAX:
        raise Impossible
    name = free_name(rig, rng, rig.owner)
    identity = str(uuid.UUID(int=rng.getrandbits(128), version=4))
    path = usual_path = f"/var/lib/libvirt/qemu/nvram/{name}_VARS.fd"
    if path in [guest.variables_path for guest in rig.model.guests]:  # A renamed guest has it.
        path = path.replace("_VARS", f"-{rig.model.next_number()}_VARS")
    xml = guest_xml(name, new_disk(rig), extra="<title>installed</title>")
    xml = xml.replace(guest_uuid(name), identity).replace(usual_path, path)
    rig.model.everyone.append(guest := Guest(identity, name, path, rig.owner, may_boot=True))
    ways = ("create define", "create define", "define start", "define", "create")
    for verb in (verbs or rng.choice(ways)).split():
        if verb == "start":
            rig.virsh(guest.node, verb, identity)
        else:
            submit(rig, guest.node, verb, xml)
    observe(rig, guest)


def begin(rig, rng):
    rig.start_all()
    for _ in range(2):
        install(rig, rng, "define start")
    rig.insist("--failover", ARRAY, "--libvirt", f"--candidates={','.join(rig.candidates)}")
    checks.settle(rig)
    checks.check_now(rig)


def edit_guest(rig, guest, node=None):
    """A transient guest gets a definition again."""
    node = node or guest.node
    xml = guest.files.definition or rig.virsh(node, "dumpxml", guest.uuid, "--inactive")
    submit(rig, node, "define", xml := retitled(xml, f"edit {rig.model.next_number()}"))
    guest.files = guest.files._replace(definition=normalized(xml))


def edit(rig, rng):
    edit_guest(rig, pick(rng, rig.model.guests))


def change_state_of(rig, rng, guest, node=None):
    """Do what the guest's firmware or TPM does."""
    node, text = node or guest.node, f"state {rig.model.next_number()}"
    paths = {"variables": guest.variables_path, "tpm": guest.tpm_path}
    for kind in rng.sample(list(paths), rng.randint(1, 2)):
        rig.report.log(f"{guest.name} writes {text!r} to its {kind} on {node}")
        rig.write(node, paths[kind], text)
        guest.files = guest.files._replace(**{kind: text})


def change_state(rig, rng):
    change_state_of(rig, rng, pick(rng, rig.model.running))


def targets_of(guest):
    """Return the targets of the running guest, and those of its definition."""
    return guest.disks or {}, chains(guest.files.definition) if guest.files.definition else {}


def plug(rig, rng):
    guest = pick(rng, rig.model.guests)
    live, config = targets_of(guest)
    target = pick(rng, (x for x in TARGETS if x not in live | config))
    scopes = ["--live"] * bool(live) + ["--config"] * bool(config)
    scopes = rng.sample(scopes, rng.randint(1, len(scopes)))
    rig.virsh(guest.node, "attach-disk", guest.uuid, new_disk(rig), target, "--cache=none", *scopes)
    observe(rig, guest)


def unplug(rig, rng):
    guest = pick(rng, rig.model.guests)
    live, config = targets_of(guest)
    target = pick(rng, (x for x in TARGETS if x in live | config))
    scopes = ["--live"] * (target in live) + ["--config"] * (target in config)
    rig.virsh(
        guest.node,
        "detach-disk",
        guest.uuid,
        target,
        *rng.sample(scopes, rng.randint(1, len(scopes))),
    )
    observe(rig, guest)


def snapshot(rig, rng):
    guest = pick(rng, rig.model.running)
    chosen = pick(rng, (target for target, chain in guest.disks.items() if len(chain) < 3))
    specs = [f"--diskspec={x},snapshot=no" for x in guest.disks if x != chosen]
    specs += [f"--diskspec={chosen},file={new_disk(rig)},stype=block"]
    options = ["--disk-only", "--reuse-external"] + ["--no-metadata"] * rng.randrange(2)
    rig.virsh(
        guest.node,
        "snapshot-create-as",
        guest.uuid,
        f"s{rig.model.next_number()}",
        *options,
        *specs,
    )
    observe(rig, guest)


def commit(rig, rng):
    disks = ((x, target, chain) for x in rig.model.running for target, chain in x.disks.items())
    guest, target = pick(rng, ((x, target) for x, target, chain in disks if len(chain) > 1))
    rig.virsh(guest.node, "blockcommit", guest.uuid, target, "--active", "--pivot")
    observe(rig, guest)


def copy(rig, rng):
    guest = pick(rng, rig.model.running)
    options = "--blockdev", "--transient-job", "--pivot"
    rig.virsh(guest.node, "blockcopy", guest.uuid, pick(rng, guest.disks), new_disk(rig), *options)
    observe(rig, guest)


def power_off(rig, rng, guest, *, by_mdcadm=False):
    libvirt, name = rig.libvirt[guest.node], by_mdcadm and reported_name(rig, rng, guest)
    libvirt.switch(switch := f"{guest.name}.writes-at-shutdown", rng.random() < 0.5)
    if by_mdcadm:
        rig.insist("--failover-stop", name, *["--force"] * rng.randrange(2))
        if libvirt.pid(guest.name):
            raise Violation(f"{guest.name} still runs after its stop")
    else:
        rig.virsh(guest.node, rng.choice(("shutdown", "destroy")), guest.uuid)
        rig.wait(lambda: libvirt.pid(guest.name) == guest.process[1], f"{guest.name} still runs")
    libvirt.switch(switch, False)
    checks.check_records(rig)
    guest.disks = guest.process = None
    guest.files = rig.files(guest.node, guest)._replace(definition=guest.files.definition)


def start_guest(rig, guest, name_for_mdcadm=None):
    if name_for_mdcadm:
        rig.insist("--failover-resume", name_for_mdcadm)
    else:
        rig.virsh(guest.node, "start", guest.uuid)
    files = guest.files
    observe(rig, guest)
    if not guest.is_running:
        raise Violation(f"{guest.name} does not run on {guest.node} after its start")
    guest.files = files._replace(variables=files.variables or "blank", tpm=files.tpm or "blank")
    guest.may_boot = True


def shut_down(rig, rng):
    """That deletes a transient guest."""
    if len(rig.model.running) < 2:
        raise Impossible
    power_off(rig, rng, pick(rng, rig.model.running), by_mdcadm=rng.random() < 0.5)


def start(rig, rng):
    guest = pick(rng, (one for one in rig.model.guests if not one.is_running))
    start_guest(rig, guest, reported_name(rig, rng, guest) if rng.randrange(2) else None)


def rename(rig, rng):
    guest = pick(rng, (x for x in rig.model.guests if x.files.definition))
    name = free_name(rig, rng, guest.node)
    if was_running := guest.is_running:
        power_off(rig, rng, guest)
    rig.virsh(guest.node, "domrename", guest.uuid, name)
    definition = guest.files.definition.replace(f"<name>{guest.name}<", f"<name>{name}<")
    guest.name, guest.files = name, guest.files._replace(definition=definition)
    if was_running:
        start_guest(rig, guest)


def undefine_guest(rig, guest, variables_option):
    rig.virsh(guest.node, "undefine", guest.uuid, variables_option, "--snapshots-metadata")
    guest.files = guest.files._replace(definition="")


def make_transient(rig, rng):
    undefine_guest(
        rig, pick(rng, (x for x in rig.model.running if x.files.definition)), "--keep-nvram"
    )


def delete(rig, rng):
    guest = pick(rng, (x for x in rig.model.guests if rig.model.running != [x]))
    if guest.is_running:
        power_off(rig, rng, guest)
    if guest.files.definition:
        undefine_guest(rig, guest, "--nvram")


def reorder(rig, rng):
    """Naming a guest for the first time would start it."""
    if set(rig.candidates) & set(rig.absent) or len(rig.holders) > 1:
        raise Impossible
    names = [x.name for x in rig.model.guests if x.is_running or x.name in rig.model.order]
    rig.model.order = rng.sample(names, rng.randint(1, len(names)))
    rig.insist("--failover", ARRAY, *(f"--guest={x.replace(',', ',,')}" for x in rig.model.order))


def meddle(rig, rng):
    """Change a guest's leftovers on another host. No later start may use them."""
    guest = pick(rng, rig.model.guests)
    node = pick(rng, rig.candidates_but(guest.node))
    if guest.uuid not in (definition := rig.files(node, guest).definition):
        raise Impossible
    rig.report.log(f"somebody changes the files of {guest.name} on {node}")
    file = rig.write(node, "mock/new.xml", retitled(definition, "edit on a standby"))
    rig.libvirt[node].virsh("define", file, check=False)
    for path in (guest.variables_path, guest.tpm_path):
        rig.write(node, path, "state of a standby")


STEPS = {
    install: 4,
    edit: 3,
    change_state: 4,
    plug: 3,
    unplug: 2,
    snapshot: 3,
    commit: 2,
    copy: 2,
    shut_down: 2,
    start: 3,
    rename: 2,
    make_transient: 1,
    delete: 2,
    reorder: 1,
    meddle: 1,
}
"""The weight of each step."""
