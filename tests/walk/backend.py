"""The options that choose a walk's driver and release, and the nodes that follow from them."""

import tempfile
from pathlib import Path
from typing import NamedTuple

from tests import released
from tests.vm.lab.kernels import SERIES


class Backend(NamedTuple):
    kernel: str = ""  # "uml" or a kernel series; "" is the embedded driver
    python: list | None = None  # the command that runs another release's code


def add_options(parser, kernel=""):
    parser.add_argument(
        "--kernel",
        choices=("uml", *SERIES),
        default=kernel,
        help="use the kernel driver: in User-Mode Linux, or under QEMU with two CPUs a guest",
    )
    parser.add_argument("--release", choices=released.RELEASES, help="run its daemons instead")


def prepare(given, prefix):
    """Return the walk's folder and its back end. Guests see the host's /var/tmp, but not /tmp."""
    base = Path(tempfile.mkdtemp(prefix=prefix, dir="/var/tmp" if given.kernel else None))
    python = given.release and released.install(base / "release", given.release)
    return base, Backend(given.kernel, python)
