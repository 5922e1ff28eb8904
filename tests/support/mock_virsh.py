"""A stand-in for virsh and libvirtd whose guests are real processes. See `mock_libvirt.py`.

    mock_virsh.py ROOT [--quiet] [--connect URI] VERB ...

It keeps libvirt's files below ROOT, in libvirt's places, and prints what virsh 9.0 prints. Its own
state is in ROOT/mock. A new verb is a function in `VERBS`.

A guest reads a counter from its first disk, and keeps writing the next number to all its disks. It
logs each acknowledged write, so a number that the log has twice is a lost write or a second writer.
A second log, by UUID, names the disks. The disk /dev/md/rN is block N of the embedded array r, and
an overlay is a full copy. The tests run it through `mock_libvirtd.py`.

Nothing watches the guests between calls, so the files of a killed guest stay until the next call.
"""

import fcntl
import json
import os
import re
import signal
import socket
import struct
import sys
import time
from xml.etree import ElementTree
from xml.parsers import expat

RUNNING, PAUSED, SHUT_OFF = 1, 3, 5
UNKNOWN, SHUTDOWN, DESTROYED, CRASHED, MIGRATED = 0, 1, 2, 3, 4
BY_USER, FOR_MIGRATION, IO_ERROR = 1, 2, 5
RUNNING_REASONS = {1: "booted", 2: "migrated", 5: "unpaused", 6: "migration canceled"}
PAUSED_REASONS = {BY_USER: "user", FOR_MIGRATION: "migration", IO_ERROR: "ioerror"}
DEFINITIONS, STATUS, LIBRARY = "etc/libvirt/qemu", "run/libvirt/qemu", "var/lib/libvirt/qemu"
INVALID = "Requested operation is not valid"
HOST_MODEL = "Skylake-Server-IBRS"
BLOCK = 4096
WRITE_PERIOD_S = 0.05
ROOT = ""


class Refusal(Exception):
    pass


def read(path):
    try:
        with open(f"{ROOT}/{path}") as file:
            return file.read()
    except OSError:
        return ""


def write(path, text):
    os.makedirs(os.path.dirname(f"{ROOT}/{path}"), exist_ok=True)
    with open(staged := f"{ROOT}/mock/.{os.getpid()}", "w") as file:
        file.write(text)
    os.replace(staged, f"{ROOT}/{path}")


def log(name, text):
    os.makedirs(f"{ROOT}/var/log/libvirt/qemu", exist_ok=True)
    with open(f"{ROOT}/var/log/libvirt/qemu/{name}.log", "a") as file:
        file.write(f"{time.strftime('%F %T')}.000+0000: {text}\n")


def exists(path):
    return os.path.exists(f"{ROOT}/{path}")


def remove(path):
    try:  # noqa: SIM105 - contextlib would slow every call
        os.unlink(f"{ROOT}/{path}")
    except FileNotFoundError:
        pass


def entries(directory):
    return sorted(os.listdir(f"{ROOT}/{directory}")) if exists(directory) else []


def remove_tree(path):
    if exists(path):
        import shutil  # noqa: PLC0415

        shutil.rmtree(f"{ROOT}/{path}", ignore_errors=True)


def move(old, new):
    if exists(old):
        os.rename(f"{ROOT}/{old}", f"{ROOT}/{new}")


def take_time(step):
    time.sleep(json.loads(read("mock/pace") or "{}").get(step, 0))


def name_option(name):
    return f"guest={name.replace(',', ',,')},debug-threads=on"


def pid_of(root, name):
    """Return the PID of the guest's process, or 0."""
    try:
        with open(f"{root}/run/libvirt/qemu/{name}.pid") as file:
            pid = int(file.read())
        with open(f"/proc/{pid}/cmdline") as file:
            return pid if name_option(name) in file.read() else 0
    except OSError:
        return 0


def set_state(name, state, reason):
    write(f"mock/{name}.state", f"{state} {reason}")
    if state != SHUT_OFF and (status := read(path := f"{STATUS}/{name}.xml")):
        words = state_words(state, reason)
        write(path, re.sub(r"state='\w+' reason='[\w ]+'", words, status, count=1))


def state_words(state, reason):
    if state == RUNNING:
        return f"state='running' reason='{RUNNING_REASONS[reason]}'"
    return f"state='paused' reason='{PAUSED_REASONS[reason]}'"


def state_of(name):
    state, reason = map(int, (read(f"mock/{name}.state") or f"{SHUT_OFF} {UNKNOWN}").split())
    if pid_of(ROOT, name):
        return (RUNNING, 1) if state == SHUT_OFF else (state, reason)
    state, reason = map(int, (read(f"mock/{name}.state") or f"{SHUT_OFF} {UNKNOWN}").split())
    return (state, reason) if state == SHUT_OFF else (SHUT_OFF, CRASHED)


def definition(name):
    if not (xml := read(f"etc/libvirt/qemu/{name}.xml")):
        raise Refusal(f"failed to get domain '{name}'")
    return xml[xml.index("<domain ") :]


def running_pid(name):
    if not (pid := pid_of(ROOT, name)):
        raise Refusal("Requested operation is not valid: domain is not running")
    return pid


def run_hook(argv, xml, env):
    import subprocess  # noqa: PLC0415

    command, env = [sys.executable, "-IS", *argv], os.environ | env
    return subprocess.run(command, input=xml, env=env, capture_output=True, text=True, check=False)


