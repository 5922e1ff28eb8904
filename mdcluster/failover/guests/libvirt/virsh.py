"""The calls to libvirt. Each has a deadline, since libvirtd may hang on a guest or on its disk.

Callers name a guest, and virsh is given its UUID. virsh would take a name such as 101 for the ID of
another guest. It runs in the C locale, where it translates nothing and prints names as they are.
"""

import asyncio
import os
import re
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from enum import Enum, auto
from typing import Final, NamedTuple
from xml.etree import ElementTree

from mdcluster.failover.guests.libvirt.domain import GuestError, Machine
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.host import linux_calls

URI: Final = "qemu:///system"
QUERY_TIMEOUT_MS: Final = 20_000
QUERY_S: Final = QUERY_TIMEOUT_MS / 1000
START_S: Final = 120.0
"""The deadline for a guest's start. QEMU may first have to clear all of the guest's memory."""
POWER_BUTTON_MS: Final = 5000
"""The time between two requests that a guest shut down. A guest ignores them while it boots."""


class VirshError(GuestError):
    """libvirt has refused a call, or has not answered it."""


class GuestCondition(Enum):
    """libvirt's state and reason of a guest, reduced to the cases that need different actions."""

    ACTIVE = auto()  # also while it shuts down, sleeps, or is paused by a command
    IO_ERROR = auto()
    PANICKED = auto()  # its QEMU is still there
    SHUT_DOWN = auto()  # from inside, or by virsh shutdown, destroy, save or migrate
    DIED = auto()  # or libvirt does not know why it is off, as after its own restart


# These are the numbers of virDomainState and its reasons, which libvirt never changes.
_RUNNING, _PAUSED, _SHUT_OFF, _CRASHED, _ASLEEP = 1, 3, 5, 6, 7
_STARTING_UP, _MIGRATING, _MIGRATED = 11, 2, 4
_PAUSED_CONDITIONS: Final = {5: GuestCondition.IO_ERROR, 10: GuestCondition.PANICKED}
_INTENDED_STOPS: Final = {1: "shutdown", 2: "destroyed", 4: "migrated", 5: "saved", 7: "snapshot"}
_STATISTICS: Final = re.compile(
    r"^Domain: '(.*)'\n +state\.state=(\d+)\n +state\.reason=(\d+)", re.M
)
_LISTED: Final = re.compile(r"^([-0-9a-f]{36}) (.+)$", re.M)
_PADDED_NAME_BYTES: Final = 30
_ERROR_NOISE: Final = re.compile(r"^error: |\d{4}-\d\d-\d\dT[\d:.]+Z ", re.M)
"""With QEMU's time stamp, each retry of a failed start would change the cluster's state."""
_MISREAD_NAME: Final = re.compile(r"\s*\+?\d+|-.*|[-\s0-9a-fA-F]{36}")


def condition_of(state: int, reason: int) -> GuestCondition:
    if state == _SHUT_OFF:
        return GuestCondition.SHUT_DOWN if reason in _INTENDED_STOPS else GuestCondition.DIED
    if state == _PAUSED:
        return _PAUSED_CONDITIONS.get(reason, GuestCondition.ACTIVE)
    return GuestCondition.PANICKED if state == _CRASHED else GuestCondition.ACTIVE


class State(NamedTuple):
    """libvirt's state and reason of a guest, for the finer distinctions of a migration."""

    state: int
    reason: int

    @property
    def is_active(self) -> bool:
        return self.state != _SHUT_OFF

    @property
    def is_running(self) -> bool:
        return self.state == _RUNNING

    @property
    def is_paused(self) -> bool:
        return self.state == _PAUSED

    @property
    def is_asleep(self) -> bool:
        return self.state == _ASLEEP

    @property
    def is_starting(self) -> bool:
        return self == (_PAUSED, _STARTING_UP)

    @property
    def is_paused_to_migrate(self) -> bool:
        return self == (_PAUSED, _MIGRATING)

    @property
    def has_run(self) -> bool:
        """Whether the guest's QEMU has certainly executed the guest's code.

        A guest that is paused without an I/O error or a panic does not count, because one that has
        just arrived by migration looks the same.
        """
        return self.reason in _PAUSED_CONDITIONS if self.state == _PAUSED else self.is_active

    @property
    def has_migrated(self) -> bool:
        return self == (_SHUT_OFF, _MIGRATED)


def command(verb: str, guest: str, uuid: str, *words: str) -> str:
    """Return the virsh command for one guest that a message recommends, quoted for a shell.

    It has the guest's UUID if virsh could take the name for an ID, a UUID or an option.
    """
    return shlex.join(("virsh", verb, uuid if _MISREAD_NAME.fullmatch(guest) else guest, *words))


