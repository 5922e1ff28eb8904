"""Data that `mdcadm --setup` exchanges with `mdclusterd --provision` on each host.

The host prints GREETING and its version, then answers one JSON line per request:
{"op": Op, "args": {...}} gets {"result": ...} or {"error": text}. Both ends have the same version.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from mdcluster.errors import MdclusterError

GREETING: Final = "mdcluster-provision "


class SetupError(MdclusterError):
    """A host cannot be set up as requested."""


class Op(StrEnum):
    """The methods of `mdcluster.daemon.provision.host.LocalHost`."""

    SURVEY = "survey"
    READ = "read"
    WRITE = "write"
    DISKS = "disks"
    LISTEN = "listen"
    CONNECT = "connect"
    SELF_TEST = "self_test"
    KEYGEN = "keygen"
    PREPARE_WATCHDOG = "prepare_watchdog"
    INIT_WITNESS = "init_witness"
    CHECK = "check"
    START = "start"
    STOP = "stop"
    STATUS = "status"
    ARRAYS_OF = "arrays_of"
    MDCADM = "mdcadm"


class File(StrEnum):
    CLUSTERIPS = "clusterips"
    SETTINGS = "mdcluster.toml"


class Survey(NamedTuple):
    hostname: str
    addresses: tuple[str, ...] = ()  # without loopback and link-local ones
    node: str = ""  # its name in its own clusterips
    key: str = ""
    has_state: bool = False  # a daemon has run here
    running: bool = False
    virtual: bool = False
    watchdog_users: tuple[tuple[str, str], ...] = ()  # devices, and the programs that have them


class Disk(NamedTuple):
    path: str  # the most stable name that it has
    serial: str  # its WWID or serial number; empty for a partition or volume
    size_bytes: int
    contents: str = ""  # empty if it is blank
    reservable: bool = False
    witness: str = ""  # its ID, if it is a quorum disk
    witness_used: bool = False


class Completed(NamedTuple):
    code: int
    out: str
    err: str
