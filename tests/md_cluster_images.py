"""Members that md-cluster left behind (Linux 6.1, mdadm 4.2, two hosts, bitmap chunks of 1 MiB).

The archive has the first 336 KiB of each. The hosts wrote at 3 MiB and 20 MiB.

clean: stopped on both hosts. crash, ten (raid10): still running; the first bitmap is all ones from
the creation. big: likewise, 300 GiB with 8 bitmaps. sync: during the first resync.
"""

import tarfile
from pathlib import Path

from tests import plain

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
    plain.patch(path, 8192 + node * 4096 + 256, bits.to_bytes(4, "little"))