def call_hook(name, operation, xml):
    """Return the XML, as the hook has changed it."""
    if exists(hook := "etc/libvirt/hooks/qemu.d/mdcluster"):
        run_dir = json.loads(read("mock/host"))["run_dir"]
        env = {"MDCLUSTER_HOOK_RUN_DIR": run_dir}
        if exists("mock/mdcadm"):
            env["PATH"] = os.path.dirname(sys.executable)
            env["MDCLUSTER_SOCKET"] = f"{run_dir}/control.sock"
            env["MDCLUSTER_HOOK_DIR"] = f"{ROOT}/run/mdcluster-libvirt"
        done = run_hook([f"{ROOT}/{hook}", name, operation, "begin", "-"], xml, env)
        if done.returncode:
            raise Refusal(f"Hook script execution failed: {done.stderr}")
        return done.stdout or xml
    return xml


def live_definition(name):
    status = read(f"{STATUS}/{name}.xml")
    return status[status.find("<domain ") :].rstrip().removesuffix("</domstatus>")


def release(name, xml):
    """libvirt ignores a failure of this step."""
    if exists("mock/mdcadm"):
        try:  # noqa: SIM105
            call_hook(name, "release", xml)
        except Refusal:
            pass


# --- XML ---------------------------------------------------------------------------------------


def parse(xml):
    """Unlike ElementTree's own parser, this leaves the prefixes of namespaces as they are."""
    builder, parser = ElementTree.TreeBuilder(), expat.ParserCreate()
    parser.StartElementHandler, parser.EndElementHandler = builder.start, builder.end
    parser.CharacterDataHandler = builder.data
    try:
        parser.Parse(xml, True)
    except expat.ExpatError as error:
        raise Refusal(f"(domain_definition): {error}") from None
    return builder.close()


def formatted(element):
    text = ElementTree.tostring(element, "unicode").replace(" />", "/>")
    return re.sub('="([^"\']*)"', r"='\1'", text) + "\n"


def drop(root, is_unwanted):
    for parent in list(root.iter()):
        parent[:] = [child for child in parent if not is_unwanted(child)]


def inactive(xml):
    """Return the XML without the parts that libvirt reads only from a status file."""

    def is_runtime(one):
        if one.tag == "alias":
            return not one.get("name", "").startswith("ua-")
        if one.tag == "target":
            return one.get("dev", "").startswith("vnet")
        return one.tag in ("privateData", "mirror")

    before = formatted(domain := parse(xml))
    domain.attrib.pop("id", None)
    drop(domain, is_runtime)
    for one in domain.iterfind("devices/disk//*[@index]"):
        del one.attrib["index"]
    return xml if formatted(domain) == before else formatted(domain)


def decorated(xml, number):
    """Return the XML as the status file of the guest with that ID has it."""
    domain, index = parse(inactive(xml)), 0
    domain.set("id", str(number))

    def add_alias(device, name):
        if device.find("alias") is None:
            ElementTree.SubElement(device, "alias", name=name)

    for position, disk in enumerate(domain.iterfind("devices/disk")):
        layer = disk
        while layer is not None and (source := layer.find("source")) is not None:
            (source if layer is disk else layer).set("index", str(index := index + 1))
            node = f"<nodename type='storage' name='libvirt-{index}-storage'/>"
            source.append(parse(f"<privateData><nodenames>{node}</nodenames></privateData>"))
            if layer.find("backingStore") is None:
                ElementTree.SubElement(layer, "backingStore")
            layer = layer.find("backingStore")
        add_alias(disk, alias := f"virtio-disk{position}")
        disk.append(parse(f"<privateData><qom name='{alias}/virtio-backend'/></privateData>"))
    for position, interface in enumerate(domain.iterfind("devices/interface")):
        if interface.find("target") is None:
            ElementTree.SubElement(interface, "target", dev=f"vnet{number - 1 + position}")
        add_alias(interface, f"net{position}")
    for tpm in domain.iterfind("devices/tpm"):
        add_alias(tpm, "tpm0")
    return formatted(domain)


def path_of(layer):
    """Return the source of a <disk> or a <backingStore>, or ''."""
    source = None if layer is None else layer.find("source")
    return "" if source is None else source.get("dev") or source.get("file") or ""


def target_of(disk):
    return disk.find("target").get("dev")


def find_disk(domain, target_or_path):
    disks = domain.iterfind("devices/disk[target]")
    return next((x for x in disks if target_or_path in (target_of(x), path_of(x))), None)


def writable_disks(xml):
    """libvirt sorts the disks by their targets."""
    disks = sorted(parse(xml).iterfind("devices/disk[target]"), key=target_of)
    return {target_of(x): path_of(x) for x in disks if path_of(x) and x.find("readonly") is None}


def set_source(disk, path, *, is_block, image_format, backing=None):
    disk[:] = [one for one in disk if one.tag not in ("source", "backingStore")]
    disk.set("type", "block" if is_block else "file")
    disk.insert(1, ElementTree.Element("source", {"dev" if is_block else "file": path}))
    disk[2:2] = [] if backing is None else [backing]
    for driver in disk.iterfind("driver"):
        driver.set("type", image_format)


def format_of(disk):
    return next((x.get("type") for x in disk.iterfind("driver[@type]")), "raw")


# --- libvirt's list of guests ------------------------------------------------------------------


def names_in(directory):
    return [file[:-4] for file in entries(directory) if file.endswith(".xml")]


def all_names():
    return sorted({*names_in(DEFINITIONS), *(x for x in names_in(STATUS) if pid_of(ROOT, x))})


def is_persistent(name):
    return exists(f"{DEFINITIONS}/{name}.xml")


def uuid_of(name):
    xml = read(f"{DEFINITIONS}/{name}.xml") or read(f"{STATUS}/{name}.xml")
    return "".join(re.findall("<uuid>(.*?)</uuid>", xml)[:1])


