"""`mdclusterd` with faults injected into its `os` calls, which works with any release.

* A read fails if it includes a sector that holds `BAD`. A write therefore repairs the sector.
* While the file `lost-IMAGE` is beside the node's settings, the node cannot reach that image.
* While the file `slow-IMAGE` is there, each access to that image takes `SLOW_S` longer.
* If the file `zero-IMAGE` is there, that image is zeroed just before a sync reads it.
  The image is slow from then on, like a busy disk.
* If the file `stall` is there, it holds a number N. The daemon stops itself (SIGSTOP) just before
  its Nth metadata write from now.
"""

import errno
import os
import signal
import sys
import threading
import time
from pathlib import Path

BAD = b"<a bad sector>"
BLOCK_BYTES = 4096
SLOW_S = 0.25
SYNC_READ_BYTES = 256 * 1024


def install(folder):
    images, counting = {}, threading.Lock()
    real_open, real_close = os.open, os.close
    real_preadv, real_pwrite, real_pwritev = os.preadv, os.pwrite, os.pwritev

    def check_path(image):
        if image and os.path.exists(f"{folder}/lost-{image}"):
            raise OSError(errno.EIO, "Input/output error (no path)")
        if image and os.path.exists(f"{folder}/slow-{image}"):
            time.sleep(SLOW_S)

    def is_time_to_stall():
        with counting:
            try:
                with (folder / "stall").open("r+") as file:
                    left = int(file.read()) - 1
                    file.seek(0)
                    file.write(f"{left:4}")
            except FileNotFoundError:
                return False
        return left == 0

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

    def pwritev(fd, *args):
        check_path(images.get(fd))
        return real_pwritev(fd, *args)

    def pwrite(fd, data, offset):
        check_path(images.get(fd))
        if images.get(fd) and is_time_to_stall():
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP)
        return real_pwrite(fd, data, offset)

    os.open, os.close, os.preadv, os.pwrite, os.pwritev = open_, close, preadv, pwrite, pwritev


if __name__ == "__main__":
    from mdcluster.daemon import main
    from mdcluster.md import aio

    # Disable AIO, which would bypass the patched calls. A patched alias would have no effect.
    if hasattr(aio, "ContextPool"):
        aio.ContextPool.acquire = lambda _: None
    else:
        aio.Contexts.take = lambda _: None
    install(Path(sys.argv[sys.argv.index("--config") + 1]).parent)
    sys.exit(main.main())
