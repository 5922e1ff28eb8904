"""A stand-in for virsh and libvirtd whose guests are real processes. See `mock_libvirt.py`.

    mock_virsh.py ROOT [--quiet] [--connect URI] VERB ...

It keeps libvirt's files below ROOT, in libvirt's places, and prints what virsh 9.0 prints. Its own
state is in ROOT/mock. A new verb is a function in `VERBS`.

A guest reads a counter from its disk, and keeps writing the next number. It logs each acknowledged
write, so a number that the log has twice is a lost write or a second writer. The disk /dev/md/rN
is block N of the embedded array r. This file imports little, since it starts for every call.
"""

import json
import os
import signal
import socket
import struct
import sys
import time
from xml.etree import ElementTree

RUNNING, PAUSED, SHUT_OFF = 1, 3, 5
UNKNOWN, SHUTDOWN, DESTROYED, CRASHED, MIGRATED = 0, 1, 2, 3, 4
BY_USER, FOR_MIGRATION, IO_ERROR = 1, 2, 5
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
    if exists(path):
        os.unlink(f"{ROOT}/{path}")


def pid_of(root, name):
    """Return the PID of the guest's process, or 0."""
    try:
        with open(f"{root}/run/libvirt/qemu/{name}.pid") as file:
            pid = int(file.read())
        with open(f"/proc/{pid}/cmdline") as file:
            return pid if f"guest={name}," in file.read() else 0
    except OSError:
        return 0


def set_state(name, state, reason):
    write(f"mock/{name}.state", f"{state} {reason}")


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


def call_hook(name, operation, xml):
    """Return the XML, as the hook has changed it."""
    if exists(hook := "etc/libvirt/hooks/qemu.d/mdcluster"):
        import subprocess  # noqa: PLC0415

        run_dir = json.loads(read("mock/host"))["run_dir"]
        env = {**os.environ, "MDCLUSTER_HOOK_RUN_DIR": run_dir}
        if exists("mock/mdcadm"):
            env["PATH"] = os.path.dirname(sys.executable)
            env["MDCLUSTER_SOCKET"] = f"{run_dir}/control.sock"
            env["MDCLUSTER_HOOK_DIR"] = f"{ROOT}/run/mdcluster-libvirt"
        command = [sys.executable, "-IS", f"{ROOT}/{hook}", name, operation, "begin", "-"]
        done = subprocess.run(command, input=xml, env=env, capture_output=True, text=True)  # noqa: PLW1510
        if done.returncode:
            raise Refusal(f"Hook script execution failed: {done.stderr}")
        return done.stdout or xml
    return xml


def live_definition(name):
    status = read(f"run/libvirt/qemu/{name}.xml")
    return status.removeprefix("<domstatus>").removesuffix("</domstatus>")


def release(name):
    """libvirt ignores a failure of this step."""
    if exists("mock/mdcadm"):
        try:  # noqa: SIM105 - contextlib would slow every call
            call_hook(name, "release", live_definition(name))
        except Refusal:
            pass


# --- the verbs ---------------------------------------------------------------------------------


def domstats(options):
    for file in sorted(os.listdir(f"{ROOT}/etc/libvirt/qemu")):
        if file.endswith(".xml") and options.get("domain", file[:-4]) == file[:-4]:
            state, reason = state_of(file[:-4])
            print(f"Domain: '{file[:-4]}'\n  state.state={state}\n  state.reason={reason}")


def define(options):
    with open(options["file"]) as file:
        xml = file.read()
    name = ElementTree.fromstring(xml).findtext("name")
    write(f"etc/libvirt/qemu/{name}.xml", f"<!--\nWARNING: AUTO-GENERATED FILE\n-->\n\n{xml}")


def dumpxml(options):
    name = options["domain"]
    is_live = pid_of(ROOT, name) and "inactive" not in options
    print(live_definition(name) if is_live else definition(name))


def start(options):
    xml = definition(name := options["domain"])
    if pid_of(ROOT, name):
        raise Refusal("Domain is already active")
    if exists(f"mock/{name}.unstartable"):
        raise Refusal(f"Failed to start domain '{name}'\nerror: internal error: QEMU has exited")
    if "force-boot" in options:
        remove(f"var/lib/libvirt/qemu/save/{name}.save")
    call_hook(name, "prepare", xml)
    domain = ElementTree.fromstring(xml)
    if (variables := domain.findtext("os/nvram")) and not exists(variables):
        write(variables, "blank")
    tpm = f"var/lib/libvirt/swtpm/{domain.findtext('uuid')}/tpm2/tpm2-00.permall"
    if domain.find("devices/tpm") is not None and not exists(tpm):
        write(tpm, "blank")
    write(f"mock/{name}.boots", str(int(read(f"mock/{name}.boots") or 0) + 1))
    launch(name, xml, is_paused="paused" in options)


