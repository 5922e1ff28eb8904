"""A guest's initramfs: busybox, `init.sh` and the modules needed to mount the host's files.

The cached file is named after the hash of its content, so any change produces a new file.
"""

import hashlib
import lzma
import os
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from tests.vm.lab.cpio import Archive
from tests.vm.lab.errors import LabError
from tests.vm.lab.kernels import TOOLS_PATH, Kernel, UmlKernel, locked_cache

MODULES = ("overlay", "ext4", "dm_mod")
"""The modules that a guest needs before its root file system is mounted."""
QEMU_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "virtio_console", "9pnet_virtio", "9p")
UNUSED_AFTER_S = 7 * 86400
INIT = Path(__file__).with_name("init.sh")


def initramfs(kernel: Kernel) -> Path:
    """Return the path of this kernel's initramfs, and add it to the cache if necessary."""
    content = _build(kernel)
    name = f"initramfs-{hashlib.sha256(content).hexdigest()[:16]}.cpio"
    path = kernel.root / name
    if path.exists():
        path.touch()
        return path

    with locked_cache():
        _remove_unused(kernel)
        building = kernel.root / f".{name}.{os.getpid()}"
        building.write_bytes(content)
        building.rename(path)
    return path


def _remove_unused(kernel: Kernel) -> None:
    """Delete the cached archives that no lab has used for `UNUSED_AFTER_S`."""
    for path in kernel.root.glob("*initramfs-*"):
        if time.time() - path.stat().st_mtime > UNUSED_AFTER_S:
            path.unlink(missing_ok=True)


def _build(kernel: Kernel) -> bytes:
    modules = MODULES if isinstance(kernel, UmlKernel) else (*QEMU_MODULES, *MODULES)
    return boot_archive(kernel, INIT.read_bytes(), modules).finish()


def boot_archive(kernel: Kernel, init: bytes, modules: Sequence[str]) -> Archive:
    """Return an archive with busybox, the script `init`, and the modules in `/modules/order`."""
    archive = Archive()
    for folder in ("bin", "dev", "host", "modules", "new", "proc", "rw", "sys"):
        archive.folder(folder)
    archive.character_device("dev/console", 5, 1)
    archive.file("bin/busybox", busybox(), mode=0o755)
    archive.link("bin/sh", "busybox")
    archive.file("init", init, mode=0o755)
    paths = _with_dependencies(kernel, modules)
    archive.file("modules/order", "".join(f"{_name(path)}\n" for path in paths).encode())
    for path in paths:
        archive.file(f"modules/{_name(path)}", _decompressed(path))
    return archive


def busybox() -> bytes:
    """Return the busybox binary. It must be static, because the initramfs has no libraries."""
    found = shutil.which("busybox", path=TOOLS_PATH)
    if found is None:
        raise LabError("busybox is missing: install Debian's busybox-static")
    if b"/ld-linux" in (content := Path(found).read_bytes()):
        raise LabError(f"{found} needs shared libraries: install Debian's busybox-static")
    return content


def _with_dependencies(kernel: Kernel, names: Sequence[str]) -> list[Path]:
    """Return the files of the required modules and their dependencies, in load order."""
    done = subprocess.run(
        ["modprobe", "-d", kernel.root, "-S", kernel.version, "-a", "--show-depends", *names],
        env={**os.environ, "PATH": TOOLS_PATH},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if done.returncode:
        raise LabError(f"{kernel.version}: {done.stderr.strip()}")
    lines = (line.split() for line in done.stdout.splitlines())
    paths = (Path(words[1]) for words in lines if words[0] == "insmod")
    return list(dict.fromkeys(paths))


def _name(path: Path) -> str:
    return f"{path.name.partition('.')[0]}.ko"


def _decompressed(path: Path) -> bytes:
    """Return a module decompressed, because an emulated CPU would take much longer to do that."""
    content = path.read_bytes()
    return lzma.decompress(content) if path.suffix == ".xz" else content
