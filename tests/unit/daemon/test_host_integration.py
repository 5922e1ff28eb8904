"""The parts of the host integration that can be tested without a virtual machine."""

import subprocess

from mdcluster import hostfiles
from mdcluster.daemon.host_changes import watchdog_users
from mdcluster.members.discovery.disks import list_partitions


def test_mdadms_monitor_keeps_its_arguments_and_gets_no_sharing(tmp_path):
    generator = (hostfiles.SHARE_DIR / "generators/mdcluster-mdmonitor").read_text()
    (tmp_path / "mdmonitor.service").write_text("ExecStart=/sbin/mdadm --monitor --scan $MORE\n")
    script = generator.replace("/etc/systemd/system", str(tmp_path))
    subprocess.run(["sh", "-c", script, "generator", tmp_path / "out"], check=True)
    assert (tmp_path / "out/mdmonitor.service.d/10-mdcluster.conf").read_text().splitlines() == [
        "[Service]",
        "ExecStart=",
        "ExecStart=/sbin/mdadm --monitor --no-sharing --scan $MORE",
    ]


def test_the_program_that_has_a_watchdog_is_named(tmp_path):
    (tmp_path / "7/fd").mkdir(parents=True)
    (tmp_path / "7/comm").write_text("watchdog-mux\n")
    (tmp_path / "7/fd/0").symlink_to("/dev/null")
    (tmp_path / "7/fd/3").symlink_to("/dev/watchdog")
    assert [*watchdog_users(tmp_path)] == [("/dev/watchdog", "watchdog-mux")]


def test_a_scan_leaves_out_the_volumes_on_a_cluster_array(tmp_path):
    block = tmp_path / "block"
    for array, version in (("md_a", "external:mdcluster"), ("md0", "1.2")):
        (block / array / "md").mkdir(parents=True)
        (block / array / "md/metadata_version").write_text(version)
    for holder in ("md_a/md_a1/holders/dm-1/holders/dm-2", "md0/holders/dm-3"):
        (block / holder).mkdir(parents=True)
    (block / "md_a/md_a1/partition").write_text("1")
    (tmp_path / "partitions").write_text("".join(f"254 {n} 8 dm-{n}\n" for n in (1, 2, 3)))
    assert [*list_partitions(tmp_path, tmp_path, tmp_path)] == [str(tmp_path / "dm-3")]

    (tmp_path / "self").mkdir()
    mounts = "/dev/sda1 /", "/dev/dm-2 /srv/my\\040data", "/dev/loop0 /mnt", "tmpfs /mnt/tmp"
    rows = enumerate(map(str.split, mounts))
    table = "".join(f"{n} 0 0:0 / {point} rw - ext4 {source} rw\n" for n, (source, point) in rows)
    (tmp_path / "self/mountinfo").write_text(table)
    files = "/srv/my data/a (deleted)", "/mnt/b", "/dev/md_a", "/mnt/tmp/c", "/srv/d"
    for n, file in enumerate(files):
        (block / f"loop{n}/loop").mkdir(parents=True)
        (block / f"loop{n}/loop/backing_file").write_text(file)
    (tmp_path / "partitions").write_text("".join(f"7 {n} 8 loop{n}\n" for n in range(5)))
    assert [*list_partitions(tmp_path, tmp_path, tmp_path)] == [
        str(tmp_path / f"loop{n}") for n in (3, 4)
    ]
