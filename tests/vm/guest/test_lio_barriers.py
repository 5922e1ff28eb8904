"""Why no command can shorten the wait for a fenced host's writes on Linux's iSCSI target.

Two commands seem to wait for those writes: a LUN reset and an ORDERED command. Each test asserts
what Linux 6.1 and 6.12 do, so that a kernel with a usable barrier is noticed. The initiators speak
iSCSI themselves, because Linux's can neither send an ORDERED command nor stop in mid-write.
"""

import itertools
import select
import socket
import struct
import subprocess
import time

import pytest

IQN = "iqn.2026-01.test.lab"
EXPORT = f"""
modprobe -a configfs loop dm-mod target_core_iblock iscsi_target_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
cd /sys/kernel/config/target
truncate -s 1M $1
dmsetup create $0 --table "0 2048 linear $(losetup --direct-io=off -f --show $1) 0"
dmsetup mknodes
store=core/iblock_0/$0 group=iscsi/{IQN}:$0/tpgt_1
mkdir -p $(cat dbroot)/pr $store $group/lun/lun_0 $group/np/127.0.0.1:3260
echo udev_path=/dev/mapper/$0 >$store/control
echo 1 >$store/enable
echo 0 >$store/attrib/emulate_tas
ln -s $PWD/$store $group/lun/lun_0/disk
echo 0 | tee $group/attrib/authentication >$group/attrib/demo_mode_write_protect
echo 1 | tee $group/attrib/generate_node_acls $group/attrib/cache_dynamic_acls >$group/enable
"""
LOGIN_KEYS = (
    *("SessionType=Normal", "HeaderDigest=None", "DataDigest=None", "MaxConnections=1"),
    *("ImmediateData=Yes", "InitialR2T=Yes", "MaxOutstandingR2T=1", "ErrorRecoveryLevel=0"),
    *("MaxRecvDataSegmentLength=8192", "MaxBurstLength=65536", "FirstBurstLength=65536"),
    *("DefaultTime2Wait=2", "DefaultTime2Retain=0", "IFMarker=No", "OFMarker=No"),
    *("DataPDUInOrder=Yes", "DataSequenceInOrder=Yes"),
)
HEADER = struct.Struct(">BB2xI8sIIII16s")
COMMAND, TASK_MANAGEMENT, LOGIN, IMMEDIATE = 0x01, 0x02, 0x03, 0x40
RESPONSES = {0x21: slice(3, 4), 0x22: slice(2, 3), 0x23: slice(36, 38)}  # the status, by opcode
FINAL, HAS_OUTPUT, SIMPLE, ORDERED, LUN_RESET, TO_FULL_FEATURE = 0x80, 0x20, 1, 2, 5, 0x07
RESERVE, PREEMPT, REGISTER, ALL_REGISTRANTS = 1, 4, 6, 8
TEST_UNIT_READY = bytes(6)
GOOD, BLOCK = 0, b"x" * 512
OBSERVE_S, LIMIT_S = 3, 60
DATA_OUT_TIMEOUT_S = 3
"""The target closes a connection on which the data of a write is missing for this long."""
_numbers = itertools.count()


