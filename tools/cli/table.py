"""The table of `mdcadm` options: all of mdadm's, each with its level of support, and our own.

Names, letters and modes follow mdadm 4.0 to 4.6 (long_options and short_opts in ReadMe.c, and the
mode rules in mdadm.c). The table generates the help, completions and man page.
"""

from functools import partial
from typing import Final

from mdcluster.tools.cli.options import CliMode, Option, OptionKind, OptionSupport

_CLUSTER, _REFUSED, _OWN = OptionSupport.CLUSTER, OptionSupport.REFUSED, OptionSupport.MDCADM_ONLY
_DIFFERS, _IGNORED = OptionSupport.DIFFERS, OptionSupport.IGNORED
_CREATE: Final = (CliMode.CREATE,)
_ASSEMBLE: Final = (CliMode.ASSEMBLE,)
_MISC: Final = (CliMode.MISC,)
_MANAGE: Final = (CliMode.MANAGE,)
_GROW: Final = (CliMode.GROW,)
_MONITOR: Final = (CliMode.MONITOR,)
_INCREMENTAL: Final = (CliMode.INCREMENTAL,)
_CREATE_OR_BUILD: Final = (CliMode.CREATE, CliMode.BUILD)
_GEOMETRY_MODES: Final = (*_CREATE_OR_BUILD, CliMode.GROW)
_AUTO_OPTION_MODES: Final = (*_CREATE_OR_BUILD, CliMode.ASSEMBLE, CliMode.INCREMENTAL)

_WHY_NO_WRITE_BEHIND: Final = "every node must read and write each member in the same way"
_WHY_NO_BACKUP: Final = "they support no reshape that moves data"
_WHY_NO_CONTAINER: Final = "cluster arrays use native superblocks, not containers"
_WHY_NO_JOURNAL: Final = "journals are for raid4, raid5 and raid6, which nodes cannot share"

_mode_option = partial(Option, kind=OptionKind.MODE)
_any_mode_option = partial(Option, kind=OptionKind.ANY)
_misc_action = partial(Option, kind=OptionKind.ACTION, required_mode=CliMode.MISC)
_misc_by_default = partial(Option, kind=OptionKind.ACTION, default_mode=CliMode.MISC, modes=_MISC)
"""Makes an action option that selects misc mode only if no mode is set yet."""
_member_action = partial(Option, kind=OptionKind.MEMBER, default_mode=CliMode.MANAGE, modes=_MANAGE)
_own_action = partial(_misc_action, support=_OWN)
_own_deviceless = partial(_own_action, kind=OptionKind.DEVICELESS)
_own_on_node = partial(_own_action, kind=OptionKind.NODE)
_own_modifier = partial(Option, modes=_MISC, support=_OWN)
_failover_setting = partial(_own_modifier, default_mode=CliMode.MISC)

# fmt: off
_MODE_OPTIONS: Final = (
    _mode_option("create", "create a new array", required_mode=CliMode.CREATE, letter="C",
        support=_CLUSTER,
        note="the array belongs to the cluster. It replaces a stopped array of its name if it "
        "reuses one of that array's members, or if the policy is stop = node (--run, or answer "
        "yes); members of any other array of the cluster need --zero-superblock first. It erases "
        "the signatures that you confirm"),
    _mode_option("assemble", "start an existing array", required_mode=CliMode.ASSEMBLE, letter="A",
        support=_CLUSTER,
        note="the array keeps its name in the cluster. If members are listed, the other members "
        "with data are not used (this needs --run, and marks them faulty); spares stay in the "
        "array"),
    _mode_option("build", "build an array without superblocks", required_mode=CliMode.BUILD,
        letter="B", support=_REFUSED,
        note="superblocks are needed to record which members are up to date"),
    _mode_option("manage", "change the members of an array (implied)", required_mode=CliMode.MANAGE,
        support=_CLUSTER),
    _mode_option("grow", "change the device count, component size or bitmap",
        required_mode=CliMode.GROW, letter="G", support=_CLUSTER),
    _mode_option("misc", "report on arrays and devices (implied)", required_mode=CliMode.MISC),
    _mode_option("monitor", "monitor arrays and send alerts", required_mode=CliMode.MONITOR,
        letter="F", synonyms=("follow",), support=_CLUSTER,
        note="run it on every node; normally the writer's monitor sends the alerts"),
    _mode_option("incremental", "add a newly detected device to its array",
        required_mode=CliMode.INCREMENTAL, letter="I", support=_REFUSED,
        note="the daemon finds the members of its arrays by itself"),
    _mode_option("auto-detect", "have the kernel start auto-detected arrays",
        required_mode=CliMode.AUTODETECT, support=_REFUSED,
        note="the kernel looks for 0.90 superblocks, which nodes cannot share"),
)

