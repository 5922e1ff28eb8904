"""The libvirt hook and the resource agent, called as libvirt and Pacemaker call them."""

import ast
import io
import os
import runpy
import shutil
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.control.arrays import WaitInfo
from mdcluster.control.errors import ControlError
from mdcluster.control.json_records import from_json
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.hostfiles import SHARE_DIR
from mdcluster.status import health
from mdcluster.tools import ocf
from tests.cluster.support.arrays import noisy_images, serving
from tests.cluster.support.commands import assert_succeeded, create, mdcadm
from tests.cluster.support.harness import TIMEOUT_S
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster

HOOK = SHARE_DIR / "examples/libvirt-qemu-hook"
UUID = uuid.uuid4()


def start_hook(operation, *paths, **env):
    disks = "".join(f"<disk><source dev='{path}'/></disk>" for path in paths)
    process = subprocess.Popen(
        [sys.executable, HOOK, "vm", operation, "begin", "-"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **env},
        bufsize=0,
    )
    with process.stdin:
        process.stdin.write(
            f"<domain><uuid>{UUID}</uuid><devices>{disks}</devices></domain>".encode()
        )
    return process


def exit_code(process):
    with process:
        try:
            code = process.wait(TIMEOUT_S)
        finally:
            process.kill()
        assert process.stdout.read() == b""
    return code


@pytest.fixture
def cluster(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as made:
        made.start_all()
        create(made, "c", "r", noisy_images(made), "--exclusive", "--assume-clean")
        yield made


@pytest.fixture
def hook(cluster):
    def start(node, operation):
        env = {
            "MDCLUSTER_SOCKET": str(cluster[node].socket),
            "MDCLUSTER_HOOK_DIR": str(cluster.base / f"hook-{node}"),
        }
        return start_hook(operation, "/dev/md/r", "/dev/md/local", **env)

    return start


@pytest.fixture
def agent(cluster, monkeypatch):
    monkeypatch.setenv("OCF_RESKEY_array", "r")

    def run(node, action, timeout_ms=1):
        monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", str(timeout_ms))
        monkeypatch.setenv("OCF_RESKEY_socket", str(cluster[node].socket))
        return ocf.main(action), serving(cluster)

    return run


def test_starts_migrations_and_stops(cluster, hook, agent):
    def libvirt(node, operation):
        return exit_code(hook(node, operation)), serving(cluster)

    assert agent("c", "stop") == (0, "")
    assert libvirt("a", "prepare") == (0, "a")
    assert libvirt("b", "prepare") == (1, "a")
    assert libvirt("a", "release") == (0, "")
    assert libvirt("b", "prepare") == (0, "b")
    assert agent("c", "start") == (1, "b")
    assert agent("c", "stop") == (0, "b")
    assert libvirt("b", "release") == (0, "")
    assert agent("c", "start") == (0, "c")
    assert agent("c", "migrate_to") == agent("a", "migrate_from") == (1, "c")
    assert agent("c", "stop") == (0, "")
    assert agent("a", "start") == (0, "a")

    assert_succeeded(mdcadm(cluster, "a", "--failover", "r"))
    assert agent("a", "start") == agent("b", "migrate_from") == (ocf.ERR_CONFIGURED, "a")
    assert agent("a", "monitor") == (ocf.NOT_RUNNING, "a")
    assert agent("a", "stop") == libvirt("a", "release") == (0, "a")
    assert_succeeded(mdcadm(cluster, "a", "--failover-stop", "r"))
    assert libvirt("a", "prepare") == (1, "")


async def test_a_release_is_repeated_until_the_array_is_closed(cluster, hook):
    client = await NbdClient.connect(cluster.sockets("r")["c"], "r")
    read, write = os.pipe()
    with os.fdopen(read) as errors, pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess, "Popen", partial(subprocess.Popen, stderr=write))
        release = hook("c", "release")
        patch.undo()
        os.close(write)
        assert "cannot" in errors.readline()
        await client.close()
        assert (exit_code(release), serving(cluster)) == (0, "")


@pytest.mark.soak
def test_autostart_waits_for_the_daemon_and_a_quorum(cluster, hook):
    for daemon in cluster.live_daemons:
        daemon.kill()
    prepare = hook("a", "prepare")
    cluster["a"].start()
    cluster.until(lambda: cluster["a"].status().writer == "", "the daemon answers")
    with pytest.raises(subprocess.TimeoutExpired):
        prepare.wait(8)  # The hook must keep waiting after a single request has timed out.
    cluster["b"].start()
    cluster["c"].start()
    assert exit_code(prepare) == 0
    assert cluster.detail("r", cluster["a"]).running == ("a",)


