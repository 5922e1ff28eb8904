"""The table of `mdcadm` options: all of mdadm's, each with its level of support, and our own.

Names, letters and modes follow mdadm 4.0 to 4.6 (long_options and short_opts in ReadMe.c, and the
mode rules in mdadm.c). The help, the completions, the man page and `docs/reference/MDADM.md` are
generated from this table.
"""

from __future__ import annotations

from typing import Final

from mdcluster.tools.cli.options import Mode, Option, OptionKind, OptionSupport

_CLUSTER, _REFUSED, _OWN = OptionSupport.CLUSTER, OptionSupport.REFUSED, OptionSupport.MDCADM_ONLY
_DIFFERS, _IGNORED = OptionSupport.DIFFERS, OptionSupport.IGNORED
_CREATE: Final = (Mode.CREATE,)
_ASSEMBLE: Final = (Mode.ASSEMBLE,)
_MISC: Final = (Mode.MISC,)
_MANAGE: Final = (Mode.MANAGE,)
_GROW: Final = (Mode.GROW,)
_MONITOR: Final = (Mode.MONITOR,)
_INCREMENTAL: Final = (Mode.INCREMENTAL,)
_CREATE_OR_BUILD: Final = (Mode.CREATE, Mode.BUILD)
_GEOMETRY_MODES: Final = (*_CREATE_OR_BUILD, Mode.GROW)
_AUTO_OPTION_MODES: Final = (*_CREATE_OR_BUILD, Mode.ASSEMBLE, Mode.INCREMENTAL)

_SAME_ON_ALL: Final = "every node must read and write each member in the same way"
_NO_BACKUP: Final = (
    "only a reshape that moves data needs one, and cluster arrays do not support that"
)
_CONTAINER: Final = "cluster arrays use native superblocks, not containers"
_RAID5: Final = "journals are for raid4, raid5 and raid6, which nodes cannot share"

# fmt: off
_MODES: Final = (
    Option("create", "create a new array", kind=OptionKind.MODE, required_mode=Mode.CREATE, letter="C",
           support=_CLUSTER,
           note="the array belongs to the cluster. It replaces a stopped array of its name if "
           "it reuses one of that array's members, or if the policy is stop = node (--run, or "
           "answer yes); members of any other array of the cluster need --zero-superblock "
           "first. It erases the signatures that you confirm"),
    Option("assemble", "start an existing array", kind=OptionKind.MODE, required_mode=Mode.ASSEMBLE,
           letter="A", support=_CLUSTER,
           note="the array keeps its name in the cluster. If members are listed, the other "
           "members with data are not used (this needs --run, and marks them faulty); spares"
           " stay in the array"),
    Option("build", "build an array without superblocks", kind=OptionKind.MODE, required_mode=Mode.BUILD,
           letter="B", support=_REFUSED,
           note="superblocks are needed to record which members are up to date"),
    Option("manage", "change the members of an array (implied)", kind=OptionKind.MODE,
           required_mode=Mode.MANAGE, support=_CLUSTER),
    Option("grow", "change the number of devices or the component size", kind=OptionKind.MODE,
           required_mode=Mode.GROW, letter="G", support=_CLUSTER),
    Option("misc", "report on arrays and devices (implied)", kind=OptionKind.MODE, required_mode=Mode.MISC),
    Option("monitor", "monitor arrays and send alerts", kind=OptionKind.MODE, required_mode=Mode.MONITOR,
           letter="F", synonyms=("follow",), support=_CLUSTER,
           note="run it on every node; only the monitor on the writer sends alerts"),
    Option("incremental", "add a newly detected device to its array", kind=OptionKind.MODE,
           required_mode=Mode.INCREMENTAL, letter="I", support=_REFUSED,
           note="the daemon finds the members of its arrays by itself"),
    Option("auto-detect", "have the kernel start auto-detected arrays", kind=OptionKind.MODE,
           required_mode=Mode.AUTODETECT, support=_REFUSED,
           note="the kernel looks for 0.90 superblocks, which nodes cannot share"),
)

