"""The option that chooses a walk's driver, and the folder that suits it."""

import tempfile
from pathlib import Path

from tests.vm.lab.kernels import SERIES


def add_options(parser, kernel=""):
    parser.add_argument(
        "--kernel",
        choices=("uml", *SERIES),
        default=kernel,
        help="use the kernel driver: in User-Mode Linux, or under QEMU with two CPUs a guest",
    )


def make_folder(given, prefix):
    """Return a new folder for the walk. Guests see the host's /var/tmp, but not /tmp."""
    return Path(tempfile.mkdtemp(prefix=prefix, dir="/var/tmp" if given.kernel else None))
