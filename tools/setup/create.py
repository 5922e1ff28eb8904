"""The plan for `mdcadm --setup`.

Set-up starts from the existing settings and only adds to them, so repeating an interrupted command
produces the same files. No daemon starts before all hosts have their files.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from mdcluster.config import short_timings
from mdcluster.config.clusterips import NodeLine, render_line
from mdcluster.config.settings import Settings
from mdcluster.control.provision import ConfigFile, DiskInfo, ProvisionOp, SetupError
from mdcluster.tools.setup import choices, files, steps
from mdcluster.tools.setup.choices import SharedDisk
from mdcluster.tools.setup.cures import add_cures
from mdcluster.tools.setup.hosts import HostSession, Sessions, run_on_all
from mdcluster.tools.setup.request import HostSpec, TomlTable
from mdcluster.tools.setup.steps import SetupPlan, SetupStep

_CLUSTERIPS_HEADER = (
    "# The nodes of the cluster; see clusterips(5). Keep this file the same on all of them.\n"
)


def plan(
    sessions: Sessions, specs: Sequence[HostSpec], requested: TomlTable, *, force: bool
) -> SetupPlan:
    hosts = [sessions.open(spec.target) for spec in specs]
    lines = steps.new_node_lines(specs, hosts)
    for host in hosts:
        _check_clusterips(
            host, _with_public_keys(lines, [one.survey.key for one in hosts]), force=force
        )
    is_new = not any(host.survey.has_state for host in hosts)

    text = _most_complete_settings(hosts)
    if ("driver", "kind") not in files.flat_toml_values(text) and is_new:
        text = files.with_settings(text, {"driver": {"kind": "kernel"}})
    witness = None
    path = requested.get("quorum", {}).get("disk") or files.parse_planned_settings(text).quorum.disk
    if path:
        witness = _check_witness_disk(hosts, path, is_new=is_new)
        if "quorum" in requested:
            requested = requested | {"quorum": {"disk": witness.path}}
    text = files.with_settings(text, requested)
    text = files.with_settings(text, steps.fence_options(specs, hosts))
    settings = files.parse_planned_settings(text)
    seen = _disks_by_host(hosts, settings) if is_new else [[]]
    disks = _shared_disks(seen, witness)
    if is_new:
        virtual = _virtual_hosts(hosts, lines, seen)
        text = files.with_settings(text, choices.pick_fencing(settings, disks, virtual))
        settings = files.parse_planned_settings(text)
        choices.check_virtual_hosts(settings, virtual)
    if "timing" in requested:
        text = files.with_settings(text, _short_watchdog(settings, is_new=is_new))
        settings = files.parse_planned_settings(text)
    voters = [line.name for line in lines if not line.spectator]
    choices.check_cluster(settings, lines)
    for host in hosts:
        _check_settings(host, text, force=force)

    made = SetupPlan(hosts[0], list(_steps(hosts, lines, text, witness)))
    made.sections["Nodes"] = [render_line(line) for line in lines]
    if is_new:
        made.sections["Disks that all hosts see"] = list(map(_disk_row, disks)) or ["none"]
    made.sections["Settings"] = files.display_lines(text)
    made.sections["Warnings"] = [
        *steps.configuration_warnings(settings, lines, hosts),
        *choices.fencing_and_quorum_risks(settings, len(voters)),
        *_short_timing_risks(settings),
    ]
    blank = {disk.path for disk in disks if not disk.unusable_reason}
    add_cures(made, dict.fromkeys(hosts, text), [x.serial for x in seen[0] if x.path in blank])
    return made


def _virtual_hosts(
    hosts: Sequence[HostSession], lines: Sequence[NodeLine], seen: Sequence[Sequence[DiskInfo]]
) -> list[str]:
    """Return the virtual machines whose fence a takeover could wait for."""
    spared = choices.hosts_that_only_vote({x.name: own for x, own in zip(hosts, seen, strict=True)})
    spared |= {line.name for line in lines if line.spectator}
    return [host.name for host in hosts if host.survey.virtual and host.name not in spared]


def _short_watchdog(settings: Settings, *, is_new: bool) -> TomlTable:
    if settings.timing.watchdog_ms in (0, short_timings.WATCHDOG_MS):
        return {}
    if not is_new:
        raise SetupError(
            "--short-timings would change watchdog_ms, for which all daemons must stop; see "
            '"Short timings" in TIMEOUTS.md'
        )
    return {"timing": {"watchdog_ms": short_timings.WATCHDOG_MS}}


def _short_timing_risks(settings: Settings) -> Iterator[str]:
    timing = settings.timing
    if not short_timings.has_short_timings(timing):
        return
    yield (
        f"short timings: a member that takes more than {timing.write_deadline_ms / 1000:g} s for a "
        "write or a change of path can be failed"
    )
    yield (
        "short timings: storage that executes a write more than "
        f"{timing.device_timeout_ms / 1000:g} s late, as some do when a controller fails, can "
        "corrupt the data after a host is fenced"
    )
    if timing.watchdog_ms == short_timings.WATCHDOG_MS:
        yield (
            "short timings: a pause of a daemon or of the network for more than 2 s can reset "
            f"hosts, and so can a crashed daemon that is not back in {timing.watchdog_ms // 1000} s"
        )


def _steps(
    hosts: list[HostSession], lines: list[NodeLine], text: str, witness: DiskInfo | None
) -> Iterator[SetupStep]:
    settings = files.parse_planned_settings(text)

    def write_clusterips() -> None:
        nodes = _with_public_keys(
            lines, run_on_all(hosts, lambda host: host.call(ProvisionOp.KEYGEN))
        )
        whole = _CLUSTERIPS_HEADER + "".join(f"{render_line(node)}\n" for node in nodes.values())
        if files.nodes_of(whole) != nodes:
            raise SetupError("two hosts have the same key; empty the clone's /var/lib/mdcluster")
        stale = [x for x in hosts if files.nodes_of(x.config_texts[ConfigFile.CLUSTERIPS]) != nodes]
        run_on_all(stale, lambda host: host.write(ConfigFile.CLUSTERIPS, whole))

    def write_settings() -> None:
        for host in hosts:  # Write the first host first, as a rerun of `--setup` uses its file.
            if files.flat_toml_values(
                host.config_texts[ConfigFile.SETTINGS]
            ) != files.flat_toml_values(text):
                steps.write_settings(host, text)

    def start() -> None:
        run_on_all(hosts, lambda host: host.call(ProvisionOp.CHECK))
        run_on_all(hosts, lambda host: host.call(ProvisionOp.START))
        run_on_all(
            [host for host in hosts if host.survey.running], lambda x: x.run_mdcadm("--reload")
        )

    yield from steps.host_test_steps(settings, list(zip(hosts, lines, strict=True)), hosts)
    if witness is not None and not witness.witness:
        text_ = f"format {witness.path} as the quorum disk"
        yield SetupStep(text_, lambda: _format_witness(hosts, witness.path))
    yield from steps.prepare_watchdog(settings, hosts)
    yield SetupStep("write /etc/mdcluster.toml", write_settings)
    yield SetupStep("make the keys and write /etc/clusterips", write_clusterips)
    yield SetupStep("check the files, then enable and start the services", start, checks_hosts=True)
    yield steps.wait_for_join_step(hosts, settings)


def _with_public_keys(lines: Sequence[NodeLine], keys: Sequence[str]) -> dict[str, NodeLine]:
    return {x.name: replace(x, keys=(key,)) for x, key in zip(lines, keys, strict=True)}


def _check_clusterips(host: HostSession, planned: dict[str, NodeLine], *, force: bool) -> None:
    present = files.nodes_of(host.config_texts[ConfigFile.CLUSTERIPS])
    if present == planned:
        return
    if host.survey.has_state:
        raise SetupError(
            f"{host.name} has already run in a cluster with another /etc/clusterips; use "
            "--add-node or --remove-node, or edit the file. To start afresh, stop its daemon and "
            "move /var/lib/mdcluster away"
        )
    if present != {} and not force:
        raise SetupError(f"{host.name} has another /etc/clusterips; --force replaces it")


def _most_complete_settings(hosts: Sequence[HostSession]) -> str:
    """Return the mdcluster.toml that has every host's settings, or else the first host's file."""
    texts = [host.config_texts[ConfigFile.SETTINGS] for host in hosts]
    complete = (new for new in texts if not any(files.changed_keys(old, new) for old in texts))
    return next(complete, texts[0])


def _check_settings(host: HostSession, text: str, *, force: bool) -> None:
    old = host.config_texts[ConfigFile.SETTINGS]
    changed = files.changed_keys(old, text) or (
        host.survey.has_state and files.changed_keys(text, old)
    )
    if changed and not force:
        raise SetupError(
            f"this would change {', '.join(changed)} in /etc/mdcluster.toml of {host.name}; see "
            "the plan with --dry-run --force, and allow it with --force"
        )


def _check_witness_disk(hosts: Sequence[HostSession], path: str, *, is_new: bool) -> DiskInfo:
    """Check that all hosts share a usable quorum disk, which is at `path` on the first host."""
    disk = _disk_at_path(hosts[0], path)
    if not choices.is_stable_path(disk.path):
        raise SetupError(f"{path} can change at a reboot; name the witness by /dev/disk/by-id")
    if is_new and disk.witness_used:
        raise SetupError(
            f"{path} is another cluster's quorum disk; if that cluster is gone, run mdcadm "
            "--init-quorum-disk --force on it"
        )
    identity = (disk.serial, disk.size_bytes, disk.witness)
    views = run_on_all(hosts, lambda host: _disk_at_path(host, disk.path))
    for host, view in zip(hosts, views, strict=True):
        if (view.serial, view.size_bytes, view.witness) != identity:
            raise SetupError(f"{disk.path} is not the same disk on {host.name} and {hosts[0].name}")
        if not disk.witness and (view.contents or not is_new):
            why = f"holds {view.contents}" if view.contents else "is not a quorum disk"
            raise SetupError(f"{path} {why}; to format it, run mdcadm --init-quorum-disk")
    return disk


def _disk_at_path(host: HostSession, path: str) -> DiskInfo:
    if len(found := host.disks(path)) != 1:
        raise SetupError(f"{host.name} has no disk {path}; map the witness to every host")
    return found[0]


def _format_witness(hosts: Sequence[HostSession], path: str) -> None:
    hosts[0].call(ProvisionOp.INIT_WITNESS, path=path)
    _check_witness_disk(hosts, path, is_new=False)  # Every host must see the formatted disk.


def _disks_by_host(hosts: list[HostSession], settings: Settings) -> list[list[DiskInfo]]:
    return run_on_all(hosts, lambda host: host.disks(*settings.driver.members))


def _shared_disks(seen: list[list[DiskInfo]], witness: DiskInfo | None) -> list[SharedDisk]:
    return [x for x in choices.shared_disks(seen) if witness is None or x.path != witness.path]


def _disk_row(disk: SharedDisk) -> str:
    state = disk.unusable_reason or f"blank, {'supports' if disk.reservable else 'no'} reservations"
    return f"{disk.path}  {disk.size_bytes / 2**30:.2f} GiB  {state}"
