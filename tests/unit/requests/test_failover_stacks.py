"""From the kernel's mount table to a failover's record, and their comparison."""

import shlex
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest

from mdcluster.control.verbs import FailoverArgs
from mdcluster.core.model.failover import (
    ArrayPart,
    Bind,
    Failover,
    FailoverConfig,
    FileSystem,
    Layer,
    LayerKind,
    Services,
    Volume,
)
from mdcluster.core.rules.forecast.facts import Remedy
from mdcluster.errors import MdclusterError, RequestError
from mdcluster.failover.host.stack import find_stack
from mdcluster.failover.model.differences import difference
from mdcluster.failover.model.records import HostSetup, Spec, Transient, VolumeSpec
from mdcluster.failover.model.stacks import Outsider, StorageStack
from mdcluster.handlers.failover import queries
from mdcluster.handlers.failover.candidates import portions
from mdcluster.handlers.failover.live_changes import interruptions
from mdcluster.handlers.failover.stacks import layer_name
from mdcluster.requests.failover import new_config
from mdcluster.runtime.calls import FAILOVER_CHECK
from mdcluster.tools.cli import failover, grammar
from mdcluster.wire.schema import STR_MAX_BYTES
from tests.support.largest_array import uuid
from tests.unit.requests import kit

DATA = replace(kit.mirror(), name="data", exclusive=True, running=kit.INCARNATIONS[:1])
LOGS = replace(DATA, name="logs", uuid=uuid(77))
NAMES = {DATA.uuid: "data", LOGS.uuid: "logs"}
NUMBERS = {"md_data": "9:1", "md_logs": "9:2", "md_data1": "259:0", "tmpfs": "0:40"}
WHOLE = "md_data / /srv/a nosuid,relatime ext4 commit=9"
BOUND = "md_data /sub /var/lib/a ro,relatime ext4 commit=9"
RECORDED = Services(
    (Volume(DATA.uuid, "/srv/a", "nosuid,commit=9"),),
    binds=(Bind("/srv/a/sub", "/var/lib/a", "ro"),),
)


@pytest.fixture
def mounted(tmp_path):
    """Each mount is `DEVICE ROOT POINT FLAGS TYPE OPTIONS`."""
    block = tmp_path / "sys/class/block"
    for folder in (block / "md_data/md_data1", block / "md_logs", tmp_path / "proc/1"):
        folder.mkdir(parents=True)
    (block / "md_data1").symlink_to("md_data/md_data1")
    (block / "md_data1/partition").write_text("1")
    for name in ("md_data", "md_logs", "md_data1"):
        (block / name / "dev").write_text(NUMBERS[name])
        (block / name / "size").write_text("8")

    def find(*mounts, arrays=("data",), ignored=None):
        lines = (
            f"{n} 1 {NUMBERS[device]} {root} {point} {flags} - {kind} /dev/{device} rw,{options}\n"
            for n, (device, root, point, flags, kind, options) in enumerate(map(str.split, mounts))
        )
        (tmp_path / "proc/1/mountinfo").write_text("".join(lines))
        return find_stack(
            tmp_path, {name: f"/dev/md_{name}" for name in arrays}, ignored or Transient()
        )

    return find


def configured(options, found=None, old=None):
    command = grammar.parse(["--failover", "data", *shlex.split(options)])
    args = FailoverArgs("id", "data", **failover.settings(command))
    cluster = replace(kit.CLUSTER, failovers=(Failover(FailoverConfig(old)),) if old else ())
    return new_config(args, replace(kit.view(DATA, LOGS), cluster=cluster), found).services


def differs(services, found):
    return difference(services, found, NAMES, {*services.arrays})


@pytest.mark.parametrize("mount", ["auto", "/srv/a", "/var/lib/a"])
def test_any_mount_point_takes_the_options_and_the_bind_mounts(mounted, mount):
    assert configured(f"--mount={mount}", found := mounted(WHOLE, BOUND)) == RECORDED
    assert differs(RECORDED, found) is None


def test_given_options_win(mounted):
    services = configured("--mount=/srv/a --mount-options=nodev", mounted(WHOLE, BOUND))
    assert [one.mount_options for one in services.mounts] == ["nodev", "ro"]


def test_an_earlier_record_stays_until_the_cure_is_run(mounted):
    old, found = Services((Volume(DATA.uuid, "/srv/a", "defaults"),)), mounted(WHOLE, BOUND)
    assert configured("--mount=/srv/a", found, old) == old
    assert differs(old, found).detail == (
        "/srv/a is mounted with nosuid, which is not recorded, "
        "and the mount on /var/lib/a is not recorded"
    )
    cured = configured("--mount=auto", found, old)
    assert (cured.volumes[0].mount_options, differs(cured, found)) == ("defaults,nosuid", None)


