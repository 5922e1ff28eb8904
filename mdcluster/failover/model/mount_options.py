"""The options with which a mount can be repeated on another host."""

import re
from collections.abc import Iterable
from typing import Final

from mdcluster.host.mounts import Mount

OPPOSITES: Final = {
    "nosuid": "suid",
    "nodev": "dev",
    "noexec": "exec",
    "noatime": "atime",
    "nodiratime": "diratime",
    "strictatime": "nostrictatime",
    "nosymfollow": "symfollow",
}
"""The flags that belong to a mount, not to its file system, each with the option that clears it."""
_IMPLYING: Final = {
    **dict.fromkeys(("user", "users"), ("nosuid", "nodev", "noexec")),
    **dict.fromkeys(("owner", "group"), ("nosuid", "nodev")),
}
_IMPLIED: Final = re.compile(
    r"rw|relatime|seclabel|data=ordered|attr2|inode64|logbufs=8|logbsize=32k|noquota|ssd"
    r"|space_cache=v2|(stripe|sunit|swidth|subvolid)=\d+"
)
"""The options that are not recorded. The kernel lists them even if nobody has asked for them, and a
later kernel may refuse them. `subvol=/` is recorded, since btrfs may have another default."""


def flags(options: Iterable[str]) -> list[str]:
    """Return the flags from `OPPOSITES`, such as `nosuid`, that are set after these mount options.

    As in mount(8), a later option overrides an earlier one, and an option such as `user` implies
    flags. `ro` and `rw` are ignored.
    """
    found: list[str] = []
    for option in options:
        found = [flag for flag in found if OPPOSITES[flag] != option]
        found += [option] if option in OPPOSITES else _IMPLYING.get(option, ())
    return [*dict.fromkeys(found)]


def own_options(mount: Mount) -> list[str]:
    """Return the options that belong to this mount alone, and that a bind mount can have too.

    The kernel never lists `strictatime`, so it is added if neither `relatime` nor `noatime` is set.
    """
    is_strict = {"relatime", "noatime"}.isdisjoint(mount.flags)
    listed = (one for one in mount.flags if one == "ro" or one in OPPOSITES)
    return [*listed, *(["strictatime"] if is_strict else [])]


def chosen_options(mount: Mount) -> list[str]:
    rest = (one for one in mount.options if not _IMPLIED.fullmatch(one))
    return [*dict.fromkeys((*own_options(mount), *rest))]
