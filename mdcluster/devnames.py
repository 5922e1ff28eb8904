"""What the kernel calls an array, and so its device: the same on every host that can. Pure.

An array called by a number is `/dev/md0`, as mdadm has it (mdadm.8, DEVICE NAMES), any other one
`/dev/md_NAME`; all are `/dev/md/NAME` (drivers/md/md.c, add_named_array).
"""

from typing import Final

NUMBERS: Final = 512
"""The kernel gives the minors from here on to arrays called md_NAME (md.c, mddev_alloc_unit)."""
_NUMERALS: Final = frozenset(map(str, range(NUMBERS)))


def is_number(name: str) -> bool:
    """Whether an array of this name can be `/dev/mdN`: 0 to 511, written as the kernel does."""
    return name in _NUMERALS


def kernel_names(name: str) -> tuple[str, ...]:
    """What the kernel may call an array, the first one if it can."""
    always = f"md_{name}"
    return (f"md{name}", always) if is_number(name) else (always,)


def plain_name(text: str) -> str:
    """The name of an array in `/dev/md/NAME`, `/dev/md_NAME`, `/dev/mdN` or NAME."""
    for prefix in ("/dev/md/", "/dev/md_"):
        if text.startswith(prefix):
            return text[len(prefix) :]
    number = text.removeprefix("/dev/md")
    return number if is_number(number) else text