def test_the_top_subvolume_is_recorded_since_it_need_not_be_the_default(mounted):
    found = mounted("md_data / /srv/a relatime btrfs ssd,subvolid=5,subvol=/")
    assert configured("--mount=auto", found).mounts == (Volume(DATA.uuid, "/srv/a", "subvol=/"),)


def test_a_partition_and_further_subvolumes_are_recorded(mounted):
    found = mounted("md_data1 / /srv/a relatime ext4 rw")
    assert configured("--mount=/srv/a", found).mounts == (ArrayPart(DATA.uuid, 1, "/srv/a"),)
    first, second = (f"md_data /{x} /srv/{x} relatime btrfs subvolid=7,subvol=/{x}" for x in "ab")
    found = mounted(first, second, "md_data /b/c /opt/c relatime btrfs subvol=/b")
    assert configured("--mount=auto", found).mounts == (
        Volume(DATA.uuid, "/srv/a", "subvol=/a"),
        ArrayPart(DATA.uuid, 0, "/srv/b", "subvol=/b"),
        Bind("/srv/b/c", "/opt/c"),
    )


def test_a_partition_table_is_told_from_a_boot_sector():
    table = bytes(446) + bytes([0, 0, 0, 0, 0xEE]).ljust(64, b"\0") + b"\x55\xaa"
    assert [*map(layer_name, (table, b"\xeb" + table[1:], table[:511]))] == [
        "partitions",
        None,
        None,
    ]


@pytest.mark.parametrize("mounts", [(BOUND,), (WHOLE, BOUND, "tmpfs / /srv/a/sub rw tmpfs rw")])
def test_a_bind_mount_whose_source_is_not_visible_is_named(mounted, mounts):
    with pytest.raises(RequestError, match="/var/lib/a shows /sub of a file system"):
        configured("--mount=auto", found := mounted(*mounts))
    assert differs(RECORDED, found).remedy is Remedy.BY_HAND


def test_what_the_command_finds_by_itself_never_makes_it_fail(mounted):
    many = [f"md_data /s /opt/{n}{'x' * 150} relatime ext4 rw" for n in range(9)]
    assert configured("--mount=/srv/a", mounted(WHOLE, *many)).mount_points == ("/srv/a",)


def test_an_array_without_a_directory_is_left_to_the_units(mounted):
    found = mounted(WHOLE, "md_logs / /srv/l relatime xfs rw", arrays=("data", "logs"))
    assert configured("--mount=/srv/a --with-array=logs", found).mount_points == ("/srv/a",)


def test_bind_mounts_follow_their_file_system():
    assert configured("--mount=/srv/b", old=RECORDED).binds[0].source == "/srv/b/sub"
    assert configured("--unit=a", old=RECORDED).mounts == RECORDED.mounts
    assert configured("--drop-mount=/var/lib/a/", old=RECORDED).mount_points == ("/srv/a",)
    for options in ("--mount=", "--drop-mount=/srv/a"):
        assert not configured(options, old=RECORDED).mounts
    with pytest.raises(RequestError, match="no mount /srv/c; it has /srv/a, /var/lib/a"):
        configured("--drop-mount=/srv/c", old=RECORDED)


def test_a_mount_of_the_services_themselves_is_no_difference(mounted):
    services = replace(RECORDED, binds=())
    assert differs(services, mounted(WHOLE, BOUND, ignored=Transient(("/var/lib/a",)))) is None


def test_a_directory_that_is_bound_to_itself_counts_only_for_its_flags(mounted):
    line = "md_data /docker /srv/a/docker {}nosuid,relatime ext4 commit=9"
    assert not mounted(WHOLE, line.format("")).binds
    assert mounted(WHOLE, line.format("ro,")).binds


async def test_an_agent_that_cannot_tell_hides_a_difference_for_one_round(mounted, monkeypatch):
    monkeypatch.setattr(queries, "find_stack", lambda *_: mounted(WHOLE, BOUND))
    asked = queries.HostQueries(HostSetup, tuple, AsyncMock(side_effect=MdclusterError("silent")))
    spec, services = Spec((VolumeSpec("data", "/srv/a"),)), replace(RECORDED, binds=())
    found = [await asked.difference(spec, partial(differs, services)) for _ in range(2)]
    assert [one and one.remedy for one in found] == [None, Remedy.RECORD]


