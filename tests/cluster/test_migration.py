"""The disks, configuration files and command lines that users of mdadm and md-cluster bring."""

import io
import shutil
from pathlib import Path

import pytest

from mdcluster.tools import mdcinspect
from tests import foreign_images, md_cluster_images, plain_images
from tests.cluster.support.admin import InProcessMdcadm
from tests.cluster.support.images import superblock
from tests.cluster.support.traced import FULL_SPEED, TracedCluster
from tests.plain_images import MIB

pytestmark = pytest.mark.cluster

MIRROR = ("-l1", "-n2", "--assume-clean")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with TracedCluster(tmp_path_factory.mktemp("c"), 2, settings=FULL_SPEED) as made:
        made.start_all()
        yield made


@pytest.fixture
def mdcadm(cluster, capsys):
    def run(*words, code=0):
        got, out, err = InProcessMdcadm(capsys)(cluster["b"], *map(str, words))
        assert got == code, err
        return out + err

    return run


@pytest.fixture
def make_stopped_array(cluster, mdcadm):
    def make(name):
        legs = [cluster.image(f"{name}-{leg}", 13) for leg in range(2)]
        mdcadm("-C", name, *MIRROR, *legs)
        mdcadm("--stop", name, "--config=none", "--wait-clean", "-W")
        return legs

    return make


def test_a_vmfs_disk_needs_confirmation(cluster, mdcadm, make_stopped_array, monkeypatch):
    disk = Path(foreign_images.image(cluster.images / "vmfs", (MIB, bytes.fromhex("0dd001c0"))))
    before = disk.stat().st_mtime_ns
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert "VMFS" in mdcadm("-C", "v", *MIRROR, disk, "missing", code=1)
    make_stopped_array("v")
    assert "VMFS" in mdcadm("v", "--add", disk, code=1)
    assert disk.stat().st_mtime_ns == before


def test_an_unlisted_member_is_not_touched(cluster, mdcadm, make_stopped_array, tmp_path):
    first, second = make_stopped_array("u")
    before = superblock(second).events
    assert str(second) in mdcadm("-A", "u", first, code=1)
    assert "a copy" in mdcadm("-AR", "u", shutil.copy(first, tmp_path), code=1)
    assert "1 drive (out of 2)" in mdcadm("-AR", "u", first)
    assert superblock(second).events == before
    mdcadm("u", "--re-add", "missing", "--test")
    cluster.until_in_sync("u")
    mdcadm("u", "--re-add", "missing", "--test", code=2)
    assert "level" in mdcadm("-G", "u", "-l10", "-n3", code=1)
    mdcadm("-G", "u", "-l1", "-n3", "--force")


def test_assemble_follows_the_config_file(cluster, mdcadm, make_stopped_array, tmp_path):
    first, second = make_stopped_array("x")
    uuid, conf = cluster.detail("x").uuid, tmp_path / "conf"
    assert "No such file" in mdcadm("-A", "/dev/md/x", "-c", conf, code=1)
    for text in (
        f"ARRAY /dev/md/x UUID={'1' * 32}",
        f"ARRAY /dev/md/x UUID={uuid} devices={first}",
        f"DEVICE {first}\nARRAY /dev/md/x UUID={uuid}",
    ):
        conf.write_text(text)
        mdcadm("-A", "/dev/md/x", "-c", conf, code=1)
        assert not cluster.detail("x").running
    for identity in (f"UUID={uuid}", "name=host:x", f"devices={first},{second}"):
        conf.write_text(f"DEVICE {cluster.images}/*\nARRAY /dev/md400 {identity}")
        assert "/dev/md/x has been started with 2" in mdcadm("-A", "/dev/md400", "-c", conf)
        mdcadm("--readonly", "x", "--config", conf)
        mdcadm("--stop", "x", "--config", conf)


def test_an_array_without_a_line_in_the_config_file_starts(
    cluster, mdcadm, make_stopped_array, tmp_path
):
    make_stopped_array("y")
    conf = tmp_path / "conf"
    for text, option in (
        ("", "-A"),
        (f"ARRAY /dev/md/other UUID={cluster.detail('y').uuid}", "-As"),
        (f"DEVICE {tmp_path}/local*\nARRAY /dev/md/local UUID={'1' * 32}", "-A"),
    ):
        conf.write_text(text)
        said = mdcadm(option, "/dev/md/y", f"--config={conf}")
        assert f"warning: /dev/md/y not identified in config file {conf}" in said
        assert "/dev/md/y has been started with 2" in said
        mdcadm("--stop", "y")
    mdcadm("-A", "/dev/md/unknown", f"--config={conf}", code=1)


def test_a_numbered_array_is_named_as_by_mdadm(mdcadm, make_stopped_array):
    make_stopped_array("401")
    assert "/dev/md401 has been started" in mdcadm("-A", "/dev/md401")
    assert "\nmd401 : active" in mdcadm("--mdstat")
    assert "ARRAY /dev/md401 " in mdcadm("-Ds")


def test_create_over_a_stopped_array(cluster, mdcadm, make_stopped_array, monkeypatch, capsys):
    (a, b), c = make_stopped_array("r"), cluster.image("r-c", 13)
    old = cluster.detail("r").uuid
    mdcadm("-A", "r")
    mdcadm("r", "--add", c, "--replace", a)
    cluster.until_in_sync("r")
    mdcadm("-CR", "r", *MIRROR, a, b, code=1)
    cluster.until(
        lambda: InProcessMdcadm(capsys)(cluster["b"], "--stop", "r")[0] == 0, "r is stopped"
    )
    monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
    assert "would be replaced" in mdcadm("-C", "r", *MIRROR, a, b, code=1)
    assert "add --run" in mdcadm("-C", "r", *MIRROR, a, b, "--force", code=1)
    mdcadm("-CR", "r", *MIRROR, a, b, "--uuid", old, code=1)
    mdcadm("-CR", "r", *MIRROR, a, b, "--size=1T", code=1)
    mdcadm("-CR", "r", *MIRROR, a, b, "--dry-run")
    assert cluster.detail("r").uuid == old
    mdcadm("-C", "r", *MIRROR, a, b)
    assert cluster.detail("r").uuid != old
    mdcadm("r", "--add", c, "--dry-run")
    mdcadm("--stop", "r")
    mdcadm("-AR", "r", c, code=1)
    mdcadm("-CR", "r", *MIRROR, a, b)
    mdcadm("--adopt", "--force", "--name=old", c)
    assert cluster.detail("old").uuid == old


@pytest.mark.parametrize("kind", ["crash", pytest.param("ten", marks=pytest.mark.soak)])
def test_only_the_dirty_chunks_of_md_cluster_are_resynced(cluster, mdcadm, kind):
    paths = md_cluster_images.members(cluster.images, kind)
    for path in paths:
        md_cluster_images.set_bits(path, 0, 3)
    md_cluster_images.set_bits(paths[1], 3, 29)
    start = superblock(Path(paths[0])).data_offset_sectors * 512
    plain_images.patch(paths[0], start, b"x" * 30 * MIB)
    mdcadm("--adopt", f"--name={kind}", *paths)
    cluster.until(lambda: not cluster.detail(kind).bitmap.slots_dirty, "the bits are resynced")
    data = Path(paths[1]).read_bytes()[start:]
    copied = [chunk for chunk in range(30) if data[chunk * MIB : (chunk + 1) * MIB] == b"x" * MIB]
    assert copied == [3, 20, 29]
    mdcadm("--stop", kind)
    assert mdcinspect.main(["rings", paths[0]]) == 0