_REPORTS: Final = (
    Option("detail", "print details of an array", kind=OptionKind.ACTION, required_mode=Mode.MISC, letter="D",
           support=_CLUSTER,
           note="it also works on a stopped array, with exit code 0 (2 with --test)"),
    Option("examine", "print the superblock on a member", kind=OptionKind.ACTION, required_mode=Mode.MISC,
           letter="E", support=_DIFFERS,
           note="a partition table is not printed; "
           "control characters in names are escaped; metadata other than 1.2 is printed by "
           "mdadm, which must be installed"),
    Option("examine-bitmap", "print the bitmaps on a member", kind=OptionKind.ACTION, required_mode=Mode.MISC,
           letter="X", support=_DIFFERS,
           note="a member of the cluster has a slot for each node, without event counts"),
    Option("examine-badblocks", "print the bad blocks of a member", kind=OptionKind.ACTION,
           required_mode=Mode.MISC),
    Option("query", "print a one-line summary of an array or member", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, letter="Q", support=_DIFFERS,
           note="an array of the cluster is described as the daemon knows it"),
    Option("detail-platform", "print the platform's firmware RAID capabilities",
           kind=OptionKind.ACTION, default_mode=Mode.MISC, modes=_MISC, support=_REFUSED, note=_CONTAINER),
    Option("wait", "wait for resync, recovery or check to finish", kind=OptionKind.ACTION, default_mode=Mode.MISC,
           letter="W", modes=_MISC, support=_CLUSTER),
    Option("wait-clean", "wait until an array is marked clean", kind=OptionKind.ACTION,
           default_mode=Mode.MISC, modes=_MISC,
           note="it returns at once, as for native metadata: bitmaps track pending writes"),
    Option("udev-rules", "print udev rules for POLICY lines", "[FILE]", kind=OptionKind.ACTION,
           default_mode=Mode.MISC, modes=_MISC, support=_REFUSED,
           note="POLICY lines do not apply to cluster members"),
    Option("dump", "copy superblocks to files in DIRECTORY", "DIRECTORY", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_REFUSED,
           note="restoring a dump would undo committed changes"),
)

_CLUSTER_REPORTS: Final = (
    Option("cluster", "print writer, term, lease, nodes and links", kind=OptionKind.DEVICELESS,
           required_mode=Mode.MISC, support=_OWN),
    Option("mdstat", "print all arrays in the format of /proc/mdstat", kind=OptionKind.DEVICELESS,
           required_mode=Mode.MISC, support=_OWN),
    Option("why", "explain what is blocked, and how to unblock it", kind=OptionKind.OPTIONAL_ARRAYS,
           required_mode=Mode.MISC, support=_OWN),
    Option("events", "stream events, one JSON object per line", kind=OptionKind.OPTIONAL_ARRAYS,
           required_mode=Mode.MISC, support=_OWN),
    Option("watch", "show a live view of the cluster; q quits", kind=OptionKind.DEVICELESS, required_mode=Mode.MISC,
           support=_OWN,
           note="in a pipe, on a dumb terminal and with --json it prints each change instead of "
           "redrawing"),
    Option("history", "print past events, oldest first", kind=OptionKind.OPTIONAL_ARRAYS,
           required_mode=Mode.MISC, support=_OWN,
           note="they come from this node's record, and name the user who requested a change"),
    Option("kinds", "only these kinds of events", "KIND,...", modes=_MISC, support=_OWN),
    Option("wait-ready", "wait until arrays are usable on this node", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN,
           note="it prints what it waits for and changes nothing; it exits with 1 at the timeout"),
    Option("timeout", "limit for --wait-ready (default 90) or --activate; or infinity", "SECONDS",
           modes=_MISC, support=_OWN,
           note="with a limit, --activate also waits for the daemon, a quorum and the members"),
    Option("doctor", "check the configuration of all nodes, and give a verdict", kind=OptionKind.DEVICELESS,
           required_mode=Mode.MISC, support=_OWN,
           note="it exits with 1 for warnings, 2 for errors, and 4 without a daemon"),
    Option("report", "write a support bundle from all nodes to a .tar.gz file", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN,
           note="it has no secret keys or passwords. The exit code is 1 if a node is missing"),
    Option("test-fencing", "check that the fence agent sees every running node",
           kind=OptionKind.DEVICELESS, required_mode=Mode.MISC, support=_OWN,
           note="it only asks for the power status, and exits with 1 if a node cannot be fenced"),
    Option("check-timing", "print the proof that the timings are safe", kind=OptionKind.DEVICELESS,
           required_mode=Mode.MISC, support=_OWN),
)

