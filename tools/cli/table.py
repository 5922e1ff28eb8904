"""All options of ``mdcadm`` in one table: mdadm's, each with its standing, and a few of our own.

Source of names, letters and modes: mdadm 4.0 to 4.6, ReadMe.c (long_options, short_opts) and
mdadm.c (what sets the mode, what is valid in which one). The help, the completions, the man page
and docs/MDADM.md are made from this table.
"""

from __future__ import annotations

from typing import Final

from mdcluster.tools.cli.options import Kind, Mode, Option, Standing

_CLUSTER, _REFUSED, _OWN = Standing.CLUSTER, Standing.REFUSED, Standing.OWN
_DIFFERS, _IGNORED = Standing.DIFFERS, Standing.IGNORED
_CREATE: Final = (Mode.CREATE,)
_ASSEMBLE: Final = (Mode.ASSEMBLE,)
_MISC: Final = (Mode.MISC,)
_MANAGE: Final = (Mode.MANAGE,)
_GROW: Final = (Mode.GROW,)
_MONITOR: Final = (Mode.MONITOR,)
_INCREMENTAL: Final = (Mode.INCREMENTAL,)
_MADE: Final = (Mode.CREATE, Mode.BUILD)
_SHAPE: Final = (*_MADE, Mode.GROW)
_AUTO: Final = (*_MADE, Mode.ASSEMBLE, Mode.INCREMENTAL)

_SAME_ON_ALL: Final = "md reads and writes each member the same way on every node"
_NO_BACKUP: Final = "only a change of layout needs one, and the cluster makes none"
_CONTAINER: Final = "arrays of the cluster have superblocks of their own, no container"
_RAID5: Final = "only raid4, raid5 and raid6 can have one, which nodes cannot share"

# fmt: off
_MODES: Final = (
    Option("create", "make a new array", kind=Kind.MODE, forces=Mode.CREATE, letter="C",
           standing=_CLUSTER,
           why="always an array of the cluster. It replaces a stopped array of the same name if "
           "it reuses one of that array's members (--run, or answer yes); members of any "
           "other array of the cluster need --zero-superblock first"),
    Option("assemble", "start an array that exists", kind=Kind.MODE, forces=Mode.ASSEMBLE,
           letter="A", standing=_CLUSTER,
           why="it keeps the name that it has in the cluster. If members are listed, the other "
           "members with data are not used (this needs --run, and marks them faulty); spares"
           " stay in the array"),
    Option("build", "make an array without superblocks", kind=Kind.MODE, forces=Mode.BUILD,
           letter="B", standing=_REFUSED,
           why="without superblocks nothing says which member is up to date"),
    Option("manage", "change the members of an array (implied)", kind=Kind.MODE,
           forces=Mode.MANAGE, standing=_CLUSTER),
    Option("grow", "change the number of devices, or the size used of each", kind=Kind.MODE,
           forces=Mode.GROW, letter="G", standing=_CLUSTER),
    Option("misc", "report on arrays and devices (implied)", kind=Kind.MODE, forces=Mode.MISC),
    Option("monitor", "report what happens to arrays", kind=Kind.MODE, forces=Mode.MONITOR,
           letter="F", also=("follow",), standing=_CLUSTER,
           why="run it on every node: the one beside the writer sends the alerts"),
    Option("incremental", "take a device that has appeared to where it belongs", kind=Kind.MODE,
           forces=Mode.INCREMENTAL, letter="I", standing=_REFUSED,
           why="the daemon finds the members of its arrays by itself"),
    Option("auto-detect", "have the kernel start arrays of old kinds", kind=Kind.MODE,
           forces=Mode.AUTODETECT, standing=_REFUSED,
           why="the kernel looks for 0.90 superblocks, which nodes cannot share"),
)

