"""Linux's SCSI target is recognised by any one of its signs."""

import pytest

from mdcluster.fence.reservations.linux_target import may_be_linux_target

OWN_WWN, OTHER_WWN = (bytes.fromhex(x.ljust(32, "0")) for x in ("6001405a", "6000abca"))
LINUX_ORDER = 0x01, 0x94, 0x95, 0x06, 0x98, 0xA8


def page(wwn, *kinds):
    designators = [(0x03, wwn)] * bool(wwn) + [(kind, bytes(4)) for kind in kinds]
    body = b"".join(bytes([1, kind, 0, len(value)]) + value for kind, value in designators)
    return b"\0\x83" + len(body).to_bytes(2) + body


@pytest.mark.parametrize(
    ("vendor", "identification", "expected"),
    [
        ("LIO-ORG ", page(OTHER_WWN), True),
        ("ACME", page(OWN_WWN), True),
        ("ACME", page(OTHER_WWN, *LINUX_ORDER), True),
        ("ACME", page(b"", 0x01, 0x94, 0x98), True),
        ("ACME", None, True),
        ("ACME", b"\0\x83", True),
        ("ACME", page(OTHER_WWN), False),
        ("ACME", page(OTHER_WWN, 0x01, 0x94, 0x95), False),
        ("ACME", page(OTHER_WWN, 0x01, 0x98, 0x94, 0x95, 0xA8), False),
    ],
)
def test_a_scsi_disk(tmp_path, vendor, identification, expected):
    (device := tmp_path / "device").mkdir()
    (device / "scsi_level").write_text("7\n")
    (device / "vendor").write_text(f"{vendor}\n")
    if identification is not None:
        (device / "vpd_pg83").write_bytes(identification)
    assert may_be_linux_target(tmp_path) is expected


def test_an_nvme_namespace_is_not_one(tmp_path):
    assert not may_be_linux_target(tmp_path)
