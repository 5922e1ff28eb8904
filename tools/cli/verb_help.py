"""The usage, examples and exit codes of each `mdcadm` verb, for `--help` and mdcadm(8).

Only those two import this module, so it does not slow other commands. A verb's summary is in
`table.py`, with the descriptions of its options.
"""

from typing import Final, NamedTuple

from mdcluster.tools.cli.options import CliMode, Option, OptionKind, OptionSupport
from mdcluster.tools.cli.table import OPTIONS


class VerbHelp(NamedTuple):
    usage: str  # the words after "mdcadm"
    examples: tuple[str, ...]  # likewise
    options: str = ""  # the names of its options; a mode also has those that the table gives it
    text: str = ""  # more than the table says
    exit_codes: str = ""  # the codes that differ from `GENERAL_EXIT_CODES`


def _report(
    usage: str, *examples: str, options: str = "", text: str = "", codes: str = ""
) -> VerbHelp:
    return VerbHelp(usage, examples, options, text, codes)


def _change(
    usage: str, *examples: str, options: str = "", text: str = "", codes: str = ""
) -> VerbHelp:
    return VerbHelp(usage, examples, f"{options} dry-run", text, codes)


GENERAL_EXIT_CODES: Final = {
    "0": "Done.",
    "1": "The command failed or was refused, the daemon cannot be reached, or cluster arrays do "
    "not support an option. As in mdadm, some invalid commands also exit with 1.",
    "2": "Usage error, or unsupported value.",
    "130": "Interrupted. The daemon may still complete the request; --history shows the outcome.",
}
_SETUP_CODES: Final = (
    "0 if all steps are done and the doctor finds no errors, or after --dry-run; 1 otherwise."
)

