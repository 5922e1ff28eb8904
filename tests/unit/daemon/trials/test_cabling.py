"""Whether one cable carries a node's cluster links and floating addresses, by a made-up sysfs."""

from ipaddress import ip_interface
from types import SimpleNamespace

import pytest

from mdcluster.core.model.failover import Services
from mdcluster.daemon.trials.cable import find_cabling
from mdcluster.failover.host.network import InterfaceAddress

LOWER = {"br0": ("bond0", "tap0"), "bond0": ("eth0", "eth1"), "vlan2": ("eth2",)}
NAMES = ("lo", "br0", "bond0", "eth0", "eth1", "eth2", "tap0", "vlan2", "veth0", "dummy0")
ADDRESSES = {
    "br0": "10.0.0.1/24",
    "eth2": "10.0.2.1/24",
    "vlan2": "10.0.3.1/24",
    "veth0": "10.0.4.1/24",
    "dummy0": "10.0.5.1/24",
}
NETWORK = SimpleNamespace(
    interfaces=lambda: {name: NAMES.index(name) for name in NAMES},
    assignments=lambda: [
        InterfaceAddress(NAMES.index(x), ip_interface(a)) for x, a in ADDRESSES.items()
    ],
)
FAILOVERS = {
    "bridged": Services((), "10.0.0.9/24"),
    "tagged": Services((), "10.0.3.9/24"),
    "named": Services((), "10.9.9.9/24", "eth2"),
    "contained": Services((), "10.0.4.9/24"),
    "misplaced": Services((), "10.9.9.9/24"),
    "plain": Services(()),
}


@pytest.mark.parametrize(
    ("hosts", "down", "expected"),
    [
        pytest.param("10.0.2.1", "", "tagged named", id="one card"),
        pytest.param("10.0.2.1", "eth2", "tagged named", id="a pulled cable"),
        pytest.param("10.0.2.1 10.0.3.1", "", "tagged named", id="two links on one card"),
        pytest.param("10.0.0.1", "", None, id="a bond"),
        pytest.param("10.0.0.1", "eth0", "bridged", id="half a bond"),
        pytest.param("10.0.2.1 10.0.4.1", "", None, id="two independent links"),
        pytest.param("10.0.2.1 10.0.4.1", "eth2", "contained", id="the last of two links"),
        pytest.param("10.0.4.1", "", "contained", id="a container"),
        pytest.param("10.0.5.1", "", None, id="a routed address"),
        pytest.param("10.0.2.1 10.0.5.1", "", None, id="a card beside a routed address"),
        pytest.param("127.0.0.1", "", None, id="loopback"),
        pytest.param("0.0.0.0", "", None, id="any address"),
    ],
)
def test_find_cabling(tmp_path, hosts, down, expected):
    for number, name in enumerate(NAMES):
        (folder := tmp_path / name).mkdir()
        (folder / "carrier").write_text("0\n" if name in down.split() else "1\n")
        (folder / "ifindex").write_text(f"{number}\n")
        (folder / "iflink").write_text("99\n" if name == "veth0" else f"{number}\n")
        if name.startswith("eth"):
            (folder / "device").mkdir()
        for lower in LOWER.get(name, ()):
            (folder / f"lower_{lower}").symlink_to(f"../{lower}")
    found = find_cabling(hosts.split(), FAILOVERS.items(), NETWORK, tmp_path)
    assert found == (expected is not None, tuple((expected or "").split()))