def launch(name, xml, *, is_paused):
    """Start the guest's process, and wait until it has opened its disk."""
    set_state(name, *((PAUSED, BY_USER) if is_paused else (RUNNING, 1)))
    write(f"run/libvirt/qemu/{name}.xml", f"<domstatus>{xml}</domstatus>")
    log(name, "starting up")
    answer, answering = os.pipe()
    actions = [(os.POSIX_SPAWN_DUP2, answering, 1)]
    actions += [(os.POSIX_SPAWN_OPEN, 2, f"{ROOT}/mock/log", os.O_WRONLY | os.O_CREAT, 0o600)]
    argv = [sys.executable, "-IS", __file__, ROOT, "-name", f"guest={name},debug-threads=on"]
    os.posix_spawn(argv[0], argv, {}, file_actions=actions, setsid=True)
    os.close(answering)
    if (text := os.read(answer, 1000).decode()) != "ready":
        raise Refusal(f"Failed to start domain '{name}'\nerror: Cannot access storage: {text}")


def shutdown(options):
    os.kill(running_pid(options["domain"]), signal.SIGUSR1)


def destroy(options):
    pid = running_pid(name := options["domain"])
    log(name, "shutting down, reason=destroyed")
    set_state(name, SHUT_OFF, DESTROYED)
    os.kill(pid, signal.SIGKILL)
    while pid_of(ROOT, name):
        time.sleep(0.005)
    release(name)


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
    live, xml = live_definition(name), definition(name)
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
        run_migration(name, options["desturi"], live, xml, is_suspended="suspend" in options)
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


def state_files(xml):
    domain = ElementTree.fromstring(xml)
    tpm = f"var/lib/libvirt/swtpm/{domain.findtext('uuid')}/tpm2/tpm2-00.permall"
    return [path for path in (domain.findtext("os/nvram"), tpm) if path]


def run_migration(name, uri, live, xml, *, is_suspended):
    pid = running_pid(name)
    files = {path: read(path) for path in state_files(xml)}
    hold_at(name, "copying")

    def arrive():
        if pid_of(ROOT, name) or exists(f"mock/{name}.unstartable"):
            raise Refusal("internal error: QEMU has exited on the target")
        admitted = call_hook(name, "migrate", live)
        call_hook(name, "prepare", admitted)
        for path, text in {f"etc/libvirt/qemu/{name}.xml": xml, **files}.items():
            write(path, text)
        launch(name, admitted, is_paused=True)

    if running_pid(name) != pid:
        raise Refusal("operation failed: domain is no longer running")
    set_state(name, PAUSED, FOR_MIGRATION)
    try:
        while not exists(f"mock/{name}.{pid}.halted") and pid_of(ROOT, name) == pid:
            time.sleep(0.005)
        counter = read(f"mock/{name}.{pid}.halted")
        files[f"mock/{name}.memory"] = counter
        on_host(uri, arrive)
        if not is_suspended:
            on_host(uri, lambda: set_state(name, RUNNING, 2))
        hold_at(name, "arrived")
        if exists(f"mock/{name}.loses-reply") or pid_of(ROOT, name) != pid:
            raise Refusal("End of file while reading data: Input/output error")
    except Refusal:
        if pid_of(ROOT, name) == pid:
            remove(f"mock/{name}.{pid}.halted")
            set_state(name, RUNNING, 6)
        raise
    log(name, "shutting down, reason=migrated")
    set_state(name, SHUT_OFF, MIGRATED)
    os.kill(pid, signal.SIGKILL)
    while pid_of(ROOT, name) == pid:
        time.sleep(0.005)
    release(name)
    hold_at(name, "gone")


def domjobinfo(options):
    running_pid(name := options["domain"])
    if exists(f"mock/{name}.job"):
        print("Job type:         Unbounded   \nOperation:        Outgoing migration")
        print("Data remaining:   512.000 MiB\nData total:       1.000 GiB")
    else:
        print("Job type:         None        ")


def domjobabort(options):
    if not exists(f"mock/{options['domain']}.job"):
        raise Refusal("Requested operation is not valid: no job is active on the domain")
    write(f"mock/{options['domain']}.abort", "")