_CLUSTER_CHANGES: Final = (
    Option("reload", "reload this node's configuration", kind=OptionKind.DEVICELESS,
           required_mode=Mode.MISC, support=_OWN,
           note="--force revokes the key of a writer that keeps its role, and may then fence this "
           "node"),
    Option("shutdown", "stop the daemons of all nodes cleanly", kind=OptionKind.DEVICELESS, required_mode=Mode.MISC,
           support=_OWN,
           note="it is refused while an array is open; the arrays start again with the daemons"),
    Option("adopt", "convert a stopped mdadm array; list all active members", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN,
           note="--force takes over the array of a lost cluster: data is corrupted if any of its "
           "nodes can still write"),
    Option("release", "convert a cluster array back to a plain md array", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN),
    Option("forget", "drop a snapshot, or a stopped array whose disks are lost",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN),
    Option("exclusive", "let only one node at a time run an array; also with --create",
           kind=OptionKind.ACTION, default_mode=Mode.MISC, modes=(*_CREATE, *_MISC), support=_OWN,
           note="the array keeps running on this node and stops on all others"),
    Option("shared", "undo --exclusive", kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN,
           note="--assemble then starts the array on the other nodes"),
    Option("activate", "start an exclusive array on this node", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN,
           note="it is refused while another node has the array, and waits if that node is dead"),
    Option("migrate", "with --activate: as a second node, for a live migration", modes=_MISC,
           default_mode=Mode.MISC, support=_OWN,
           note="both nodes can write until one runs --deactivate: never use it for a mount"),
    Option("run-after-wait", "with --activate or --assemble: as --run, but first wait for missing "
           "members", modes=(*_ASSEMBLE, *_MISC), default_mode=Mode.MISC, support=_OWN,
           note="the wait is degraded_wait_ms of mdcluster.toml"),
    Option("deactivate", "stop an exclusive array on this node", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN, note="it is refused while the array is open"),
    Option("split", "make a raid1 member a snapshot: ARRAY --name=SNAP [MEMBER]",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN),
    Option("rejoin", "end a snapshot and resync its member into the array",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN),
    Option("resolve-fork", "keep one half of a forked array and overwrite the other",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN,
           note="without --force it only says what would be lost"),
    Option("keep", "with --resolve-fork: a member of the half to keep", "DEVICE", modes=_MISC,
           default_mode=Mode.MISC, support=_OWN),
    Option("pause", "suspend resync, recovery and spare activation",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN),
    Option("resume", "undo --pause: allow resync, recovery and spare activation", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN),
    Option("serve", "export an exclusive array over NBD, until stopped", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_OWN,
           note="run it on several nodes for failover; the array is active on the node that the "
           "client is connected to. It needs qemu-nbd"),
    Option("listen", "address for --serve, required; the default port is 10809", "ADDRESS",
           modes=_MISC, support=_OWN),
    Option("tls-creds", "make --serve require TLS and authenticate clients", "DIRECTORY",
           modes=_MISC, support=_OWN,
           note="the directory has keys.psk, or ca-cert.pem, server-cert.pem and server-key.pem"),
    Option("scheduled-check", "on the writer, check the arrays that are due, one at a time",
           kind=OptionKind.DEVICELESS, required_mode=Mode.MISC, support=_OWN,
           note="other nodes do nothing. It exits with 1 if a due array could not be checked"),
    Option("older-than", "a check is due after this many days (default 25)", "DAYS", modes=_MISC,
           support=_OWN),
    Option("transfer", "make NODE the writer", "NODE", kind=OptionKind.NODE, required_mode=Mode.MISC,
           support=_OWN),
    Option("fence-ack", "declare NODE fenced; data may be corrupted if it can still write", "NODE",
           kind=OptionKind.NODE, required_mode=Mode.MISC, support=_OWN),
    Option("fence-drill", "make NODE fall silent, and wait until it is fenced", "NODE",
           kind=OptionKind.NODE, required_mode=Mode.MISC, support=_OWN,
           note="NODE loses its power or its disks, as in a real failure"),
    Option("sync-speed", "limit resyncs and checks to SIZE a second; or max, or default", "SIZE",
           kind=OptionKind.DEVICELESS, required_mode=Mode.MISC, support=_OWN,
           note="it overrides [resync] speed_max_kib on each voter until its daemon is reloaded or "
           "restarted"),
    Option("continue-without", "two nodes, no witness: go on alone; NODE must be powered off",
           "NODE", kind=OptionKind.NODE, required_mode=Mode.MISC, support=_OWN),
    Option("init-quorum-disk", "format a device or file as the cluster's witness",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN),
    Option("admit", "let NODE vote again after it lost its state", "NODE", kind=OptionKind.NODE,
           required_mode=Mode.MISC, support=_OWN),
)

