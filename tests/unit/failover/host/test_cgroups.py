"""A pause kills the command for which systemd waits, and no process of the service."""

import pytest

from mdcluster.failover.host.cgroups import Cgroups
from tests.support.failover_host import DB_GROUP, FakeHost

FORKED, EXECUTED = 0x400040, 0x400100
SYSTEMDS_STACK, OTHER_STACK = 140720000000000, 140730000000000


def add_process(fake, pid, name="systemd", state="S", parent=1, flags=FORKED, stack=SYSTEMDS_STACK):
    fake.write(f"proc/{pid}/comm", f"{name}\n")
    stat = f"{pid} ({name}) {state} {parent} 1 1 0 -1 {flags} {'0 ' * 18}{stack} 0 0"
    fake.write(f"proc/{pid}/stat", stat)


@pytest.fixture
def fake(tmp_path):
    """systemd waits for the exec of process 80."""
    fake = FakeHost(tmp_path)
    add_process(fake, 1, state="D", parent=0, flags=EXECUTED)
    add_process(fake, 80)
    return fake


def steps_of(fake, *, frozen=True):
    """Each call has a new `Cgroups`, like an agent that was restarted in the pause."""
    Cgroups(fake.host, ["db.service"]).set_frozen(frozen)
    return fake.steps


@pytest.mark.parametrize("group", [DB_GROUP, f"{DB_GROUP}/.control"])
def test_a_command_that_is_spawned_in_a_pause_is_killed(fake, group):
    assert steps_of(fake) == []
    fake.write(f"{group}/cgroup.procs", "80\n")
    assert steps_of(fake) == ["kill 80 frozen"]
    assert fake.is_frozen


@pytest.mark.parametrize(
    "traits",
    [
        pytest.param({"name": "postgres", "flags": EXECUTED, "stack": OTHER_STACK}, id="server"),
        pytest.param({"name": "nginx", "stack": OTHER_STACK}, id="server in the background"),
        pytest.param({"stack": OTHER_STACK}, id="server with systemd's name"),
        pytest.param({"flags": EXECUTED}, id="user manager without random addresses"),
        pytest.param({"parent": 76}, id="child of such a user manager"),
        pytest.param({"name": "(sd-pam)"}, id="helper of an older systemd"),
    ],
)
def test_the_service_survives(fake, traits):
    add_process(fake, 77, **traits)
    fake.write(f"{DB_GROUP}/cgroup.procs", "77\n80\n")
    assert steps_of(fake) == ["kill 80 frozen"]


def test_a_process_that_has_just_ended_is_ignored(fake):
    fake.write("proc/79/comm", "systemd\n")
    fake.write(f"{DB_GROUP}/cgroup.procs", "78\n79\n")
    assert steps_of(fake) == []


def test_a_command_survives_if_systemd_does_not_wait_for_it(fake):
    add_process(fake, 1, parent=0, flags=EXECUTED)
    fake.write(f"{DB_GROUP}/cgroup.procs", "80\n")
    assert steps_of(fake) == []


def test_a_thaw_kills_nothing(fake):
    fake.write(f"{DB_GROUP}/cgroup.procs", "80\n")
    assert steps_of(fake, frozen=False) == []