def id_of(name):
    found = re.search(r"<domain [^>]*\bid='(\d+)'", read(f"{STATUS}/{name}.xml"))
    return int(found[1]) if found else 0


def look_up(word):
    """Return a guest's name. As in virsh, an ID goes before a UUID, and a UUID before a name."""
    names = all_names()
    found = [x for x in names if word.isdecimal() and pid_of(ROOT, x) and id_of(x) == int(word) > 0]
    found += [x for x in names if len(word) == 36 and uuid_of(x) == word.lower()]
    found += [x for x in names if x == word]
    if not found:
        raise Refusal(f"failed to get domain '{word}'")
    return found[0]


def admit(xml):
    """Return the name and the inactive XML of a guest that clashes with no other."""
    name = (domain := parse(xml := inactive(xml))).findtext("name")
    if not (uuid := domain.findtext("uuid")):
        uuid = re.sub("(.{8})(.{4})(.{4})(.{4})", r"\1-\2-\3-\4-", os.urandom(16).hex(), count=1)
        xml = xml.replace("</name>", f"</name>\n  <uuid>{uuid}</uuid>", 1)
    known = {uuid_of(one): one for one in all_names()}
    if known.get(uuid, name) != name:
        raise Refusal(
            f"operation failed: domain '{known[uuid]}' is already defined with uuid {uuid}"
        )
    if uuid not in known and name in known.values():
        raise Refusal(f"operation failed: domain '{name}' already exists with uuid {uuid_of(name)}")
    return name, xml


def save_definition(name, xml):
    write(f"{DEFINITIONS}/{name}.xml", f"<!--\nWARNING: AUTO-GENERATED FILE\n-->\n\n{xml}")


def save_status(name, xml, number):
    head = f"<domstatus {state_words(*state_of(name))} pid='{pid_of(ROOT, name)}'>"
    monitor = f"<monitor path='/{LIBRARY}/domain-{number}/monitor.sock' type='unix'/>"
    write(f"{STATUS}/{name}.xml", f"{head}\n  {monitor}\n  {decorated(xml, number)}</domstatus>\n")


def lock(name, flags=0):
    """Return a file whose lock keeps a guest's start apart from the clean-up after its last run."""
    file = open(f"{ROOT}/mock/{name}.lock", "w")  # noqa: SIM115
    try:
        fcntl.flock(file, fcntl.LOCK_EX | flags)
    except OSError:
        file.close()
        raise
    return file


def forget(name, xml, options=()):
    """Drop a guest that neither runs nor has a definition. By default, its TPM state goes too."""
    domain = parse(xml)
    for backend in domain.iterfind("devices/tpm/backend"):
        is_kept = backend.get("persistent_state") == "yes"
        if "tpm" in options if is_kept else "keep-tpm" not in options:
            remove_tree(f"var/lib/libvirt/swtpm/{domain.findtext('uuid')}")
    for kind in ("snapshot", "checkpoint"):
        remove_tree(f"{LIBRARY}/{kind}/{name}")
    remove(f"mock/{name}.state")


def clean_up(name):
    """Remove what libvirt removes after a guest's stop."""
    xml = live_definition(name)
    remove(f"{STATUS}/{name}.xml")
    remove(f"{STATUS}/{name}.pid")
    if xml and not is_persistent(name):
        forget(name, xml)


def reap(name):
    if exists(f"{STATUS}/{name}.xml") and not pid_of(ROOT, name):
        if state_of(name)[1] == CRASHED:
            log(name, "shutting down, reason=crashed")
        clean_up(name)


def reap_all():
    for name in names_in(STATUS):
        try:
            with lock(name, fcntl.LOCK_NB):
                reap(name)
        except BlockingIOError:
            pass


def end_process(name, pid, reason):
    xml = live_definition(name)
    log(name, f"shutting down, reason={'migrated' if reason == MIGRATED else 'destroyed'}")
    set_state(name, SHUT_OFF, reason)
    os.kill(pid, signal.SIGKILL)
    while pid_of(ROOT, name) == pid:
        time.sleep(0.005)
    with lock(name):
        reap(name)
    release(name, xml)


# --- the verbs ---------------------------------------------------------------------------------


def domstats(options):
    for name in [options["domain"]] if "domain" in options else all_names():
        state, reason = state_of(name)
        print(f"Domain: '{name}'\n  state.state={state}\n  state.reason={reason}")


def list_guests(options):
    """Only with --all, --uuid and --name."""
    for name in all_names():
        if "transient" not in options or not is_persistent(name):
            print(uuid_of(name), name)


def define(options):
    take_time("define_s")
    with open(options["file"]) as file:
        save_definition(*admit(file.read()))


def undefine(options):
    for kind, label in (("nvram", "nvram"), ("tpm", "TPM")):
        if kind in options and f"keep-{kind}" in options:
            raise Refusal(f"{INVALID}: cannot both keep and delete {label}")
    if not is_persistent(name := options["domain"]):
        raise Refusal(f"{INVALID}: cannot undefine transient domain")
    is_active = pid_of(ROOT, name)
    xml = live_definition(name) if is_active else definition(name)
    for kind in () if is_active else ("snapshot", "checkpoint"):
        if (found := entries(f"{LIBRARY}/{kind}/{name}")) and f"{kind}s-metadata" not in options:
            raise Refusal(f"{INVALID}: cannot delete inactive domain with {len(found)} {kind}s")
    if exists(saved := f"{LIBRARY}/save/{name}.save") and "managed-save" not in options:
        raise Refusal("Refusing to undefine while domain managed save image exists")
    remove(saved)
    if (variables := parse(xml).findtext("os/nvram")) and exists(variables):
        if "nvram" in options:
            remove(variables)
        elif "keep-nvram" not in options:
            raise Refusal(f"{INVALID}: cannot undefine domain with nvram")
    remove(f"{DEFINITIONS}/autostart/{name}.xml")
    remove(f"{DEFINITIONS}/{name}.xml")
    if not is_active:
        forget(name, xml, options)


