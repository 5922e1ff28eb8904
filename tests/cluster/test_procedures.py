"""The manual's numbered procedures, run in a sandbox whose images stand in for the disks."""

import re
import sysconfig
import tempfile
from pathlib import Path

import pytest

from tests.cluster.support.polling import wait_for
from tests.cluster.support.user_shell import UserShell

pytestmark = pytest.mark.cluster

GUIDE = Path(__file__).parents[2] / "docs/guide"
IMAGES = {"east-1": "a", "west-1": "b", "east-2": "c", "west-2": "d", "sdb": "a", "sdc": "b"}
SET_UP = """cd trial && . ./env
io() {
    mdcadm --wait-ready ${3:-data}
    qemu-io -f raw -c "$1 -P $2 0 1M" "nbd+unix:///?socket=alpha/nbd/${3:-data}.sock"
}"""
SNAPSHOT = "dd if=disks/a of=snapshot bs=1M count=16"
ROLL_BACK = "dd if=snapshot of=disks/a bs=1M conv=notrunc,fsync"
either_kind = pytest.mark.parametrize(
    "shell", ["", pytest.param("--exclusive", marks=pytest.mark.soak)], indirect=True
)


@pytest.fixture
def shell(request):
    with tempfile.TemporaryDirectory() as folder:  # `tmp_path` can be too long for socket paths.
        first = UserShell(Path(folder), f"PATH={sysconfig.get_path('scripts')}:$PATH")
        with first.running("mdclusterd --sandbox trial --sites", until="Ctrl-C"):
            second = UserShell(Path(folder), SET_UP)
            options = f"-l1 -n2 --size=8M --assume-clean {getattr(request, 'param', '')}"
            second.run(f"mdcadm --create data {options} disks/a disks/b; io write 1")
            yield second


