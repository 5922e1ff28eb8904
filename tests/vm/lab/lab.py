"""The VM lab: guests, their shared disks and their network, all removed when it is closed."""

import atexit
import copy
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.vm.lab.accelerator import accelerator, uses_uml
from tests.vm.lab.boot import address_of, boot_env, compile_checkout, mac_of
from tests.vm.lab.debian13 import is_chosen, obtain_root
from tests.vm.lab.disks import Disk, can_bypass_cache, make_image, make_persist_image
from tests.vm.lab.errors import LabError
from tests.vm.lab.faulty import FaultyDisk
from tests.vm.lab.fencing import FenceDevice
from tests.vm.lab.folder import LabFolder
from tests.vm.lab.guest import BOOT_LIMIT_S, Guest
from tests.vm.lab.initramfs import initramfs
from tests.vm.lab.kernels import obtain, obtain_uml
from tests.vm.lab.network import Network
from tests.vm.lab.qemu import Drive, Machine
from tests.vm.lab.uml import pinned

NODES_MAX = 16
MEMORY_MIB = 512
PERSIST = "persist.raw"


class Lab:
    """The guests node1, node2, ... Entering the lab as a context manager boots them all.

    By default every guest sees all disks, in order and under their own names. `attach` maps a
    guest to the list of disks that it sees instead; "d1:other" gives disk d1 the name "other".
    `kernel` is a series, or several that are assigned to the guests in rotation ("6.12+7").
    `udev` runs systemd's udevd with Debian's rules. `systemd` runs systemd as PID 1, which starts
    udevd itself. `installed` also runs systemd, and keeps the root file system across reboots, so
    that enabled services start at boot. `debian13` takes that system's programs, not the host's,
    except for Python. `MDCLUSTER_VM_DEBIAN=13` does so for every lab.
    """

    def __init__(
        self,
        *,
        nodes: int = 3,
        disks: Sequence[Disk] = (),
        attach: Mapping[str, Sequence[str]] | None = None,
        kernel: str = "6.1",
        memory_mib: int = MEMORY_MIB,
        cpus: int = 1,
        append: str = "",
        udev: bool = False,
        systemd: bool = False,
        installed: bool = False,
        debian13: bool = False,
    ) -> None:
        if not 1 <= nodes <= NODES_MAX:
            raise LabError(f"1 to {NODES_MAX} guests, not {nodes}")
        self.kernels = [(obtain_uml if uses_uml() else obtain)(x) for x in kernel.split("+")]
        self.accelerator = accelerator(self.kernels[0])
        self._root = obtain_root() if debian13 or is_chosen() else None
        compile_checkout()
        self._disks = {disk.name: disk for disk in disks}
        self._attach = dict(attach or {})
        self._machine_options = (memory_mib, cpus, append)
        self._userland = "systemd" if systemd else "udev" if udev else "bare"
        if installed:
            self._userland = "installed"
        self._by_name: dict[str, Guest] = {}
        self._folder = LabFolder()
        self.network = Network(self.folder)
        self.fence = FenceDevice(self._by_name)
        atexit.register(self.close)

        self._direct = can_bypass_cache(self.folder)
        for disk in disks:
            make_image(self.image(disk.name), disk.size_mib)
        for number in range(1, nodes + 1):
            guest = self._guest(number, nodes)
            self._by_name[guest.name] = guest

    @property
    def folder(self) -> Path:
        """The folder with the lab's images, sockets and logs."""
        return self._folder.path

    @property
    def versions(self) -> str:
        """The versions of the lab's kernels, separated by commas."""
        return ", ".join(kernel.version for kernel in self.kernels)

    @property
    def guests(self) -> list[Guest]:
        return list(self._by_name.values())

    def __getitem__(self, name: str) -> Guest:
        if name not in self._by_name:
            raise LabError(f"no guest {name}; there are {', '.join(self._by_name)}")
        return self._by_name[name]

    def without(self, name: str) -> Self:
        """Return a view of the lab that hides one guest, such as a guest outside the cluster."""
        view = copy.copy(self)
        view._by_name = {other: guest for other, guest in self._by_name.items() if other != name}
        return view

    def image(self, disk: str) -> Path:
        """Return the image file of a shared disk."""
        return self.folder / f"{disk}.raw"

    # --- creating the guests -----------------------------------------------------------------

    def _guest(self, number: int, nodes: int) -> Guest:
        name = f"node{number}"
        folder = self.folder / name
        folder.mkdir()
        make_persist_image(folder / PERSIST)
        names = self._disk_names_of(name)
        kernel = self.kernels[(number - 1) % len(self.kernels)]
        system = self._userland, self._root
        settings = boot_env(number, nodes, kernel, folder, names, *system)
        (folder / "boot.env").write_text(settings)
        memory_mib, cpus, append = self._machine_options
        machine = Machine(
            name=name,
            folder=folder,
            kernel=kernel.image,
            initramfs=initramfs(kernel),
            accelerator=self.accelerator,
            memory_mib=memory_mib,
            cpus=cpus,
            mac=mac_of(number),
            drives=self._drives(folder, names),
            append=append,
            launcher=pinned(number) if uses_uml() else (),
        )
        guest = Guest(machine, address_of(number), self.network, self.fence.serve, self._root)
        for disk, known_as in names.items():
            guest.disks[disk] = FaultyDisk(guest, self._disks[disk], known_as)
        return guest

    def _disk_names_of(self, guest: str) -> dict[str, str]:
        """Map each disk that this guest sees to its name in the guest, in the guest's order."""
        names: dict[str, str] = {}
        for entry in self._attach.get(guest, self._disks):
            disk, _, other = entry.partition(":")
            if disk not in self._disks:
                raise LabError(f"{guest}: no disk {disk}; there are {', '.join(self._disks)}")
            names[disk] = other or disk
        return names

    def _drives(self, folder: Path, names: Mapping[str, str]) -> list[Drive]:
        own = Drive(folder / PERSIST, "lab-persist", shared=False, direct=self._direct)
        return [own] + [
            Drive(self.image(name), name, True, self._direct, self._disks[name].throttle)
            for name in names
        ]

    # --- starting, resetting and closing -----------------------------------------------------

    def start(self, timeout_s: float = BOOT_LIMIT_S) -> None:
        """Boot all powered-off guests in parallel and wait until every guest is ready."""
        for guest in self.guests:
            if not guest.alive:
                guest.start()
        for guest in self.guests:
            guest.wait_ready(timeout_s)

    def each[T](self, work: Callable[[Guest], T]) -> list[T]:
        """Call `work` for all guests in parallel. Return the results, or raise the first error."""
        with ThreadPoolExecutor(NODES_MAX) as pool:
            return list(pool.map(work, self.guests))

    def clear_faults(self) -> None:
        """Undo all injected faults of the network, the fence device, the guests and the disks."""
        self.network.heal()
        self.fence.reset()
        self.each(lambda guest: guest.recover())

    def reset(self) -> None:
        """Erase all disks, undo all injected faults and reboot every guest."""
        for guest in self.guests:
            guest.power_cut()
        for disk in self._disks.values():
            make_image(self.image(disk.name), disk.size_mib)
        for guest in self.guests:
            make_persist_image(guest.machine.folder / PERSIST)
        self.clear_faults()

    def close(self) -> None:
        """Cut every guest's power and remove the lab's files. A second call is harmless."""
        for guest in self.guests:
            guest.close()
        self.network.close()
        self._folder.remove()
        atexit.unregister(self.close)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
