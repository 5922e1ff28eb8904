"""Copies between libvirt's files and bundles. All calls block.

* Only current files are packed: those of a guest that runs here, or those that are at least as new
  as the stored bundle. So the files that an earlier run has left on a host never spread.
* Current files are never overwritten. A restore only adds those that are missing.
* A missing file never replaces a stored one, since libvirt would create a blank one in its place.
"""

import os
import shutil
import time
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from mdcluster.failover.guests.bundles import (
    FILE_MAX_BYTES,
    TPM_FILE,
    TPM_FILE_MAX_BYTES,
    TPM_FILES_MAX,
    Bundle,
    Contents,
    Stamp,
    expanded,
)
from mdcluster.failover.guests.domain import Domain, GuestError, parse_domain
from mdcluster.failover.guests.libvirt_files import LibvirtFiles
from mdcluster.failover.guests.store import BundleStore, write_private
from mdcluster.host.files import read_bounded, sync_dir

READINGS_MAX: Final = 10
SETTLE_S: Final = 0.05
"""The delay between two readings of a guest's files. It exceeds their timestamps' resolution."""


class _Reading(NamedTuple):
    contents: Contents
    domain: Domain
    versions: object


class Packer:
    """Packs the definition, UEFI variables and TPM state of each of a failover's guests into a
    bundle. It reads a guest's files again only if they have changed."""

    def __init__(self, files: LibvirtFiles, store: BundleStore) -> None:
        self._files, self._store = files, store
        self._readings: dict[str, _Reading] = {}

    def pack(self, guest: str, stored: Bundle | None, epoch: int, *, is_home: bool) -> Bundle:
        """Return a bundle of the guest's definition, UEFI variables and TPM state on this host, or
        `stored` if that is up to date.

        The files count only if `is_home` is set, or if they are at least as new as `stored`. They
        make a new bundle if they differ from `stored`, or if `is_home` is set and `stored` is from
        another host or from before `epoch` (see `stamp_epoch`). The caller must store the result.
        Raise `GuestError` if there are neither such files nor a stored bundle.

        `is_home` says that the guest runs here, or that a command takes its files from this host.
        """
        applied = self._store.applied(guest)
        is_current = is_home or (stored is not None and is_applied(applied, stored))
        if not (is_current and (contents := self._settled_contents(guest))):
            if stored is None:
                raise GuestError("it is not defined on this host; see virsh list --all")
            return stored
        latest = max(applied or Stamp(), stored.stamp if stored else Stamp())
        if stored:
            contents = _completed(contents, stored)
            # A guest that runs on a new host outdates its files on the former one, and all that the
            # former one has not passed on.
            has_moved = is_home and (stored.stamp.epoch < epoch or not is_applied(applied, stored))
            if stored.contents == contents and not has_moved:
                return stored
        serial = max(latest.serial + 1, time.time_ns() // 1_000_000)
        stamp = Stamp(max(latest.epoch, epoch), serial)
        self._store.set_applied(guest, stamp)  # This comes first, or a start would restore it.
        return Bundle(stamp, contents)

    def _settled_contents(self, guest: str) -> Contents | None:
        """Return the guest's definition and files, or None if the guest is not defined here.

        The firmware and the TPM write at any time, so the files are read until two readings agree.
        If they never do, return the last settled contents of this definition, or raise `GuestError`
        if there are none.
        """
        if not (xml := self._files.definition(guest)):
            return None
        known = self._readings.get(guest)
        if known and (known.contents.xml, known.versions) == (xml, self._versions(known.domain)):
            return known.contents
        domain, earlier = parse_domain(xml), None
        for _ in range(READINGS_MAX):
            versions = self._versions(domain)
            if (contents := self._read(xml, domain)) == earlier:
                self._readings[guest] = _Reading(contents, domain, versions)
                return contents
            earlier = contents
            time.sleep(SETTLE_S)
        # The next round tries again. A busy TPM must not hold up the other guests meanwhile.
        if known and known.contents.xml == xml:
            return known.contents
        raise GuestError("its UEFI variables or its TPM state keep changing; try again")

    def _versions(self, domain: Domain) -> object:
        found = []
        for path in (self._files.variables_file(domain), *_tpm_files(self._files, domain)):
            with suppress(FileNotFoundError):
                if path:
                    status = path.lstat()
                    found.append((path, status.st_ino, status.st_size, status.st_ctime_ns))
        return found

    def _read(self, xml: str, domain: Domain) -> Contents:
        variables, directory = self._files.variables_file(domain), self._files.tpm_directory(domain)
        tpm = {
            str(path.relative_to(directory)): data
            for path in _tpm_files(self._files, domain)
            if (data := _compressed(path, TPM_FILE_MAX_BYTES))
        }
        if len(tpm) > TPM_FILES_MAX:
            raise GuestError(f"{directory} has more files than a TPM needs; remove the others")
        return Contents(xml, _compressed(variables, FILE_MAX_BYTES) if variables else b"", tpm)


def is_applied(applied: Stamp | None, bundle: Bundle) -> bool:
    return applied is not None and applied >= bundle.stamp


def restore_state(files: LibvirtFiles, bundle: Bundle, *, only_missing: bool) -> None:
    """Write the bundle's UEFI variables and TPM state to libvirt's directories.

    With `only_missing`, existing variables are kept, and so is the whole TPM state if any of its
    files exists. libvirt sets the files' owners when it starts the guest.
    """
    domain, contents = bundle.domain, bundle.contents
    path = files.variables_file(domain)
    if path and contents.variables and not (only_missing and path.exists()):
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        parent = path.parent.stat()
        write_private(path, expanded(contents.variables), (parent.st_uid, parent.st_gid))
    if contents.tpm and not (only_missing and any(_tpm_files(files, domain))):
        _replace_tpm(files.tpm_directory(domain), contents)


def _replace_tpm(directory: Path, contents: Contents) -> None:
    """Replace the whole directory, since an old file of volatile state would be loaded too."""
    staged = directory.with_name(f".{directory.name}.staged")
    shutil.rmtree(staged, ignore_errors=True)
    for one in (directory.parent, staged):
        if not one.exists():
            one.mkdir(parents=True)
            one.chmod(0o711)  # swtpm runs as another user, who must pass through.
    for name, data in contents.tpm.items():
        (staged / name).parent.mkdir(mode=0o700, exist_ok=True)
        write_private(staged / name, expanded(data, TPM_FILE_MAX_BYTES))
    sync_dir(staged)
    if os.path.lexists(directory):
        shutil.rmtree(directory)
    staged.rename(directory)
    sync_dir(directory.parent)


def _completed(contents: Contents, stored: Bundle) -> Contents:
    old = stored.contents
    if contents.xml != old.xml and parse_domain(contents.xml).uuid != stored.domain.uuid:
        return contents
    return Contents(contents.xml, contents.variables or old.variables, contents.tpm or old.tpm)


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
        raise GuestError(f"{path} is too large to be copied to the other hosts")
    return zlib.compress(data)
