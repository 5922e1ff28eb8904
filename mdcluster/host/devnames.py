"""The kernel's device names for arrays.

An array whose name is a number becomes `/dev/md0` and so on, as with mdadm (mdadm.8, DEVICE NAMES).
Any other array becomes `/dev/md_NAME` (md.c, add_named_array). All are also `/dev/md/NAME`.
"""

from typing import Final

FIRST_NAMED_MINOR: Final = 512
"""The first minor number that the kernel gives to arrays named md_NAME (md.c, mddev_alloc_unit)."""
_NUMERIC_NAMES: Final = frozenset(map(str, range(FIRST_NAMED_MINOR)))


def is_numeric_name(name: str) -> bool:
    """Return whether `name` can become `/dev/mdN`: a number below 512 without leading zeros."""
    return name in _NUMERIC_NAMES


def kernel_names(name: str) -> tuple[str, ...]:
    """Return the kernel names that an array can have, in order of preference."""
    always = f"md_{name}"
    return (f"md{name}", always) if is_numeric_name(name) else (always,)


def array_name_of(text: str) -> str:
    """Return NAME from `/dev/md/NAME` or `/dev/md_NAME`, N from `/dev/mdN`, or else `text`."""
    for prefix in ("/dev/md/", "/dev/md_"):
        if text.startswith(prefix):
            return text[len(prefix) :]
    number = text.removeprefix("/dev/md")
    return number if is_numeric_name(number) else text