def test_another_array_must_move_with_the_files_that_need_it(mounted):
    inner = mounted(
        WHOLE, BOUND, "md_logs / /srv/a/l relatime xfs rw", "tmpfs / /srv/a/t rw tmpfs rw"
    )
    assert [note.partition(";")[0] for note in inner.notes] == [
        "the xfs mount on /srv/a/l does not move",
        "the tmpfs mount on /srv/a/t does not move",
    ]
    below = StorageStack(problems=("a also uses b",), outsiders=(Outsider("md_logs"),))
    for found, prevents_start in ((inner, False), (below, True)):
        one = differs(RECORDED, found)
        assert (one.missing_arrays, one.prevents_start) == ((LOGS.uuid,), prevents_start)
    local = differs(RECORDED, below._replace(outsiders=(Outsider("sda"),)))
    assert (local.remedy, local.prevents_start) == (Remedy.BY_HAND, True)


def test_several_addresses_and_a_timer():
    services = configured("--address=192.0.2.1/24,fd00::1/64 --address=192.0.2.1/24 --unit=a.timer")
    assert (services.addresses, services.units) == (("192.0.2.1/24", "fd00::1/64"), ("a.timer",))


def test_the_dry_run_says_what_would_restart(mounted):
    old, found = replace(RECORDED, units=("a.service",)), mounted(WHOLE, BOUND)

    def said(options):
        return [*interruptions(old, configured(options, found, old), found, NAMES)]

    assert said("--unit=a,b --address=192.0.2.1/24") == []
    assert said("--unit=b --drop-mount=/var/lib/a") == [
        "a.service stops",
        "/var/lib/a is unmounted",
    ]
    assert said("--mount-options=nodev") == [
        "a.service restarts",
        "these are unmounted, and mounted again: /srv/a, /var/lib/a",
    ]
    assert said("--mount=/srv/b")[0] == "a.service restarts"


def test_each_bind_mount_of_a_large_group_is_checked_with_its_file_system():
    binds = tuple(Bind(f"/srv/a/{n}", f"/opt/{n}" + "x" * 90) for n in range(8))
    parts = [*map(FAILOVER_CHECK.argument.write, portions(replace(RECORDED, binds=binds)))]
    assert max(map(len, parts)) <= STR_MAX_BYTES
    assert sum('"/srv/a"' in part and "/opt/" in part for part in parts) == len(binds)


@pytest.mark.parametrize("is_mounted", [False, True])
def test_naming_a_recorded_bind_mount_keeps_its_file_system(mounted, is_mounted):
    found = mounted(WHOLE, BOUND) if is_mounted else None
    assert configured("--mount=/var/lib/a", found, RECORDED) == RECORDED
    changed = configured("--mount=/var/lib/a --mount-options=nodev", found, RECORDED)
    assert [one.mount_options for one in changed.mounts] == ["nosuid,commit=9", "nodev"]


def test_naming_a_recorded_subvolume_keeps_the_first_one(mounted):
    found = mounted(*(f"md_data /{x} /srv/{x} relatime btrfs subvol=/{x}" for x in "ab"))
    recorded = configured("--mount=/srv/b", found)
    assert recorded.mount_points == ("/srv/a", "/srv/b")
    assert configured("--mount=/srv/b", found, recorded) == recorded


def test_a_new_array_cannot_take_the_point_of_another_arrays_bind_mount():
    with pytest.raises(RequestError, match="/var/lib/a"):
        configured("--with-array=logs:/var/lib/a", old=RECORDED)


def test_naming_a_volume_of_another_array_keeps_the_first_arrays_mount():
    layers, mapped = (Layer(LayerKind.LVM, "vg"),), (FileSystem("vg-v", "/srv/v"),)
    plain = Services((Volume(DATA.uuid, "/srv/a"), Volume(LOGS.uuid)))
    found = StorageStack(layers, mapped, direct=(FileSystem("data", "/srv/a"),))
    both = replace(plain, layers=layers, mapped=mapped)
    assert configured("--mount=/srv/v", found, plain) == both
    assert configured("--mount=/srv/v", old=both) == both
    # Here the first array has been given to LVM since.
    assert configured("--mount=/srv/v", StorageStack(layers, mapped), plain).mounts == mapped


def test_a_bind_mount_does_not_stay_read_only_because_its_array_was(mounted, tmp_path):
    (tmp_path / "sys/class/block/md_data/ro").write_text("1")
    found = mounted(WHOLE.replace("nosuid", "ro"), BOUND)
    assert [x.mount_options for x in configured("--mount=auto", found).mounts] == ["commit=9", ""]