_REPORT_OPTIONS: Final = (
    _misc_action("detail", "show the state and the members of an array", letter="D",
        support=_CLUSTER, note="it also works on a stopped array"),
    _misc_action("examine", "print the superblock on a member", letter="E", support=_DIFFERS,
        note="a partition table is not printed; control characters in names are escaped; metadata "
        "other than 1.2 is printed by mdadm, which must be installed"),
    _misc_action("examine-bitmap", "print the bitmaps on a member", letter="X", support=_DIFFERS,
        note="a member of the cluster has a slot for each node, without event counts"),
    _misc_action("examine-badblocks", "print the bad blocks of a member"),
    _misc_action("query", "print a short summary of an array or member", letter="Q",
        support=_DIFFERS, note="an array of the cluster is described as the daemon knows it"),
    _misc_by_default("detail-platform", "print the platform's firmware RAID capabilities",
        support=_REFUSED, note=_WHY_NO_CONTAINER),
    _misc_by_default("wait", "wait for resync, recovery or check to finish", letter="W",
        support=_CLUSTER),
    _misc_by_default("wait-clean", "wait until an array is marked clean",
        note="it returns at once, as for native metadata: bitmaps track pending writes"),
    _misc_by_default("udev-rules", "print udev rules for POLICY lines", "[FILE]", support=_REFUSED,
        note="POLICY lines do not apply to cluster members"),
    _misc_action("dump", "copy superblocks to files in DIRECTORY", "DIRECTORY", support=_REFUSED,
        note="it goes to mdadm, but restoring a dump would undo committed changes"),
)

_CLUSTER_REPORT_OPTIONS: Final = (
    _own_deviceless("cluster", "show the cluster's health, quorum and nodes"),
    _own_deviceless("mdstat", "print all arrays in the format of /proc/mdstat"),
    _own_action("why", "explain what is blocked, and how to unblock it",
        kind=OptionKind.OPTIONAL_ARRAYS),
    _own_action("what-if", "forecast what each single loss would do to the arrays",
        kind=OptionKind.OPTIONAL_ARRAYS),
    _own_action("events", "stream events, one JSON object per line",
        kind=OptionKind.OPTIONAL_ARRAYS),
    _own_deviceless("watch", "show a live view of the cluster; q quits",
        note="in a pipe, on a dumb terminal and with --json it prints each change instead of "
        "redrawing"),
    _own_action("history", "print past events, oldest first", kind=OptionKind.OPTIONAL_ARRAYS,
        note="they come from this node's record, and name the user who requested a change"),
    _own_modifier("kinds", "only these kinds of events", "KIND,..."),
    _own_action("wait-ready", "wait until arrays are usable on this node",
        note="it prints what it waits for and changes nothing"),
    _own_modifier("timeout", "limit for --wait-ready (default 90) or --activate; or infinity",
        "SECONDS",
        note="with a limit, --activate also waits for the daemon, a quorum and the members; "
        "after a timeout it may still succeed, until --deactivate cancels it"),
    _own_deviceless("doctor", "check that all nodes are set up to survive a failure"),
    _own_modifier("fix", "with --doctor, --setup or --add-node: cure unsafe host settings",
        default_mode=CliMode.MISC),
    _own_action("report", "write a support bundle from all nodes to a .tar.gz file",
        note="it has no secret keys or passwords"),
    _own_deviceless("test-fencing", "check that the fence agent sees every running node",
        note="it only asks for the power status"),
    _own_deviceless("check-timing", "check the timings, and show the longest write stall"),
)