class Host:
    def __init__(self, target, key):
        self.key, self._socket = key, socket.create_connection(("127.0.0.1", 3260), LIMIT_S)
        self._tags, self._command_number, self._status_number = itertools.count(1), 0, 0
        keys = f"InitiatorName={IQN}:host{key}", f"TargetName={IQN}:{target}", *LOGIN_KEYS
        text = "".join(f"{one}\0" for one in keys).encode()
        self._send(LOGIN | IMMEDIATE, TO_FULL_FEATURE, address=b"\x80\0\0\0\0\1", data=text)
        assert self.status() == GOOD
        self.clear_attentions()
        self.reserve_out(REGISTER, 0, key)

    def close(self):
        self._socket.close()

    def _send(self, opcode, flags, *, address=b"", word=0, cdb=b"", data=b""):
        numbers = next(self._tags), word, self._command_number, self._status_number
        header = HEADER.pack(opcode, FINAL | flags, len(data), address, *numbers, cdb)
        self._socket.sendall(header + data + bytes(-len(data) % 4))
        self._command_number += not opcode & IMMEDIATE

    def _receive(self, size):
        data = b""
        while len(data) < size:
            data += self._socket.recv(size - len(data)) or pytest.fail("the target has hung up")
        return data

    def status(self, limit_s=LIMIT_S):
        """Return the status of the next response, or None if none comes in time."""
        while select.select([self._socket], [], [], limit_s)[0]:
            header = self._receive(HEADER.size)
            self._receive(-(-int.from_bytes(header[5:8]) // 4) * 4)
            if field := RESPONSES.get(header[0] & 0x3F):
                self._status_number = int.from_bytes(header[24:28]) + 1
                return int.from_bytes(header[field])
        return None

    def clear_attentions(self):
        assert any(self.test_unit_ready(SIMPLE).status() == GOOD for _ in range(4))

    def reserve_out(self, action, key, other=0):
        data = struct.pack(">QQ8x", key, other)
        cdb = struct.pack(">BBB2xI", 0x5F, action, ALL_REGISTRANTS, len(data))
        self._send(COMMAND, HAS_OUTPUT | SIMPLE, word=len(data), cdb=cdb, data=data)
        assert self.status() == GOOD

    def test_unit_ready(self, attribute):
        self._send(COMMAND, attribute, cdb=TEST_UNIT_READY)
        return self

    def write(self, block, data=BLOCK):
        cdb = struct.pack(">BxIxH", 0x2A, block, 1)
        self._send(COMMAND, HAS_OUTPUT | SIMPLE, word=len(BLOCK), cdb=cdb, data=data)
        return self

    def reset_lun(self):
        self._send(TASK_MANAGEMENT | IMMEDIATE, LUN_RESET, word=0xFFFFFFFF)
        return self


class SlowLun:
    """A reserved LUN on which the victim's write to block 0 is in flight until `resume`."""

    def __init__(self, image):
        self._name, self._image = f"slow{next(_numbers)}", image
        subprocess.run(["sh", "-ec", EXPORT, self._name, image], check=True)
        self.hosts = [Host(self._name, key) for key in (1, 2, 3)]
        self.writer, self.victim, self.third = self.hosts
        self.writer.reserve_out(RESERVE, self.writer.key)
        subprocess.run(["dmsetup", "suspend", "--nolockfs", self._name], check=True)
        assert self.victim.write(0).status(1) is None

    def preempt(self):
        self.writer.reserve_out(PREEMPT, self.writer.key, self.victim.key)

    def cut_power_in_mid_write(self):
        self.victim.write(1, data=b"")
        time.sleep(DATA_OUT_TIMEOUT_S + OBSERVE_S)

    @property
    def has_landed(self):
        return self._image.read_bytes().startswith(BLOCK)

    def resume(self):
        assert not self.has_landed
        subprocess.run(["dmsetup", "resume", self._name], check=True)
        end_s = time.monotonic() + LIMIT_S
        while not self.has_landed:
            assert time.monotonic() < end_s
            time.sleep(0.1)


@pytest.fixture
def lun(tmp_path):
    made = SlowLun(tmp_path / "image")
    yield made
    for host in made.hosts:
        host.close()


def test_an_ordered_command_waits_on_a_target_that_has_never_lost_a_command(lun):
    lun.preempt()
    assert lun.writer.test_unit_ready(ORDERED).status(OBSERVE_S) is None
    lun.third.write(2)
    lun.resume()
    assert (lun.writer.status(), lun.third.status()) == (GOOD, GOOD)


def test_a_reset_waits_but_never_answers_the_write_of_a_third_host(lun):
    lun.preempt()
    assert lun.third.write(2).status(1) is None
    assert lun.writer.reset_lun().status(OBSERVE_S) is None
    lun.resume()
    assert (lun.writer.status(), lun.third.status(OBSERVE_S)) == (GOOD, None)


def test_a_reset_does_not_wait_for_the_writes_of_a_closed_connection(lun):
    """`__target_check_io_state` skips the commands that are marked CMD_T_FABRIC_STOP."""
    lun.cut_power_in_mid_write()
    lun.preempt()
    assert lun.writer.reset_lun().status() == GOOD
    lun.resume()


def test_an_ordered_command_after_a_closed_connection_hangs_the_lun_for_all_hosts(lun):
    """A command that `target_cmd_interrupted` has ended still counts as running."""
    lun.cut_power_in_mid_write()
    lun.preempt()
    lun.resume()
    assert lun.third.write(2).status() == GOOD
    assert lun.writer.test_unit_ready(ORDERED).status(OBSERVE_S) is None
    assert lun.third.write(2).status(OBSERVE_S) is None
