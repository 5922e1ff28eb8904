"""A small iSCSI target on loopback, whose LUNs have a volatile write cache.

    python cache_box.py FILE...

The cache honours FUA and flushes. It is on at first, and again after every power cut.
Files in /run/box steer the box, and show its state:

    off       no power: the caches are lost, and every command fails until the file is removed
    fixed     the box refuses to switch a cache off
    modeN     "on" or "off", for LUN N
    cachedN   exists once LUN N has acknowledged a write that was only in its cache
"""

import os
import socket
import struct
import sys
import threading
from pathlib import Path

FOLDER = Path("/run/box")
SECTOR = 512
HEADER_BYTES = 48
NOT_READY, POWER_ON = (2, 4, 3), (6, 0x29, 0)
BAD_COMMAND, BAD_FIELD, BAD_LUN, BAD_PARAMETER = ((5, code, 0) for code in (0x20, 0x24, 0x25, 0x26))
INQUIRY, REPORT_LUNS, TEST_UNIT_READY, READ_CAPACITY = 0x12, 0xA0, 0x00, 0x25
READ, WRITE, FLUSH = 0x28, 0x2A, 0x35
MODE_SENSE_6, MODE_SENSE_10, MODE_SELECT_10 = 0x1A, 0x5A, 0x55
NOP, COMMAND, TASK, LOGIN, LOGOUT = 0, 1, 2, 3, 6
NO_TAG = b"\xff" * 4


class SenseError(Exception):
    """The arguments are the sense key, its code and its qualifier."""


def has_flag(name):
    return (FOLDER / name).exists()


class Lun:
    def __init__(self, number, path):
        self.number, self.fd = number, os.open(path, os.O_RDWR | os.O_DSYNC)
        self.sectors = os.lseek(self.fd, 0, os.SEEK_END) // SECTOR
        self.cache, self.was_reset = {}, False
        self.set_cache(on=True)

    def set_cache(self, *, on):
        self.caches = on
        (FOLDER / f"mode{self.number}").write_text("on" if on else "off")

    def execute(self, cdb, data):
        if cdb[0] == INQUIRY:
            return self.inquiry(cdb)
        if cdb[0] == REPORT_LUNS:
            listed = b"".join(struct.pack(">H6x", lun.number) for lun in LUNS)
            return struct.pack(">I4x", len(listed)) + listed
        if has_flag("off"):
            for lun in LUNS:
                lun.cache, lun.was_reset = {}, True
            raise SenseError(*NOT_READY)
        if self.was_reset:
            self.was_reset = False
            self.set_cache(on=True)
            raise SenseError(*POWER_ON)
        commands = {
            TEST_UNIT_READY: lambda *_: b"",
            READ_CAPACITY: lambda *_: struct.pack(">II", self.sectors - 1, SECTOR),
            READ: self.read,
            WRITE: self.write,
            FLUSH: self.flush,
            MODE_SENSE_6: self.mode_sense,
            MODE_SENSE_10: self.mode_sense,
            MODE_SELECT_10: self.mode_select,
        }
        if cdb[0] not in commands:
            raise SenseError(*BAD_COMMAND)
        return commands[cdb[0]](cdb, data) or b""

    def inquiry(self, cdb):
        if not cdb[1] & 1:
            return b"\0\0\x06\x02\x1f\0\0\x02" + b"TEST".ljust(8) + b"BOX".ljust(16) + b"0001"
        pages = {
            0x00: b"\x00\x83\xb0",
            0x83: b"\x01\x03\x00\x08\x30\x00\x00\x00\x00\x00\x01" + bytes([self.number]),
            0xB0: struct.pack(">4xI52x", 128),  # Each write then fits into its command's packet.
        }
        if cdb[2] not in pages:
            raise SenseError(*BAD_FIELD)
        return struct.pack(">xBH", cdb[2], len(pages[cdb[2]])) + pages[cdb[2]]

    def read(self, cdb, _):
        first, count = struct.unpack_from(">IxH", cdb, 2)
        stored = os.pread(self.fd, count * SECTOR, first * SECTOR)
        if not self.cache:
            return stored
        return b"".join(
            self.cache.get(first + n, stored[n * SECTOR : (n + 1) * SECTOR]) for n in range(count)
        )

    def write(self, cdb, data):
        first, has_fua = int.from_bytes(cdb[2:6]), cdb[1] & 8
        sectors = {
            first + at // SECTOR: data[at : at + SECTOR] for at in range(0, len(data), SECTOR)
        }
        if self.caches and not has_fua:
            self.cache |= sectors
            (FOLDER / f"cached{self.number}").touch()
            return
        for sector in sectors:
            self.cache.pop(sector, None)
        os.pwrite(self.fd, data, first * SECTOR)

    def flush(self, *_):
        while self.cache:
            sector, data = self.cache.popitem()
            os.pwrite(self.fd, data, sector * SECTOR)

    def mode_sense(self, cdb, _):
        if cdb[2] & 0x3F not in (0x08, 0x3F):
            raise SenseError(*BAD_FIELD)
        wants_mask = cdb[2] >> 6 == 1
        bit = not has_flag("fixed") if wants_mask else self.caches
        header = b"\x17\0\x10\0" if cdb[0] == MODE_SENSE_6 else b"\0\x1a\0\x10\0\0\0\0"
        return header + b"\x08\x12" + bytes([4 * bit]) + bytes(17)

    def mode_select(self, _, data):
        page = data[8 + data[7] :]
        if has_flag("fixed") or page[0] != 0x08:
            raise SenseError(*BAD_PARAMETER)
        self.set_cache(on=bool(page[2] & 4))