_CLUSTER_CHANGE_OPTIONS: Final = (
    _own_deviceless("reload", "reload this node's configuration",
        note="--force revokes the key of a writer that keeps its role, and may then fence this "
        "node"),
    _own_deviceless("shutdown", "stop the daemons of all nodes cleanly",
        note="it is refused while an array is open; the arrays start again with the daemons"),
    _own_action("adopt", "convert a stopped mdadm array; list all active members",
        note="--force takes over the array of a lost cluster: data is corrupted if any of its "
        "nodes can still write"),
    _own_action("import-clone", "start storage snapshots of members as a new array",
        note="it needs --name, and gives the array and the devices new UUIDs"),
    _own_action("release", "convert a cluster array back to a plain md array"),
    _own_action("forget", "drop a snapshot, or a stopped array whose disks are lost"),
    _misc_by_default("exclusive", "let only one node at a time run an array; also with --create "
        "and --adopt",
        modes=(*_CREATE, *_MISC), support=_OWN,
        note="the array keeps running on this node and stops on all others"),
    _own_action("shared", "undo --exclusive; with --adopt: start the array on all nodes",
        note="--assemble then starts the array on the other nodes"),
    _own_action("activate", "start an exclusive array on this node",
        note="it is refused while another node has the array, and waits if that node is dead"),
    _own_modifier("migrate", "with --activate: as a second node, for a live migration",
        default_mode=CliMode.MISC,
        note="both nodes can write until one runs --deactivate: never use it for a mount"),
    _own_action("migrate-guest", "migrate a libvirt guest that has no failover to a node",
        note="run it on the guest's host; libvirt's hook refuses any other way"),
    _own_modifier("run-after-wait",
        "with --activate or --assemble: as --run, but first wait for missing members",
        modes=(*_ASSEMBLE, *_MISC), default_mode=CliMode.MISC,
        note="the wait is degraded_wait_ms of mdcluster.toml"),
    _own_action("deactivate", "stop an exclusive array on this node",
        note="it is refused while the array is open"),
    _own_action("split", "make a raid1 member a read-only snapshot"),
    _own_action("rejoin", "end a snapshot and resync its member into the array"),
    _own_action("resolve-fork", "keep one half of a forked array and overwrite the other",
        note="without --force it only says what would be lost"),
    _own_modifier("keep", "with --resolve-fork: a member of the half to keep", "DEVICE",
        default_mode=CliMode.MISC),
    _own_action("pause", "suspend resync, recovery and spare activation"),
    _own_action("resume", "undo --pause: allow resync, recovery and spare activation"),
    _own_action("serve", "export an exclusive array over NBD, until stopped",
        note="run it on several nodes for redundancy; the array is active on the node that the "
        "client is connected to. It needs qemu-nbd"),
    _own_modifier("listen", "address for --serve, required; the default port is 10809", "ADDRESS"),
    _own_modifier("tls-creds", "make --serve require TLS and authenticate clients", "DIRECTORY",
        note="the directory has keys.psk, or ca-cert.pem, server-cert.pem and server-key.pem"),
    _own_deviceless("scheduled-check",
        "on the writer, check the arrays that are due, one at a time",
        note="other nodes do nothing"),
    _own_modifier("older-than", "a check is due after this many days (default 25)", "DAYS"),
    _own_modifier("duration", "postpone checks after this time, such as 6h", "TIME",
        note="the next --scheduled-check continues them"),
    _own_on_node("transfer", "make NODE the writer, which leads the cluster", "NODE"),
    _own_on_node("fence-ack", "declare NODE fenced; data may be corrupted if it can still write",
        "NODE"),
    _own_on_node("fence-drill", "make NODE fall silent, and wait until it is fenced", "NODE",
        note="NODE loses its power or its disks, as in a real failure"),
    _own_action("test-storage", "test blank LUNs from all nodes",
        note="it writes to their first 16 MiB, which must be zeroes, and erases what it wrote"),
    _own_modifier("pull-cables", "with --test-storage: also write to a scratch array for this long",
        "SECONDS", default_mode=CliMode.MISC,
        note="it reports each pause of a second or more, and any lost write"),
    _own_deviceless("sync-speed", "limit each resync or check to SIZE a second; or max, or default",
        "SIZE",
        note="it overrides [resync] speed_max_kib on each voter until its daemon is reloaded or "
        "restarted"),
    _own_deviceless("sync-budget", "set the limits that the syncs of all arrays share",
        note="the cluster stores them, and --cluster shows them"),
    _own_modifier("total-speed", "with --sync-budget: SIZE a second for all syncs; or max", "SIZE",
        default_mode=CliMode.MISC),
    _own_modifier("max-syncs", "with --sync-budget: how many syncs copy at once; or max", "NUMBER",
        default_mode=CliMode.MISC),
    _own_modifier("same-disk", "with --sync-budget: turns (the default) or parallel", "MODE",
        default_mode=CliMode.MISC, note="it applies to arrays that have members on the same disk"),
    _own_modifier("trust", "with --action=repair: keep this member's data", "DEVICE",
        default_mode=CliMode.MISC,
        note="otherwise the majority wins; in a tie, or until the repair after a crash ends, the "
        "first member"),
    _own_modifier("listed-only", "with --action=repair: only the ranges that --detail lists",
        default_mode=CliMode.MISC),
    _own_on_node("continue-without", "two nodes, no witness: go on alone; NODE must be powered off",
        "NODE"),
    _own_action("init-quorum-disk", "format a device or file as the cluster's witness"),
    _own_on_node("admit", "let NODE vote again after it lost its state", "NODE"),
)

