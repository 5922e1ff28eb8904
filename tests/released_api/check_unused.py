"""Released code that mdcluster itself no longer uses still works."""

import errno
import struct
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mdcluster.core.model.array import Mismatch, RepairPolicy, SyncKind
from mdcluster.md import faults
from mdcluster.md.driver import ArrayBusyError, DriverError
from mdcluster.md.kernel import _helper, copy, ioctl
from mdcluster.md.kernel.array import KernelArray
from mdcluster.md.nbd import protocol
from mdcluster.md.salvage import ranges_for_recovering_member
from mdcluster.md.scrub import Scrub
from tests.unit.md.driver_suite import array


def test_ioctl_numbers_are_those_of_md_u_h():
    assert ioctl.RAID_VERSION == 0x800C0910
    assert ioctl.GET_ARRAY_INFO == 0x80480911
    assert ioctl.GET_DISK_INFO == 0x80140912
    assert (ioctl.STOP_ARRAY, ioctl.STOP_ARRAY_RO, ioctl.RESTART_ARRAY_RW) == (0x932, 0x933, 0x934)


def test_an_md_device_reports_and_stops_its_array(monkeypatch):
    answers = {
        ioctl.RAID_VERSION: struct.pack("=3i", 0, 90, 3),
        ioctl.GET_ARRAY_INFO: struct.pack("=18i", *range(18)),
        ioctl.GET_DISK_INFO: struct.pack("=5i", 1, 8, 16, 0, 6),
    }

    def call(_function, _handle, request=None, _argument=None):
        if request == ioctl.STOP_ARRAY:
            raise OSError(errno.EBUSY, "busy")
        return answers.get(request)

    monkeypatch.setattr(_helper, "call", call)
    with ioctl.MdDevice("no device") as device:
        assert device.version() == (0, 90, 3)
        assert device.array_info() == ioctl.ArrayInfo(4, 5, 6, 7, 8, 12, 13, 14, 15, 16, 17)
        assert device.disk_info(1) == ioctl.DiskInfo(1, (8, 16), 0, 6)
        assert device.disk_info(1).has(ioctl.DISK_SYNC)
        with pytest.raises(ArrayBusyError, match="STOP_ARRAY: busy"):
            device.stop()


def test_a_device_that_is_kept_open_is_closed_by_a_stop(tmp_path, monkeypatch):
    monkeypatch.setattr("mdcluster.compat.kept_open.MdDevice", device := Mock())
    monkeypatch.setattr("mdcluster.compat.kept_open._OPEN_WAIT_S", 30)
    found = KernelArray(array(), read_only=False, notes_dir=tmp_path, root=tmp_path, dev=tmp_path)
    found.md.keep_open()
    found.drop_page_cache()
    found.stop()
    assert [call[0] for call in device.return_value.mock_calls] == ["drop_page_cache", "close"]
    assert found.md.handle is None


def test_the_nbd_client_codecs_match_the_server():
    flags, export = protocol.HandshakeFlag(3), protocol.Export(512, protocol.ExportFlag.HAS_FLAGS)
    assert protocol.decode_greeting(protocol.encode_greeting()) == flags
    assert protocol.decode_client_flags(protocol.encode_client_flags(flags)) == flags
    assert protocol.decode_option(protocol.encode_option(7)) == protocol.OptionHeader(7, 0)
    reply = protocol.encode_option_reply(7, protocol.OptionReply.ACK)
    assert protocol.decode_option_reply(reply) == protocol.OptionReplyHeader(7, 1, 0)
    assert protocol.decode_export(export.pack()) == export
    assert protocol.decode_reply(protocol.Reply(1, 5).pack()) == protocol.Reply(1, 5)


def test_copy_raises_for_unreadable_sectors(monkeypatch):
    results = iter([(8, 1, ()), (8, 0, ((4, 8),))])
    monkeypatch.setattr("mdcluster.compat.unused.copy_range", lambda *_: next(results))
    table = type("Table", (), {"name": "r"})
    assert copy.copy(table, 0, 8, print, None) == (8, 1)
    with pytest.raises(DriverError, match="sector 4"):
        copy.copy(table, 0, 8, print, None)


def test_a_scrub_merges_lists_and_saves():
    saved, bad, good = [], b"x" * 512, b"g" * 512
    scrub = Scrub(RepairPolicy(by_majority=True, saves=True), lambda *loss: saved.append(loss))
    copies = [(SimpleNamespace(device=n, number=n), x) for n, x in enumerate((bad, good, good))]
    scrub.merge(4, copies, SyncKind.CHECK, 1, ())
    assert scrub.take_mismatches() == (Mismatch(4, 5, ((1, 2), (0,))),)
    found = scrub.merge(4, copies, SyncKind.REPAIR, 1, ())
    assert (found.data, saved) == (good, [(0, 4, bad)])
    assert ranges_for_recovering_member(4, found, SyncKind.REPAIR, 1) == ((4, 5),)


def test_a_freeze_blocks_until_it_is_thawed():
    freeze = faults.Freeze()
    thread = threading.Thread(target=freeze, args=(None,), daemon=True)
    thread.start()
    assert freeze.reached.wait(30) and thread.is_alive()
    freeze.thaw()
    thread.join(30)
    assert not thread.is_alive()
