"""Exclusive arrays, through mdcadm and real daemons."""

import json

import pytest

from tests.blocks import BLOCK_BYTES, scattered_blocks
from tests.cluster.support.arrays import noisy_images, serving
from tests.cluster.support.commands import assert_succeeded, create, mdcadm, refusal
from tests.cluster.support.images import assert_has_writes, assert_identical, superblock
from tests.cluster.support.pattern_io import pattern_io
from tests.cluster.support.traced import FULL_SPEED, VERY_SLOW, TracedCluster
from tests.cluster.support.workload import Workload
from tests.nbd_client import NbdClient

pytestmark = pytest.mark.cluster


async def test_conversion_moves_and_refusals(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        create(cluster, "a", "r", noisy_images(cluster), "--assume-clean")
        cluster.until_running("r", "abc")
        assert "not an exclusive array" in refusal(cluster, "a", "--activate", "r")
        async with await NbdClient.connect(cluster.sockets("r")["b"], "r"):
            assert "in use" in refusal(cluster, "a", "--exclusive", "r")
            assert serving(cluster) == "abc"
            assert_succeeded(mdcadm(cluster, "b", "--exclusive", "r"))
            assert "in use" in refusal(cluster, "b", "--deactivate", "r")
        for words in (("--activate",), ("--assemble", "--local", "--force", "--run")):
            assert "active on b" in refusal(cluster, "a", *words, "r")
        assert "--activate" in refusal(cluster, "a", "--assemble", "r")
        plan = mdcadm(cluster, "a", "--activate", "--migrate", "--dry-run", "-v", "r")
        assert "runs on: b -> a, b" in plan.stdout
        assert serving(cluster) == "b"

        assert_succeeded(mdcadm(cluster, "a", "--activate", "/dev/md/r", "--migrate"))
        assert "Exclusive : yes, migrating" in mdcadm(cluster, "a", "--detail", "r").stdout
        third = mdcadm(cluster, "c", "--activate", "--migrate", "--json", "r")
        assert json.loads(third.stdout)["results"][0]["code"] == "conflict"
        assert_succeeded(mdcadm(cluster, "b", "--deactivate", "r"))
        assert serving(cluster) == "a"
        assert_succeeded(mdcadm(cluster, "a", "--deactivate", "r"))
        assert_succeeded(mdcadm(cluster, "a", "--assemble", "--scan", "--local"))
        assert serving(cluster) == ""

        assert_succeeded(mdcadm(cluster, "c", "--shared", "r"))
        assert_succeeded(mdcadm(cluster, "c", "--assemble", "r"))
        cluster.until_running("r", "abc")


def test_failover_and_resync_away_from_the_writer(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.start_all()
        first, second = "abc".replace(cluster.writer().name, "")
        images = noisy_images(cluster)
        create(cluster, first, "r", images, "--exclusive")
        assert serving(cluster) == first
        blocks = scattered_blocks(100, cluster.detail("r").size_sectors * 512 // BLOCK_BYTES, 1, 1)
        with Workload(cluster.sockets("r", first), blocks, 1) as load:
            load.await_progress(first)
            cluster[first].kill()
        assert_succeeded(mdcadm(cluster, second, "--activate", "r"))
        cluster[first].start()
        assert cluster.until_in_sync("r").running == (second,)
        cluster.writer()
        assert f"active on {second}" in refusal(cluster, first, "--activate", "r")
        assert_succeeded(mdcadm(cluster, second, "--deactivate", "r"))
        assert_identical(images)
        assert_has_writes(images[1], blocks)


def test_a_spectator_has_no_device(tmp_path):
    with TracedCluster(tmp_path, settings=FULL_SPEED) as cluster:
        cluster.clusterips.write_text(
            cluster.clusterips.read_text().replace(" c\n", " c spectator\n")
        )
        cluster.start_all()
        create(cluster, "a", "r", noisy_images(cluster), "--assume-clean")
        cluster.until(lambda: serving(cluster) == "abc", "the spectator serves it")
        assert_succeeded(mdcadm(cluster, "a", "--exclusive", "r"))
        cluster.until(lambda: serving(cluster) == "a", "the spectator has stopped it")
        assert "spectator" in refusal(cluster, "c", "--activate", "r")
        assert_succeeded(mdcadm(cluster, "a", "--exclusive", "r", "--deactivate", "r"))
        assert serving(cluster) == ""


def test_without_an_owner_it_recovers_and_is_checked(tmp_path):
    with TracedCluster(tmp_path, settings=VERY_SLOW) as cluster:
        cluster.start_all()
        *legs, new = [cluster.image(f"m{leg}", 37) for leg in range(3)]
        create(cluster, "a", "r", legs, "--exclusive", "--assume-clean")
        assert pattern_io(cluster, "write -P 7 0 24M")
        cluster.until(lambda: mdcadm(cluster, "a", "--deactivate", "r").returncode == 0, "closed")
        assert_succeeded(mdcadm(cluster, "b", "r", "--fail", str(legs[1]), "--add", str(new)))
        writer = cluster.until_synced_to("r", 1)
        detail = cluster.detail("r")
        assert (detail.running, detail.nbd_uri, detail.stopped_here) == ((), "", True)
        assert not any(path.exists() for path in cluster.sockets("r").values())
        writer.kill()
        other = cluster.writer().name
        assert cluster.detail("r").sync is not None
        cluster.set_sync_speed(0)
        assert mdcadm(cluster, other, "--wait", "r").returncode in (0, 1)  # 1: it had ended.
        assert_identical([legs[0], new])
        writer.start()

        cluster.set_sync_speed(0)
        with new.open("r+b") as file:
            file.seek(superblock(new).data_offset_sectors * 512)
            file.write(bytes(4096))
        assert "sectors differ" in mdcadm(cluster, other, "--scheduled-check").stderr
        cluster.set_sync_speed(256)
        assert_succeeded(mdcadm(cluster, "a", "--action=repair", "r"))
        cluster.until(lambda: cluster.detail("r").sync.position_sectors, "the damage is passed")
        for node in "abc":
            plan = mdcadm(cluster, node, "--activate", "--dry-run", "-v", "r")
            assert f"runs on: no node -> {node}" in plan.stdout, plan
        assert "stopped" in refusal(cluster, "a", "--readonly", "r")
        assert_succeeded(mdcadm(cluster, other, "--activate", "r"))
        assert pattern_io(cluster, "read -P 7 0 24M", other)
        assert_identical([legs[0], new])


@pytest.mark.parametrize("verb", ["--stop", "--release", "--zero-superblock", "-CR"])
def test_a_sync_without_an_owner_yields_to_commands(tmp_path, verb):
    with TracedCluster(tmp_path, 1, settings="[resync]\nspeed_max_kib = 256") as cluster:
        cluster.start_all()
        legs = [str(cluster.image(f"m{leg}", 37)) for leg in range(2)]
        create(cluster, "a", "r", legs, "--exclusive", "--assume-clean")
        assert_succeeded(mdcadm(cluster, "a", "--deactivate", "r"))
        assert_succeeded(mdcadm(cluster, "a", "--action=check", "r"))
        cluster.until(lambda: cluster.detail("r").sync.state == "running", "the check runs")
        words = {"--stop": ["--scan"], "--release": ["r"], "-CR": ["r", "-l1", "-n2", *legs]}
        assert_succeeded(mdcadm(cluster, "a", verb, *words.get(verb, legs)))
        if verb == "--stop":
            assert "mdcadm --activate r first" in refusal(cluster, "a", "--action=check", "r")
        else:
            left = json.loads(mdcadm(cluster, "a", "--detail", "--scan", "--json").stdout)["arrays"]
            assert [array["exclusive"] for array in left] == [False] * (verb == "-CR")


def test_without_an_owner_a_missing_member_is_named_and_a_stop_lasts(tmp_path):
    with TracedCluster(tmp_path, 1, settings='[policy]\nstop = "node"') as cluster:
        cluster.start_all()
        legs = [cluster.image(f"m{leg}", 13) for leg in range(2)]
        create(cluster, "a", "r", legs, "--exclusive", "--assume-clean")
        assert_succeeded(mdcadm(cluster, "a", "--deactivate", "r"))
        away = legs[1].rename(cluster.base / "away")
        assert "missing" in refusal(cluster, "a", "--action=check", "r")
        assert "a is missing" in cluster.why()
        assert [m.state for m in cluster.detail("r").members] == ["in_sync"] * 2
        away.rename(legs[1])
        assert_succeeded(mdcadm(cluster, "a", "--stop", "--all-nodes", "r"))
        assert "mdcadm --activate r first" in refusal(cluster, "a", "--action=check", "r")
        for verb in ("--activate", "--deactivate", "--action=check"):
            assert_succeeded(mdcadm(cluster, "a", verb, "r"))