def domrename(options):
    """The file of the UEFI variables and the log keep the old name."""
    name, new = options["domain"], options["new-name"]
    if pid_of(ROOT, name):
        raise Refusal(f"{INVALID}: cannot rename active domain")
    if exists(f"{LIBRARY}/save/{name}.save"):
        raise Refusal(f"{INVALID}: domain with a managed saved state can't be renamed")
    if new in all_names():
        raise Refusal(f"{INVALID}: domain with name '{new}' already exists")
    (domain := parse(definition(name))).find("name").text = new
    for path in (f"{LIBRARY}/snapshot/{{}}", f"{LIBRARY}/checkpoint/{{}}", "mock/{}.state"):
        move(path.format(name), path.format(new))
    save_definition(new, formatted(domain))
    remove(f"{DEFINITIONS}/{name}.xml")


def dumpxml(options):
    is_active = pid_of(ROOT, name := options["domain"])
    if not is_active or ("inactive" in options and is_persistent(name)):
        print(definition(name))
    elif "inactive" in options or "migratable" in options:
        print(inactive(live_definition(name)))
    else:
        drop(domain := parse(live_definition(name)), lambda one: one.tag == "privateData")
        print(formatted(domain))


def start(options):
    if pid_of(ROOT, name := options["domain"]):
        raise Refusal("Domain is already active")
    boot(name, definition(name), options)


def create(options):
    """A definition of the same guest stays as it is."""
    with open(options["file"]) as file:
        name, xml = admit(file.read())
    if pid_of(ROOT, name):
        raise Refusal(f"{INVALID}: domain '{name}' is already active")
    try:
        boot(name, xml, options)
    except Refusal:
        if not is_persistent(name):
            forget(name, xml)
        raise


def boot(name, xml, options):
    if exists(f"mock/{name}.unstartable"):
        raise Refusal(f"Failed to start domain '{name}'\nerror: internal error: QEMU has exited")
    if "force-boot" in options:
        remove(f"{LIBRARY}/save/{name}.save")
    call_hook(name, "prepare", xml)
    take_time("start_s")
    domain = ElementTree.fromstring(xml)
    if (variables := domain.findtext("os/nvram")) and not exists(variables):
        write(variables, "blank")
    tpm = f"var/lib/libvirt/swtpm/{domain.findtext('uuid')}/tpm2/tpm2-00.permall"
    if domain.find("devices/tpm") is not None and not exists(tpm):
        write(tpm, "blank")
    write(f"mock/{name}.boots", str(int(read(f"mock/{name}.boots") or 0) + 1))
    launch(name, xml, is_paused="paused" in options)


def spawn_guest(name, answering):
    actions = [(os.POSIX_SPAWN_DUP2, answering, 1)]
    actions += [(os.POSIX_SPAWN_OPEN, 2, f"{ROOT}/mock/log", os.O_WRONLY | os.O_CREAT, 0o600)]
    argv = [sys.executable, "-IS", __file__, ROOT, "-name", name_option(name)]
    os.posix_spawn(argv[0], argv, {}, file_actions=actions, setpgroup=0)


def launch(name, xml, *, is_paused):
    """Start the guest's process, and wait until it has opened its disks."""
    with lock(name):
        if pid_of(ROOT, name):
            raise Refusal(f"{INVALID}: domain is already running")
        reap(name)
        set_state(name, *((PAUSED, BY_USER) if is_paused else (RUNNING, 1)))
        write(f"mock/{name}.xml", xml)
        write(f"mock/{name}.disks", json.dumps(writable_disks(xml)))
        log(name, "starting up")
        answer, answering = os.pipe()
        spawn_guest(name, answering)
        os.close(answering)
        if (text := os.read(answer, 1000).decode()) != "ready":
            clean_up(name)
            raise Refusal(f"Failed to start domain '{name}'\nerror: Cannot access storage: {text}")


def change_running(name, domain):
    """As in libvirt, QEMU changes its disks first, and the status file follows."""
    pid, xml = running_pid(name), formatted(domain)
    remove(answer := f"mock/{name}.plugged")
    before = read(request := f"mock/{name}.disks")
    write(request, wanted := json.dumps(writable_disks(xml)))
    while wanted != before and not exists(answer):
        if pid_of(ROOT, name) != pid:
            raise Refusal("operation failed: domain is no longer running")
        time.sleep(0.005)
    if error := read(answer):
        raise Refusal(f"Cannot access storage file: {error}")
    save_status(name, xml, id_of(name))


def change_devices(options, change):
    """Apply `change` to the running guest, to its definition, or to both, as the options say."""
    is_active = pid_of(ROOT, name := options["domain"])
    is_config = "config" in options or "persistent" in options
    is_live = "live" in options or (is_active and "config" not in options)
    if is_live:
        running_pid(name)
        change(live := parse(live_definition(name)))
    if is_config := is_config or not is_live:
        if not is_persistent(name):
            raise Refusal(f"{INVALID}: transient domains do not have any persistent config")
        change(config := parse(definition(name)))
    if is_live:
        change_running(name, live)
    if is_config:
        save_definition(name, formatted(config))