_REPORTS: Final = (
    Option("detail", "print all about an array", kind=Kind.ACTION, forces=Mode.MISC, letter="D",
           standing=_CLUSTER, why="of a stopped array too, with exit code 0; 2 with --test"),
    Option("examine", "print the superblock on a member", kind=Kind.ACTION, forces=Mode.MISC,
           letter="E", standing=_DIFFERS,
           why="a partition table is not printed; "
           "control characters in names are escaped; metadata other than 1.2 is printed by "
           "mdadm, which must be installed"),
    Option("examine-bitmap", "print the bitmaps on a member", kind=Kind.ACTION, forces=Mode.MISC,
           letter="X", standing=_DIFFERS,
           why="a member of the cluster has a slot for each node, without event counts"),
    Option("examine-badblocks", "print the bad blocks of a member", kind=Kind.ACTION,
           forces=Mode.MISC),
    Option("query", "print in a line what a device has to do with md", kind=Kind.ACTION,
           forces=Mode.MISC, letter="Q", standing=_DIFFERS,
           why="an array of the cluster is described as the daemon knows it"),
    Option("detail-platform", "print what hardware there is for firmware raid",
           kind=Kind.ACTION, sets=Mode.MISC, modes=_MISC, standing=_REFUSED, why=_CONTAINER),
    Option("wait", "wait until nothing is resynced", kind=Kind.ACTION, sets=Mode.MISC,
           letter="W", modes=_MISC, standing=_CLUSTER),
    Option("wait-clean", "wait until an array is marked clean", kind=Kind.ACTION,
           sets=Mode.MISC, modes=_MISC,
           why="it always is, as one of native metadata: what nodes write is in their bitmaps"),
    Option("udev-rules", "print udev rules for POLICY lines", "[FILE]", kind=Kind.ACTION,
           sets=Mode.MISC, modes=_MISC, standing=_REFUSED,
           why="what is done with members of the cluster is no matter of policies"),
    Option("dump", "copy superblocks to files in DIRECTORY", "DIRECTORY", kind=Kind.ACTION,
           forces=Mode.MISC, standing=_REFUSED,
           why="restored, they would undo what the cluster has agreed on"),
)

_OWN_REPORTS: Final = (
    Option("cluster", "print writer, term, lease, nodes and links", kind=Kind.LONE,
           forces=Mode.MISC, standing=_OWN),
    Option("mdstat", "print all arrays in the format of /proc/mdstat", kind=Kind.LONE,
           forces=Mode.MISC, standing=_OWN),
    Option("why", "print what waits, and for what", kind=Kind.SCOPED, forces=Mode.MISC,
           standing=_OWN),
    Option("events", "print what happens, one JSON object a line", kind=Kind.SCOPED,
           forces=Mode.MISC, standing=_OWN),
    Option("watch", "show cluster and arrays as they are, until q", kind=Kind.LONE,
           forces=Mode.MISC, standing=_OWN,
           why="on a terminal it sends some 3 bytes a second while nothing happens, 100 to 500 "
           "in a resync; in a pipe, on a dumb terminal and with --json it prints each change"),
    Option("history", "print what has happened, the oldest first", kind=Kind.SCOPED,
           forces=Mode.MISC, standing=_OWN,
           why="as the local node has seen it, and who asked for it"),
    Option("kinds", "only these kinds of events", "KIND,...", modes=_MISC, standing=_OWN),
    Option("test-fencing", "check that the fence agent sees every running node",
           kind=Kind.LONE, forces=Mode.MISC, standing=_OWN,
           why="it only asks for the power status; exit code 1 if a node could not be fenced"),
    Option("check-timing", "print the proof that the timings are safe", kind=Kind.LONE,
           forces=Mode.MISC, standing=_OWN),
)

_OWN_CHANGES: Final = (
    Option("reload", "read clusterips and the speed of resyncs again", kind=Kind.LONE,
           forces=Mode.MISC, standing=_OWN),
    Option("adopt", "take a plain md array in: all its active members", kind=Kind.ACTION,
           forces=Mode.MISC, standing=_OWN),
    Option("release", "give an array back: a plain md array again", kind=Kind.ACTION,
           forces=Mode.MISC, standing=_OWN),
    Option("forget", "give up a stopped array whose disks are all gone for good",
           kind=Kind.ACTION, forces=Mode.MISC, standing=_OWN),
    Option("pause", "copy nothing in an array (or in all), let no spare take over",
           kind=Kind.ACTION, forces=Mode.MISC, standing=_OWN),
    Option("resume", "end that: what is due begins", kind=Kind.ACTION, forces=Mode.MISC,
           standing=_OWN),
    Option("transfer", "make NODE the writer", "NODE", kind=Kind.NODE, forces=Mode.MISC,
           standing=_OWN),
    Option("fence-ack", "vouch that NODE is stopped for certain", "NODE", kind=Kind.NODE,
           forces=Mode.MISC, standing=_OWN),
    Option("admit", "let NODE vote again after it lost its state", "NODE", kind=Kind.NODE,
           forces=Mode.MISC, standing=_OWN),
)