_FAILOVER_OPTIONS: Final = (
    _own_action("failover", "keep an array and its services on a working node",
        note="the array must be exclusive. When repeated, the command changes only the settings "
        "given; an empty value clears one"),
    _failover_setting("mount", "with --failover: the mount point, or auto for all mounted volumes",
        "DIRECTORY"),
    _failover_setting("mount-options", "with --failover: mount options, as in fstab", "OPTIONS"),
    _failover_setting("drop-mount", "with --failover: give up the mount on DIRECTORY; repeatable",
        "DIRECTORY"),
    _failover_setting("unit",
        "with --failover: a service, timer, socket or path unit; repeat it, in starting order",
        "UNIT"),
    _failover_setting("guest", "with --failover: a guest that starts first; repeat it, in order",
        "NAME", note="it implies --libvirt. A new list replaces the old one, and shuts no guest "
        "down. Double a comma in a name"),
    _failover_setting("libvirt", "with --failover: protect every guest with a disk on its arrays"),
    _failover_setting("address",
        "with --failover: a floating address, such as 192.0.2.10/24; repeatable", "CIDR"),
    _failover_setting("interface", "with --failover: the interface for --address", "NAME",
        note="the default is the one that is already in that network"),
    _failover_setting("candidates", "with --failover: only these nodes, not all voters",
        "NODE,..."),
    _failover_setting("with-array",
        "with --failover: an array that moves with it, as ARRAY or ARRAY:DIRECTORY; repeatable",
        "ARRAY"),
    _failover_setting("reboot",
        "with --failover: a host reboots itself if it is fenced or cannot stop the services"),
    _failover_setting("no-reboot", "undo --reboot"),
    _own_action("failover-move", "move guests, or an array and all its services, to a node"),
    _failover_setting("owner-only",
        "with --failover-move: let the node change LVM and install guests, and move no guest"),
    _failover_setting("cold",
        "with --failover-move or --drain: shut guests down instead of migrating them"),
    _own_action("failover-suspend", "leave the failover as it is, even if its services fail"),
    _own_action("failover-resume",
        "start a guest, or resume a failover that is suspended, stopped or has given up"),
    _own_action("failover-stop",
        "shut a guest down, or stop the services of a failover and deactivate its arrays"),
    _own_action("failover-remove", "stop the services and undo --failover; the data stays"),
    _own_on_node("drain", "move services off NODE, and keep them off", "NODE"),
    _own_on_node("undrain", "let services run on NODE again; none moves back by itself", "NODE"),
    _own_on_node("clear-failures", "forget that a start or a fence has failed on NODE", "NODE"),
)

_SETUP_OPTIONS: Final = (
    _own_action("setup", "set up a new cluster on the listed hosts, over ssh",
        note="a host is [USER@]HOST[,OPTION...], with the options name=, address=, site=, "
        "preferred, priority=, spectator and fence.KEY=. It shows its plan first, and can be "
        "repeated. --name names the cluster, and --force replaces existing settings"),
    _own_on_node("add-node", "add HOST to this node's cluster, over ssh", "HOST",
        note="HOST takes the same options as with --setup"),
    _own_on_node("remove-node", "remove NODE from the cluster, over ssh", "NODE",
        note="it is refused while NODE has an array open or awaits fencing, or another is down"),
    _own_modifier("witness", "with --setup: a blank quorum disk, or etcd's URLs", "WHERE",
        default_mode=CliMode.MISC),
    _own_modifier("sites", "with --setup: the disks at each site, as SITE=GLOB,...", "DISKS",
        default_mode=CliMode.MISC),
    _own_modifier("fence-agent", "with --setup: a fence agent, as NAME[,KEY=VALUE...]", "AGENT",
        default_mode=CliMode.MISC),
    _own_modifier("short-timings", "with --setup: fence sooner, but tolerate shorter pauses",
        default_mode=CliMode.MISC,
        note="a pause of over 2 s can reset hosts that have a watchdog, and storage that executes "
        "a write over 8 s late can corrupt the data"),
    _own_modifier("yes", "carry out the plan without asking; optional cures need --fix",
        default_mode=CliMode.MISC),
)

