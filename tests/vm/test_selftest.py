"""`mdclusterd --self-test` passes on stock kernels, and detects unsafe behaviour."""

import json

import pytest

from tests.vm.lab import Lab

LAB = {"nodes": 1}
COMMAND = "mdclusterd --self-test"


@pytest.mark.fixed
@pytest.mark.smoke
def test_stock_kernels_pass(lab: Lab) -> None:
    done = lab["node1"].run(f"{COMMAND} --json", timeout_s=180, check=False)
    told = json.loads(done.out)

    assert done.rc == 0, done.out
    assert told["kernel"] == lab.kernels[0].version
    assert [check["passed"] for check in told["checks"]] == [True] * 7


def test_the_self_test_leaves_nothing_behind(lab: Lab) -> None:
    node = lab["node1"]
    node.run("modprobe loop")  # The module creates eight unused devices when it is loaded.
    before = node.run("losetup -a; dmsetup ls; ls /tmp /sys/block").out

    text = node.run(COMMAND, timeout_s=180).out

    assert [line.split()[0] for line in text.splitlines()] == ["ok"] * 7
    assert node.run("losetup -a; dmsetup ls; ls /tmp /sys/block").out == before


def test_without_dmsetup_it_does_not_pass(lab: Lab) -> None:
    node = lab["node1"]
    node.run("mount -o bind /dev/null /usr/sbin/dmsetup")  # This makes dmsetup non-executable.
    done = node.run(COMMAND, timeout_s=180, check=False)
    node.run("umount /usr/sbin/dmsetup")

    assert done.rc == 1 and "install dmsetup" in done.out


def test_a_kernel_that_lets_failing_writes_through_does_not_pass(lab: Lab) -> None:
    """Without `external_bbl`, md blocks only the first failing write. The self-test must notice."""
    script = (
        "from mdcluster.md.kernel.selftest import checks as s\n"
        "from mdcluster.md.kernel.linux import sysfs\n"
        "real = sysfs.write_attribute\n"
        "def without(path, value):\n"
        "    if value != 'external_bbl':\n"
        "        real(path, value)\n"
        "sysfs.write_attribute = without\n"
        "found = list(s.self_test())\n"
        "print(s.as_json(found))\n"
        "raise SystemExit(0 if s.passed(found) else 1)\n"
    )
    done = lab["node1"].run(["python", "-c", script], timeout_s=180, check=False)

    assert done.rc == 1, done.out
    wrong = [check["check"] for check in json.loads(done.out)["checks"] if not check["passed"]]
    assert wrong == ["failed writes wait"]


def test_a_non_root_user_gets_an_error(lab: Lab) -> None:
    done = lab["node1"].run(
        "setpriv --reuid 65534 --clear-groups mdclusterd --self-test", timeout_s=60, check=False
    )

    assert done.rc == 1
    assert "run as root" in done.out