_CHANGES: Final = (
    Option("stop", "stop an array on all nodes", kind=Kind.ACTION, sets=Mode.MISC, letter="S",
           modes=(*_MISC, *_MANAGE), standing=_CLUSTER,
           why="with --scan: all arrays of the cluster"),
    Option("run", "start it even if degraded; create it despite oddities", kind=Kind.ACTION,
           sets=Mode.MISC, letter="R", standing=_CLUSTER,
           modes=(*_MADE, *_ASSEMBLE, *_MANAGE, *_MISC, *_INCREMENTAL)),
    Option("readonly", "make an array read-only", kind=Kind.ACTION, sets=Mode.MISC, letter="o",
           modes=(*_CREATE, *_ASSEMBLE, *_MANAGE, *_MISC), standing=_CLUSTER,
           why="not while any node has it open; it lasts until --readwrite or --stop",
           refused={Mode.CREATE: "its first resync has to write: make it read-only after that"}),
    Option("readwrite", "make an array writable", kind=Kind.ACTION, sets=Mode.MISC, letter="w",
           modes=(*_MANAGE, *_MISC), standing=_CLUSTER),
    Option("action", "check, repair, or idle to end that", "WORD", kind=Kind.ACTION,
           forces=Mode.MISC, standing=_CLUSTER,
           why="frozen is refused: the writer alone says when md may copy"),
    Option("zero-superblock", "erase the superblock on a device", kind=Kind.ACTION,
           sets=Mode.MISC, modes=_MISC, standing=_CLUSTER,
           why="not of a member of an array that runs: --remove it, or --stop the array first; "
           "with the last copy of its data a stopped array is no more; --force for one of a "
           "cluster that is no more"),
    Option("kill-subarray", "delete array N from a container", "N", kind=Kind.ACTION,
           sets=Mode.MISC, modes=_MISC, standing=_REFUSED, why=_CONTAINER),
    Option("update-subarray", "change array N of a container", "N", kind=Kind.ACTION,
           sets=Mode.MISC, modes=_MISC, standing=_REFUSED, why=_CONTAINER),
    Option("restore", "write back what --dump copied", "DIRECTORY", kind=Kind.ACTION,
           forces=Mode.MISC, standing=_REFUSED,
           why="it would undo what the cluster has agreed on"),
)

_MEMBERS: Final = (
    Option("rebuild-map", "make the map of partial arrays anew", modes=_INCREMENTAL, letter="r",
           standing=_REFUSED, why="the cluster keeps no map: its state is in the daemon"),
    Option("fail", "mark the devices that follow faulty", kind=Kind.MEMBER, sets=Mode.MANAGE,
           modes=(*_MANAGE, *_INCREMENTAL), letter="f", also=("set-faulty",), standing=_CLUSTER,
           why="or detached; or set-A, set-B, ...: one of the copies of a raid10"),
    Option("remove", "take the devices that follow out", kind=Kind.MEMBER, sets=Mode.MANAGE,
           modes=(*_MANAGE, *_INCREMENTAL), letter="r", standing=_CLUSTER,
           why="or faulty, or detached; or set-A, ..., together with --fail of it"),
    Option("add", "take the devices that follow in", kind=Kind.MEMBER, sets=Mode.MANAGE,
           modes=(*_MANAGE, *_GROW), letter="a", standing=_CLUSTER,
           why="one that was a member lately is re-added if it can be; one that looks as if "
           "another array or a file system were on it needs --force"),
    Option("add-spare", "take them in as spares", kind=Kind.MEMBER, sets=Mode.MANAGE,
           modes=_MANAGE, standing=_CLUSTER, why="a spare takes a vacant role at once"),
    Option("re-add", "take members in again that were out", kind=Kind.MEMBER, sets=Mode.MANAGE,
           modes=_MANAGE, standing=_CLUSTER,
           why="or missing, or faulty; while a role is vacant, of a raid10 no more than one: what "
           "it missed is copied, removed meanwhile or not"),
    Option("replace", "have a spare take the role of the devices that follow", kind=Kind.MEMBER,
           sets=Mode.MANAGE, modes=_MANAGE, standing=_CLUSTER),
    Option("with", "the spares for that, in the same order", kind=Kind.MEMBER, modes=_MANAGE,
           sets=Mode.MANAGE, standing=_CLUSTER),
    Option("add-journal", "take a journal in", kind=Kind.MEMBER, sets=Mode.MANAGE, modes=_MANAGE,
           standing=_REFUSED, why=_RAID5),
    Option("cluster-confirm", "answer md's own cluster about a new device", kind=Kind.MEMBER,
           sets=Mode.MANAGE, modes=_MANAGE, standing=_REFUSED,
           why="nodes look for a new member by themselves, and each proves that it has the "
           "right one"),
    Option("write-mostly", "read the devices that follow only if need be", letter="W",
           modes=(*_MADE, *_MANAGE), standing=_REFUSED, why=_SAME_ON_ALL),
    Option("failfast", "give up on errors early", modes=(*_CREATE, *_MANAGE), standing=_REFUSED,
           why="all nodes are to agree on which errors fail a member; the deadline of a write is "
           "set in mdcluster.toml"),
    Option("nofailfast", "not so for the devices that follow", modes=_MANAGE, standing=_IGNORED,
           why="no member of the cluster has failfast"),
)

