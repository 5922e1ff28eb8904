"""Everything that the survivors touch in a takeover, and how each of them tries it beforehand.

The list begins with the effects that the core emits, so it does not depend on which defects anybody
has thought of. `tests/sim/test_takeover_accesses.py` fails if a simulated takeover emits an effect
that is not listed here. The simulator breaks each access in turn, and checks the forecast.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from mdcluster.core import effects


class Access(StrEnum):
    WRITE_JOURNAL = "write_journal"
    REACH_PEER = "reach_peer"
    READ_WITNESS = "read_witness"
    WRITE_WITNESS = "write_witness"
    READ_MEMBER = "read_member"
    WRITE_MEMBER = "write_member"
    IDENTIFY_MEMBER = "identify_member"
    USE_DRIVER = "use_driver"
    RUN_FENCE_AGENT = "run_fence_agent"
    SWITCH_OFF = "switch_off"
    REGISTER_KEY = "register_key"
    PREEMPT_KEY = "preempt_key"
    FEED_WATCHDOG = "feed_watchdog"
    REACH_SERVICE_AGENT = "reach_service_agent"
    FIND_SERVICE_PARTS = "find_service_parts"
    REACH_CLIENTS = "reach_clients"
    START_SERVICES = "start_services"
    REBOOT = "reboot"


@dataclass(frozen=True, slots=True)
class Trial:
    """A harmless test, run in advance, of one `Access` that a takeover needs, such as a write to
    the journal. `how` describes the test in words, and `NodeFacts` holds a node's results."""

    how: str


@dataclass(frozen=True, slots=True)
class NoTrial:
    why: str


TRIALS: Final[dict[Access, Trial | NoTrial]] = {
    Access.WRITE_JOURNAL: Trial(
        "The node writes the first byte of its journal over itself, and syncs it. It also creates, "
        "writes, renames and removes a file beside it, as a compaction does."
    ),
    Access.REACH_PEER: Trial("Each voter pings every other voter, and gets its answers."),
    Access.READ_WITNESS: Trial("Each voter reads the writer's heartbeats on the witness."),
    Access.WRITE_WITNESS: Trial("Each voter writes its own record, without a term or a lease."),
    Access.READ_MEMBER: Trial("Each voter reads the metadata of the members."),
    Access.WRITE_MEMBER: Trial(
        "Each voter opens the members for writing, and writes no bytes. That finds what its own "
        "host refuses, but not a disk that rejects writes without having announced it. A real "
        "write could hang, and land after the disk has been put to another use, because nobody "
        "fences or waits for a node that does not run the array."
    ),
    Access.IDENTIFY_MEMBER: Trial(
        "The owner marks each member, and each voter looks for the mark and for a second disk."
    ),
    Access.USE_DRIVER: Trial(
        "With the kernel driver, the node loads the modules, opens md's control file for writing, "
        "asks device-mapper for a device, and creates a link in /dev/md and a file in its run "
        "directory. With the embedded driver, it binds a socket beside those of the arrays."
    ),
    Access.RUN_FENCE_AGENT: Trial("The fence agent asks the power switch for its status."),
    Access.SWITCH_OFF: NoTrial(
        "It would stop a working host. A drill tries it, and the cluster remembers a failure."
    ),
    Access.REGISTER_KEY: Trial("Each voter registers its key on the members."),
    Access.PREEMPT_KEY: NoTrial(
        "It would lock out a working host. A drill tries it, and the cluster remembers a failure."
    ),
    Access.FEED_WATCHDOG: NoTrial("A node feeds it all the time, and stops if it cannot."),
    Access.REACH_SERVICE_AGENT: Trial(
        "The failover agent answers the daemon all the time, and the daemon replaces a file in the "
        "directory of its orders."
    ),
    Access.FIND_SERVICE_PARTS: Trial(
        "The failover agent checks the units, programs, mount points, layers and addresses. The "
        "owner compares its mounts and volumes with the record."
    ),
    Access.REACH_CLIENTS: Trial("The failover agent watches the carrier of each address."),
    Access.START_SERVICES: NoTrial(
        "The services need arrays that another host is using. A move tries it, and the cluster "
        "remembers a failure."
    ),
    Access.REBOOT: NoTrial("It would stop a working host, and no takeover waits for it."),
}

_READ: Final = (Access.READ_MEMBER,)
_READ_AND_WRITE: Final = (Access.READ_MEMBER, Access.WRITE_MEMBER)
_DRIVER: Final = (Access.USE_DRIVER,)
_START: Final = (*_READ_AND_WRITE, Access.IDENTIFY_MEMBER, Access.USE_DRIVER)

ACCESSES: Final[dict[type, tuple[Access, ...]]] = {
    effects.Send: (Access.REACH_PEER,),
    effects.PersistHardState: (Access.WRITE_JOURNAL,),
    effects.PersistEntry: (Access.WRITE_JOURNAL,),
    effects.AccessWitness: (Access.READ_WITNESS, Access.WRITE_WITNESS),
    effects.Fence: (
        Access.RUN_FENCE_AGENT,
        Access.SWITCH_OFF,
        Access.REGISTER_KEY,
        Access.PREEMPT_KEY,
    ),
    effects.AllowFeeding: (Access.FEED_WATCHDOG,),
    effects.ReadLeaveRecords: _READ,
    effects.ProbeMember: _READ_AND_WRITE,  # A probe rewrites a block of the node's own ring.
    effects.ReadSlot: _READ,
    effects.WriteSuperblocks: _READ_AND_WRITE,
    effects.ZeroSlot: _READ_AND_WRITE,
    effects.PrepareDevices: _START,
    effects.Apply: _START,
    **dict.fromkeys(
        (effects.SetBits, effects.MergeBits, effects.StartSync, effects.LimitSync),
        (*_READ_AND_WRITE, *_DRIVER),
    ),
    **dict.fromkeys(
        (
            effects.StopSync,
            effects.LeaveArray,
            effects.UnblockMembers,
            effects.SampleMemberStates,
            effects.ResumeWrites,
            effects.SetSuspendedRange,
            effects.FailEarly,
            effects.SuspendAllWrites,
            effects.PinReads,
        ),
        _DRIVER,
    ),
    effects.AllowServices: (Access.REACH_SERVICE_AGENT,),
    effects.ControlServices: (
        Access.REACH_SERVICE_AGENT,
        Access.FIND_SERVICE_PARTS,
        Access.REACH_CLIENTS,
        Access.START_SERVICES,
    ),
    effects.RebootHost: (Access.REBOOT,),
    # These effects change only the daemon's memory, or tell somebody what has happened.
    **dict.fromkeys(
        (
            effects.SetTimer,
            effects.OpenWriteGate,
            effects.CloseWriteGate,
            effects.ForgetPrepared,
            effects.ClientReply,
            effects.Notify,
        ),
        (),
    ),
}