_SETUP: Final = (
    Option("setup", "configure and start a cluster on the listed hosts, over ssh",
           kind=OptionKind.ACTION, required_mode=Mode.MISC, support=_OWN,
           note="a host is [USER@]HOST[,OPTION...], with the options name=, address=, site=, "
           "preferred, priority=, spectator and fence.KEY=. It shows its plan first, and can be "
           "repeated. --name names the cluster, and --force replaces existing settings"),
    Option("add-node", "add HOST to this node's cluster, over ssh", "HOST", kind=OptionKind.NODE,
           required_mode=Mode.MISC, support=_OWN, note="HOST takes the same options as with --setup"),
    Option("remove-node", "remove NODE from the cluster, over ssh", "NODE", kind=OptionKind.NODE,
           required_mode=Mode.MISC, support=_OWN,
           note="it is refused while NODE has an array open, or is dead and not yet fenced"),
    Option("witness", "with --setup: a blank quorum disk, or etcd's URLs", "WHERE", modes=_MISC,
           default_mode=Mode.MISC, support=_OWN),
    Option("sites", "with --setup: the disks at each site, as SITE=GLOB,...", "DISKS", modes=_MISC,
           default_mode=Mode.MISC, support=_OWN),
    Option("fence-agent", "with --setup: a fence agent, as NAME[,KEY=VALUE...]", "AGENT",
           modes=_MISC, default_mode=Mode.MISC, support=_OWN),
    Option("yes", "carry out a set-up plan without asking", modes=_MISC, default_mode=Mode.MISC,
           support=_OWN),
)

_CHANGES: Final = (
    Option("stop", "stop an array; see --local", kind=OptionKind.ACTION, default_mode=Mode.MISC, letter="S",
           modes=(*_MISC, *_MANAGE), support=_CLUSTER,
           note="with --scan it stops all arrays of the cluster"),
    Option("local", "stop or assemble on this node only", kind=OptionKind.ANY, support=_OWN),
    Option("all-nodes", "stop or assemble on all nodes (the default unless the policy says node)",
           kind=OptionKind.ANY, support=_OWN),
    Option("run", "start even if degraded; create without confirmation", kind=OptionKind.ACTION,
           default_mode=Mode.MISC, letter="R", support=_CLUSTER,
           modes=(*_CREATE_OR_BUILD, *_ASSEMBLE, *_MANAGE, *_MISC, *_INCREMENTAL)),
    Option("readonly", "make an array read-only", kind=OptionKind.ACTION, default_mode=Mode.MISC, letter="o",
           modes=(*_CREATE, *_ASSEMBLE, *_MANAGE, *_MISC), support=_CLUSTER,
           note="it is refused while the array is open, and lasts until --readwrite or --stop",
           refused_in={Mode.CREATE: "the initial resync must write; set the array read-only "
           "afterwards"}),
    Option("readwrite", "make an array writable", kind=OptionKind.ACTION, default_mode=Mode.MISC, letter="w",
           modes=(*_MANAGE, *_MISC), support=_CLUSTER),
    Option("action", "start a check or repair; idle cancels it", "WORD", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_CLUSTER,
           note="frozen is refused: use --pause"),
    Option("zero-superblock", "erase the superblock on a device", kind=OptionKind.ACTION, default_mode=Mode.MISC,
           modes=_MISC, support=_CLUSTER,
           note="a member of a running array is refused: --remove it or --stop the array first. "
           "Erasing the last copy of any data destroys the array. A member of another cluster "
           "needs --force"),
    Option("kill-subarray", "delete array N from a container", "N", kind=OptionKind.ACTION,
           default_mode=Mode.MISC, modes=_MISC, support=_REFUSED, note=_CONTAINER),
    Option("update-subarray", "change array N of a container", "N", kind=OptionKind.ACTION,
           default_mode=Mode.MISC, modes=_MISC, support=_REFUSED, note=_CONTAINER),
    Option("restore", "restore superblocks saved by --dump", "DIRECTORY", kind=OptionKind.ACTION,
           required_mode=Mode.MISC, support=_REFUSED,
           note="it would undo committed changes"),
)