_ARRAY_CHANGE_OPTIONS: Final = (
    _misc_by_default("stop", "stop an array, by default on all nodes", letter="S",
        modes=(*_MISC, *_MANAGE), support=_CLUSTER,
        note="with --scan it stops all arrays of the cluster, except those that a failover runs"),
    _any_mode_option("local", "stop, assemble or fix on this node only", support=_OWN),
    _any_mode_option("all-nodes",
        "stop or assemble on all nodes (the default unless the policy says node)", support=_OWN),
    _misc_by_default("run", "start even if degraded; create without confirmation", letter="R",
        support=_CLUSTER, modes=(*_CREATE_OR_BUILD, *_ASSEMBLE, *_MANAGE, *_MISC, *_INCREMENTAL)),
    _misc_by_default("readonly", "make an array read-only", letter="o",
        modes=(*_CREATE, *_ASSEMBLE, *_MANAGE, *_MISC), support=_CLUSTER,
        note="it is refused while the array is open, and lasts until --readwrite or a full --stop",
        refused_in={CliMode.CREATE: "the initial resync must write; set the array read-only "
        "afterwards"}),
    _misc_by_default("readwrite", "make an array writable", letter="w", modes=(*_MANAGE, *_MISC),
        support=_CLUSTER),
    _misc_action("action", "start a check or repair; idle cancels it", "WORD", support=_DIFFERS,
        note="a repair keeps the data that most members have, or in a tie the first member's. "
        "The word frozen is refused: use --pause"),
    _misc_by_default("zero-superblock", "erase the superblock on a device", support=_CLUSTER,
        note="a member of a running array is refused: --remove it or --stop the array first. "
        "Erasing the last copy of any data destroys the array. A member of another cluster needs "
        "--force"),
    _misc_by_default("kill-subarray", "delete array N from a container", "N", support=_REFUSED,
        note=_WHY_NO_CONTAINER),
    _misc_by_default("update-subarray", "change array N of a container", "N", support=_REFUSED,
        note=_WHY_NO_CONTAINER),
    _misc_action("restore", "restore superblocks saved by --dump", "DIRECTORY", support=_REFUSED,
        note="it would undo committed changes"),
)

_MEMBER_OPTIONS: Final = (
    Option("rebuild-map", "rebuild the map of partially assembled arrays", modes=_INCREMENTAL,
        letter="r", support=_REFUSED, note="the cluster keeps no map: its state is in the daemon"),
    _member_action("fail", "mark the listed devices faulty", modes=(*_MANAGE, *_INCREMENTAL),
        letter="f", synonyms=("set-faulty",), support=_CLUSTER,
        note="it also accepts detached, or set-A, set-B, ... for one copy of a raid10"),
    _member_action("remove", "remove faulty or spare devices from an array",
        modes=(*_MANAGE, *_INCREMENTAL), letter="r", support=_CLUSTER,
        note="it also accepts faulty, detached, or set-A, ... after --fail of that set"),
    _member_action("add", "add devices to an array, as members or spares",
        modes=(*_MANAGE, *_GROW), letter="a", support=_CLUSTER,
        note="a removed member is re-added if possible; a device that appears to hold another "
        "array or a file system needs --force, or a confirmation on a terminal, unless the cluster "
        "has forgotten that array"),
    _member_action("add-spare", "add the listed devices as spares", support=_CLUSTER,
        note="a spare takes a vacant role at once"),
    _member_action("re-add", "re-add failed or removed members", support=_CLUSTER,
        note="it also accepts missing or faulty, and needs a bitmap and a vacant role; "
        "normally only the writes that the member missed are copied"),
    _member_action("replace", "replace the listed devices with spares", support=_CLUSTER),
    _member_action("with", "spares to use for --replace, in the same order", support=_CLUSTER),
    _member_action("add-journal", "add a journal device", support=_REFUSED, note=_WHY_NO_JOURNAL),
    _member_action("cluster-confirm", "confirm a new device to md-cluster", support=_REFUSED,
        note="each node finds and verifies a new member automatically"),
    Option("write-mostly", "avoid reading from the listed devices", letter="W",
        modes=(*_CREATE_OR_BUILD, *_MANAGE), support=_DIFFERS,
        note="this works for raid1 only. The cluster keeps the flag, not the superblock"),
    Option("protected-cache", "leave this disk's write cache on: it survives a power cut", "DEVICE",
        modes=(*_CREATE, *_MANAGE, *_GROW, *_MISC), default_mode=CliMode.MANAGE, support=_OWN,
        note="repeat it for each member, or for each disk that the command creates an array from, "
        "adds or adopts. If the declaration is false, a power cut loses synced writes"),
    Option("volatile-cache", "undo --protected-cache, and switch the member's cache off", "DEVICE",
        modes=_MANAGE, default_mode=CliMode.MANAGE, support=_OWN),
    Option("failfast", "fail I/O without retries", modes=(*_CREATE, *_MANAGE), support=_REFUSED,
        note="all nodes must agree on which errors fail a member; set the write deadline in "
        "mdcluster.toml"),
    Option("nofailfast", "clear failfast on the listed devices", modes=_MANAGE, support=_IGNORED,
        note="the daemon manages failfast itself"),
)

