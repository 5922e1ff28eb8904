"""Two hosts with a mock of libvirt. The guests' disks are files that both hosts share."""

import pytest

from tests.support.guest_hosts import GuestHost


@pytest.fixture
def hosts(tmp_path):
    area = {}
    made = GuestHost(tmp_path, "a", area), GuestHost(tmp_path, "b", area)
    yield made
    for host in made:
        host.close()


@pytest.fixture
def host(hosts):
    return hosts[0]