_MEMBERS: Final = (
    Option("rebuild-map", "rebuild the map of partially assembled arrays", modes=_INCREMENTAL,
           letter="r", support=_REFUSED,
           note="the cluster keeps no map: its state is in the daemon"),
    Option("fail", "mark the listed devices faulty", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE,
           modes=(*_MANAGE, *_INCREMENTAL), letter="f", synonyms=("set-faulty",), support=_CLUSTER,
           note="it also accepts detached, or set-A, set-B, ... for one copy of a raid10"),
    Option("remove", "remove the listed devices", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE,
           modes=(*_MANAGE, *_INCREMENTAL), letter="r", support=_CLUSTER,
           note="it also accepts faulty, detached, or set-A, ... after --fail of that set"),
    Option("add", "add the listed devices", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE,
           modes=(*_MANAGE, *_GROW), letter="a", support=_CLUSTER,
           note="a recent member is re-added if possible; a device that appears to hold another "
           "array or a file system needs --force, or a confirmation on a terminal, unless the "
           "cluster has forgotten that array"),
    Option("add-spare", "add the listed devices as spares", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE,
           modes=_MANAGE, support=_CLUSTER, note="a spare takes a vacant role at once"),
    Option("re-add", "re-add failed or removed members", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE,
           modes=_MANAGE, support=_CLUSTER,
           note="it also accepts missing or faulty, and needs a vacant role (in a raid10, exactly "
           "one); "
           "only the writes that the member missed are copied"),
    Option("replace", "replace the listed devices with spares", kind=OptionKind.MEMBER,
           default_mode=Mode.MANAGE, modes=_MANAGE, support=_CLUSTER),
    Option("with", "spares to use for --replace, in the same order", kind=OptionKind.MEMBER,
           modes=_MANAGE, default_mode=Mode.MANAGE, support=_CLUSTER),
    Option("add-journal", "add a journal device", kind=OptionKind.MEMBER, default_mode=Mode.MANAGE, modes=_MANAGE,
           support=_REFUSED, note=_RAID5),
    Option("cluster-confirm", "confirm a new device to md-cluster", kind=OptionKind.MEMBER,
           default_mode=Mode.MANAGE, modes=_MANAGE, support=_REFUSED,
           note="each node finds and verifies a new member automatically"),
    Option("write-mostly", "avoid reading from the listed devices", letter="W",
           modes=(*_CREATE_OR_BUILD, *_MANAGE), support=_DIFFERS,
           note="this works for raid1 only. The cluster keeps the flag, not the superblock"),
    Option("failfast", "fail I/O without retries", modes=(*_CREATE, *_MANAGE), support=_REFUSED,
           note="all nodes must agree on which errors fail a member; set the write deadline in "
           "mdcluster.toml"),
    Option("nofailfast", "clear failfast on the listed devices", modes=_MANAGE, support=_IGNORED,
           note="the daemon manages failfast itself, and sets it on raid1 before Linux 6.8"),
)

