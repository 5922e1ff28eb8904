"""Which stops in a guest's log were on purpose."""

import os

import pytest

from mdcluster.failover.guests.libvirt import last_stop
from mdcluster.failover.guests.libvirt.libvirt_files import LibvirtFiles

START = "2026-03-01 10:00:00.000+0000: starting up libvirt version: 9.0.0, package: 9.0.0-4\n"
LIBVIRT, STRANGER = " from pid 700 (<unknown process>)", " from pid 9 (<unknown process>)"


def stop(sender, reason="shutdown"):
    signal = f"2026-03-01T10:05:00.123456Z qemu-system-x86_64: terminating on signal 15{sender}\n"
    return f"{signal}2026-03-01 10:05:00.400+0000: shutting down, reason={reason}\n"


def read(root, text, daemon="libvirtd", daemon_began_s=0):
    files = LibvirtFiles(root)
    for path in (log := files.log_file("web"), pid_file := root / f"run/{daemon}.pid"):
        path.parent.mkdir(parents=True)
    log.write_text(text)
    os.utime(log, (100, 100))
    pid_file.write_text("700")
    os.utime(pid_file, (daemon_began_s, daemon_began_s))
    return last_stop.read(files, "web")


@pytest.mark.parametrize(
    ("text", "kill"),
    [
        (stop(" from pid 700 (/usr/sbin/libvirtd)"), ""),
        (stop(" from pid 800 (/usr/sbin/virtqemud)"), ""),
        (stop(LIBVIRT), ""),
        (stop(STRANGER, "destroyed"), ""),
        (stop(STRANGER) + START + stop(LIBVIRT), ""),
        (stop(" from pid 9 (/usr/bin/earlyoom)"), "signal 15 from earlyoom"),
        (stop(STRANGER), "signal 15 from process 9"),
        (stop(""), "signal 15"),
        ("".join(stop(STRANGER).splitlines(keepends=True)[::-1]), "signal 15 from process 9"),
    ],
)
def test_a_signal_is_a_kill_unless_libvirt_has_sent_it(tmp_path, text, kill):
    found = read(tmp_path, START + text)
    assert (found.kill, found.is_intended) == (kill, not kill)


@pytest.mark.parametrize("setting", [{"daemon_began_s": 200}, {"daemon": "other"}])
def test_a_nameless_sender_may_be_a_libvirtd_that_has_gone(tmp_path, setting):
    assert read(tmp_path, START + stop(STRANGER), **setting).is_intended


def test_a_guest_that_has_started_again_has_no_last_stop(tmp_path):
    assert read(tmp_path, START + stop(STRANGER) + START) == last_stop.LastStop()
