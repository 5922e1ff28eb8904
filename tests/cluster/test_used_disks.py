"""Previously used disks: partition tables, overwritten superblocks, and other data offsets."""

import struct
import subprocess
import sys
import zlib

import pytest

from mdcluster.members.discovery.signatures import probe
from mdcluster.metadata.scan import read_member
from tests.cluster.support.admin import mdcadm_runner
from tests.cluster.support.pattern_io import pattern_io
from tests.cluster.support.traced import TracedCluster

pytestmark = pytest.mark.cluster

MIB = 1 << 20
IMAGE_MIB = 16
SECTORS = IMAGE_MIB * 2048
ENTRIES = (b"t" * 16 + b"u" * 16 + struct.pack("<3Q", 2048, SECTORS - 2048, 0)).ljust(16384, b"\0")


def put(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def gpt_header(here, other, entries):
    def packed(crc):
        head = struct.pack("<8s4I2Q", b"EFI PART", 0x10000, 92, crc, 0, here, other)
        rest = 34, SECTORS - 34, b"g" * 16, entries, 128, 128, zlib.crc32(ENTRIES)
        return head + struct.pack("<2Q16sQ3I", *rest)

    return packed(zlib.crc32(packed(0))).ljust(512, b"\0")


def write_gpt(path):
    protective = bytes(450) + b"\xee\0\0\0" + struct.pack("<2I", 1, SECTORS - 1)
    put(
        path,
        0,
        protective.ljust(510, b"\0") + b"\x55\xaa" + gpt_header(1, SECTORS - 1, 2) + ENTRIES,
    )
    put(path, (SECTORS - 33) * 512, ENTRIES + gpt_header(SECTORS - 1, 1, SECTORS - 33))


def kill_writer_at_superblock(cluster, *words):
    writer = cluster.traced(cluster.writer().name)
    other = next(daemon for daemon in cluster.live_daemons if daemon is not writer)
    command = [sys.executable, "-m", "mdcluster.tools.mdcadm", f"--socket={other.socket}"]
    writer.arm_freeze("superblock")
    with subprocess.Popen(
        [*command, *map(str, words)], stderr=subprocess.PIPE, text=True
    ) as client:
        writer.until_frozen()
        writer.kill()
        said = client.communicate()[1]
    assert client.returncode == 0, said
    writer.start()


@pytest.mark.parametrize("option", ["--run", "--assume-clean"])
def test_confirmed_signatures_are_erased(tmp_path, capsys, option):
    with TracedCluster(tmp_path, 1) as cluster:
        cluster.start_all()
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
        write_gpt(legs[0])
        subprocess.run(["mkswap", "-q", legs[1]], check=True)
        write_gpt(legs[2])
        before = legs[0].read_bytes()
        assert "partition table" in mdcadm("-C", "r", "-l1", "-n2", *legs[:2], "--json", code=1)
        assert legs[0].read_bytes() == before

        mdcadm("-CR", "r", "-l1", "-n2", option, *legs[:2])
        mdcadm("r", "--add", "--force", legs[2])
        cluster.until_in_sync("r")
        assert [set(probe(str(leg))) for leg in legs] == [{"linux_raid_member"}] * 3


def test_overwritten_superblocks_are_rewritten_only_by_force(tmp_path, capsys):
    with TracedCluster(tmp_path) as cluster:
        cluster.start_all()
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(2)]
        mdcadm("-CR", "r", "-l1", "-n2", "--assume-clean", *legs)
        assert pattern_io(cluster, "write -P 7 0 4M")
        cluster.stop_array("r")
        for daemon in cluster.live_daemons:
            daemon.stop()
        for leg in legs:
            write_gpt(leg)
        cluster.start_all()
        assert "--assemble --force r" in mdcadm("--assemble", "r", code=1)
        assert "use --force" in mdcadm("--assemble", "r", *legs, code=1)
        mdcadm("--assemble", "--force", "--dry-run", "r", *legs)
        assert all("gpt" in probe(str(leg)) for leg in legs)

        kill_writer_at_superblock(cluster, "--assemble", "--force", "r", *legs)
        cluster.until_running("r", cluster.daemons)
        assert [m.state for m in cluster.until_in_sync("r").members] == ["in_sync"] * 2
        assert all(pattern_io(cluster, "read -P 7 0 4M", node) for node in cluster.daemons)
        assert [set(probe(str(leg))) for leg in legs] == [{"linux_raid_member"}] * 2


def test_create_keeps_the_data_offset_of_old_members(tmp_path, capsys):
    with TracedCluster(tmp_path, 1) as cluster:
        cluster.start_all()
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
        create = "-CR", "r", "-l1", "-n2", "--assume-clean"
        assert "at least 808K" in mdcadm(*create, "--data-offset=512K", *legs[:2], code=1)
        mdcadm(*create, "--data-offset=1M", *legs[:2])
        assert pattern_io(cluster, "write -P 7 0 15M")
        cluster.stop_array("r")

        mdcadm(*create, legs[1], "missing", "--uuid", "1" * 32, code=0)
        assert pattern_io(cluster, "read -P 7 0 15M")
        mdcadm("r", "--add", legs[2])
        cluster.until_in_sync("r")
        assert read_member(str(legs[2])).superblock.data_offset_sectors == 2048
        assert legs[2].read_bytes()[MIB:] == b"\7" * 15 * MIB


def test_a_per_node_stop_frees_the_name(tmp_path, capsys):
    with TracedCluster(tmp_path, 1, settings='[policy]\nstop = "node"\n') as cluster:
        cluster.start_all()
        mdcadm = mdcadm_runner(cluster, capsys)
        legs = [cluster.image(f"m{leg}", IMAGE_MIB) for leg in range(3)]
        create = "r", "-l1", "-n2", *legs[:2]
        mdcadm("-CR", *create, "--assume-clean")
        mdcadm("r", "--fail", legs[1], "--remove", legs[1], "--add", legs[2])
        cluster.until_in_sync("r")
        assert "name is taken" in mdcadm("-CR", *create, code=1)
        mdcadm("--stop", "r")
        mdcadm("--zero-superblock", *legs[:2])

        assert "would be replaced" in mdcadm("-C", *create, "--json", code=1)
        mdcadm("-CR", *create, "--bitmap=none")
        assert "doesn't have bitmap" in mdcadm("-X", legs[0], code=1)
        assert "Chunksize" in mdcadm("-X", legs[2])
