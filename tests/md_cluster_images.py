"""Member images recorded from md-cluster (Linux 6.1, mdadm 4.2, two hosts, 1 MiB bitmap chunks).

The archive has the first 336 KiB of each member. The hosts wrote at 3 MiB and 20 MiB. The kinds:
* `clean` was stopped on both hosts, and `sync` was recorded during the first resync.
* `crash`, `ten` (raid10) and `big` (300 GiB, 8 bitmaps) were still running. Their first bitmap
  still has all bits set from the creation.
"""

import tarfile
from pathlib import Path

from tests import plain_images

ARCHIVE = Path(__file__).parent / "fixtures/md-cluster.tar.xz"


def members(folder, kind):
    paths = []
    with tarfile.open(ARCHIVE) as archive:
        for name in (f"{kind}0", f"{kind}1"):
            with open(folder / name, "wb") as file:
                file.write(archive.extractfile(name).read())
                file.truncate(300 << 30 if kind == "big" else 32 << 20)
            paths.append(str(folder / name))
    return tuple(paths)


def set_bits(path, node, *chunks):
    bits = sum(1 << chunk for chunk in chunks)
    plain_images.patch(path, 8192 + node * 4096 + 256, bits.to_bytes(4, "little"))