class Virsh:
    def __init__(
        self, run: Callable[..., Awaitable[CommandOutcome]], program: str = "", uri: str = URI
    ) -> None:
        self._run, self.program, self._uri = run, program or "virsh", uri

    async def call(self, verb: str, *words: str, deadline_s: float | None = QUERY_S) -> str:
        """Run a virsh command, and return its output. Raise `VirshError` if it fails or is late.

        libvirtd goes on with a command that is cancelled or late.
        """
        try:
            async with asyncio.timeout(deadline_s):
                done = await self._run(
                    self.program, "--quiet", "--connect", self._uri, verb, *words
                )
        except TimeoutError:
            raise VirshError(f"virsh {verb} has not ended within {deadline_s:g} s") from None
        except OSError as error:
            cause = f"cannot run {self.program}: {error.strerror}"
            raise VirshError(f"{cause}; install libvirt-clients") from None
        if done.code:
            cause = CommandOutcome(done.code, _ERROR_NOISE.sub("", done.output)).summary
            raise VirshError(f"virsh {verb} has failed: {cause}")
        return done.output

    async def call_on(self, verb: str, guest: str, *words: str, deadline_s: float = QUERY_S) -> str:
        """Run a virsh command for the guest of this name, as `call` does."""
        uuid = await self.uuid_of(guest, min(deadline_s, QUERY_S))
        return await self.call(verb, "--domain", uuid, *words, deadline_s=deadline_s)

    async def uuid_of(self, guest: str, deadline_s: float = QUERY_S) -> str:
        """Ask libvirt each time, since a rename or a new definition gives a name another UUID."""
        if (uuid := (await self.uuids(deadline_s=deadline_s)).get(guest)) is None:
            raise VirshError(f"libvirt has no guest {guest}")
        return uuid

    async def uuids(self, *filters: str, deadline_s: float = QUERY_S) -> dict[str, str]:
        """Return each guest's UUID by its name. `filters` are options of `virsh list`."""
        output = await self.call(
            "list", "--all", "--uuid", "--name", *filters, deadline_s=deadline_s
        )
        return {_unpadded(name): uuid for uuid, name in _LISTED.findall(output)}

    async def conditions(self, deadline_s: float = QUERY_S) -> dict[str, GuestCondition]:
        return {name: condition_of(*one) for name, one in (await self.states(deadline_s)).items()}

    async def states(self, deadline_s: float = QUERY_S) -> dict[str, State]:
        """Return the state of each guest that libvirt knows.

        libvirt asks no QEMU for this, so a hung guest cannot delay the answer.
        """
        output = await self.call("domstats", "--state", "--nowait", deadline_s=deadline_s)
        found = _STATISTICS.findall(output)
        return {name: State(int(state), int(reason)) for name, state, reason in found}

    async def define(self, xml: str) -> None:
        async with as_file(xml) as path:
            await self.call("define", "--file", path)

    async def start(self, guest: str) -> None:
        """Boot the guest, and discard any saved memory image of it.

        The guest may have changed its disks on another host since the image was saved.
        """
        await self.call_on("start", guest, "--force-boot", deadline_s=START_S)

    async def shut_down(self, guest: str) -> None:
        await self.call_on("shutdown", guest)

    async def destroy(self, guest: str, deadline_s: float = QUERY_S) -> None:
        await self.call_on("destroy", guest, deadline_s=deadline_s)

    async def versions(self) -> str:
        """Return the versions of libvirt's running daemon and of QEMU, as text."""
        return await self.call("version", "--daemon")

    async def active_networks(self) -> set[str]:
        return {line.strip() for line in (await self.call("net-list", "--name")).splitlines()}

    async def has_uefi(self, machine: Machine) -> bool:
        """Return whether this host has UEFI firmware for guests of the type `machine`.

        Raise `VirshError` if libvirt does not know that type, or the call fails otherwise. An
        answer that cannot be parsed counts as True.
        """
        output = await self._capabilities(machine)
        with suppress(ElementTree.ParseError):
            kinds = ElementTree.fromstring(output).iterfind("os/enum[@name='firmware']/value")
            return any(one.text == "efi" for one in kinds)
        return True

    async def capabilities(self, machine: Machine) -> ElementTree.Element:
        """Return what this host offers to guests of the type `machine`."""
        return _parsed(await self._capabilities(machine))

    async def host_capabilities(self) -> ElementTree.Element:
        return _parsed(await self.call("capabilities"))

    async def _capabilities(self, machine: Machine) -> str:
        return await self.call("domcapabilities", *_options(machine, "--emulatorbin"))

    async def require_cpu(self, machine: Machine, cpu: str) -> None:
        async with as_file(cpu) as path:
            options = _options(machine, "--emulator")
            await self.call("hypervisor-cpu-compare", "--file", path, "--error", *options)


def _parsed(output: str) -> ElementTree.Element:
    """Skip the warnings, such as those of ssh, that may come before the XML."""
    try:
        return ElementTree.fromstring(output[max(output.find("<"), 0) : output.rfind(">") + 1])
    except ElementTree.ParseError as error:
        raise VirshError(f"virsh's answer cannot be read: {error}") from None


def _unpadded(name: str) -> str:
    """Remove the spaces with which the virsh of libvirt 6 fills up a short name in its list."""
    return name.rstrip(" ") if len(name.encode()) == _PADDED_NAME_BYTES else name


def _options(machine: Machine, emulator_option: str) -> list[str]:
    names = "--virttype", emulator_option, "--arch", "--machine"
    values = machine.virt_type, machine.emulator, machine.arch, machine.type
    return [f"{name}={value}" for name, value in zip(names, values, strict=True) if value]


@asynccontextmanager
async def as_file(text: str) -> AsyncIterator[str]:
    """Yield the path of a file in memory that holds `text`.

    Nothing is written to disk, since a definition may hold passwords.
    """
    fd = linux_calls.memfd_create("xml")
    try:
        os.write(fd, text.encode())
        yield f"/proc/{os.getpid()}/fd/{fd}"
    finally:
        os.close(fd)