# fmt: off
VERB_HELP: Final = {
    "create": _change("--create ARRAY --level=LEVEL --raid-devices=N [options] DEVICE...",
        "--create /dev/md/data --level=1 --raid-devices=2 /dev/sdb /dev/sdc",
        "--create /dev/md/fast -l10 -n4 /dev/sdb /dev/sdc /dev/sdd /dev/sde",
        "--create /dev/md/half -l1 -n2 /dev/sdb missing", options="homehost"),
    "assemble": _change("--assemble ARRAY [options] [DEVICE...] | --assemble --scan",
        "--assemble /dev/md/data", "--assemble --scan",
        "--assemble /dev/md/data --update=name --name=archive", options="local all-nodes",
        text="A snapshot starts on this node only. --scan skips exclusive arrays. --update=name "
        "first gives the stopped array the name in --name, or else the name ARRAY."),
    "build": _report("--build DEVICE --level=LEVEL --raid-devices=N DEVICE...",
        "--build /dev/md9 --level=1 --raid-devices=2 /dev/sdb /dev/sdc"),
    "manage": _change("[--manage] ARRAY --fail|--remove|--add|--re-add|--replace DEVICE...",
        "/dev/md/data --fail /dev/sdb --remove /dev/sdb --add /dev/sdd",
        options="accept-risk protected-cache volatile-cache",
        text="The changes are made in order, and none starts unless all are valid.",
        codes="with --test, 2 if no member was changed."),
    "grow": _change("--grow ARRAY --raid-devices=N [--add DEVICE...] | --size=SIZE | --bitmap=KIND",
        "--grow /dev/md/data --raid-devices=3 --add /dev/sdd", "--grow /dev/md/data --size=max",
        options="accept-risk"),
    "misc": _report("ACTION [options] ARRAY...|DEVICE...", "--detail /dev/md/data", "--stop --scan",
        text="Each action has its own help, as in mdcadm --detail --help."),
    "monitor": _report("--monitor --scan|ARRAY... [options]",
        "--monitor --scan --mail=root --daemonise",
        "--monitor --scan --oneshot --test --program=/usr/local/sbin/alert",
        codes="1 if --scan is given with nowhere to send alerts."),
    "incremental": _report("--incremental DEVICE", "--incremental /dev/sdb"),

    "detail": _report("--detail [options] ARRAY...|--scan",
        "--detail /dev/md/data", "--detail --scan", "--detail --test /dev/md/data",
        options="scan test brief export no-devices",
        codes="0 whatever the array's state, and 1 for an unknown array. With --test: 0 healthy; "
        "1 degraded; 2 blocked, lacking data, or stopped on all nodes; 4 if the array is unknown, "
        "there is no writer or no daemon, or the array is stopped on this node. The last is so "
        "after --stop --local, for an exclusive array that is not activated here, and for any "
        "stopped array with the policy stop = node."),
    "examine": _report("--examine [options] DEVICE...|--scan",
        "--examine /dev/sdb /dev/sdc", "--examine --scan",
        options="scan brief export config metadata", text="It needs no daemon.",
        codes="1 if a device cannot be opened, unless --scan is given, or has no superblock, "
        "unless the output is brief."),
    "examine-bitmap": _report("--examine-bitmap DEVICE...", "--examine-bitmap /dev/sdb",
        codes="1 if a device has no bitmap or cannot be read."),
    "examine-badblocks": _report("--examine-badblocks DEVICE...", "--examine-badblocks /dev/sdb",
        codes="1 if a device has no superblock or cannot be read."),
    "query": _report("[--query] ARRAY...|DEVICE...", "--query /dev/sdb",
        codes="1 if a name is neither an array of the cluster nor a device that can be opened."),
    "wait": _report("--wait [--test] ARRAY...|--scan", "--wait /dev/md/data", options="scan test",
        codes="0 after waiting, 1 if there was nothing to wait for, 2 if the array is unknown, "
        "the daemon cannot be reached, or a check or repair stops unfinished during the wait. "
        "One that was already interrupted gives 1. With --test, any unfinished sync gives 2."),
    "wait-clean": _report("--wait-clean ARRAY...|--scan", "--wait-clean --scan", options="scan",
        codes="2 if the array is unknown or the daemon cannot be reached."),

    "cluster": _report("--cluster [--test]", "--cluster", "--cluster --test", options="test",
        text="The writer is the elected leader; all nodes write data.",
        codes="0 whatever the cluster's state. With --test: 0 healthy; 1 degraded; 2 blocked, as "
        "without a writer or with a forked array; 4 if the daemon cannot be reached."),
    "mdstat": _report("--mdstat", "--mdstat"),
    "why": _report("--why [ARRAY...]", "--why", "--why /dev/md/data",
        text="Each entry is one cause: what is wrong, what ends it, and what waits for it.",
        codes="0 even if something is blocked; 1 for an unknown array."),
    "what-if": _report("--what-if [NODE|SITE|ARRAY]", "--what-if", "--what-if alpha",
        text="It covers each host, disk, site and link, and the witness. Equal rows and columns "
        "are folded. The times leave out the start of the services.",
        codes="0 if all arrays would survive; 1 if one would stop; 4 if that is unknown, as "
        "without a writer or a daemon, or for a wrong name."),
    "events": _report("--events [--kinds=KIND,...] [ARRAY...]",
        "--events --kinds=changed,health_changed", options="kinds",
        text="The events are this node's. Every node reports changed, but only one that notices "
        "an I/O error reports member_failed. For alerts, use --monitor.",
        codes="1 if the daemon cannot be reached at the start, or later for ten minutes."),
    "watch": _report("--watch", "--watch", codes="0 after q."),
    "history": _report("--history [ARRAY...]", "--history", "--history /dev/md/data",
        text="The node that received a request records its options and its outcome: completed, "
        "refused or interrupted. Every node records what has changed.",
        codes="1 for a name that is neither an array nor in the record."),
    "wait-ready": _report("--wait-ready [--timeout=SECONDS] ARRAY...",
        "--wait-ready --timeout=300 /dev/md/data", options="timeout",
        codes="1 at the timeout."),
    "doctor": _report("--doctor [--fix [--local] [--yes]]", "--doctor", "--doctor --fix",
        options="fix local yes dry-run",
        text="--fix reaches the nodes by ssh, shows the cures, and asks for each.",
        codes="0 no findings; 1 warnings; 2 errors; 4 if the daemon cannot be reached, or denies "
        "access. Advice does not count. With --fix, as for --setup."),
    "report": _report("--report FILE", "--report report.tar.gz",
        codes="1 if the bundle lacks a node, or FILE exists or cannot be written."),
    "test-fencing": _report("--test-fencing [--config=FILE]", "--test-fencing",
        text="--config names an mdcluster.toml to test instead of /etc/mdcluster.toml.",
        codes="1 if a node cannot be fenced, or no fence agent is configured."),
    "check-timing": _report("--check-timing [--config=FILE]", "--check-timing",
        text="It needs no daemon. --config names an mdcluster.toml.",
        codes="1 if the settings are invalid or unsafe."),

    "stop": _change("--stop [options] ARRAY...|--scan",
        "--stop /dev/md/data", "--stop --local /dev/md/data", options="scan local all-nodes"),
    "run": _change("--run [options] ARRAY...", "--run /dev/md/data", options="local all-nodes"),
    "readonly": _change("--readonly ARRAY...", "--readonly /dev/md/data"),
    "readwrite": _change("--readwrite ARRAY...", "--readwrite /dev/md/data"),
    "action": _change("--action=check|repair|idle [options] ARRAY...",
        "--action=check /dev/md/data", "--action=repair --trust=/dev/sdb /dev/md/data",
        options="trust listed-only"),
    "zero-superblock": _change("--zero-superblock [--force] DEVICE...",
        "--zero-superblock /dev/sdb", options="force accept-risk", codes="2 if it is refused."),

    "reload": _change("--reload [--force]", "--reload", options="force"),
    "shutdown": _change("--shutdown", "--shutdown",
        text="It returns when they begin to stop. Keep the storage on until they have exited."),
    "adopt": _change("--adopt [options] DEVICE...", "--adopt /dev/sdb /dev/sdc",
        options="name exclusive shared protected-cache force",
        text="The array becomes exclusive, and runs on this node, unless it was shared under "
        "md-cluster or mdcluster."),
    "import-clone": _change("--import-clone --name=NAME [options] DEVICE...",
        "--import-clone --name=monday /dev/sdd /dev/sde", options="name protected-cache force",
        text="The original may keep running. The snapshots must be writable on all nodes."),
    "release": _change("--release [--force] ARRAY...", "--release /dev/md/data",
        options="force accept-risk",
        text="A degraded array needs --force. One with unrepaired damage or unreadable sectors "
        "needs --accept-risk. Every other node must be up, and its mdadm.conf must ignore the "
        "array."),
    "forget": _change("--forget [--force] ARRAY...", "--forget /dev/md/data", options="force",
        text="--force drops a snapshot that a disconnected node has assembled."),
    "exclusive": _change("--exclusive ARRAY...", "--exclusive /dev/md/data"),
    "shared": _change("--shared ARRAY...", "--shared /dev/md/data"),
    "activate": _change("--activate [options] ARRAY...",
        "--activate /dev/md/data", "--activate --timeout=300 --run-after-wait /dev/md/data",
        options="timeout run-after-wait migrate", codes="1 also at the timeout."),
    "deactivate": _change("--deactivate ARRAY...", "--deactivate /dev/md/data"),
    "migrate-guest": _change("--migrate-guest GUEST NODE", "--migrate-guest vm1 beta",
        text="The guest goes through ssh, as root. It is resumed on NODE only after "
        "it has ended here. Ctrl-C calls the migration off. --config names an mdcluster.toml.",
        codes="1 also if the migration is called off."),
    "split": _change("--split ARRAY --name=SNAP [--force] [MEMBER]",
        "--split /dev/md/data --name=backup", options="name force",
        text="By default it takes the undamaged member with the highest role. A split that leaves "
        "no redundancy needs --force."),
    "rejoin": _change("--rejoin [--force] SNAP...", "--rejoin backup", options="force",
        text="--force proceeds even if a disconnected node reads the snapshot."),
    "resolve-fork": _change("--resolve-fork ARRAY --keep=DEVICE [--force]",
        "--resolve-fork /dev/md/data --keep=/dev/sdb", options="keep force",
        codes="1 if --force is needed."),
    "pause": _change("--pause [ARRAY...]", "--pause /dev/md/data",
        text="Without an array it pauses all."),
    "resume": _change("--resume [ARRAY...]", "--resume /dev/md/data"),
    "serve": _change("--serve ARRAY --listen=ADDRESS [options]",
        "--serve /dev/md/vm --listen=192.0.2.1 --tls-creds=/etc/pki/nbd",
        options="listen tls-creds", text="--config names an mdcluster.toml.",
        codes="0 when it is stopped, also by Ctrl-C."),
    "scheduled-check": _change("--scheduled-check [--older-than=DAYS] [--duration=TIME]",
        "--scheduled-check --older-than=6", options="older-than duration",
        codes="1 if a due array could not be checked; 0 even if a check finds mismatches."),
    "transfer": _change("--transfer NODE", "--transfer beta"),
    "fence-ack": _change("--fence-ack NODE", "--fence-ack gamma",
        text="It does not stop NODE. Use it only when that host is powered off."),
    "fence-drill": _change("--fence-drill NODE", "--fence-drill gamma",
        text="It needs a fence agent, reservations or a watchdog. Run it on another voter.",
        codes="1 also if NODE is not fenced in time."),
    "test-storage": _change("--test-storage [--pull-cables=SECONDS] DEVICE...",
        "--test-storage /dev/sdb /dev/sdc", "--test-storage --pull-cables=300 /dev/sdb /dev/sdc",
        options="pull-cables",
        text="It checks that every path works, that each voter sees the others' writes at once, "
        "that flush and FUA succeed, and that a preempted node cannot write. It also measures the "
        "latency of 4 KiB requests. All voters must run; they find each LUN by a mark that this "
        "node writes. Standby paths are skipped, and NVMe paths are checked only by their state. "
        "After a crash, this node's daemon cleans up.",
        codes="1 if a device is refused or a check fails. A skipped check is no failure."),
    "sync-speed": _change("--sync-speed=SIZE|max|default", "--sync-speed=50M"),
    "sync-budget": _change("--sync-budget OPTION...",
        "--sync-budget --total-speed=200M --max-syncs=2",
        options="total-speed max-syncs same-disk"),
    "continue-without": _change("--continue-without NODE [--force]", "--continue-without beta",
        options="force", text="--force proceeds even if this node's state may be out of date."),
    "init-quorum-disk": _change("--init-quorum-disk [--force] DEVICE",
        "--init-quorum-disk /dev/disk/by-id/scsi-witness", options="force",
        text="It needs no daemon. --force overwrites a device that holds other data."),
    "admit": _change("--admit NODE", "--admit gamma"),

    "failover": _change("--failover ARRAY [options]",
        "--failover data --mount=/srv --unit=nginx --address=192.0.2.10/24",
        "--failover pool --libvirt",
        "--failover pool --guest=db --guest=web",
        "--failover data --prefer=alpha,beta",
        options="mount mount-options drop-mount unit address interface prefer candidates "
        "with-array libvirt guest reboot no-reboot force accept-risk",
        text="It checks the candidates first. --force passes over one that is down, and "
        "--accept-risk overrides the findings. A running failover changes in place, and --dry-run "
        "says what would stop or restart.",
        codes="1 also if the settings are stored but the services do not start, or if a change "
        "has failed and is undone."),
    "failover-move": _change("--failover-move ARRAY NODE | --failover-move GUEST... NODE",
        "--failover-move data beta", "--failover-move web db beta",
        "--failover-move data beta --owner-only", options="force cold owner-only",
        text="Guests migrate live, and one that cannot holds back no other. NODE becomes the home "
        "of the guests that you name. If an array has a guest's name, write ARRAY/GUEST. --force "
        "ends other processes that use the array or its mounts, and tries a node on which the "
        "services are not expected to start.",
        codes="1 also if a guest stays behind, or if the services end up on another node."),
    "failover-suspend": _change("--failover-suspend ARRAY...", "--failover-suspend data"),
    "failover-resume": _change("--failover-resume ARRAY|GUEST...", "--failover-resume data",
        "--failover-resume db", text="A guest starts on the node that has it."),
    "failover-stop": _change("--failover-stop ARRAY|GUEST...", "--failover-stop data",
        "--failover-stop db", options="force",
        text="A guest stays off until you start it, also after a takeover. --force turns it off "
        "at once. If an array has a guest's name, write ARRAY/GUEST.",
        codes="1 also if a guest ignores the request to shut down."),
    "failover-remove": _change("--failover-remove ARRAY...", "--failover-remove data"),
    "drain": _change("--drain NODE", "--drain alpha", options="force cold",
        text="Run it before you stop or reboot a host, and --undrain afterwards. It moves only "
        "failovers, so unmount the other arrays yourself. Guests migrate live. --force also stops "
        "services that no other node is expected to start.",
        codes="1 if the drain is refused, which changes nothing, or if a failover must wait. In "
        "that case NODE stays drained, and the services move as soon as they can. Also 1 if a "
        "guest cannot migrate; the others then have left."),
    "undrain": _change("--undrain NODE", "--undrain alpha",
        text="It prints the commands that bring the guests back."),
    "clear-failures": _change("--clear-failures NODE", "--clear-failures beta",
        text="The cluster remembers such a failure until the same step has succeeded on NODE, and "
        "--cluster lists it. Clear it if you have fixed the cause, but do not want to prove that "
        "with --failover-move or --fence-drill."),

    "setup": _change("--setup [options] [USER@]HOST[,OPTION...]...",
        "--setup alpha beta gamma",
        "--setup alpha beta --witness=/dev/disk/by-id/scsi-witness",
        "--setup --fence-agent=fence_virsh,ip=kvm a,fence.plug=a b,fence.plug=b",
        options="name witness sites fence-agent short-timings yes fix force", codes=_SETUP_CODES),
    "add-node": _change("--add-node [USER@]HOST[,OPTION...] [options]",
        "--add-node delta,site=west", options="yes fix force", codes=_SETUP_CODES),
    "remove-node": _change("--remove-node NODE [--yes]", "--remove-node delta", options="yes",
        codes=_SETUP_CODES),

    "fail": _change("ARRAY --fail DEVICE...", "/dev/md/data --fail /dev/sdb"),
    "remove": _change("ARRAY --remove DEVICE...",
        "/dev/md/data --remove /dev/sdb", "/dev/md/data --remove faulty"),
    "add": _change("ARRAY --add [options] DEVICE...", "/dev/md/data --add /dev/sdd",
        options="write-mostly protected-cache force accept-risk"),
    "add-spare": _change("ARRAY --add-spare [options] DEVICE...",
        "/dev/md/data --add-spare /dev/sdd",
        options="write-mostly protected-cache force accept-risk"),
    "re-add": _change("ARRAY --re-add [options] DEVICE...",
        "/dev/md/data --re-add /dev/sdb", "/dev/md/data --re-add missing", options="write-mostly"),
    "replace": _change("ARRAY --replace DEVICE... [--with DEVICE...]",
        "/dev/md/data --add /dev/sdd --replace /dev/sdb --with /dev/sdd", options="with",
        text="The member stays in use until the spare is in sync, so no redundancy is lost."),
}
# fmt: on