def attach_disk(options):
    def attach(domain):
        if find_disk(domain, options["target"]) is not None:
            raise Refusal(f"{INVALID}: target {options['target']} already exists")
        cache = f" cache='{options['cache']}'" if "cache" in options else ""
        mode = "<readonly/>" if options.get("mode") == "readonly" else ""
        inside = f"<driver name='qemu'{cache}/><target dev='{options['target']}'/>{mode}"
        disk = parse(f"<disk type='' device='{options.get('type', 'disk')}'>{inside}</disk>")
        is_block, image_format = options["source"].startswith("/dev/"), options.get("subdriver")
        set_source(disk, options["source"], is_block=is_block, image_format=image_format or "raw")
        devices = domain.find("devices")
        disks = [position for position, one in enumerate(devices, 1) if one.tag == "disk"]
        devices.insert(max(disks, default=0), disk)

    change_devices(options, attach)


def detach_disk(options):
    def detach(domain):
        if (disk := find_disk(domain, options["target"])) is None:
            raise Refusal(f"No disk found whose source path or target is {options['target']}")
        domain.find("devices").remove(disk)

    change_devices(options, detach)


def switch_disks(name, changes):
    """Apply each change to a disk of the running guest. The definition follows only for a disk that
    has the same target and source there."""
    running_pid(name)
    live = parse(inactive(live_definition(name)))
    config = parse(definition(name) if is_persistent(name) else "<domain/>")
    before = formatted(config)
    for target, change in changes.items():
        if (disk := find_disk(live, target)) is None:
            raise Refusal(f"invalid argument: disk '{target}' not found in domain")
        twin, path = find_disk(config, target_of(disk)), path_of(disk)
        change(disk)
        if path_of(twin) == path:
            change(twin)
    change_running(name, live)
    if formatted(config) != before:
        save_definition(name, formatted(config))


def create_image(path):
    if not path.startswith("/dev/") and not exists(path):
        write(path, "")


def snapshot_create_as(options):
    """Only external snapshots of a running guest, with a --diskspec for each of its disks."""

    def overlay(spec):
        def change(disk):
            backing = ElementTree.Element("backingStore", type=disk.get("type"))
            ElementTree.SubElement(backing, "format", type=format_of(disk))
            backing.extend(one for one in disk if one.tag in ("source", "backingStore"))
            create_image(spec["file"])
            is_block = spec.get("stype") == "block"
            set_source(disk, spec["file"], is_block=is_block, image_format="qcow2", backing=backing)

        return change

    running_pid(name := options["domain"])
    if "disk-only" not in options:
        raise Refusal("Operation not supported: internal snapshots of a VM with pflash firmware")
    specs = (one.split(",") for one in options.get("diskspec", ()))
    specs = {target: dict(x.split("=", 1) for x in rest) for target, *rest in specs}
    for target in writable_disks(live_definition(name)).keys() - specs.keys():
        cause = f"source for disk '{target}' is not a regular file"
        raise Refusal(f"unsupported configuration: {cause}; refusing to generate its name")
    switch_disks(name, {x: overlay(one) for x, one in specs.items() if one.get("snapshot") != "no"})
    if "no-metadata" not in options:
        label = options.get("name") or str(int(time.time()))
        write(f"{LIBRARY}/snapshot/{name}/{label}.xml", "<domainsnapshot/>")


def blockcopy(options):
    """Only with --pivot."""

    def change(disk):
        create_image(options["dest"])
        is_block, image_format = "blockdev" in options, options.get("format") or format_of(disk)
        set_source(disk, options["dest"], is_block=is_block, image_format=image_format)

    running_pid(name := options["domain"])
    if is_persistent(name) and "transient-job" not in options:
        raise Refusal(f"{INVALID}: domain is not transient")
    switch_disks(name, {options["path"]: change})


def blockcommit(options):
    """Only with --pivot. The active layer goes into the bottom of the chain, or with --shallow into
    the next layer."""

    def change(disk):
        if not (chain := disk.findall(".//backingStore[source]")):
            raise Refusal(f"invalid argument: top '{path_of(disk)}' in chain has no backing file")
        base = chain[0 if "shallow" in options else -1]
        is_block, image_format = base.get("type") == "block", base.find("format").get("type")
        rest = base.find("backingStore")
        set_source(disk, path_of(base), is_block=is_block, image_format=image_format, backing=rest)

    switch_disks(options["domain"], {options["path"]: change})


def shutdown(options):
    os.kill(running_pid(options["domain"]), signal.SIGUSR1)


def destroy(options):
    end_process(options["domain"], running_pid(options["domain"]), DESTROYED)


def suspend(options):
    running_pid(options["domain"])
    set_state(options["domain"], PAUSED, BY_USER)


def resume(options):
    running_pid(options["domain"])
    set_state(options["domain"], RUNNING, 5)


def connect(uri):
    """Go on as the libvirtd of the host that the URI names."""
    global ROOT  # noqa: PLW0603
    if uri.startswith("qemu+ssh://"):
        node, logs = uri.split("/")[2], json.loads(read("mock/host"))["logs"]
        if exists("mock/no-ssh"):
            raise Refusal(f"Cannot recv data: ssh: connect to host {node}: No route to host")
        take_time("ssh_s")
        ROOT = os.readlink(f"{logs}/.{node}")


def on_host(uri, work):
    global ROOT  # noqa: PLW0603
    own = ROOT
    try:
        connect(uri)
        return work()
    finally:
        ROOT = own