def net_list(_):
    print(read("mock/networks"))


def domcapabilities(options):
    if options["machine"] not in read("mock/machines").split():
        raise Refusal(f"the machine '{options['machine']}' is not supported by emulator")
    firmware = "<value>efi</value>" if exists("usr/share/OVMF") else ""
    print(f"<domainCapabilities><os><enum name='firmware'>{firmware}</enum></os>")
    print("</domainCapabilities>")


def compare_cpu(options):
    if ElementTree.parse(options["file"]).findtext("model") not in read("mock/cpus").split():
        raise Refusal("the CPU is incompatible with host CPU")


VERBS = {
    "domstats": domstats,
    "define": define,
    "dumpxml": dumpxml,
    "start": start,
    "shutdown": shutdown,
    "destroy": destroy,
    "suspend": suspend,
    "resume": resume,
    "migrate": migrate,
    "domjobinfo": domjobinfo,
    "domjobabort": domjobabort,
    "net-list": net_list,
    "domcapabilities": domcapabilities,
    "hypervisor-cpu-compare": compare_cpu,
}
WITH_VALUE = ("connect", "domain", "file", "desturi")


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
        else:
            options[name] = words.pop(0) if name in WITH_VALUE and not has_value else value
    try:
        connect(options.get("connect", ""))
    except Refusal as refusal:
        sys.exit(f"error: failed to connect to the hypervisor\nerror: {refusal}")
    if not plain:
        shell()
        return
    verb, *rest = plain
    options |= dict(zip(("file" if verb == "define" else "domain", "desturi"), rest, strict=False))
    while exists("mock/hung"):
        time.sleep(0.02)
    try:
        if exists("mock/stopped"):
            raise Refusal("failed to connect to the hypervisor")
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


class FileDisk:
    def __init__(self, path):
        self._fd = os.open(path, os.O_RDWR)

    def read(self):
        return os.pread(self._fd, BLOCK, 0)

    def write(self, data):
        os.pwrite(self._fd, data, 0)


def open_disk(name, host):
    source = ElementTree.fromstring(definition(name)).find("devices/disk/source").get("dev")
    if exists(source):
        return FileDisk(f"{ROOT}/{source}")
    array = (device := os.path.basename(source)).rstrip("0123456789")
    array = device if os.path.exists(f"{host['run_dir']}/nbd/{device}.sock") else array
    return NbdDisk(f"{host['run_dir']}/nbd/{array}.sock", int(device[len(array) :] or 0))


def run_guest(name):
    host, presses = json.loads(read("mock/host")), []
    signal.signal(signal.SIGUSR1, lambda *_: presses.append(1))
    write(f"run/libvirt/qemu/{name}.pid", str(os.getpid()))
    try:
        disk = open_disk(name, host)
    except OSError as error:
        os.write(1, str(error).encode())
        return
    # A guest that has arrived continues from its memory, however old that is.
    counter = int(memory) if (memory := read(f"mock/{name}.memory")) else None
    remove(f"mock/{name}.memory")
    os.write(1, b"ready")
    writes = os.open(f"{host['logs']}/{name}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    while exists("mock/host"):
        if read(f"mock/{name}.state").startswith(str(RUNNING)):
            if presses and not exists(f"mock/{name}.deaf"):
                if exists(f"mock/{name}.writes-at-shutdown"):
                    for path in state_files(definition(name)):
                        write(path, f"shut down on {host['node']}")
                log(name, "shutting down, reason=shutdown")
                set_state(name, SHUT_OFF, SHUTDOWN)
                return
            try:
                if exists(f"mock/{name}.io-error"):
                    raise OSError
                counter = int.from_bytes(disk.read()[:8]) if counter is None else counter
                disk.write((counter + 1).to_bytes(8).ljust(BLOCK, b"\0"))
                counter += 1
                os.write(writes, f"{counter} {host['node']} {os.getpid()}\n".encode())
            except OSError:
                set_state(name, PAUSED, IO_ERROR)
        elif read(f"mock/{name}.state") == f"{PAUSED} {FOR_MIGRATION}":
            write(f"mock/{name}.{os.getpid()}.halted", str(counter or ""))
        time.sleep(WRITE_PERIOD_S)


if __name__ == "__main__":
    ROOT = sys.argv[1]
    if sys.argv[2] == "-name":
        run_guest(sys.argv[3].removeprefix("guest=").partition(",")[0])
    else:
        virsh(sys.argv[2:])