def options_of(verb: str) -> list[Option]:
    """Return the options that a verb's help lists. A mode has all that take effect in it."""
    named = [OPTIONS[name] for name in VERB_HELP[verb].options.split()]
    if OPTIONS[verb].kind is not OptionKind.MODE:
        return named
    return [*(option for option in OPTIONS.values() if _belongs_to(option, CliMode(verb))), *named]


def _belongs_to(option: Option, mode: CliMode) -> bool:
    if option.kind in (OptionKind.MODE, OptionKind.ANY) or option.support is OptionSupport.IGNORED:
        return False
    if option.name == "delay":  # Other modes accept it, as in mdadm, but ignore it.
        return mode is CliMode.MONITOR
    if mode is CliMode.MISC and option.name not in VERB_HELP:
        return False  # These are listed with their actions.
    return (
        option.required_mode in (None, mode) and mode in option.modes and not option.refusal(mode)
    )


def description(option: Option) -> str:
    """Return all that is said about a verb or an option, in sentences."""
    sentences = [option.help_text]
    if option.support is OptionSupport.REFUSED:
        sentences.append(f"not supported for cluster arrays: {option.note}")
    elif option.support is OptionSupport.IGNORED:
        sentences.append(f"it is ignored for cluster arrays: {option.note}")
    elif option.note:
        sentences.append(option.note)
    for why in dict.fromkeys(option.refused_in.values()):
        modes = ", ".join(mode for mode, reason in option.refused_in.items() if reason == why)
        sentences.append(f"refused in {modes} mode: {why}")
    more = VERB_HELP[option.name].text if option.name in VERB_HELP else ""
    capitalized = (text[0].upper() + text[1:] for text in sentences)
    texts = (text if text.endswith(".") else f"{text}." for text in capitalized)
    return " ".join([*texts, more]).rstrip()
