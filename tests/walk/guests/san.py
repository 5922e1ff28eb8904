"""A storage box that shows the host's image files to guests as block devices, under the same paths.

Each guest has one large disk, whose ranges `san.c` maps to the images. The faults are those of the
embedded driver's images:

* A sector that holds the mark `BAD` cannot be read, so a write repairs it. The mark's next byte
  chooses a medium error (`?`) or a plain I/O error (`!`).
* All I/O fails while an image is deleted or truncated, or on a node that has lost its path.
* A file with the name of a lost path's mark and a `=` is a clone, which that node gets instead.
* An image can reject the writes above an offset, or between two, with either error.
"""

import os
import subprocess
from dataclasses import replace
from pathlib import Path
from string import ascii_lowercase

from tests.vm.lab.qemu import Drive

LUN_BYTES = 512 << 20


class San:
    def __init__(self, folder):
        self._folder = folder
        self._luns = {}  # the letter of each image, by its path
        self._sectors = {}
        self._hidden = set()
        folder.mkdir()
        with (folder / "box").open("xb") as box:
            box.truncate(len(ascii_lowercase) * LUN_BYTES)
        options = ["-O2", "-shared", "-fPIC", "-Wl,-z,now", "-o", folder / "san.so"]
        subprocess.run(["cc", *options, Path(__file__).with_suffix(".c")], check=True)

    def connect(self, guest):
        """Give the box to a guest that has not started yet."""
        machine, paths = guest.machine, self._folder / guest.name
        paths.mkdir()
        settings = f"SAN_LUNS={self._folder}", f"SAN_PATHS={paths}"
        preload = f"SAN_MACHINE={machine.accelerator}", f"LD_PRELOAD={self._folder}/san.so"
        drive = Drive(self._folder / "box", "box", shared=True, direct=False, scsi=True)
        guest.machine = replace(
            machine,
            drives=[*machine.drives, drive],
            launcher=(*machine.launcher, "env", *settings, *preload),
        )

    def add(self, image):
        self._luns[image] = lun = ascii_lowercase[len(self._luns) + 1]
        self._sectors[lun] = image.stat().st_size // 512
        os.link(image, self._folder / lun)

    def move(self, old, new, *, visible):
        """Follow an image to its new path. As with multipath, it returns as the same device."""
        self._luns[new] = lun = self._luns.pop(old)
        if not visible:
            self._hidden.add(lun)
            return
        self._hidden.discard(lun)
        if not new.samefile(self._folder / lun):
            os.link(new, self._folder / "new")
            (self._folder / "new").rename(self._folder / lun)

    def devices(self):
        """Return the first sector and the size of each visible image, by its path."""
        return {
            str(path): (ascii_lowercase.index(lun) * LUN_BYTES // 512, self._sectors[lun])
            for path, lun in list(self._luns.items())
            if lun not in self._hidden
        }

    def lost_path_mark(self, guest, image):
        """Return the file whose existence cuts this guest's path to the image."""
        return self._folder / guest.name / self._luns[image]

    def write_error_mark(self, image, *, medium):
        """Return the file whose size is the offset from which the image rejects writes."""
        return self._folder / f"{self._luns[image]}{'?' if medium else '!'}"

    def write_error_end_mark(self, image):
        """Return the file whose size is the offset from which the image takes writes again."""
        return self._folder / f"{self._luns[image]}<"