_GEOMETRY_OPTIONS: Final = (
    Option("level", "raid1 or raid10", "LEVEL", modes=_GEOMETRY_MODES, letter="l", support=_DIFFERS,
        note="only mirrors can be shared by nodes; --grow cannot change the level"),
    Option("raid-devices", "number of active devices", "N", modes=_GEOMETRY_MODES, letter="n",
        synonyms=("raid-disks",), support=_CLUSTER, note="it cannot be changed for raid10"),
    Option("spare-devices", "number of spares", "N", modes=_CREATE, letter="x",
        synonyms=("spare-disks",)),
    Option("chunk", "chunk size of raid10, in KiB or with K, M", "SIZE", modes=_GEOMETRY_MODES,
        letter="c", synonyms=("rounding",), support=_DIFFERS, note="it must be a power of two",
        refused_in={CliMode.GROW: "changing the chunk size would require moving data"}),
    Option("layout", "layout of raid10: n2, n3, ...", "LAYOUT", modes=_GEOMETRY_MODES, letter="p",
        synonyms=("parity",), support=_DIFFERS,
        note="far and offset are refused: nodes cannot share them",
        refused_in={CliMode.GROW: "changing the layout would require moving data"}),
    Option("size", "space used on each device, in KiB or with K, M, G, T", "SIZE",
        modes=_GEOMETRY_MODES, letter="z", support=_CLUSTER,
        note="--grow can raise or lower it. Lowering it needs --accept-risk, or a confirmation on "
        "a terminal. Shrink the file system first; a larger --size restores access to the "
        "truncated data"),
    Option("array-size", "size of the array as seen by applications", "SIZE", modes=_GROW,
        letter="Z", support=_REFUSED,
        note="use --size instead: it does not erase the truncated data, and a larger --size (or "
        "max) restores access"),
    Option("data-offset", "where data begins on each device", "OFFSET", modes=(*_CREATE, *_GROW),
        support=_DIFFERS,
        note="members of an earlier array keep theirs by default. Below 5M the array has room for "
        "fewer nodes; variable is refused",
        refused_in={CliMode.GROW: "data would have to be moved"}),
    Option("assume-clean", "skip the initial resync: the members are identical",
        modes=(*_CREATE_OR_BUILD, *_GROW), support=_DIFFERS,
        refused_in={CliMode.GROW: "the added space is always resynced"}),
    Option("write-zeroes", "write zeroes instead of the initial resync", modes=_CREATE,
        support=_REFUSED, note="the writer initializes members by a resync"),
    Option("bitmap", "internal (default), clustered (the same) or none", "KIND", letter="b",
        modes=(*_GEOMETRY_MODES, *_ASSEMBLE), support=_DIFFERS,
        note="every node has its own bitmap on each member; with none, the crash of any node is "
        "followed by a full resync"),
    Option("bitmap-chunk", "amount of data covered by one bitmap bit", "SIZE",
        modes=_GEOMETRY_MODES, support=_DIFFERS,
        note="the default is 64M, and less for arrays under 16G; with --grow it replaces the "
        "present bitmap"),
    Option("write-behind", "limit of outstanding writes to write-mostly members", "[N]",
        modes=_GEOMETRY_MODES, support=_REFUSED, note=_WHY_NO_WRITE_BEHIND),
    Option("write-journal", "device for a journal", "DEVICE", modes=_CREATE, support=_REFUSED,
        note=_WHY_NO_JOURNAL),
    Option("consistency-policy", "bitmap or resync", "POLICY", letter="k",
        modes=(*_CREATE, *_GROW), support=_DIFFERS,
        note="only bitmap and resync (the same as --bitmap=none) are supported",
        refused_in={CliMode.GROW: "use --bitmap=none or --bitmap=internal"}),
    Option("logical-block-size", "logical block size in bytes", "BYTES", modes=_CREATE,
        support=_REFUSED, note="cluster superblocks do not store it"),
    Option("nodes", "number of nodes with a bitmap", "N", modes=(*_CREATE, *_ASSEMBLE, *_GROW),
        support=_IGNORED, note="a new array has room for 32 nodes; --create refuses more"),
    Option("home-cluster", "name of the cluster", "NAME", modes=(*_CREATE, *_ASSEMBLE),
        support=_DIFFERS, note="it must match the daemon's cluster name"),
    Option("backup-file", "backup file for a reshape", "FILE", modes=(*_GROW, *_ASSEMBLE),
        support=_IGNORED, note=_WHY_NO_BACKUP),
    Option("invalid-backup", "continue although the backup file is invalid", modes=_ASSEMBLE,
        support=_IGNORED, note=_WHY_NO_BACKUP),
    Option("continue", "continue an interrupted reshape", modes=_GROW, support=_REFUSED,
        note="a new writer resumes interrupted operations automatically"),
    Option("freeze-reshape", "assemble without continuing a reshape",
        modes=(*_ASSEMBLE, *_INCREMENTAL), support=_IGNORED, note=_WHY_NO_BACKUP),
)

