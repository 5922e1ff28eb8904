"""The files that libvirt keeps on this host. They can be read while libvirtd is stopped."""

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from mdcluster.failover.guests.libvirt.domain import XML_MAX_BYTES, Domain, GuestError, parse_domain
from mdcluster.host.files import read_bounded

VARIABLES_DIRECTORY: Final = PurePosixPath("/var/lib/libvirt/qemu/nvram")
_RUN_DIRECTORY: Final = "run/libvirt/qemu"


@dataclass(frozen=True, slots=True)
class LibvirtFiles:
    root: Path

    def path(self, absolute: str) -> Path:
        return self.root / absolute.lstrip("/")

    def definition_file(self, guest: str) -> Path:
        return self.root / f"etc/libvirt/qemu/{guest}.xml"

    def pid_file(self, guest: str) -> Path:
        return self.root / _RUN_DIRECTORY / f"{guest}.pid"

    def log_file(self, guest: str) -> Path:
        return self.root / f"var/log/libvirt/qemu/{guest}.log"

    def definition(self, guest: str) -> str:
        """Return the guest's XML, as `virsh dumpxml --inactive --security-info` prints it.

        Return '' if the guest is not defined on this host.
        """
        text = _read_text(self.definition_file(guest))
        return text[max(text.find("<domain "), 0) :]  # A warning against edits comes first.

    def live_domain(self, guest: str) -> Domain | None:
        """Return a running guest's present definition, with any hot-plugged devices.

        Return None if libvirt's status file for the guest is missing or unreadable.
        """
        with suppress(GuestError, OSError):
            return parse_domain(self._status(guest))
        return None

    def has_block_job(self, guest: str) -> bool:
        """Return whether QEMU is copying, merging or backing up a disk of the running guest."""
        return "<blockjobs active='yes'" in self._status(guest)

    def has_push_backup(self, guest: str) -> bool:
        """Return whether QEMU itself is writing a backup of the running guest.

        A migration ends such a backup, since no client reads from it, and any host can repeat it.
        """
        return "<domainbackup mode='push'" in self._status(guest)

    def _status(self, guest: str) -> str:
        return _read_text(self.root / _RUN_DIRECTORY / f"{guest}.xml")

    def snapshots(self, guest: str) -> list[str]:
        """Return the names of the guest's snapshots of which libvirt has a record."""
        records = (self.root / "var/lib/libvirt/qemu/snapshot" / guest).glob("*.xml")
        return sorted(path.stem for path in records)

    def has_migratable_virtiofsd(self) -> bool:
        """Return whether virtiofsd's description lists the feature that libvirt asks for."""
        folders = (self.root / one / "qemu/vhost-user" for one in ("etc", "usr/share"))
        paths = (path for folder in folders for path in folder.glob("*.json"))
        return any('"migrate-precopy"' in _read_text(path) for path in paths)

    def started_guests(self) -> list[str]:
        """Return all guests of this host that have a PID file, also those of no failover."""
        return sorted(path.stem for path in (self.root / _RUN_DIRECTORY).glob("*.pid"))

    def has_autostart(self, guest: str) -> bool:
        return os.path.lexists(self.root / f"etc/libvirt/qemu/autostart/{guest}.xml")

    def has_saved_state(self, guest: str) -> bool:
        return (self.root / f"var/lib/libvirt/qemu/save/{guest}.save").exists()

    def has_secret(self, uuid: str) -> bool:
        return (self.root / f"etc/libvirt/secrets/{uuid}.xml").exists()

    def variables_file(self, domain: Domain) -> Path | None:
        """Return the path for the guest's UEFI variables, whether or not that file exists.

        Return None if the definition puts the file anywhere but directly in `VARIABLES_DIRECTORY`.
        A file elsewhere is never copied between hosts, so that a definition from the network cannot
        have an arbitrary file replaced. Also return None for a guest without UEFI, since a renamed
        guest may still use the file of that name.
        """
        if not (domain.variables or domain.needs_uefi):
            return None
        path = PurePosixPath(domain.variables or VARIABLES_DIRECTORY / f"{domain.name}_VARS.fd")
        is_inside = path.parent == VARIABLES_DIRECTORY and path.name != ".."
        return self.path(str(path)) if is_inside else None

    def tpm_directory(self, domain: Domain) -> Path:
        return self.root / "var/lib/libvirt/swtpm" / domain.uuid


def _read_text(path: Path) -> str:
    try:
        return read_bounded(path, XML_MAX_BYTES).decode(errors="replace")
    except FileNotFoundError:
        return ""
