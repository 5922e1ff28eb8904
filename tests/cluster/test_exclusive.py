"""Exclusive arrays, through mdcadm and real daemons."""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from mdcluster.hostfiles import SHARE
from mdcluster.tools import ocf
from tests.blocks import BLOCK_BYTES, spread
from tests.cluster.images import assert_holds, assert_identical
from tests.cluster.proof import FAST, ProofCluster
from tests.cluster.test_adoption import done, mdcadm
from tests.cluster.test_per_node import noisy_images, serving
from tests.cluster.workload import Workload
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster


def create(cluster, node, name, images, *options):
    done(mdcadm(cluster, node, "-CR", name, "-l1", "-n2", *options, *map(str, images)))


def refusal(cluster, node, *words):
    result = mdcadm(cluster, node, *words)
    assert result.returncode == 1, result
    return result.stderr


async def test_conversion_moves_and_refusals(tmp_path):
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        create(cluster, "a", "r", noisy_images(cluster), "--assume-clean")
        cluster.until_running("r", "abc")
        assert "not an exclusive array" in refusal(cluster, "a", "--activate", "r")
        async with await NbdClient.connect(cluster.sockets("r")["b"], "r"):
            assert "in use" in refusal(cluster, "a", "--exclusive", "r")
            assert serving(cluster) == "abc"
            done(mdcadm(cluster, "b", "--exclusive", "r"))
            assert "in use" in refusal(cluster, "b", "--deactivate", "r")
        for words in (("--activate",), ("--assemble", "--local", "--force", "--run")):
            assert "active on b" in refusal(cluster, "a", *words, "r")
        assert "--activate" in refusal(cluster, "a", "--assemble", "r")
        plan = mdcadm(cluster, "a", "--activate", "--migrate", "--dry-run", "r")
        assert "runs on: b -> a, b" in plan.stdout
        assert serving(cluster) == "b"

        done(mdcadm(cluster, "a", "--activate", "/dev/md/r", "--migrate"))
        assert "Exclusive : yes, migrating" in mdcadm(cluster, "a", "--detail", "r").stdout
        third = mdcadm(cluster, "c", "--activate", "--migrate", "--json", "r")
        assert json.loads(third.stdout)["results"][0]["code"] == "conflict"
        done(mdcadm(cluster, "b", "--deactivate", "r"))
        assert serving(cluster) == "a"
        done(mdcadm(cluster, "a", "--deactivate", "r"))
        done(mdcadm(cluster, "a", "--assemble", "--scan", "--local"))
        assert serving(cluster) == ""

        done(mdcadm(cluster, "c", "--shared", "r"))
        done(mdcadm(cluster, "c", "--assemble", "r"))
        cluster.until_running("r", "abc")


def test_failover_and_resync_away_from_the_writer(tmp_path):
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        first, second = "abc".replace(cluster.writer().name, "")
        images = noisy_images(cluster)
        create(cluster, first, "r", images, "--exclusive")
        assert serving(cluster) == first
        blocks = spread(100, cluster.detail("r").size_sectors * 512 // BLOCK_BYTES, 1, 1)
        with Workload(cluster.sockets("r", first), blocks, 1) as load:
            load.progress(first)
            cluster[first].kill()
        done(mdcadm(cluster, second, "--activate", "r"))
        cluster[first].start()
        assert cluster.until_in_sync("r").running == (second,)
        cluster.writer()
        assert f"active on {second}" in refusal(cluster, first, "--activate", "r")
        done(mdcadm(cluster, second, "--deactivate", "r"))
        assert_identical(images)
        assert_holds(images[1], blocks)


def test_libvirt_hook_and_resource_agent(tmp_path, monkeypatch):
    disks = "".join(f"<disk><source dev='/dev/md/{name}'/></disk>" for name in ("r", "local"))
    domain = f"<domain><uuid>{uuid.uuid4()}</uuid><devices>{disks}</devices></domain>"
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("OCF_RESKEY_array", "r")
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "1")

    def hook(node, operation):
        monkeypatch.setenv("MDCLUSTER_SOCKET", str(cluster[node].socket))
        monkeypatch.setenv("MDCLUSTER_HOOK_DIR", str(tmp_path / f"hook-{node}"))
        words = [
            sys.executable,
            SHARE / "examples/libvirt-qemu-hook",
            "vm",
            operation,
            "begin",
            "-",
        ]
        result = subprocess.run(words, input=domain, text=True, stdout=subprocess.PIPE, check=False)
        assert result.stdout == ""
        return result.returncode, serving(cluster)

    def agent(node, action):
        monkeypatch.setenv("OCF_RESKEY_socket", str(cluster[node].socket))
        return ocf.main(action), serving(cluster)

    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.start_all()
        create(cluster, "c", "r", noisy_images(cluster), "--exclusive", "--assume-clean")
        assert agent("c", "stop") == (0, "")
        assert hook("a", "prepare") == (0, "a")
        assert hook("b", "prepare") == (1, "a")
        assert hook("b", "migrate") == (0, "a")
        assert hook("b", "prepare") == (0, "ab")
        assert hook("a", "release") == (0, "b")
        assert agent("c", "start") == (1, "b")
        assert agent("c", "stop") == (0, "b")
        assert hook("b", "release") == (0, "")
        assert agent("c", "start") == (0, "c")


def test_a_spectator_has_no_device(tmp_path):
    with ProofCluster(tmp_path, settings=FAST) as cluster:
        cluster.clusterips.write_text(
            cluster.clusterips.read_text().replace(" c\n", " c spectator\n")
        )
        cluster.start_all()
        create(cluster, "a", "r", noisy_images(cluster), "--assume-clean")
        cluster.until(lambda: serving(cluster) == "abc", "the spectator serves it")
        done(mdcadm(cluster, "a", "--exclusive", "r"))
        cluster.until(lambda: serving(cluster) == "a", "the spectator has stopped it")
        assert "spectator" in refusal(cluster, "c", "--activate", "r")
        done(mdcadm(cluster, "a", "--exclusive", "r", "--deactivate", "r"))
        assert serving(cluster) == ""