_SHAPES: Final = (
    Option("level", "raid1 or raid10", "LEVEL", modes=_SHAPE, letter="l", standing=_DIFFERS,
           why="only mirrors can be shared by nodes; --grow takes only the present level"),
    Option("raid-devices", "number of active devices", "N", modes=_SHAPE, letter="n",
           also=("raid-disks",), standing=_CLUSTER, why="a raid10 keeps its number"),
    Option("spare-devices", "number of spares", "N", modes=_CREATE, letter="x",
           also=("spare-disks",)),
    Option("chunk", "chunk size of raid10, in KiB or with K, M", "SIZE", modes=_SHAPE, letter="c",
           also=("rounding",), standing=_DIFFERS, why="a power of two",
           refused={Mode.GROW: "an array keeps its chunks: its data would have to be moved"}),
    Option("layout", "layout of raid10: n2, n3, ...", "LAYOUT", modes=_SHAPE, letter="p",
           also=("parity",), standing=_DIFFERS,
           why="far and offset are refused: nodes cannot share them",
           refused={Mode.GROW: "an array keeps its layout: its data would have to be moved"}),
    Option("size", "how much of each device, in KiB or with K, M, G, T", "SIZE", modes=_SHAPE,
           letter="z", standing=_CLUSTER,
           why="with --grow more or less than now. Before there is less, shrink what stands on the "
               "array (a file system); after it, check that: a larger --size brings back what was "
               "cut off"),
    Option("array-size", "how much of an array is shown", "SIZE", modes=_GROW, letter="Z",
           standing=_REFUSED,
           why="try a smaller array with --size: what it cuts off is not erased, a larger --size "
               "(or max) brings it back"),
    Option("data-offset", "where data begins on each device", "OFFSET", modes=(*_CREATE, *_GROW),
           standing=_DIFFERS, why="not less than bitmaps and commits need; variable is refused",
           refused={Mode.GROW: "data would have to be moved"}),
    Option("assume-clean", "take the members as equal: no first resync", modes=(*_MADE, *_GROW),
           standing=_DIFFERS,
           refused={Mode.GROW: "what is new of a larger array is resynced in windows"}),
    Option("write-zeroes", "write zeroes instead of a first resync", modes=_CREATE,
           standing=_REFUSED, why="only the writer writes to members, and it resyncs in windows"),
    Option("bitmap", "internal (default) or clustered (the same)", "KIND", letter="b",
           modes=(*_SHAPE, *_ASSEMBLE), standing=_DIFFERS,
           why="every node has a bitmap of its own on each member, always; with --grow, internal "
           "and clustered are answered as by mdadm where there is one, none is refused"),
    Option("bitmap-chunk", "size of what one bit stands for", "SIZE", modes=_SHAPE,
           standing=_DIFFERS, why="the default is smaller than in mdadm",
           refused={Mode.GROW: "bitmaps keep their shape"}),
    Option("write-behind", "bound of writes behind to write-mostly members", "[N]",
           modes=_SHAPE, standing=_REFUSED, why=_SAME_ON_ALL),
    Option("write-journal", "device for a journal", "DEVICE", modes=_CREATE, standing=_REFUSED,
           why=_RAID5),
    Option("consistency-policy", "resync, bitmap, journal or ppl", "POLICY", letter="k",
           modes=(*_CREATE, *_GROW), standing=_DIFFERS,
           why="bitmap is what arrays of the cluster have; others are refused",
           refused={Mode.GROW: "arrays of the cluster have bitmaps, always"}),
    Option("logical-block-size", "logical block size in bytes", "BYTES", modes=_CREATE,
           standing=_REFUSED, why="superblocks of the cluster have no place for it"),
    Option("nodes", "number of nodes with a bitmap", "N", modes=(*_CREATE, *_ASSEMBLE, *_GROW),
           standing=_IGNORED, why="a new array has room for 32 nodes; --create refuses more"),
    Option("home-cluster", "name of the cluster", "NAME", modes=(*_CREATE, *_ASSEMBLE),
           standing=_DIFFERS, why="it must be the cluster of the daemon"),
    Option("backup-file", "where to keep what a reshape moves", "FILE", modes=(*_GROW, *_ASSEMBLE),
           standing=_IGNORED, why=_NO_BACKUP),
    Option("invalid-backup", "go on although the backup file is of no use", modes=_ASSEMBLE,
           standing=_IGNORED, why=_NO_BACKUP),
    Option("continue", "go on with a reshape that was interrupted", modes=_GROW,
           standing=_REFUSED, why="a new writer goes on by itself with what was under way"),
    Option("freeze-reshape", "start it without going on with a reshape",
           modes=(*_ASSEMBLE, *_INCREMENTAL), standing=_IGNORED, why=_NO_BACKUP),
)

