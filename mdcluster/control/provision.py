"""Data that `mdcadm --setup` exchanges with `mdclusterd --provision` on each host.

The host prints `GREETING` and its version, which must equal mdcadm's. The host then answers each
JSON line {"op": Op, "args": {...}} with the line {"result": ...} or {"error": text}.
"""

from enum import StrEnum
from typing import Final

from mdcluster.control.named_tuples import NamedTuple
from mdcluster.errors import MdclusterError

GREETING: Final = "mdcluster-provision "


class SetupError(MdclusterError):
    """A host cannot be set up as requested."""


class ProvisionOp(StrEnum):
    """The operations that `mdcadm --setup` can request. Each names a method of `LocalHost`."""

    SURVEY = "survey"
    READ = "read"
    WRITE = "write"
    OPEN_SECRETS = "open_secrets"
    CLOSE_SECRETS = "close_secrets"
    DISKS = "disks"
    IS_EXECUTABLE = "is_executable"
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
    OFFERS = "offers"
    ACCEPT = "accept"


class ConfigFile(StrEnum):
    CLUSTERIPS = "clusterips"
    SETTINGS = "mdcluster.toml"


class HostSurvey(NamedTuple):
    hostname: str
    addresses: tuple[str, ...] = ()  # excludes loopback and link-local addresses
    node: str = ""  # the host's name in its own /etc/clusterips, or '' if it is not listed
    key: str = ""  # the host's newest public key, if any
    has_state: bool = False  # True if a daemon has ever run on the host
    running: bool = False  # True if the host's daemon answers
    virtual: bool = False  # True if the host is a virtual machine
    watchdog_users: tuple[tuple[str, str], ...] = ()  # (device, program that has it open) pairs


class DiskInfo(NamedTuple):
    path: str  # the disk's most stable device name
    serial: str  # the WWID or serial number; empty for a partition or logical volume
    size_bytes: int
    contents: str = ""  # a description of the data found; empty for a blank disk
    reservable: bool = False  # True if usable for persistent reservations
    witness: str = ""  # the witness's ID if this disk is a witness, otherwise empty
    witness_used: bool = False  # True if a cluster has already used this witness


class CommandResult(NamedTuple):
    code: int
    out: str
    err: str
