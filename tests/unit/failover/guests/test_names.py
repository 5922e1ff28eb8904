"""Guests with any name that libvirt allows, on a mock of libvirt."""

import subprocess
import sys

import pytest

from mdcluster.failover.guests.libvirt import virsh
from mdcluster.failover.guests.libvirt.processes import find_qemu
from mdcluster.failover.guests.libvirt.virsh import Virsh, VirshError
from mdcluster.failover.guests.moves.unmanaged import UnmanagedMigration
from mdcluster.failover.guests.permits import GuestMark, Permits
from mdcluster.failover.host.commands import CommandOutcome
from mdcluster.failover.model.guests import NAME_BYTES_MAX, is_guest_name
from tests.support.mock_libvirt import guest_uuid, guest_xml

MISREAD = ("1", "+1", guest_uuid("web"), "--all")
AWKWARD = """büro-pc (old), "Bob's" $HOME;\\ #""".ljust(199, "x")
LONGEST = "ü" * (NAME_BYTES_MAX // 2)


def answering(code, output):
    async def run(*_):
        return CommandOutcome(code, output)

    return Virsh(run)


def test_only_a_name_that_cannot_be_a_file_is_refused():
    assert all(map(is_guest_name, (*MISREAD, AWKWARD, LONGEST, ".web", " a\tb ")))
    refused = "", ".", "..", "../x", "a\nb", "a\0", "\x1b[0m", "\udcfc", f"{LONGEST}x"
    assert not any(map(is_guest_name, refused))


def test_the_longest_name_has_every_permit(tmp_path):
    marks = {*GuestMark} - {GuestMark.TAKES_GUESTS, GuestMark.SHARED}  # Those are for arrays.
    for mark in marks:
        Permits(tmp_path).give(LONGEST, mark)
    assert len([*(tmp_path / "guests").iterdir()]) == len(marks)


@pytest.mark.parametrize("name", ["1", guest_uuid("web"), f"--{AWKWARD}"], ids=len)
async def test_no_call_reaches_another_guest(hosts, name):
    """web has the ID 1."""
    a, b = hosts
    a.define_all()
    a.define(guest_xml(name, "/dev/md/r2"))
    for guest in ("web", name):
        await a.wrapper.start(guest)
    assert find_qemu(a.files, name).pid == a.pid(name)
    await UnmanagedMigration(a.commands, a.files, str(a.program), name, "b").run(lambda: 1, print)
    assert (a.running(), b.running()) == (["web"], [name])
    assert (await b.wrapper.states())[name].is_running
    with pytest.raises(VirshError, match="not running"):
        await a.wrapper.destroy(name)
    assert a.running() == ["web"]


def test_a_stale_pid_file_does_not_lead_to_a_guest_with_a_longer_name(host):
    argv = sys.executable, "-IS", "-c", "print(flush=True); input()", "guest=a,,b,debug-threads=on"
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        qemu.stdout.readline()
        for name in ("a", "a,b"):
            host.write(f"run/libvirt/qemu/{name}.pid", str(qemu.pid))
        found = [bool(find_qemu(host.files, name)) for name in ("a", "a,b")]
        qemu.communicate(b"\n")
    assert found == [False, True]


def test_advice_names_a_guest_so_that_virsh_finds_it():
    assert {virsh.command("destroy", name, "UUID") for name in MISREAD} == {"virsh destroy UUID"}
    assert virsh.command("start", "win10 (old)", "UUID", "-x") == "virsh start 'win10 (old)' -x"


async def test_the_padding_of_an_old_virsh_is_no_part_of_a_name():
    uuid = guest_uuid("web")
    assert await answering(0, f"{uuid} {'web':30}\n{uuid} db \n").uuids() == {
        "web": uuid,
        "db ": uuid,
    }


async def test_an_error_keeps_its_words():
    output = "error: Failed to start domain 'web'\nerror: internal error: QEMU has exited\n"
    with pytest.raises(VirshError, match="domain 'web' internal error: QEMU has exited"):
        await answering(1, output).call("start")
