"""The functions that the walks call in a guest's agent. They use no third-party library."""

import base64
import ctypes
import errno
import fcntl
import mmap
import os
import stat
import struct
import subprocess
import time
import zlib
from contextlib import ExitStack, suppress
from pathlib import Path

from mdcluster.host import linux_calls

BLKROGET, BLKPG, BLKDISCARD, BLKZEROOUT = 0x125E, 0x1269, 0x1277, 0x127F
_ADD_PARTITION, _DELETE_PARTITION = 1, 2
_shown = set()


def pack(data):
    return base64.b64encode(zlib.compress(data)).decode()


def unpack(text):
    return zlib.decompress(base64.b64decode(text))


def write_file(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(f"{path}.new").write_text(text)
    os.rename(f"{path}.new", path)


def read_log(path, offset):
    with open(path, "rb") as file:
        file.seek(offset)
        return pack(file.read())


def read_files(folder, known):
    files = (path for path in Path(folder).glob("[!.]*") if path.name not in known)
    return {path.name: pack(path.read_bytes()) for path in files}


def show_disks(devices):
    """Make a device node for each of `San.devices`, and remove those of the other disks."""
    box = "/dev/ubdb"
    if not os.path.exists(box):
        box = "/dev/sda"
        while not os.path.exists(box):
            subprocess.run(["modprobe", "--all", "virtio_scsi", "sd_mod"], check=True)
            time.sleep(0.2)
    if tables := [
        f"lun{first},,,,0 {sectors} linear {box} {first}"
        for first, sectors in devices.values()
        if not os.path.exists(f"/dev/mapper/lun{first}")
    ]:
        subprocess.run(["dmsetup", "create", "--concise", ";".join(tables)], check=True)
    for path in _shown - set(devices):
        os.unlink(path)
    for path in set(devices) - _shown:
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        os.mknod(path, stat.S_IFBLK | 0o600, os.stat(f"/dev/mapper/lun{devices[path][0]}").st_rdev)
    _shown.clear()
    _shown.update(devices)


def _dmsetup(*words, table=""):
    options = {"input": table, "text": True, "stdout": subprocess.PIPE}
    return subprocess.run(["dmsetup", *words], check=True, **options).stdout


def _box():
    return "/dev/ubdb" if os.path.exists("/dev/ubdb") else "/dev/sda"


def delay_disks(places, reads_ms, writes_ms):
    """Delay all I/O of these values of `San.devices`. Requests that are delayed now go ahead."""
    subprocess.run(["modprobe", "dm-delay"], check=True)
    for first, sectors in places:
        below = f"{_box()} {first}"
        target = f"delay {below} {reads_ms} {below} {writes_ms}"
        table = f"0 {sectors} {target if reads_ms or writes_ms else f'linear {below}'}\n"
        _dmsetup("reload", f"lun{first}", table=table)
        _dmsetup("resume", "--nolockfs", f"lun{first}")


def delay_writes(first, sectors, at):
    """Delay the writes to a disk's block at sector `at`. With None, let them reach the disk."""
    box = _box()
    table = f"0 {at or sectors} linear {box} {first}\n"
    if at:
        subprocess.run(["modprobe", "dm-delay"], check=True)
        table += f"{at} 8 delay {box} {first + at} 0 {box} {first + at} 3600000 {box} 0 0\n"
        table += f"{at + 8} {sectors - at - 8} linear {box} {first + at + 8}\n"
    _dmsetup("reload", f"lun{first}", table=table)
    _dmsetup("resume", "--nolockfs", f"lun{first}")


def has_delayed_writes(first):
    lines = map(str.split, _dmsetup("status", f"lun{first}").splitlines())
    return any(words[2] == "delay" and int(words[4]) for words in lines)


def describe(path):
    """Return an array's size and whether it is read-only. An open could wait for its I/O."""
    try:
        block = Path("/sys/block", os.path.basename(os.path.realpath(path)))
        return int((block / "size").read_text()) * 512, (block / "ro").read_text() == "1\n"
    except OSError:
        return 0, True


def request(path, mode, action, offset, size, data=""):
    """Open the device, do one durable request, and close it. Return an errno and the data."""
    flags = os.O_RDONLY if action == "read" else os.O_RDWR
    flags |= os.O_DIRECT if mode in ("direct", "partition") else 0
    with ExitStack() as stack:
        try:
            stack.callback(os.close, fd := os.open(path, flags))
            if os.lseek(fd, 0, os.SEEK_END) < offset + size:
                return errno.ESHUTDOWN, ""
            if mode == "partition":
                stack.callback(os.close, fd := os.open(_partition(path, fd, offset, size), flags))
                offset = 0
        except OSError:
            return errno.ESHUTDOWN, ""
        try:
            if action == "read":
                return 0, pack(_read(fd, mode, offset, size))
            if fcntl.ioctl(fd, BLKROGET, bytes(4)) != bytes(4):
                return errno.EPERM, ""
            if action == "write":
                _write(fd, mode, offset, unpack(data))
            else:  # A discard promises no zeroes, so the range is zeroed after it.
                for number in (BLKDISCARD, BLKZEROOUT)[action != "trim" :]:
                    fcntl.ioctl(fd, number, struct.pack("2Q", offset, size))
            os.fsync(fd)
        except OSError as error:
            return errno.EIO if error.errno == errno.EFAULT else error.errno, ""
    return 0, ""


def write_and_close(path, offset, data):
    with open(path, "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), unpack(data), offset)


def opens_exclusively(path):
    with suppress(OSError):
        os.close(os.open(path, os.O_RDONLY | os.O_EXCL))
        return True
    return False


def _partition(path, fd, offset, size):
    """Make the range the device's first partition, without a table. Return its path."""
    partition = ctypes.create_string_buffer(struct.pack("2qi132x", offset, size, 1))

    def change(what):
        fcntl.ioctl(fd, BLKPG, struct.pack("3iP", what, 0, 152, ctypes.addressof(partition)))

    with suppress(OSError):
        change(_DELETE_PARTITION)
    change(_ADD_PARTITION)
    whole = os.path.realpath(path)
    return f"{whole}{'p' * whole[-1].isdigit()}1"


def _read(fd, mode, offset, size):
    if mode == "mmap":
        # The kernel does the copying. A page fault in Python would stop all threads, or end them.
        with mmap.mmap(fd, size, prot=mmap.PROT_READ, offset=offset) as view, _scratch() as file:
            _require(file.write(view), size)
            return os.pread(file.fileno(), size, 0)
    with mmap.mmap(-1, size) as buffer:
        _require(os.preadv(fd, [buffer], offset), size)
        return buffer[:]


def _write(fd, mode, offset, data):
    if mode == "mmap":
        with mmap.mmap(fd, len(data), offset=offset) as view, _scratch() as file:
            file.write(data)
            with suppress(OSError):  # A page that cannot be read cannot be written this way.
                return _require(os.preadv(file.fileno(), [view], 0), len(data))
    with mmap.mmap(-1, len(data)) as buffer:
        buffer[:] = data
        return _require(os.pwritev(fd, [buffer], offset), len(data))


def _scratch():
    return open(linux_calls.memfd_create("scratch"), "r+b", buffering=0)


def _require(done, size):
    if done != size:
        raise OSError(errno.EIO, "short transfer")


def read_services(base):
    """Return the files of `services.py` by name, without those that vanish meanwhile."""
    found = {}
    for path in Path(base).glob("service.d/*"):
        with suppress(FileNotFoundError):
            found[path.name] = path.read_text()
    return found