_GEOMETRY_OPTIONS: Final = (
    Option("level", "raid1 or raid10", "LEVEL", modes=_GEOMETRY_MODES, letter="l", support=_DIFFERS,
           note="only mirrors can be shared by nodes; --grow takes only the present level"),
    Option("raid-devices", "number of active devices", "N", modes=_GEOMETRY_MODES, letter="n",
           synonyms=("raid-disks",), support=_CLUSTER, note="it cannot be changed for raid10"),
    Option("spare-devices", "number of spares", "N", modes=_CREATE, letter="x",
           synonyms=("spare-disks",)),
    Option("chunk", "chunk size of raid10, in KiB or with K, M", "SIZE", modes=_GEOMETRY_MODES, letter="c",
           synonyms=("rounding",), support=_DIFFERS, note="it must be a power of two",
           refused_in={Mode.GROW: "changing the chunk size would require moving data"}),
    Option("layout", "layout of raid10: n2, n3, ...", "LAYOUT", modes=_GEOMETRY_MODES, letter="p",
           synonyms=("parity",), support=_DIFFERS,
           note="far and offset are refused: nodes cannot share them",
           refused_in={Mode.GROW: "changing the layout would require moving data"}),
    Option("size", "space used on each device, in KiB or with K, M, G, T", "SIZE", modes=_GEOMETRY_MODES,
           letter="z", support=_CLUSTER,
           note="--grow can raise or lower it. Shrink the file system before lowering it, and "
           "check it afterwards; a larger --size restores access to the truncated data"),
    Option("array-size", "size of the array as seen by applications", "SIZE", modes=_GROW,
           letter="Z", support=_REFUSED,
           note="use --size instead: it does not erase the truncated data, and a larger --size (or "
           "max) restores access"),
    Option("data-offset", "where data begins on each device", "OFFSET", modes=(*_CREATE, *_GROW),
           support=_DIFFERS, note="members of an earlier array keep theirs by default. Below 5M "
           "the array has room for fewer nodes; variable is refused",
           refused_in={Mode.GROW: "data would have to be moved"}),
    Option("assume-clean", "skip the initial resync: the members are identical",
           modes=(*_CREATE_OR_BUILD, *_GROW), support=_DIFFERS,
           refused_in={Mode.GROW: "the added space is always resynced"}),
    Option("write-zeroes", "write zeroes instead of the initial resync", modes=_CREATE,
           support=_REFUSED, note="the writer initializes members by a resync"),
    Option("bitmap", "internal (default), clustered (the same) or none", "KIND", letter="b",
           modes=(*_GEOMETRY_MODES, *_ASSEMBLE), support=_DIFFERS,
           note="every node has its own bitmap on each member; with none, the crash of any "
           "node is followed by a full resync"),
    Option("bitmap-chunk", "amount of data covered by one bitmap bit", "SIZE", modes=_GEOMETRY_MODES,
           support=_DIFFERS, note="the default is 64M, and less for arrays under 16G; with "
           "--grow it replaces the present bitmap"),
    Option("write-behind", "limit of outstanding writes to write-mostly members", "[N]",
           modes=_GEOMETRY_MODES, support=_REFUSED, note=_SAME_ON_ALL),
    Option("write-journal", "device for a journal", "DEVICE", modes=_CREATE, support=_REFUSED,
           note=_RAID5),
    Option("consistency-policy", "resync, bitmap, journal or ppl", "POLICY", letter="k",
           modes=(*_CREATE, *_GROW), support=_DIFFERS,
           note="only bitmap and resync (the same as --bitmap=none) are supported",
           refused_in={Mode.GROW: "use --bitmap=none or --bitmap=internal"}),
    Option("logical-block-size", "logical block size in bytes", "BYTES", modes=_CREATE,
           support=_REFUSED, note="cluster superblocks do not store it"),
    Option("nodes", "number of nodes with a bitmap", "N", modes=(*_CREATE, *_ASSEMBLE, *_GROW),
           support=_IGNORED, note="a new array has room for 32 nodes; --create refuses more"),
    Option("home-cluster", "name of the cluster", "NAME", modes=(*_CREATE, *_ASSEMBLE),
           support=_DIFFERS, note="it must match the daemon's cluster name"),
    Option("backup-file", "backup file for a reshape", "FILE", modes=(*_GROW, *_ASSEMBLE),
           support=_IGNORED, note=_NO_BACKUP),
    Option("invalid-backup", "continue although the backup file is invalid", modes=_ASSEMBLE,
           support=_IGNORED, note=_NO_BACKUP),
    Option("continue", "continue an interrupted reshape", modes=_GROW,
           support=_REFUSED, note="a new writer resumes interrupted operations automatically"),
    Option("freeze-reshape", "assemble without continuing a reshape",
           modes=(*_ASSEMBLE, *_INCREMENTAL), support=_IGNORED, note=_NO_BACKUP),
)

