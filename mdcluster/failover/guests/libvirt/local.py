"""The guests that this host's libvirt has, read from its files. All calls block."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from mdcluster.failover.guests.libvirt.domain import XML_MAX_BYTES, Domain, GuestError, parse_domain
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.host.files import read_bounded
from mdcluster.metadata.guest_area import digest_of


class LocalGuest(NamedTuple):
    domain: Domain  # as it runs, or else as it is defined
    xml: str  # its definition; empty for a transient guest
    status: str  # libvirt's status file; empty if the guest has no QEMU
    edition: str  # changes whenever libvirt writes the definition

    @property
    def name(self) -> str:
        return self.domain.name

    @property
    def is_running(self) -> bool:
        return bool(self.status)


class Scan(NamedTuple):
    guests: dict[str, LocalGuest]  # by UUID
    errors: dict[str, str]  # why the guest of this name cannot be read


def version_of(path: Path) -> object:
    """Return a value that changes with the file, or None if there is no file."""
    with suppress(FileNotFoundError):
        status = path.lstat()
        return status.st_ino, status.st_size, status.st_ctime_ns
    return None


class LocalGuests:
    """Reads a guest's files again only if they have changed."""

    def __init__(self, files: LibvirtFiles) -> None:
        self._files = files
        self._known: dict[str, tuple[object, LocalGuest]] = {}

    @property
    def directories(self) -> tuple[Path, Path]:
        """The directories that change with the definitions, and with the running guests."""
        return self._files.definition_file("any").parent, self._files.pid_file("any").parent

    def scan(self) -> Scan:
        defined, found = list[str](), Scan({}, {})
        with suppress(FileNotFoundError):  # Any other error must not look like a deletion.
            defined = [x.stem for x in self.directories[0].iterdir() if x.suffix == ".xml"]
        names = sorted({*defined, *self._files.started_guests()})
        self._known = {name: self._known[name] for name in names if name in self._known}
        for name in names:
            try:
                if guest := self.read(name):
                    found.guests[guest.domain.uuid] = guest
            except (GuestError, OSError) as error:
                found.errors[name] = str(error)
        return found

    def read(self, name: str) -> LocalGuest | None:
        status_file = self._files.pid_file(name).with_suffix(".xml")
        # The status file outlasts a QEMU that ends while libvirtd is stopped.
        status_version = find_qemu(self._files, name) and version_of(status_file)
        edition = version_of(self._files.definition_file(name))
        versions, known = self._known.get(name, (None, None))
        if versions == (edition, status_version):
            return known
        xml, status = self._files.definition(name), ""
        with suppress(FileNotFoundError):
            if status_version:
                status = read_bounded(status_file, XML_MAX_BYTES).decode(errors="replace")
        if not (domains := [parse_domain(text) for text in (status, xml) if text]):
            return None
        guest = LocalGuest(domains[0], xml, status, digest_of(repr((name, edition)).encode()))
        self._known[name] = (edition, status_version), guest
        return guest