def test_a_second_owner_that_stays_is_a_problem(cluster):
    assert_succeeded(mdcadm(cluster, "a", "--activate", "--migrate", "r"))
    waits = []

    def is_the_only_wait():
        waits[:] = cluster["a"].request(Verb.WHY, NoArgs())["waiting"]
        return len(waits) == 1

    cluster.until(is_the_only_wait, "all nodes have applied the start")
    wait = from_json(WaitInfo, waits[0], "")
    assert (wait.cause, wait.by) == ("two_owners", ("a", "c"))
    assert cluster.detail("r").health == "healthy"
    assert health.waits_to_share([wait._replace(since_ms=15 * 60_000)])


def test_a_stop_does_not_wait_for_a_frozen_node(cluster, agent):
    assert_succeeded(mdcadm(cluster, "a", "--activate", "--migrate", "r"))
    cluster.until(lambda: cluster["b"].status().writer, "a writer")
    assert_succeeded(mdcadm(cluster, "b", "--transfer", "b"))
    cluster["a"].freeze()
    assert agent("c", "stop", 10**8)[0] == 0
    assert agent("c", "monitor")[0] == ocf.NOT_RUNNING


def test_stopping_an_inactive_array_needs_no_quorum(cluster, agent):
    cluster["b"].freeze()
    cluster["c"].freeze()
    assert agent("a", "stop", 10**8)[0] == 0


@pytest.mark.parametrize("committed", [False, True])
def test_a_stop_succeeds_only_once_it_cannot_be_undone(monkeypatch, committed):
    """md has already stopped the array, but the stop request is still waiting for a quorum."""

    def wait(*_):
        monkeypatch.setattr(ocf.ResourceAgent, "monitor", lambda _: ocf.NOT_RUNNING)
        raise ControlError("waiting for a quorum")

    monkeypatch.setattr(ocf.ResourceAgent, "monitor", lambda _: ocf.SUCCESS)
    monkeypatch.setattr(ocf.ResourceAgent, "_needs_stop_request", lambda _: True)
    monkeypatch.setattr(ocf.Client, "call", wait)
    monkeypatch.setattr(ocf.Client, "query", lambda *_: SimpleNamespace(stopped_here=committed))
    monkeypatch.setenv("OCF_RESKEY_array", "r")
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "1")
    assert ocf.main("stop") == (ocf.SUCCESS if committed else ocf.ERR_GENERIC)


@pytest.mark.parametrize("name", ["", "/dev/md/data/", "a b"])
def test_a_mistyped_array_fails_to_start_and_stops(name, monkeypatch):
    monkeypatch.setenv("OCF_RESKEY_array", name)
    assert [ocf.main(action) for action in ("start", "stop")] == [ocf.ERR_CONFIGURED, 0]


def test_the_hook_is_python_3_6():
    tree = ast.parse(HOOK.read_text(), feature_version=(3, 6))
    annotations = (
        getattr(x, key, None) for x in ast.walk(tree) for key in ("annotation", "returns")
    )
    assert not any(annotations)


@pytest.mark.parametrize(
    ("operation", "path", "installed"),
    [
        *((operation, "/dev/sda", True) for operation in ("prepare", "migrate")),
        *((operation, "/dev/md/x", True) for operation in ("migrate", "release")),
        ("prepare", "/dev/md/x' startupPolicy='optional", True),
        ("prepare", "/dev/md0", False),
    ],
)
def test_the_hook_passes_other_disks_without_a_daemon(tmp_path, operation, path, installed):
    env = {"MDCLUSTER_SOCKET": str(tmp_path / "none"), "MDCLUSTER_HOOK_DIR": str(tmp_path)}
    env |= {} if installed else {"PATH": str(tmp_path)}
    assert exit_code(start_hook(operation, path, **env)) == 0


def test_the_hook_knows_kernel_names_and_partitions():
    array_of, names = runpy.run_path(HOOK)["array_of"], {"vm", "vm1", "499"}
    expected = {
        "/dev/md_vm": "vm",
        "/dev/md/vm1": "vm1",
        "/dev/md/vm2": "vm",
        "/dev/md_vm1p2": "vm1",
        "/dev/md499p1": "499",
        "/dev/md/other": None,
    }
    assert {path: array_of(path, names) for path in expected} == expected


@pytest.mark.parametrize("operation", ["migrate", "prepare", "release"])
def test_the_hook_asks_nothing_about_a_hosts_own_array(monkeypatch, operation):
    """The cluster may have an array of the same name, and its daemon may hang."""
    main = runpy.run_path(HOOK)["main"]
    xml = b"<domain><devices><disk><source dev='/dev/md499'/></disk></devices></domain>"
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(xml)))
    monkeypatch.setattr(os.path, "exists", lambda path: path == "/dev/md499")
    monkeypatch.setattr(shutil, "which", lambda name: name)
    monkeypatch.setattr(subprocess, "check_output", mdcadm := Mock())
    main("vm", operation)
    mdcadm.assert_not_called()
