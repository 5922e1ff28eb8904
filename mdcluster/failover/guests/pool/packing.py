"""Copies between libvirt's files and bundles. All calls block.

A missing file never replaces a stored one, since libvirt would create a blank one in its place.
"""

import os
import shutil
import time
import zlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.guests.libvirt.domain import Domain, GuestError
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.libvirt.local import LocalGuest, version_of
from mdcluster.failover.guests.pool.bundles import (
    FILE_MAX_BYTES,
    TPM_FILE,
    TPM_FILE_MAX_BYTES,
    TPM_FILES_MAX,
    Bundle,
    expanded,
)
from mdcluster.failover.guests.pool.running_devices import carried_over, running_xml
from mdcluster.host.files import Sync, read_bounded, replace_file, sync_dir

READINGS_MAX: Final = 10
SETTLE_S: Final = 0.02
"""The delay between two readings of a guest's files. It exceeds their timestamps' resolution."""


class _State(NamedTuple):
    variables: bytes
    tpm: dict[str, bytes]


class Packer:
    """Packs guests into bundles. It reads a guest's files again only if they have changed."""

    def __init__(self, files: LibvirtFiles, node: str) -> None:
        self._files, self._node = files, node
        self._readings: dict[str, tuple[object, _State]] = {}
        self._merged: dict[str, tuple[LocalGuest, str]] = {}

    def pack(
        self,
        guest: LocalGuest,
        before: Bundle | None,
        *,
        is_off: bool = False,
        reads_state: bool = True,
    ) -> Bundle:
        """Return the bundle of a guest on this host, whose last one is `before`.

        A guest that does not run keeps the devices that it last ran with, until it is shut down on
        purpose (`is_off`) or those of its definition are edited. Without `reads_state`, it keeps
        its last UEFI variables and TPM state.
        """
        variables, tpm = self._settled_state(guest.domain) if reads_state else _State(b"", {})
        bundle = Bundle(self._node, guest.xml, self._running_xml(guest), variables, tpm)
        if before is None or before.is_stub:
            return bundle
        bundle = replace(bundle, variables=variables or before.variables, tpm=tpm or before.tpm)
        if not guest.is_running:
            if not is_off:
                xml = carried_over(before.running_xml, before.xml, guest.xml)
                bundle = replace(bundle, running_xml=xml)
            if writable_disks(bundle.domain) <= writable_disks(before.domain):
                bundle = replace(bundle, author=before.author)
        return before if bundle == before else bundle

    def directories(self, domain: Domain) -> Iterator[Path]:
        """Yield the directories that change with the guest's UEFI variables and TPM state."""
        if variables := self._files.variables_file(domain):
            yield variables.parent
        yield from self._files.tpm_directory(domain).glob("tpm*")

    def _running_xml(self, guest: LocalGuest) -> str:
        known, xml = self._merged.get(guest.domain.uuid, (None, ""))
        if known is not guest:
            xml = running_xml(guest.xml, guest.status) if guest.is_running else ""
            self._merged[guest.domain.uuid] = guest, xml
        return xml

    def _settled_state(self, domain: Domain) -> _State:
        """Return the guest's UEFI variables and TPM state.

        The firmware and the TPM write at any time, so the files are read until two readings agree.
        If they never do, return the last settled state, or raise `GuestError` if there is none.
        """
        known_versions, known = self._readings.get(domain.uuid, (None, None))
        earlier = None
        for _ in range(READINGS_MAX):
            versions = self._versions(domain)
            if known and versions == known_versions:
                return known
            if (state := self._read(domain)) == earlier or not any(state):
                self._readings[domain.uuid] = versions, state
                return state
            earlier = state
            time.sleep(SETTLE_S)
        if known:  # The next round tries again. A busy TPM must not hold up a new definition.
            return known
        raise GuestError("its UEFI variables or its TPM state keep changing")

    def _versions(self, domain: Domain) -> object:
        paths = self._files.variables_file(domain), *_tpm_files(self._files, domain)
        return [(path, version_of(path)) for path in paths if path]

    def _read(self, domain: Domain) -> _State:
        variables, directory = self._files.variables_file(domain), self._files.tpm_directory(domain)
        tpm = {
            str(path.relative_to(directory)): data
            for path in _tpm_files(self._files, domain)
            if (data := _compressed(path, TPM_FILE_MAX_BYTES))
        }
        if len(tpm) > TPM_FILES_MAX:
            raise GuestError(f"{directory} has more files than a TPM needs; remove the others")
        return _State(_compressed(variables, FILE_MAX_BYTES) if variables else b"", tpm)


def writable_disks(domain: Domain) -> set[str]:
    return {one.source for one in domain.disks if not one.is_readonly}


def restore_state(files: LibvirtFiles, bundle: Bundle, *, only_missing: bool) -> None:
    """Write the bundle's UEFI variables and TPM state to libvirt's directories.

    With `only_missing`, existing variables are kept, and so is the whole TPM state if any of its
    files exists. libvirt sets the files' owners when it starts the guest.
    """
    domain = bundle.domain
    path = files.variables_file(domain)
    if path and bundle.variables and not (only_missing and path.exists()):
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        parent = path.parent.stat()
        _write_private(path, expanded(bundle.variables), (parent.st_uid, parent.st_gid))
    if bundle.tpm and not (only_missing and any(_tpm_files(files, domain))):
        _replace_tpm(files.tpm_directory(domain), bundle)


def _replace_tpm(directory: Path, bundle: Bundle) -> None:
    """Replace the whole directory, since an old file of volatile state would be loaded too."""
    staged = directory.with_name(f".{directory.name}.staged")
    shutil.rmtree(staged, ignore_errors=True)
    for one in (directory.parent, staged):
        if not one.exists():
            one.mkdir(parents=True)
            one.chmod(0o711)  # swtpm runs as another user, who must pass through.
    for name, data in bundle.tpm.items():
        (staged / name).parent.mkdir(mode=0o700, exist_ok=True)
        _write_private(staged / name, expanded(data, TPM_FILE_MAX_BYTES))
    sync_dir(staged)
    if os.path.lexists(directory):
        shutil.rmtree(directory)
    staged.rename(directory)
    sync_dir(directory.parent)


def _write_private(path: Path, data: bytes, owner: tuple[int, int] | None = None) -> None:
    staged = f".mdcluster.{os.getpid()}"
    replace_file(path, data, Sync.ALL, mode=0o600, owner=owner, staged_name=staged)


def _tpm_files(files: LibvirtFiles, domain: Domain) -> Iterator[Path]:
    directory = files.tpm_directory(domain)
    paths = sorted(directory.glob("tpm*/*"))
    return (path for path in paths if TPM_FILE.fullmatch(str(path.relative_to(directory))))


def _compressed(path: Path, bytes_max: int) -> bytes:
    try:
        data = read_bounded(path, bytes_max, follow=False)
    except FileNotFoundError:
        return b""
    if len(data) > bytes_max:
        raise GuestError(f"{path} is too large to be stored on the array")
    return zlib.compress(data)