def migrate(options):
    """As with libvirtd, the job outlasts its virsh."""
    running_pid(name := options["domain"])
    if exists(f"mock/{name}.backup"):
        raise Refusal("Timed out during operation: cannot acquire state change lock")
    if "tls" in options and exists("mock/bad-certificate"):
        raise Refusal("internal error: The server certificate has expired")
    write(f"mock/{name}.options", " ".join(options))
    live = inactive(live_definition(name))
    xml = definition(name) if is_persistent(name) else live
    if "xml" in options:
        with open(options["xml"]) as file:
            live = xml = file.read()  # as in libvirt's qemuMigrationSrcRun
    if "persistent-xml" in options:
        with open(options["persistent-xml"]) as file:
            xml = file.read()
    remove(f"mock/{name}.abort")
    write(f"mock/{name}.job", "copying")
    answer, answering = os.pipe()
    if os.fork():
        os.close(answering)
        if error := os.read(answer, 1000).decode():
            raise Refusal(error)
        return
    os.setsid()
    os.closerange(0, 3)
    for _ in range(3):
        os.open(os.devnull, os.O_RDWR)
    try:
        run_migration(name, live, xml, options)
    except Refusal as refusal:
        error = str(refusal)
    else:
        error = ""
    finally:
        remove(f"mock/{name}.job")
    os.write(answering, error.encode())
    os._exit(0)


def hold_at(name, step):
    write(f"mock/{name}.job", step)
    while exists(f"mock/{name}.held-{step}"):
        if step == "copying" and exists(f"mock/{name}.abort"):
            raise Refusal("operation aborted: migration out: canceled by client")
        time.sleep(0.01)


def copy_memory(name, xml):
    """Take the time of a copy through one tunnel, on a link that all migrations share."""
    if not (pace := json.loads(read("mock/pace") or "{}")):
        return
    take_time("incoming_s")
    left_gbit, last_s = int(parse(xml).findtext("memory")) * 8192 / 1e9, time.monotonic()
    write(f"mock/on-link/{name}", "")
    while left_gbit > 0:
        rate = min(pace["tunnel_gbit"], pace["link_gbit"] / len(entries("mock/on-link")))
        time.sleep(min(0.1, left_gbit / rate))
        left_gbit -= rate * ((now_s := time.monotonic()) - last_s)
        last_s = now_s
    remove(f"mock/on-link/{name}")


def state_files(xml):
    domain = ElementTree.fromstring(xml)
    tpm = f"var/lib/libvirt/swtpm/{domain.findtext('uuid')}/tpm2/tpm2-00.permall"
    return [path for path in (domain.findtext("os/nvram"), tpm) if path]


def run_migration(name, live, xml, options):
    pid, uri, files = running_pid(name), options["desturi"], {}
    hold_at(name, "copying")
    copy_memory(name, live)

    def arrive():
        if exists("mock/stopped"):
            raise Refusal("operation failed: Lost connection to destination host")
        if pid_of(ROOT, name) or exists(f"mock/{name}.unstartable"):
            raise Refusal("internal error: QEMU has exited on the target")
        _, admitted = admit(call_hook(name, "migrate", live))
        call_hook(name, "prepare", admitted)
        for path, text in files.items():
            write(path, text)
        launch(name, admitted, is_paused=True)
        if "persistent" in options:
            save_definition(name, inactive(xml))

    if running_pid(name) != pid:
        raise Refusal("operation failed: domain is no longer running")
    # After a failed migration, the guest may have noted its memory once more before it went on.
    remove(f"mock/{name}.{pid}.halted")
    set_state(name, PAUSED, FOR_MIGRATION)
    try:
        while not exists(f"mock/{name}.{pid}.halted") and pid_of(ROOT, name) == pid:
            time.sleep(0.005)
        files |= {path: read(path) for path in state_files(live) if exists(path)}
        files[f"mock/{name}.memory"] = read(f"mock/{name}.{pid}.halted")
        on_host(uri, arrive)
        if "suspend" not in options:
            on_host(uri, lambda: set_state(name, RUNNING, 2))
        hold_at(name, "arrived")
        if exists(f"mock/{name}.loses-reply") or pid_of(ROOT, name) != pid:
            raise Refusal("End of file while reading data: Input/output error")
    except Refusal:
        if pid_of(ROOT, name) == pid:
            set_state(name, RUNNING, 6)
        raise
    if "undefinesource" in options:
        remove(f"{DEFINITIONS}/{name}.xml")
    end_process(name, pid, MIGRATED)
    hold_at(name, "gone")


def domjobinfo(options):
    running_pid(name := options["domain"])
    if exists(f"mock/{name}.job"):
        print("Job type:         Unbounded   \nOperation:        Outgoing migration")
        print("Data remaining:   512.000 MiB\nData total:       1.000 GiB")
    elif exists(f"mock/{name}.backup"):
        print("Job type:         Unbounded   \nOperation:        Backup      ")
    else:
        print("Job type:         None        ")


def domjobabort(options):
    if exists(backup := f"mock/{options['domain']}.backup"):
        remove(backup)
        return
    if not exists(f"mock/{options['domain']}.job"):
        raise Refusal("Requested operation is not valid: no job is active on the domain")
    write(f"mock/{options['domain']}.abort", "")


def net_list(_):
    print(read("mock/networks"))


def host_cpu():
    """Return the number of the CPU's model, and its features."""
    number, *features = (read("mock/cpu") or "85").split()
    return number, features


def capabilities(_):
    signature = f"<signature family='6' model='{host_cpu()[0]}' stepping='4'/>"
    print(f"<capabilities><host><cpu><vendor>Intel</vendor>{signature}</cpu></host></capabilities>")