_SELECTION_OPTIONS: Final = (
    Option("metadata", "superblock version: 1.2", "VERSION", letter="e",
           modes=(*_CREATE, *_ASSEMBLE, *_MISC, *_INCREMENTAL), support=_DIFFERS,
           note="other versions are refused, except with --examine"),
    Option("name", "name of the array", "NAME", letter="N", modes=(*_CREATE, *_ASSEMBLE, *_MISC),
           support=_DIFFERS, note="it may have only letters, digits and _ . + -"),
    Option("uuid", "UUID of the array", "UUID", modes=(*_CREATE, *_ASSEMBLE), letter="u",
           support=_DIFFERS,
           note="--assemble needs the name that the array has in the cluster, or --scan"),
    Option("super-minor", "minor number in a 0.90 superblock", "N", modes=_ASSEMBLE, letter="m",
           support=_REFUSED, note="only 0.90 superblocks have one: use --uuid or --name"),
    Option("scan", "act on all arrays of the cluster", letter="s",
           modes=(*_ASSEMBLE, *_MISC, *_MONITOR, *_INCREMENTAL), support=_DIFFERS,
           note="for this host's own arrays, run mdadm; --examine --scan lists both kinds"),
    Option("config", "configuration file, or a directory of *.conf files", "FILE", letter="c",
           modes=(*_ASSEMBLE, *_MISC, *_MONITOR, *_INCREMENTAL, *_CREATE), support=_DIFFERS,
           note="with --assemble its ARRAY (UUID=, name=, "
           "devices=) and DEVICE lines select arrays and members; the default mdadm.conf "
           "need not list the cluster's arrays. An array that is named and has no line in FILE "
           "starts with a warning. A file that is needed and cannot be read is "
           "an error. AUTO, CREATE, HOMEHOST and POLICY lines are ignored"),
    Option("daemonise", "run in the background", modes=_MONITOR, letter="f",
           synonyms=("daemonize",)),
    Option("force", "override safety checks; data can be lost", letter="f",
           modes=(*_GEOMETRY_MODES, *_ASSEMBLE, *_MISC, *_MANAGE), support=_DIFFERS,
           note="with --create or --add it overwrites a disk that holds other data, but never a "
           "member of another array of the cluster"),
    Option("update", "change a field of the superblocks", "FIELD", letter="U",
           modes=(*_ASSEMBLE, *_MISC, *_MANAGE), support=_REFUSED,
           note="superblocks reflect committed cluster state and cannot be edited directly"),
    Option("no-degraded", "do not start arrays with missing members",
           modes=(*_ASSEMBLE, *_INCREMENTAL), support=_IGNORED,
           note="a start without all members always needs --run, with --scan too"),
    Option("auto", "create device nodes", "TYPE", letter="a", modes=_AUTO_OPTION_MODES, support=_IGNORED,
           note="the daemon and udev do that"),
    Option("symlinks", "create links to device nodes", "TYPE", modes=(*_CREATE_OR_BUILD, *_ASSEMBLE),
           support=_IGNORED, note="the daemon and udev do that"),
    Option("path", "former path of a removed device", "PATH", modes=_INCREMENTAL,
           support=_REFUSED, note="it belongs to --incremental"),
    Option("test", "report the array's or cluster's state in the exit code", letter="t",
           modes=(*_MISC, *_MANAGE, *_MONITOR),
           note="with --manage, the code is 2 if no member was changed. With --monitor, it sends "
           "a test alert"),
    Option("sparc2.2", "read superblocks of an old sparc kernel", modes=_MISC,
           support=_REFUSED, note="only 0.90 superblocks have that fault"),
)

_MONITORING: Final = (
    Option("mail", "send alerts to this mail address", "ADDRESS", modes=_MONITOR, letter="m",
           support=_DIFFERS, note="only the writer's node does so, unless --everywhere is given"),
    Option("program", "run this program for each event", "PROGRAM", modes=_MONITOR, letter="p",
           synonyms=("alert",), support=_DIFFERS,
           note="only the writer's node does so, unless --everywhere is given"),
    Option("increment", "percentage between RebuildNN events", "N", modes=_MONITOR, letter="r"),
    Option("delay", "polling interval in seconds", "SECONDS", letter="d",
           modes=(*_MONITOR, *_GEOMETRY_MODES), support=_DIFFERS,
           note="only --monitor uses it; the daemon decides when bitmap bits are cleared"),
    Option("oneshot", "check once and exit", modes=_MONITOR, letter="1"),
    Option("pid-file", "file for the process id", "FILE", modes=_MONITOR, letter="i"),
    Option("syslog", "also report events to syslog", modes=_MONITOR, letter="y", support=_DIFFERS,
           note="only the writer's node does so, unless --everywhere is given"),
    Option("everywhere", "send alerts from every node, not only the writer",
           modes=_MONITOR, support=_OWN),
    Option("no-sharing", "do not move spares between arrays", required_mode=Mode.MONITOR,
           support=_IGNORED, note="spares never move, and spare-group= has no effect"),
)

