"""The options with which a mount can be repeated on another host."""

import re
from collections.abc import Iterable
from typing import Final

from mdcluster._mounts import Mount

OPPOSITES: Final = {
    "nosuid": "suid",
    "nodev": "dev",
    "noexec": "exec",
    "noatime": "atime",
    "nodiratime": "diratime",
    "strictatime": "nostrictatime",
    "nosymfollow": "symfollow",
}
"""The flags that each mount has for itself, and the options that clear them."""
_IMPLYING: Final = {
    **dict.fromkeys(("user", "users"), ("nosuid", "nodev", "noexec")),
    **dict.fromkeys(("owner", "group"), ("nosuid", "nodev")),
}
_IMPLIED: Final = re.compile(
    r"rw|relatime|seclabel|data=ordered|attr2|inode64|logbufs=8|logbsize=32k|noquota|ssd"
    r"|space_cache=v2|subvol=/|(stripe|sunit|swidth|subvolid)=\d+"
)
"""The kernel lists these options unasked, and a later kernel may refuse them."""


def flags(options: Iterable[str]) -> list[str]:
    """Return the flags that these options leave set, as mount(8) reads them."""
    found: list[str] = []
    for option in options:
        found = [flag for flag in found if OPPOSITES[flag] != option]
        found += [option] if option in OPPOSITES else _IMPLYING.get(option, ())
    return [*dict.fromkeys(found)]


def own_options(mount: Mount) -> list[str]:
    """Return the options that a bind mount can have. The kernel has no word for `strictatime`."""
    is_strict = {"relatime", "noatime"}.isdisjoint(mount.flags)
    listed = (one for one in mount.flags if one == "ro" or one in OPPOSITES)
    return [*listed, *(["strictatime"] if is_strict else [])]


def chosen_options(mount: Mount) -> list[str]:
    rest = (one for one in mount.options if not _IMPLIED.fullmatch(one))
    return [*dict.fromkeys((*own_options(mount), *rest))]