def domcapabilities(options):
    if options["machine"] not in read("mock/machines").split():
        raise Refusal(f"the machine '{options['machine']}' is not supported by emulator")
    firmware = "<value>efi</value>" if exists("usr/share/OVMF") else ""
    print(f"<domainCapabilities><os><enum name='firmware'>{firmware}</enum></os>")
    features = "".join(f"<feature policy='require' name='{x}'/>" for x in host_cpu()[1])
    model = f"<model fallback='forbid'>{HOST_MODEL}</model><vendor>Intel</vendor>{features}"
    print(f"<cpu><mode name='host-model' supported='yes'>{model}</mode></cpu>")
    print("</domainCapabilities>")


def compare_cpu(options):
    cpu = ElementTree.parse(options["file"])
    missing = {x.get("name") for x in cpu.iterfind("feature[@policy='require']")} - {*host_cpu()[1]}
    if missing or cpu.findtext("model") not in (HOST_MODEL, *read("mock/cpus").split()):
        raise Refusal("the CPU is incompatible with host CPU")


def version(_):
    print(f"Running against daemon: {read('mock/version') or '9.0.0'}")


def domxml_to_native(options):
    for device in ElementTree.parse(options["xml"]).iterfind("devices/*[@model]"):
        if (model := device.get("model")) in read("mock/unknown-models").split():
            raise Refusal(f"unsupported configuration: unknown {device.tag} model '{model}'")


VERBS = {
    "version": version,
    "domxml-to-native": domxml_to_native,
    "domstats": domstats,
    "list": list_guests,
    "define": define,
    "undefine": undefine,
    "domrename": domrename,
    "dumpxml": dumpxml,
    "create": create,
    "attach-disk": attach_disk,
    "detach-disk": detach_disk,
    "snapshot-create-as": snapshot_create_as,
    "blockcopy": blockcopy,
    "blockcommit": blockcommit,
    "start": start,
    "shutdown": shutdown,
    "destroy": destroy,
    "suspend": suspend,
    "resume": resume,
    "migrate": migrate,
    "domjobinfo": domjobinfo,
    "domjobabort": domjobabort,
    "net-list": net_list,
    "capabilities": capabilities,
    "domcapabilities": domcapabilities,
    "hypervisor-cpu-compare": compare_cpu,
}
POSITIONAL = {
    "domxml-to-native": ("format", "xml"),
    "define": ("file",),
    "create": ("file",),
    "domrename": ("domain", "new-name"),
    "attach-disk": ("domain", "source", "target"),
    "detach-disk": ("domain", "target"),
    "snapshot-create-as": ("domain", "name"),
    "blockcopy": ("domain", "path", "dest"),
    "blockcommit": ("domain", "path"),
    "migrate": ("domain", "desturi"),
}
WITH_VALUE = {"connect", "diskspec", "cache", "subdriver", "type", "mode", "format"}
WITH_VALUE |= {name for names in POSITIONAL.values() for name in names} - {"name"}


def shell():
    """As in virsh, a command that fails neither ends the shell nor sets its exit code."""
    import shlex  # noqa: PLC0415

    for line in sys.stdin:
        print("virsh # ", end="")
        try:
            virsh(shlex.split(line))
        except SystemExit as error:
            print(error, file=sys.stderr)


def virsh(words):
    options, plain = {}, []
    while words:
        word, *words = words
        name, has_value, value = word.removeprefix("--").partition("=")
        if not word.startswith("--"):
            plain.append(word)
            continue
        value = words.pop(0) if name in WITH_VALUE and not has_value else value
        options[name] = [*options.get(name, ()), value] if name == "diskspec" else value
    try:
        connect(options.get("connect", ""))
    except Refusal as refusal:
        sys.exit(f"error: failed to connect to the hypervisor\nerror: {refusal}")
    if not plain:
        shell()
        return
    verb, *rest = plain
    unnamed = (name for name in POSITIONAL.get(verb, ("domain",)) if name not in options)
    options |= dict(zip(unnamed, rest, strict=False))
    while exists("mock/hung"):
        time.sleep(0.02)
    try:
        if exists("mock/stopped"):
            raise Refusal("failed to connect to the hypervisor")
        reap_all()
        if "domain" in options:
            options["domain"] = look_up(options["domain"])
        VERBS[verb](options)
    except Refusal as refusal:
        sys.exit(f"error: {refusal}")


# --- a guest -----------------------------------------------------------------------------------


class NbdDisk:
    def __init__(self, path, block):
        self._offset, self._socket = block * BLOCK, socket.socket(socket.AF_UNIX)
        self._socket.connect(path)
        self._receive(18)
        self._socket.sendall(struct.pack(">I8sII", 3, b"IHAVEOPT", 1, 0))
        self._receive(10)

    def _receive(self, size):
        if len(data := self._socket.recv(size, socket.MSG_WAITALL)) < size:
            raise ConnectionError("the array has gone")
        return data

    def _request(self, flags, command, data=b""):
        header = struct.pack(">IHHQQI", 0x25609513, flags, command, 0, self._offset, BLOCK)
        self._socket.sendall(header + data)
        if error := struct.unpack(">IIQ", self._receive(16))[1]:
            raise OSError(error, os.strerror(error))

    def read(self):
        self._request(0, 0)
        return self._receive(BLOCK)

    def write(self, data):
        self._request(1, 1, data)

    def close(self):
        self._socket.close()


class FileDisk:
    def __init__(self, path):
        self._fd = os.open(path, os.O_RDWR)

    def read(self):
        return os.pread(self._fd, BLOCK, 0)

    def write(self, data):
        os.pwrite(self._fd, data, 0)

    def close(self):
        os.close(self._fd)