_ANYWHERE: Final = (
    Option("brief", "ARRAY lines only", kind=OptionKind.ANY, letter="b"),
    Option("export", "KEY=value lines", kind=OptionKind.ANY, letter="Y", support=_DIFFERS,
           note="a value that a shell would interpret is put in single quotes"),
    Option("no-devices", "no devices= in ARRAY lines", kind=OptionKind.ANY),
    Option("prefer", "preferred kind of device name, such as by-id", "TYPE", kind=OptionKind.ANY,
           support=_IGNORED, note="devices have the names that the daemon found them by"),
    Option("homehost", "host prefix for a new array's name", "NAME", kind=OptionKind.ANY,
           support=_DIFFERS,
           note="there is none by default: a cluster array is local to every node"),
    Option("offroot", "ignored, as in mdadm", kind=OptionKind.ANY),
    Option("json", "print JSON", kind=OptionKind.ANY, support=_OWN),
    Option("dry-run", "show what a change would do, without making it",
           kind=OptionKind.ANY, support=_OWN, note="--verbose adds the steps of each node"),
    Option("verbose", "print more detail", kind=OptionKind.ANY, letter="v", support=_DIFFERS,
           note="reports grow as in mdadm; the additional messages are mdcadm's own"),
    Option("quiet", "omit informational messages", kind=OptionKind.ANY, letter="q"),
    Option("socket", "control socket of the daemon", "PATH", kind=OptionKind.ANY, support=_OWN),
    Option("help", "general help, or help for the preceding mode", kind=OptionKind.ANY, letter="h",
           support=_DIFFERS, note="it describes mdcadm, on standard output"),
    Option("help-options", "list all options", kind=OptionKind.ANY, support=_DIFFERS,
           note="it lists those of mdcadm, on standard output"),
    Option("version", "print the version", kind=OptionKind.ANY, letter="V", support=_DIFFERS,
           note="it also names the mdadm release that mdcadm follows, on standard output"),
)

# fmt: on
GROUPS: Final = {
    "Modes": _MODES,
    "Reports": _REPORTS,
    "Cluster status": _CLUSTER_REPORTS,
    "Changes": _CHANGES,
    "Cluster administration": _CLUSTER_CHANGES,
    "Set-up": _SETUP,
    "Members": _MEMBERS,
    "Array geometry": _GEOMETRY_OPTIONS,
    "Array selection and behaviour": _SELECTION_OPTIONS,
    "Monitoring": _MONITORING,
    "Anywhere": _ANYWHERE,
}

OPTIONS: Final = {option.name: option for group in GROUPS.values() for option in group}
SYNONYMS: Final = {also: option.name for option in OPTIONS.values() for also in option.synonyms}


OPTIONS_BY_RELEASE: Final = (
    "admit adopt check-timing cluster dry-run events everywhere fence-ack forget history json "
    "kinds mdstat pause release reload resume socket transfer watch why",
    "activate all-nodes continue-without deactivate exclusive init-quorum-disk listen local "
    "migrate older-than rejoin scheduled-check serve shared split test-fencing timeout tls-creds "
    "wait-ready",
)
"""The options that each release added. Older options win when an abbreviation is ambiguous."""


def names_of(*kinds: OptionKind) -> tuple[str, ...]:
    """Return the names of the options of these kinds, in table order."""
    return tuple(option.name for option in OPTIONS.values() if option.kind in kinds)


def by_letter(letter: str, mode: Mode | None) -> Option | None:
    """Return the option that a letter stands for in `mode`, or None if no option has the letter.

    Without a mode, prefer an option that sets a mode or needs none. If no option with this letter
    is valid, return the first, so that the caller can report the wrong mode.
    """
    options = [option for option in OPTIONS.values() if option.letter == letter]
    for option in options:
        if mode in option.modes if mode else option.kind is OptionKind.ANY or _sets_mode(option):
            return option
    return options[0] if options else None


def _sets_mode(option: Option) -> bool:
    return option.required_mode is not None or option.default_mode is not None