class Session:
    def __init__(self, connection):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection, self.status_number, self.command_number = connection, 0, 0

    def serve(self):
        stream = self.connection.makefile("rb")
        while len(request := stream.read(HEADER_BYTES)) == HEADER_BYTES:
            extra, size = request[4] * 4, int.from_bytes(request[5:8])
            data = stream.read(extra + size + -size % 4)[extra : extra + size]
            kind, is_immediate = request[0] & 0x3F, request[0] & 0x40
            if kind == LOGIN or not is_immediate:
                self.command_number = int.from_bytes(request[24:28]) + (kind != LOGIN)
            if kind == LOGIN:
                self.log_in(request, data)
            elif kind == COMMAND:
                self.execute(request, data)
            elif kind in (TASK, LOGOUT) or (kind == NOP and request[16:20] != NO_TAG):
                self.send(bytes([0x20 + kind, 0x80, 0, 0]), request)

    def log_in(self, request, data):
        offers = dict(word.split(b"=", 1) for word in data.split(b"\0") if word)
        agreed = {
            key: values.split(b",")[-1]
            for key, values in offers.items()
            if not key.endswith((b"Name", b"Alias", b"Type"))
        } | {b"TargetPortalGroupTag": b"1"}
        text = b"".join(b"%s=%s\0" % pair for pair in agreed.items())
        self.send(bytes([0x23, request[1], 0, 0]), request, text, session=request[8:14] + b"\0\1")

    def execute(self, request, data):
        wanted = int.from_bytes(request[20:24])
        try:
            if request[9] >= len(LUNS):
                raise SenseError(*BAD_LUN)
            answer = LUNS[request[9]].execute(request[32:], data)[:wanted]
        except SenseError as error:
            key, code, qualifier = error.args
            sense = struct.pack(">HBxB4xB4xBB4x", 18, 0x70, key, 10, code, qualifier)
            self.send(b"\x21\x80\0\x02", request, sense)
            return
        if missing := wanted - len(answer) if answer else 0:
            self.send(b"\x25\x83\0\0", request, answer, missing=missing)
        else:
            self.send(b"\x25\x81\0\0" if answer else b"\x21\x80\0\0", request, answer)

    def send(self, start, request, data=b"", session=bytes(8), missing=0):
        numbers = self.status_number, self.command_number, self.command_number + 63
        header = start + len(data).to_bytes(4) + session + request[16:20] + NO_TAG
        header += struct.pack(">III8xI", *numbers, missing)
        self.connection.sendall(header + data + bytes(-len(data) % 4))
        self.status_number += 1


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    LUNS = [Lun(*pair) for pair in enumerate(sys.argv[1:])]
    with socket.create_server(("127.0.0.1", 3260)) as listener:
        (FOLDER / "ready").touch()
        while True:
            threading.Thread(target=Session(listener.accept()[0]).serve).start()
