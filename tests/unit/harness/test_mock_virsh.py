"""The mock of libvirt does what libvirt 9.0 does, where the pool's tests rely on that."""

import subprocess
from subprocess import PIPE

import pytest

from tests.cluster.support.polling import wait_for
from tests.support.mock_libvirt import MockLibvirt, disk_log, guest_uuid, guest_xml, write_violation
from tests.timings import TIMEOUT_S


@pytest.fixture
def host(tmp_path):
    host = MockLibvirt(tmp_path / "a", "a", tmp_path / "run", tmp_path / "writes")
    for number in range(1, 5):
        host.share_disk(f"/dev/md/r{number}", tmp_path / f"disk{number}")
    host.define(guest_xml("web", "/dev/md/r1"))
    yield host
    host.close()


def refusal(host, *words):
    done = host.virsh(*words, check=False)
    assert done.returncode
    return done.stderr


def test_a_hung_call_ends_with_its_virsh(host):
    host.switch("hung")
    with subprocess.Popen([host.program], stdin=PIPE, stdout=PIPE, stderr=PIPE) as virsh:
        host.switch("no-ssh")
        virsh.stdin.write(b"--connect qemu+ssh://b/system list\nstart web\n")
        virsh.stdin.flush()
        assert b"failed to connect" in virsh.stderr.readline()
        virsh.kill()
        virsh.communicate(timeout=TIMEOUT_S)  # The server's worker has these pipes too.
    host.switch("hung", False)
    assert not host.running()


def test_an_id_goes_before_a_name_and_a_rename_keeps_the_uuid(host):
    host.define(guest_xml("1", "/dev/md/r2"))
    host.virsh("start", "web")
    host.virsh("destroy", "--domain", "1")
    assert not host.running() and not host.live_definition("web")

    host.virsh("domrename", "web", "büro, (old)")
    clash = host.write("mock/new.xml", guest_xml("web", "/dev/md/r1"))
    assert "'büro, (old)' is already defined with uuid" in refusal(host, "define", clash)
    host.virsh("start", guest_uuid("web"))
    assert host.running() == ["büro, (old)"]


def test_an_undefined_guest_runs_on_and_loses_its_tpm_state_at_its_stop(host):
    host.virsh("start", "web")
    assert "cannot undefine domain with nvram" in refusal(host, "undefine", "web")
    host.virsh("undefine", "web", "--keep-nvram")
    assert "'web'" in host.virsh("domstats").stdout and host.tpm("web").exists()
    host.crash("web")
    wait_for(lambda: not host.virsh("domstats").stdout)
    assert host.variables("web").exists() and not host.tpm("web").exists()


def test_a_guest_continues_its_counter_on_the_disks_that_it_is_given(host):
    def until_it_writes_to(**disks):
        log = lambda: disk_log(host.logs, guest_uuid("web"))  # noqa: E731
        wait_for(lambda: [x["disks"] for x in log()[-1:] if "wrote" in x] == [disks])
        assert host.live_disks("web") == disks

    host.virsh("start", "web")
    host.virsh("attach-disk", "web", "/dev/md/r2", "vdb", "--live")
    specs = "--diskspec=vda,file=/dev/md/r3,stype=block", "--diskspec=vdb,snapshot=no"
    host.virsh("snapshot-create-as", "web", "--disk-only", "--no-metadata", *specs)
    host.virsh("blockcopy", "web", "vdb", "/dev/md/r4", "--blockdev", "--transient-job", "--pivot")
    until_it_writes_to(vda="/dev/md/r3", vdb="/dev/md/r4")
    assert "/dev/md/r3" in host.definition("web") and "vdb" not in host.definition("web")
    assert "vnet0" in host.live_definition("web") and "index" not in host.definition("web")

    host.virsh("blockcommit", "web", "vda", "--active", "--pivot")
    status = host.write("mock/live.xml", host.virsh("dumpxml", "web").stdout)
    host.virsh("destroy", "web")
    host.virsh("create", status)
    until_it_writes_to(vda="/dev/md/r1", vdb="/dev/md/r4")
    assert "/dev/md/r3" not in host.definition("web") and not write_violation(host.logs, "web")