def follow(shell, page, heading, by_hand=None, edit=str):
    """Run the commands of each step. `by_hand` has, by step, what stands in for its prose.

    `edit` replaces the example's values.
    """
    section = (GUIDE / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    steps = re.split(r"(?m)^\d\. ", edit(section))[1:]
    assert steps
    for number, step in enumerate(steps, 1):
        shell.run((by_hand or {}).get(number, ""))
        # The steps for exclusive arrays and for spares run too.
        for line in re.findall(r"(?m)(?:^   |`)(mdcadm [^`\n]*)", step):
            command = re.sub(
                r"/dev/(?!md/)(?:mapper/)?(\S+)", lambda x: f"disks/{IMAGES[x[1]]}", line
            )
            done = shell.attempt(command)
            # As in mdadm, --wait exits with 1 if the sync has ended already.
            assert done.returncode in (0, "--wait " in command), f"{command}: {done.stdout}"


def assert_mirrored(shell, value, images="ab", name="data"):
    wait_for(lambda: shell.attempt(f"mdcadm --detail --test {name}").returncode == 0)
    members = re.findall(r"active sync .*/(\w)\n", shell.run(f"mdcadm --detail {name}"))
    assert sorted(members) == list(images)
    shell.run(f"io read {value} {name}; cmp -i 5M -n 8M disks/{images[0]} disks/{images[1]}")


@pytest.mark.soak
def test_new_storage_is_tested_beside_a_running_array(shell):
    assert "disks/a is in use" in shell.attempt("mdcadm --test-storage disks/a disks/c").stdout
    print(report := shell.run("mdcadm --test-storage --pull-cables=1 disks/c disks/d"))
    assert "Verdict: passed" in report
    shell.run("cmp -n 256M disks/c /dev/zero")
    assert_mirrored(shell, 1)


@either_kind
@pytest.mark.soak
def test_move_to_new_storage(shell):
    follow(shell, "STORAGE.md", "Move to new storage", {5: "rm disks/a disks/b"})
    assert_mirrored(shell, 1, "cd")


@either_kind
@pytest.mark.soak
def test_a_firmware_update_leaves_the_spare_unused(shell):
    shell.run("mdcadm data --add disks/c")
    outage = "mv disks/a away; io write 2; mv away disks/a"
    follow(shell, "STORAGE.md", "Update the firmware of each box", {3: outage})
    assert_mirrored(shell, 2)


@either_kind
def test_restore_the_array_and_then_one_member(shell):
    shell.run(f"{SNAPSHOT}; io write 2")
    follow(shell, "STORAGE.md", "Restore an array from a SAN snapshot", {2: ROLL_BACK})
    assert_mirrored(shell, 1)
    shell.run(f"{SNAPSHOT}; io write 3")
    follow(shell, "DISKS.md", "Restore a member from a snapshot", {2: ROLL_BACK})
    assert_mirrored(shell, 3)


@either_kind
def test_import_snapshots(shell):
    copy = "cp disks/a disks/c; cp disks/b disks/d"
    dry_run = "mdcadm --import-clone --name=monday --dry-run disks/c disks/d"
    while "Would import" not in (plan := shell.attempt(f"{copy}; {dry_run}").stdout):
        assert "is older than" in plan  # A commit fell between the two copies.
    follow(shell, "STORAGE.md", "Start snapshots as a new array", {1: "io write 2"})
    assert_mirrored(shell, 1, "cd", "monday")
    assert_mirrored(shell, 2)


@either_kind
def test_rename(shell):
    follow(shell, "ARRAYS.md", "Rename an array")
    assert_mirrored(shell, 1, name="archive")


@pytest.mark.soak
@either_kind
@pytest.mark.parametrize(
    ("heading", "value"), [("Keep its data", 2), ("Go back to an older copy", 1)]
)
def test_the_last_copy_was_overwritten(shell, heading, value):
    shell.run("mdcadm data --fail disks/b; io write 2")
    shell.run("dd if=/dev/zero of=disks/a bs=4K count=2 conv=notrunc,fsync")
    wait_for(lambda: "disks/a" in shell.run("mdcadm --why"))
    follow(shell, "DISKS.md", heading)
    assert "read 1048576/" in shell.run(f"io read {value}")


def wipe_the_last_copy(shell):
    shell.run("mdcadm data --fail disks/b; io write 2")
    shell.run("dd if=/dev/zero of=disks/a bs=1M count=1 conv=notrunc,fsync")
    wait_for(lambda: "copy the data off" in shell.run("mdcadm --why"))


@pytest.mark.soak
def test_keep_the_data_without_any_metadata(shell):
    wipe_the_last_copy(shell)
    shell.run("mdcadm --stop --all-nodes data")
    assert "it has no superblock" in shell.attempt("mdcadm --assemble --force data disks/a").stdout
    wait_for(lambda: "Keep its data" in shell.run("mdcadm --why"))
    offset = re.search(r"Data Offset : (\d+)", shell.run("mdcadm --examine disks/b"))[1]
    heading = "Keep its data without any metadata"
    follow(shell, "DISKS.md", heading, edit=lambda text: text.replace("264192", offset))
    assert "read 1048576/" in shell.run("io read 2")


@pytest.mark.soak
@either_kind
def test_the_advice_for_a_wiped_last_copy_keeps_its_data(shell):
    wipe_the_last_copy(shell)
    why = shell.run("mdcadm --why")
    assert "--assemble" not in why and "--re-add" not in why
    for command in re.findall(r"(?m)^ +(mdcadm .*)", why)[:3]:
        shell.run(command.replace("DEVICE", "disks/a"))
    assert "read 1048576/" in shell.run("io read 2")


@pytest.mark.soak
def test_a_member_was_overwritten(shell):
    shell.run("dd if=/dev/zero of=disks/a bs=1M count=6 conv=notrunc,fsync")
    wait_for(lambda: "faulty" in shell.run("mdcadm --detail data"))
    follow(shell, "DISKS.md", "A member was overwritten")
    assert_mirrored(shell, 1)