_SELECTION_OPTIONS: Final = (
    Option("metadata", "superblock version: 1.2", "VERSION", letter="e",
        modes=(*_CREATE, *_ASSEMBLE, *_MISC, *_INCREMENTAL), support=_DIFFERS,
        note="other versions are refused, except with --examine"),
    Option("name", "name of the array, snapshot or new cluster", "NAME", letter="N",
        modes=(*_CREATE, *_ASSEMBLE, *_MISC),
        support=_DIFFERS,
        note="an array name has only letters, digits and _ . + -, and cannot begin with . + or -"),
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
        note="with --assemble its ARRAY (UUID=, name=, devices=) and DEVICE lines select arrays "
        "and members; the default mdadm.conf need not list the cluster's arrays. An array that is "
        "named and has no line in FILE starts with a warning. A file that is needed and cannot be "
        "read is an error. AUTO, CREATE, HOMEHOST and POLICY lines are ignored"),
    Option("daemonise", "run in the background", modes=_MONITOR, letter="f",
        synonyms=("daemonize",)),
    Option("force", "override safety checks; data can be lost", letter="f",
        modes=(*_GEOMETRY_MODES, *_ASSEMBLE, *_MISC, *_MANAGE), support=_DIFFERS,
        note="with --create or --add it overwrites a disk that holds other data, but never a "
        "member of another array of the cluster"),
    Option("update", "change a field of the superblocks", "FIELD", letter="U",
        modes=(*_ASSEMBLE, *_MISC, *_MANAGE), support=_DIFFERS,
        note="only --update=name, which renames a stopped array; the other fields reflect "
        "committed cluster state",
        refused_in=dict.fromkeys((*_MISC, *_MANAGE), "only --assemble --update=name works")),
    Option("no-degraded", "do not start arrays with missing members",
        modes=(*_ASSEMBLE, *_INCREMENTAL), support=_IGNORED,
        note="an array that was degraded starts anyway; losing a further member needs --run"),
    Option("auto", "create device nodes", "TYPE", letter="a", modes=_AUTO_OPTION_MODES,
        support=_IGNORED, note="the daemon and udev do that"),
    Option("symlinks", "create links to device nodes", "TYPE",
        modes=(*_CREATE_OR_BUILD, *_ASSEMBLE), support=_IGNORED,
        note="the daemon and udev do that"),
    Option("path", "former path of a removed device", "PATH", modes=_INCREMENTAL, support=_REFUSED,
        note="it belongs to --incremental"),
    Option("test", "report the state in the exit code; with --monitor, send a test alert",
        letter="t", modes=(*_MISC, *_MANAGE, *_MONITOR)),
    Option("sparc2.2", "read superblocks of an old sparc kernel", modes=_MISC, support=_REFUSED,
        note="only 0.90 superblocks have that fault"),
)

_MONITOR_OPTIONS: Final = (
    Option("mail", "send alerts to this mail address", "ADDRESS", modes=_MONITOR, letter="m",
        support=_DIFFERS, note="normally only the writer's node does so"),
    Option("program", "run this program for each event", "PROGRAM", modes=_MONITOR, letter="p",
        synonyms=("alert",), support=_DIFFERS, note="normally only the writer's node does so"),
    Option("increment", "percentage between RebuildNN events", "N", modes=_MONITOR, letter="r"),
    Option("delay", "polling interval in seconds", "SECONDS", letter="d",
        modes=(*_MONITOR, *_GEOMETRY_MODES), support=_DIFFERS,
        note="only --monitor uses it, and takes more than 5 as 5; "
        "the daemon decides when bitmap bits are cleared"),
    Option("oneshot", "check once and exit", modes=_MONITOR, letter="1"),
    Option("pid-file", "file for the process id", "FILE", modes=_MONITOR, letter="i"),
    Option("syslog", "also report events to syslog", modes=_MONITOR, letter="y", support=_DIFFERS,
        note="normally only the writer's node does so"),
    _own_modifier("everywhere", "send alerts from every node, not only the writer", modes=_MONITOR),
    _own_modifier("retry-on-error", "repeat a fault's alert if the program exits with any error",
        modes=_MONITOR),
    Option("no-sharing", "do not move spares between arrays", required_mode=CliMode.MONITOR,
        support=_IGNORED, note="spares never move, and spare-group= has no effect"),
)