_WHICH: Final = (
    Option("metadata", "superblock version: 1.2", "VERSION", letter="e",
           modes=(*_CREATE, *_ASSEMBLE, *_MISC, *_INCREMENTAL), standing=_DIFFERS,
           why="other versions are refused, except with --examine"),
    Option("name", "name of the array", "NAME", letter="N", modes=(*_CREATE, *_ASSEMBLE, *_MISC),
           standing=_DIFFERS, why="stored in the superblocks; letters, digits and _ . + - only"),
    Option("uuid", "UUID of the array", "UUID", modes=(*_CREATE, *_ASSEMBLE), letter="u",
           standing=_DIFFERS,
           why="--assemble needs the name that the array has in the cluster, or --scan"),
    Option("super-minor", "minor number in a 0.90 superblock", "N", modes=_ASSEMBLE, letter="m",
           standing=_REFUSED, why="only 0.90 superblocks have one: use --uuid or --name"),
    Option("scan", "all arrays", letter="s", modes=(*_ASSEMBLE, *_MISC, *_MONITOR, *_INCREMENTAL),
           standing=_DIFFERS,
           why="of the cluster: run mdadm for this host's own; --examine --scan lists both"),
    Option("config", "configuration file", "FILE", letter="c",
           modes=(*_ASSEMBLE, *_MISC, *_MONITOR, *_INCREMENTAL, *_CREATE), standing=_DIFFERS,
           why="or a directory of *.conf files. With --assemble its ARRAY (UUID=, name=, "
           "devices=) and DEVICE lines select arrays and members; the default mdadm.conf "
           "need not list the cluster's arrays. A file that is needed and cannot be read is "
           "an error. AUTO, CREATE, HOMEHOST and POLICY lines are ignored"),
    Option("daemonise", "go on in the background", modes=_MONITOR, letter="f",
           also=("daemonize",)),
    Option("force", "override what is refused for safety", letter="f",
           modes=(*_SHAPE, *_ASSEMBLE, *_MISC, *_MANAGE), standing=_DIFFERS,
           why="also overwrites a disk that holds other data, with --create or --add; never a "
           "member of another array of the cluster"),
    Option("update", "change a field of the superblocks", "FIELD", letter="U",
           modes=(*_ASSEMBLE, *_MISC, *_MANAGE), standing=_REFUSED,
           why="superblocks show what the cluster has agreed on; nothing else may change them"),
    Option("no-degraded", "do not start what misses members", modes=(*_ASSEMBLE, *_INCREMENTAL),
           standing=_IGNORED,
           why="a start without all members always needs --run, with --scan too"),
    Option("auto", "create device nodes", "TYPE", letter="a", modes=_AUTO, standing=_IGNORED,
           why="the daemon and udev do that"),
    Option("symlinks", "create links to device nodes", "TYPE", modes=(*_MADE, *_ASSEMBLE),
           standing=_IGNORED, why="the daemon and udev do that"),
    Option("path", "where a device was that is gone", "PATH", modes=_INCREMENTAL,
           standing=_REFUSED, why="it belongs to --incremental"),
    Option("test", "exit code tells the state of the array", letter="t",
           modes=(*_MISC, *_MANAGE, *_MONITOR),
           why="with --manage, 2 if no member was changed; with --monitor, send a test alert"),
    Option("sparc2.2", "read superblocks of an old sparc kernel", modes=_MISC,
           standing=_REFUSED, why="only 0.90 superblocks have that fault"),
)

