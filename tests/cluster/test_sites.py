"""Sites and write-mostly members, through mdcadm and real daemons."""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from mdcluster.core.model.cures import DEVICE
from mdcluster.hostfiles import SHARE_DIR
from mdcluster.tools import ocf
from tests.cluster.support.arrays import noisy_images, serving
from tests.cluster.support.commands import assert_succeeded, create, mdcadm, refusal
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.unit.tools import schemas

pytestmark = pytest.mark.cluster


def test_placement_and_write_mostly(tmp_path):
    sites = "".join(f"{at} = ['{tmp_path}/images/{at[0]}?']\n" for at in ("east", "west"))
    with TracedCluster(tmp_path, settings=f"{FULL_SPEED}\n[sites]\n{sites}") as cluster:
        lines = cluster.clusterips.read_text()
        for name, site in zip("abc", ("east", "west", "third"), strict=True):
            lines = lines.replace(f" {name}\n", f" {name} site={site}\n")
        cluster.clusterips.write_text(lines)
        e1, e2, w1, w2 = (str(cluster.image(name, 13)) for name in ("e1", "e2", "w1", "w2"))
        cluster.start_all()
        cluster.until(lambda: cluster["a"].status().feature_level >= 5, "the level has risen")

        assert "at site east" in refusal(cluster, "a", "-CR", "r", "-l1", "-n2", e1, e2)
        raid10 = "-CR", "r", "-l10", "-n4"
        assert f"{e1} {w1} {e2} {w2}" in refusal(cluster, "a", *raid10, e1, e2, w1, w2)
        assert "needs a raid1" in refusal(cluster, "a", *raid10, e1, w1, e2, "-W", w2)

        create(cluster, "a", "r", [e1, "--write-mostly", w1], "--assume-clean")
        assert f"active sync writemostly   {w1}" in mdcadm(cluster, "a", "-D", "r").stdout
        assert_succeeded(mdcadm(cluster, "a", "r", "--fail", w1, "--add", e2))
        assert "needed for the copy at west" in mdcadm(cluster, "a", "--why").stdout
        assert "west: NO full copy, member 1\n" in mdcadm(cluster, "a", "-D", "r").stdout

        assert_succeeded(mdcadm(cluster, "a", "r", "--re-add", "--readwrite", w1))
        cluster.until_in_sync("r")
        detail = json.loads(mdcadm(cluster, "a", "-D", "--json", "r").stdout)
        schemas.check("detail", detail)
        (array,) = detail["arrays"]
        assert array["write_mostly"] == [] and [x["complete"] for x in array["sites"]] == [True] * 2
        assert_succeeded(mdcadm(cluster, "b", "r", "--add", "-W", w2))
        assert f"spare writemostly   {w2}" in mdcadm(cluster, "b", "-D", "r").stdout


@pytest.mark.parametrize("by", ["agent", pytest.param("hook", marks=pytest.mark.soak)])
def test_an_exclusive_array_fails_over_without_a_member(tmp_path, monkeypatch, by):
    with TracedCluster(
        tmp_path, settings=f"{FULL_SPEED}\n[policy]\ndegraded_wait_ms = 1000\n"
    ) as cluster:
        cluster.start_all()
        images = noisy_images(cluster)
        create(cluster, "c", "r", images, "--exclusive", "--assume-clean")
        assert_succeeded(mdcadm(cluster, "c", "--deactivate", "r"))
        cluster["c"].kill()
        images[1].unlink()
        cluster.writer_among(cluster.live_daemons)
        assert "missing" in refusal(cluster, "a", "--activate", "r")
        if by == "agent":
            monkeypatch.setenv("OCF_RESKEY_array", "r")
            monkeypatch.setenv("OCF_RESKEY_socket", str(cluster["a"].socket))
            assert ocf.main("start") == 0
        else:
            monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
            monkeypatch.setenv("MDCLUSTER_SOCKET", str(cluster["a"].socket))
            monkeypatch.setenv("MDCLUSTER_HOOK_DIR", str(tmp_path / "hook"))
            disks = "<devices><disk><source dev='/dev/md/r'/></disk></devices>"
            hook = [sys.executable, SHARE_DIR / "examples/libvirt-qemu-hook", "vm", "prepare"]
            domain = f"<domain><uuid>{uuid.uuid4()}</uuid>{disks}</domain>"
            subprocess.run(hook, input=domain, text=True, check=True)
        assert serving(cluster) == "a"
        assert [m.state for m in cluster.detail("r").members] == ["in_sync", "faulty"]


@pytest.mark.soak
@pytest.mark.parametrize(("level", "disks"), [(1, "e1 e2"), (10, "e1 e2 w1 e3")])
def test_the_cure_for_copies_at_one_site_works(tmp_path, level, disks):
    sites = "".join(f"{at} = ['{tmp_path}/images/{at[0]}?']\n" for at in ("east", "west"))
    with TracedCluster(tmp_path, settings=f"{FULL_SPEED}\n[sites]\n{sites}") as cluster:
        *members, new = (str(cluster.image(name, 13)) for name in (*disks.split(), "w9"))
        cluster.start_all()
        cluster.until(lambda: cluster["a"].status().feature_level >= 6, "the level has risen")
        shape = f"-l{level}", f"-n{len(members)}", "--assume-clean", "--force"
        assert_succeeded(mdcadm(cluster, "a", "-CR", "r", *shape, *members))

        problems = json.loads(mdcadm(cluster, "a", "--why", "--json").stdout)["problems"]
        (problem,) = (one for one in problems if "site east has every copy" in one["reason"])
        for _, *words in problem["cures"][0]["commands"]:
            assert_succeeded(mdcadm(cluster, "a", *(new if x == DEVICE else x for x in words)))
        cluster.until(lambda: not mdcadm(cluster, "a", "-Dt", "r").returncode, "r is healthy")