_ANY_MODE_OPTIONS: Final = (
    _any_mode_option("brief", "ARRAY lines only", letter="b"),
    _any_mode_option("export", "KEY=value lines", letter="Y", support=_DIFFERS,
        note="a value that a shell would interpret is put in single quotes"),
    _any_mode_option("no-devices", "no devices= in ARRAY lines"),
    _any_mode_option("prefer", "with --failover: the preferred nodes, best first", "NODE,...",
        support=_DIFFERS,
        note="if it is repeated, only the last list counts. Without --failover it is ignored: "
        "devices have the names that the daemon found them by"),
    _any_mode_option("homehost", "host prefix for a new array's name", "NAME", support=_DIFFERS,
        note="there is none by default: a cluster array is local to every node"),
    _any_mode_option("offroot", "ignored, as in mdadm"),
    _any_mode_option("json", "print JSON", support=_OWN),
    _any_mode_option("accept-risk", "override a refusal for this array or address; repeatable",
        "NAME", support=_OWN,
        note="data can be lost. The refusal names the risk, and --force does not override it"),
    _any_mode_option("dry-run", "show what a change would do, without making it", support=_OWN,
        note="--verbose adds the steps of each node"),
    _any_mode_option("verbose", "print more detail", letter="v", support=_DIFFERS,
        note="reports grow as in mdadm; the additional messages are mdcadm's own"),
    _any_mode_option("quiet", "omit informational messages", letter="q"),
    _any_mode_option("socket", "control socket of the daemon", "PATH", support=_OWN),
    _any_mode_option("help", "general help, or help for the preceding verb", letter="h",
        support=_DIFFERS, note="it describes mdcadm, on standard output"),
    _any_mode_option("help-options", "list all options", support=_DIFFERS,
        note="it lists those of mdcadm, on standard output"),
    _any_mode_option("version", "print the version", letter="V", support=_DIFFERS,
        note="it also names the mdadm release that mdcadm follows, on standard output"),
)

# fmt: on
OPTION_GROUPS: Final = {
    "Modes": _MODE_OPTIONS,
    "Reports": _REPORT_OPTIONS,
    "Cluster status": _CLUSTER_REPORT_OPTIONS,
    "Changes": _ARRAY_CHANGE_OPTIONS,
    "Cluster administration": _CLUSTER_CHANGE_OPTIONS,
    "Failover": _FAILOVER_OPTIONS,
    "Set-up": _SETUP_OPTIONS,
    "Members": _MEMBER_OPTIONS,
    "Array geometry": _GEOMETRY_OPTIONS,
    "Array selection and behaviour": _SELECTION_OPTIONS,
    "Monitoring": _MONITOR_OPTIONS,
    "Anywhere": _ANY_MODE_OPTIONS,
}

OPTIONS: Final = {option.name: option for group in OPTION_GROUPS.values() for option in group}
SYNONYMS: Final = {also: option.name for option in OPTIONS.values() for also in option.synonyms}


OPTIONS_BY_RELEASE: Final = (
    "admit adopt check-timing cluster dry-run events everywhere fence-ack forget history json "
    "kinds mdstat pause release reload resume socket transfer watch why",
    "activate all-nodes continue-without deactivate exclusive init-quorum-disk listen local "
    "migrate older-than rejoin scheduled-check serve shared split test-fencing timeout tls-creds "
    "wait-ready",
    "add-node doctor fence-agent fence-drill keep remove-node report resolve-fork run-after-wait "
    "setup shutdown sites sync-speed witness yes",
    "listed-only max-syncs same-disk sync-budget total-speed trust",
    "address candidates drain duration failover failover-move failover-remove failover-resume "
    "failover-stop failover-suspend fix import-clone interface mount mount-options no-reboot "
    "pull-cables reboot test-storage undrain unit with-array",
    "retry-on-error short-timings what-if",
    "clear-failures cold drop-mount guest",
    "accept-risk libvirt migrate-guest owner-only protected-cache volatile-cache",
)
"""The options added by each release. An ambiguous abbreviation selects the oldest option."""


def option_names(*kinds: OptionKind) -> tuple[str, ...]:
    return tuple(option.name for option in OPTIONS.values() if option.kind in kinds)


def option_by_letter(letter: str, mode: CliMode | None) -> Option | None:
    """Return the option that the short option `letter` stands for in `mode`, or None if unknown.
    Without a mode, prefer an option that sets a mode or needs none. If no option with this letter
    is valid, return the first, so that the caller can report the wrong mode."""
    options = [option for option in OPTIONS.values() if option.letter == letter]
    for option in options:
        if mode in option.modes if mode else option.kind is OptionKind.ANY or _sets_mode(option):
            return option
    return options[0] if options else None


def _sets_mode(option: Option) -> bool:
    return option.required_mode is not None or option.default_mode is not None
