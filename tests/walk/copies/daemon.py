"""`mdclusterd` with faults injected into its `os` calls.

* A read fails if it includes a sector that holds `BAD`. A write therefore repairs the sector.
* While the file `lost-IMAGE` is beside the node's settings, the node cannot reach that image.
* While the file `lost-IMAGE=` is there, the node reads and writes that clone instead.
* While the file `slow-IMAGE` is there, each access to that image takes `SLOW_S` longer.
* If the file `zero-IMAGE` is there, that image is zeroed just before a sync reads it.
  The image is slow from then on, like a busy disk.
* The file `hold-IMAGE` has an offset. The next write there renames it to `held-IMAGE`, and waits
  until that file is gone.
* If the file `stall` is there, it holds a number N. The daemon stops itself (SIGSTOP) just before
  its Nth metadata write from now.
* The file `late` likewise makes the Nth call of the kernel driver time out, and finish later.
* While the file `unsaved` holds a 1, nothing can be saved in `overwritten/`.
* While the file `thin` holds a 1, block devices count as thin LUNs that cannot list mapped space.
* While the file `rejects-IMAGE` is one folder up, writes fail from the offset that is its size.
"""

import errno
import faulthandler
import os
import runpy
import signal
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from mdcluster.scheduling.workers import Workers

BAD = b"<a bad sector>"
BLOCK_BYTES = 4096
SLOW_S = 0.25
SYNC_READ_BYTES = 256 * 1024
LATE_S = 1.5
DRIVER_MODULE = "mdcluster.md.kernel.driver.calls"  # It starts all blocking calls of the driver.
_counting = threading.Lock()


def planted_arguments():
    """Return the first arguments for a daemon that is to lack the rule that the walk names."""
    name = os.environ.get("MDCLUSTER_WALK_PLANT")
    return ["--plant", name] if name else []


def counts_down_to_zero(path):
    with _counting, suppress(FileNotFoundError), path.open("r+") as file:
        left = int(file.read()) - 1
        file.seek(0)
        file.write(f"{left:8}")
        return left == 0
    return False


def install_late_calls(folder):
    real_run = Workers.run

    async def run(self, key, deadline_ms, call, *more):
        caller = sys._getframe(1)
        is_driver = caller.f_globals["__name__"] == DRIVER_MODULE
        if not (is_driver and counts_down_to_zero(folder / "late")):
            return await real_run(self, key, deadline_ms, call, *more)
        print(f"late: {caller.f_back.f_back.f_code.co_name}, {key}", file=sys.stderr, flush=True)
        waits_for_ever = deadline_ms > 3_600_000
        deadline_ms = deadline_ms if waits_for_ever else int(LATE_S * 300)
        return await real_run(self, key, deadline_ms, lambda: time.sleep(LATE_S) or call(), *more)

    Workers.run = run


def install_failing_saves(folder):
    real_rename = os.rename

    def rename(old, new, **keywords):
        with suppress(FileNotFoundError):
            if "/overwritten/" in str(new) and int((folder / "unsaved").read_text() or 1):
                raise OSError(errno.ENOSPC, "No space left on device")
        real_rename(old, new, **keywords)

    os.rename = rename


def install_thin_luns(folder):
    from mdcluster.md.thin import luns  # noqa: PLC0415

    def find_thin_lun(*_):
        with suppress(FileNotFoundError):
            return luns.ThinLun(BLOCK_BYTES) if int((folder / "thin").read_text()) else None

    luns.find_thin_lun = find_thin_lun


def wait_if_held(folder, image, offset, size):
    hold, held = f"{folder}/hold-{image}", f"{folder}/held-{image}"
    with suppress(FileNotFoundError), open(hold) as file:
        if 0 <= int(file.read()) - offset < size:
            os.rename(hold, held)
            while os.path.exists(held):
                time.sleep(0.02)


def install(folder):
    images = {}
    real_open, real_close = os.open, os.close
    real_preadv, real_pwrite, real_pwritev = os.preadv, os.pwrite, os.pwritev

    def with_clones(call):
        def redirected(fd, *args):
            with suppress(FileNotFoundError), open(f"{folder}/lost-{images[fd]}=", "r+b") as clone:
                return call(clone.fileno(), *args)
            return call(fd, *args)

        return lambda fd, *args: (redirected if images.get(fd) else call)(fd, *args)

    if "LAB_GUEST" not in os.environ:
        real_preadv, real_pwrite, real_pwritev = map(
            with_clones, (real_preadv, real_pwrite, real_pwritev)
        )

    def check_path(image):
        if "LAB_GUEST" in os.environ:  # The storage box has the faults, and system calls are slow.
            return
        if image and os.path.exists(f"{folder}/lost-{image}"):
            raise OSError(errno.EIO, "Input/output error (no path)")
        if image and os.path.exists(f"{folder}/slow-{image}"):
            time.sleep(SLOW_S)

    def open_(path, *args, **keywords):
        parent, name = os.path.split(path)
        image = name if str(parent).endswith("/images") else ""
        check_path(image)
        fd = real_open(path, *args, **keywords)
        images[fd] = image
        return fd

    def close(fd):
        images.pop(fd, None)
        real_close(fd)

    def preadv(fd, buffers, offset, *flags):
        check_path(images.get(fd))
        if (
            len(buffers[0]) >= SYNC_READ_BYTES
            and (mark := folder / f"zero-{images.get(fd)}").exists()
        ):
            mark.unlink(missing_ok=True)
            with open(f"/proc/self/fd/{fd}", "r+b") as image:
                image.write(bytes(os.fstat(fd).st_size))
            (folder / f"slow-{images[fd]}").touch()
        count = real_preadv(fd, buffers, offset, *flags)
        if images.get(fd) and BAD in bytes(buffers[0][:count]):
            raise OSError(errno.EIO, "Input/output error (bad sector)")
        return count

    def check_write(fd, offset):
        check_path(images.get(fd))
        with suppress(FileNotFoundError):
            if offset >= os.path.getsize(f"{folder.parent}/rejects-{images.get(fd)}"):
                raise OSError(errno.EIO, "Input/output error (write rejected)")

    def pwritev(fd, buffers, offset, *flags):
        wait_if_held(folder, images.get(fd), offset, sum(map(len, buffers)))
        check_write(fd, offset)
        return real_pwritev(fd, buffers, offset, *flags)

    def pwrite(fd, data, offset):
        wait_if_held(folder, images.get(fd), offset, len(data))
        check_write(fd, offset)
        if images.get(fd) and counts_down_to_zero(folder / "stall"):
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)
        return real_pwrite(fd, data, offset)

    os.open, os.close, os.preadv, os.pwrite, os.pwritev = open_, close, preadv, pwrite, pwritev


if __name__ == "__main__":
    from mdcluster.daemon import main
    from mdcluster.daemon.monitors import cpu_demand
    from mdcluster.md.io import aio
    from mdcluster.members.disks import verifying

    if sys.argv[1] == "--plant":
        runpy.run_path(f"{Path(__file__).parent}/planted/{sys.argv[2]}.py")
        del sys.argv[1:3]
    aio.ContextPool.acquire = lambda _: None  # AIO would bypass the patched calls.
    install(marks := Path(sys.argv[sys.argv.index("--config") + 1]).parent)
    cpu_demand.SMALL_HOST_CPUS = 0  # Checks would pause for the other clusters' use of the CPU.
    verifying.late_write_problem = lambda *_: None  # The lab's SCSI disks are quick.
    install_late_calls(marks)
    install_failing_saves(marks)
    install_thin_luns(marks)
    faulthandler.register(signal.SIGUSR2, 2)
    sys.exit(main.main())
