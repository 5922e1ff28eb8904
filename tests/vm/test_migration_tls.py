"""A failover's guests migrate over TLS, as `docs/guide/GUESTS.md` sets it up, and else by ssh."""

import time
from contextlib import closing

import pytest

from tests.vm.cluster import machines
from tests.vm.cluster.machines import NAMES, Hypervisors
from tests.vm.cluster.recipes import run_recipe, shell

LAB = machines.LAB
pytestmark = pytest.mark.kernel("6.12")
# The source still trusts the target, but the target does not know this certificate's authority.
STRANGER = """
cd /etc/pki/qemu/migration; rm client-*.pem
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=other -addext keyUsage=critical,keyCertSign \
    -keyout other-key.pem -out other.pem
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=stranger -CA other.pem -CAkey other-key.pem \
    -addext basicConstraints=critical,CA:FALSE -keyout client-key.pem -out client-cert.pem
cat other.pem >>ca-cert.pem; chmod 644 client-key.pem
"""


def move(hosts, source, target):
    """Return the number of guests that have tried TLS, and of those that have then needed ssh."""
    since_s = time.monotonic()
    shell(source, f"mdcadm --failover-move pool {target.name}")
    hosts.verify(target)
    assert not hosts.starts_since(since_s)
    print(f"PAUSE {hosts.longest_pause_s(since_s):.2f} s")
    log = shell(source, "journalctl -u mdcluster-failover | grep TLS")
    return log.count("goes over TLS"), log.count("ssh is tried")


def test_guests_use_tls_only_with_a_known_certificate(lab):
    first, second = lab.guests
    with closing(Hypervisors(lab)) as hosts:
        hosts.install()
        identity = hosts.identity(first)
        run_recipe(lab, "GUESTS.md", "Migrate over TLS")
        hosts.each("virsh domcapabilities >/dev/null")  # The first probe of QEMU is slow here.
        shell(first, "mdcadm --failover pool --libvirt")
        assert move(hosts, first, second) == (len(NAMES), 0)
        assert hosts.identity(second) == identity

        shell(second, STRANGER)
        assert move(hosts, second, first) == (len(NAMES), len(NAMES))
