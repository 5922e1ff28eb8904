"""Tests that a disk with another program's data is never mistaken for an empty disk."""

import struct

import pytest

from mdcluster.members.discovery import signatures
from mdcluster.members.discovery.device_scan import scan_device
from tests import foreign_images

SIGNATURES = {
    "VMFS": (1 << 20, bytes.fromhex("0dd001c0")),
    "DRBD": (-4096 + 60, bytes.fromhex("8374026b") + struct.pack(">5I", 0, 0, 0, 0, 4096)),
    "IMSM": (-1024, b"Intel Raid ISM Cfg Sig. 1.0.00"),
    "DDF": (-512, bytes.fromhex("de11de11")),
    "jfs": (32768, struct.pack("<4sIQIHHIH", b"JFS1", 1, 9, 4096, 12, 3, 512, 9)),
    "SBD": (0, b"SBD_SBD_\x02"),
    "LUKS": (0, b"LUKS\xba\xbe"),
    "Ceph": (0, b"bluestore block device"),
    "f2fs": (1024, b"\x10\x20\xf5\xf2"),
    "ext2": (1080, b"\x53\xef"),
    "btrfs": (65600, b"_BHRfS_M"),
}


@pytest.mark.parametrize("name", SIGNATURES)
def test_each_signature_is_named(tmp_path, name):
    assert (
        name in scan_device(foreign_images.image(tmp_path / "disk", SIGNATURES[name])).foreign_data
    )


def test_two_signatures_do_not_hide_each_other(tmp_path):
    path = foreign_images.image(tmp_path / "disk", SIGNATURES["DRBD"], SIGNATURES["jfs"])
    assert scan_device(path).foreign_data == "DRBD metadata and a file system of type jfs"


def test_a_failed_probe_is_not_an_empty_disk(tmp_path, monkeypatch):
    path = foreign_images.image(tmp_path / "disk")
    assert scan_device(path).foreign_data == ""
    with pytest.raises(OSError, match="Invalid argument"):
        signatures.probe(str(tmp_path))
    monkeypatch.setattr(signatures, "LIBRARY", "libblkid.so.missing")
    assert "the signature check failed: libblkid.so.missing" in scan_device(path).foreign_data
