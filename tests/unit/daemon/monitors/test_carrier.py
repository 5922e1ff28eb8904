"""Whether a host has a link, by a made-up /sys/class/net."""

from ipaddress import ip_interface
from types import SimpleNamespace

import pytest

from mdcluster.daemon.monitors.carrier import has_carrier
from mdcluster.failover.host.network import InterfaceAddress

LOWER = {"br0": ("bond0", "tap0"), "bond0": ("eth0", "eth1"), "br1": ("tap0",)}
NAMES = ("br0", "br1", "bond0", "eth0", "eth1", "eth2", "tap0")
ADDRESSES = {"br0": "192.0.2.1/24", "br1": "198.51.100.1/24", "eth2": "fe80::1/64"}
NETWORK = SimpleNamespace(
    interfaces=lambda: {name: NAMES.index(name) for name in NAMES},
    assignments=lambda: [
        InterfaceAddress(NAMES.index(x), ip_interface(a)) for x, a in ADDRESSES.items()
    ],
)


@pytest.mark.parametrize(
    ("hosts", "down", "expected"),
    [
        pytest.param("fe80::1%eth2", "eth0 eth1", True, id="another network"),
        pytest.param("fe80::1%eth2", "eth2", False, id="a pulled cable"),
        pytest.param("192.0.2.1 fe80::1", "eth2", True, id="one of two paths"),
        pytest.param("192.0.2.1", "eth0", True, id="half a bond"),
        pytest.param("192.0.2.1", "eth0 eth1", False, id="a bridge with only a guest left"),
        pytest.param("198.51.100.1", "", True, id="a bridge without a card"),
        pytest.param("192.0.2.2", "", False, id="a removed address"),
        pytest.param("127.0.0.2", "eth0 eth1 eth2", True, id="loopback"),
    ],
)
def test_has_carrier(tmp_path, hosts, down, expected):
    for name in NAMES:
        (tmp_path / name).mkdir()
        (tmp_path / name / "carrier").write_text("0\n" if name in down.split() else "1\n")
        if name.startswith("eth"):
            (tmp_path / name / "device").mkdir()
        for lower in LOWER.get(name, ()):
            (tmp_path / name / f"lower_{lower}").symlink_to(f"../{lower}")
    assert has_carrier(hosts.split(), NETWORK, tmp_path) is expected
