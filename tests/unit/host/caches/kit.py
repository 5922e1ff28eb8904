"""A sysfs tree in a temporary folder, and models of the disks behind it. No device is opened."""

import ctypes
import os
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path

from mdcluster.host import passthrough
from mdcluster.host.caches import disks, members

ILLEGAL_REQUEST, NOT_READY = 5, 2


@dataclass
class ScsiDisk:
    caches: bool = True
    is_changeable: bool = True
    obeys: bool = True
    can_save: bool = False
    has_long_commands: bool = True
    has_page: bool = True
    is_ready: bool = True
    is_overridden: bool = False  # by `temporary write through`
    supports_fua: bool = True
    is_saved: bool = False
    commands: list[int] = field(default_factory=list)

    def execute(self, cdb: bytes, data: bytes) -> bytes | int:
        """Return the answer, or a sense key."""
        self.commands.append(cdb[0])
        is_long = len(cdb) == 10
        if not self.is_ready:
            return NOT_READY
        if cdb[0] == 0x35:
            return b""
        if not self.has_page or (is_long and not self.has_long_commands):
            return ILLEGAL_REQUEST
        if cdb[0] in (0x1A, 0x5A):
            bit = self.is_changeable if cdb[2] >> 6 else self.caches
            fua = 0x10 * self.supports_fua
            header = bytes([0, 0, 0, fua, 0, 0, 0, 8] if is_long else [0, 0, fua, 8])
            page = bytes([0x08 | 0x80 * self.can_save, 18, 0x11 | 4 * bit]) + b"\x07" * 17
            return header + b"\xff" * 8 + page  # It ignores the wish for no block descriptor.
        assert data == bytes(8 if is_long else 4) + b"\x08\x12\x11" + b"\x07" * 17
        assert cdb[8 if is_long else 4] == len(data)
        self.caches, self.is_saved = not self.obeys, bool(cdb[1] & 1)
        return b""


@dataclass
class Controller:
    caches: bool = True
    is_changeable: bool = True
    can_save: bool = False

    def execute(self, opcode: int, selector: int, value: int) -> int | None:
        assert selector & 0xFF == 6
        if opcode == 0x0A:
            return 4 * self.is_changeable if selector >> 8 == 3 else int(self.caches)
        if not self.is_changeable or (selector >> 31 and not self.can_save):
            return None
        self.caches = bool(value)
        return 0


class Storage:
    """The member `/dev/NAME` has the sysfs directory `NAME`."""

    def __init__(self, root: Path, monkeypatch) -> None:
        self.root, self.models = root, {}
        write_text = Path.write_text

        def store(path: Path, text: str) -> None:
            write_text(path, text)
            name = path.relative_to(root).parts[0]
            model, mode = self.models.get(name), root / name / "queue/write_cache"
            if path.name == "cache_type" and mode.exists():
                write_text(mode, text.removeprefix("temporary "))
            elif path.name == "rescan" and model.caches and not model.is_overridden:
                write_text(mode, "write back")

        monkeypatch.setattr(Path, "write_text", store)
        monkeypatch.setattr(disks, "_opened", lambda device: nullcontext(device.name))
        monkeypatch.setattr(disks.os, "fsync", lambda _: None)
        monkeypatch.setattr(passthrough.fcntl, "ioctl", self._ioctl)
        monkeypatch.setattr(members, "sysfs_dir", self._sysfs_dir)

    def _sysfs_dir(self, path: str) -> Path | None:
        found = self.root / os.path.basename(path)
        return found if found.is_dir() else None

    def put(self, name: str, files: dict[str, str]) -> Path:
        for file, text in files.items():
            (self.root / name / file).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name / file).write_bytes(text.encode())
        return self.root / name

    def scsi(self, name: str, model: ScsiDisk, mode: str = "write back") -> Path:
        self.models[name] = model
        files = {"device/state": "running", "device/scsi_disk/0/cache_type": mode}
        return self.put(name, files | {"queue/write_cache": mode, "size": "8"})

    def nvme(self, name: str, controllers: dict[str, Controller], model: str = "Box") -> Path:
        self.models |= controllers
        for one in controllers:
            files = {"cntlid": "1", "state": "live", "model": model, "transport": "tcp"}
            self.put(f"{name}/device/{one}", files)
        return self.put(name, {"queue/write_cache": "write back", "queue/fua": "1"})

    def stack(self, name: str, *below: Path, mode: str = "write back") -> Path:
        top = self.put(name, {"queue/write_cache": mode, "dm/name": name, "dm/uuid": "mpath-1"})
        (top / "slaves").mkdir()
        for disk in below:
            (top / "slaves" / disk.name).symlink_to(disk)
        return top

    def _ioctl(self, name: str, request: int, argument: bytearray) -> int:
        if request != passthrough.SG_IO:
            fields = [*passthrough.NVME_COMMAND.unpack(argument)]
            result = self.models[name].execute(fields[0], fields[10], fields[11])
            argument[:] = passthrough.NVME_COMMAND.pack(*fields[:-1], result or 0)
            return 0 if result is not None else 2
        fields = [*passthrough.SG_HEADER.unpack(argument)]
        length, data, cdb, sense = fields[5:9]
        command = ctypes.string_at(cdb, fields[2])
        answer = self.models[name].execute(command, ctypes.string_at(data, length))
        if isinstance(answer, int):
            ctypes.memmove(sense, bytes([0x70, 0, answer]), 3)
            fields[passthrough.SG_STATUS_INDEXES[0]] = 2
        else:
            ctypes.memmove(data, answer, min(len(answer), length))
        argument[:] = passthrough.SG_HEADER.pack(*fields)
        return 0