_MONITORING: Final = (
    Option("mail", "whom to tell", "ADDRESS", modes=_MONITOR, letter="m", standing=_DIFFERS,
           why="only on the writer's node, unless --everywhere is given"),
    Option("program", "what to run at each event", "PROGRAM", modes=_MONITOR, letter="p",
           also=("alert",), standing=_DIFFERS,
           why="only on the writer's node, unless --everywhere is given"),
    Option("increment", "percents between two RebuildNN events", "N", modes=_MONITOR, letter="r"),
    Option("delay", "seconds between two looks", "SECONDS", letter="d", modes=(*_MONITOR, *_SHAPE),
           standing=_DIFFERS,
           why="only --monitor uses it; the daemon decides when bitmap bits are cleared"),
    Option("oneshot", "look once, then end", modes=_MONITOR, letter="1"),
    Option("pid-file", "where to write the process id", "FILE", modes=_MONITOR, letter="i"),
    Option("syslog", "tell syslog", modes=_MONITOR, letter="y", standing=_DIFFERS,
           why="only on the writer's node, unless --everywhere is given"),
    Option("everywhere", "each node's monitor sends its alerts, not only the writer's",
           modes=_MONITOR, standing=_OWN),
    Option("no-sharing", "do not move spares between arrays", forces=Mode.MONITOR,
           standing=_IGNORED, why="spares never move, and spare-group= has no effect"),
)

_ANYWHERE: Final = (
    Option("brief", "ARRAY lines only", kind=Kind.ANY, letter="b"),
    Option("export", "KEY=value lines", kind=Kind.ANY, letter="Y", standing=_DIFFERS,
           why="a value that a shell would interpret is put in single quotes"),
    Option("no-devices", "no devices= in ARRAY lines", kind=Kind.ANY),
    Option("prefer", "kind of device names to print, as by-id", "TYPE", kind=Kind.ANY,
           standing=_IGNORED, why="devices have the names that the daemon found them by"),
    Option("homehost", "host that a new array's name begins with", "NAME", kind=Kind.ANY,
           standing=_DIFFERS,
           why="none if it is left out: an array of the cluster is at home on all of it"),
    Option("offroot", "nothing", kind=Kind.ANY, why="ignored, as in mdadm"),
    Option("json", "one JSON document", kind=Kind.ANY, standing=_OWN),
    Option("dry-run", "say what a change would do on which node, and change nothing",
           kind=Kind.ANY, standing=_OWN),
    Option("verbose", "say more", kind=Kind.ANY, letter="v", standing=_DIFFERS,
           why="reports grow as in mdadm; the additional messages are mdcadm's own"),
    Option("quiet", "say less", kind=Kind.ANY, letter="q"),
    Option("socket", "control socket of the daemon", "PATH", kind=Kind.ANY, standing=_OWN),
    Option("help", "this text, or with a mode before it, of that mode", kind=Kind.ANY, letter="h",
           standing=_DIFFERS, why="mdcadm's own, on standard output"),
    Option("help-options", "all options", kind=Kind.ANY, standing=_DIFFERS,
           why="mdcadm's own, on standard output"),
    Option("version", "print the version", kind=Kind.ANY, letter="V", standing=_DIFFERS,
           why="mdcadm's own, on standard output"),
)

# fmt: on
GROUPS: Final = {
    "Modes": _MODES,
    "Reports": _REPORTS,
    "Reports on the cluster": _OWN_REPORTS,
    "Changes": _CHANGES,
    "Changes of the cluster": _OWN_CHANGES,
    "Members": _MEMBERS,
    "Shape of an array": _SHAPES,
    "Which array, and how": _WHICH,
    "Monitoring": _MONITORING,
    "Anywhere": _ANYWHERE,
}

OPTIONS: Final = {option.name: option for group in GROUPS.values() for option in group}
SYNONYMS: Final = {also: option.name for option in OPTIONS.values() for also in option.also}


def names_of(*kinds: Kind) -> tuple[str, ...]:
    """The options of these kinds, in the order of the table."""
    return tuple(option.name for option in OPTIONS.values() if option.kind in kinds)


def by_letter(letter: str, mode: Mode | None) -> Option | None:
    """What a letter stands for in a mode; None if nothing has that letter.

    Before a mode is set it is what sets one. A letter of other modes only is the first of those.
    """
    options = [option for option in OPTIONS.values() if option.letter == letter]
    for option in options:
        if mode in option.modes if mode else option.kind is Kind.ANY or _sets_mode(option):
            return option
    return options[0] if options else None


def _sets_mode(option: Option) -> bool:
    return option.forces is not None or option.sets is not None