def open_disk(source, host):
    if exists(source):
        return FileDisk(f"{ROOT}/{source}")
    array = (device := os.path.basename(source)).rstrip("0123456789")
    array = device if os.path.exists(f"{host['run_dir']}/nbd/{device}.sock") else array
    return NbdDisk(f"{host['run_dir']}/nbd/{array}.sock", int(device[len(array) :] or 0))


class Guest:
    """The process that stands for QEMU."""

    def __init__(self, name):
        self.name, self.host, self.xml = (
            name,
            json.loads(read("mock/host")),
            read(f"mock/{name}.xml"),
        )
        self.request, self.sources, self.disks = "{}", {}, {}
        # A guest that has arrived continues from its memory, however old that is.
        self.counter = int(memory) if (memory := read(f"mock/{name}.memory")) else None
        self.has_arrived = exists(f"mock/{name}.memory")
        remove(f"mock/{name}.memory")
        self.writes, self.disk_log = (
            os.open(f"{self.host['logs']}/{file}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            for file in (name, parse(self.xml).findtext("uuid"))
        )

    def plug(self, request):
        """Open the disks. A target with another source gets a copy of its data.

        Any disk but the first may be missing if it is on no array, and is then left out.
        """
        wanted = json.loads(request)
        sources = {
            target: source
            for position, (target, source) in enumerate(wanted.items())
            if not position or source.startswith("/dev/md/") or os.path.isfile(f"{ROOT}/{source}")
        }
        new = {x: open_disk(y, self.host) for x, y in sources.items() if self.sources.get(x) != y}
        for target in new.keys() & self.disks.keys():
            new[target].write(self.disks[target].read().ljust(BLOCK, b"\0"))
        for target, disk in self.disks.items():
            if target in new or target not in sources:
                disk.close()
        self.disks = {target: new.get(target) or self.disks[target] for target in sources}
        self.request, self.sources = request, sources

    def follow_requests(self):
        if (request := read(f"mock/{self.name}.disks")) not in ("", self.request):
            try:
                self.plug(request)
            except OSError as error:
                write(f"mock/{self.name}.disks", self.request)
                write(f"mock/{self.name}.plugged", str(error))
            else:
                write(f"mock/{self.name}.plugged", "")

    def record(self, **facts):
        facts |= {"node": self.host["node"], "pid": os.getpid(), "disks": self.sources}
        os.write(self.disk_log, f"{json.dumps(facts)}\n".encode())

    def count(self):
        if exists(f"mock/{self.name}.io-error"):
            raise OSError
        if self.counter is None:
            found = {target: int.from_bytes(x.read()[:8]) for target, x in self.disks.items()}
            self.record(found=found)
            self.counter = next(iter(found.values()), 0)
        for disk in self.disks.values():
            disk.write((self.counter + 1).to_bytes(8).ljust(BLOCK, b"\0"))
        self.counter += 1
        self.record(wrote=self.counter)
        os.write(self.writes, f"{self.counter} {self.host['node']} {os.getpid()}\n".encode())

    def shut_down(self):
        take_time("shutdown_s")
        if exists(f"mock/{self.name}.writes-at-shutdown"):
            for path in state_files(self.xml):
                write(path, f"shut down on {self.host['node']}")
        self.end("/usr/sbin/libvirtd")

    def end(self, sender):
        """End as QEMU does on SIGTERM, which libvirt takes for a shutdown whoever has sent it."""
        log(self.name, f"qemu-system-x86_64: terminating on signal 15 from pid 7 ({sender})")
        log(self.name, "shutting down, reason=shutdown")
        set_state(self.name, SHUT_OFF, SHUTDOWN)
        for disk in self.disks.values():
            disk.close()
        if not exists("mock/stopped"):
            with lock(self.name):
                clean_up(self.name)


def run_guest(name):
    guest, presses, kills = Guest(name), [], []
    signal.signal(signal.SIGUSR1, lambda *_: presses.append(1))
    signal.signal(signal.SIGTERM, lambda *_: kills.append(1))
    write(f"{STATUS}/{name}.pid", str(os.getpid()))
    write(f"{STATUS}/last-id", str(number := int(read(f"{STATUS}/last-id") or 0) + 1))
    save_status(name, guest.xml, number)
    try:
        guest.plug(read(f"mock/{name}.disks"))
    except OSError as error:
        os.write(1, str(error).encode())
        return
    state = [read(path) for path in state_files(guest.xml)]
    guest.record(began="arrives" if guest.has_arrived else "boots", xml=guest.xml, state=state)
    try:  # noqa: SIM105
        os.write(1, b"ready")
    except BrokenPipeError:
        pass  # libvirtd goes on with a start whose virsh was killed.
    while exists("mock/host"):
        guest.follow_requests()
        if kills:
            guest.end("/usr/bin/earlyoom")
            return
        if read(f"mock/{name}.state").startswith(str(RUNNING)):
            if presses and not exists(f"mock/{name}.deaf"):
                guest.shut_down()
                return
            try:
                guest.count()
            except OSError:
                set_state(name, PAUSED, IO_ERROR)
        elif read(f"mock/{name}.state") == f"{PAUSED} {FOR_MIGRATION}":
            write(f"mock/{name}.{os.getpid()}.halted", str(guest.counter or ""))
        time.sleep(WRITE_PERIOD_S)


if __name__ == "__main__":
    ROOT = sys.argv[1]
    if sys.argv[2] == "-name":
        run_guest(sys.argv[3].removeprefix("guest=").rpartition(",")[0].replace(",,", ","))
    else:
        virsh(sys.argv[2:])
