"""The cures in a plan: steps that change disks, host-wide settings or the modes of secrets.

A set-up applies the cures that safety needs as steps of its own. Each other cure needs consent.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from mdcluster.control.json_records import from_json
from mdcluster.control.provision import ConfigFile, ProvisionOp
from mdcluster.control.remedies import MULTIPATH_TIMEOUT_S, TRANSPORT_TIMEOUT_S, HostRemedy, Offers
from mdcluster.tools.setup import files, steps
from mdcluster.tools.setup.hosts import HostSession, run_on_all
from mdcluster.tools.setup.request import TomlTable
from mdcluster.tools.setup.steps import SetupPlan, SetupStep

_TEXTS = {
    HostRemedy.TRANSPORT: (
        f"fail I/O to a lost target after {TRANSPORT_TIMEOUT_S} s, so that the mirror takes over, "
        "and let NVMe reconnect for ever; this also applies to the target's other disks, even a "
        "root disk"
    ),
    HostRemedy.PATH_TIMEOUT: (
        f"set multipath's fast_io_fail_tmo to {MULTIPATH_TIMEOUT_S} s, so that the mirror takes "
        "over from a dead box; this applies to all maps of the host"
    ),
    HostRemedy.QUEUEING: (
        "set no_path_retry to fail for the listed multipath maps, so that the mirror takes over "
        "from a dead box; multipathd rereads all its files"
    ),
    HostRemedy.GATE_TIMEOUT: (
        "set dm_multipath.queue_if_no_path_timeout_secs to 0, so that error gates hold I/O "
        "without a daemon; this applies to all maps of the host"
    ),
    HostRemedy.PANIC: (
        "set kernel.panic_on_warn to 0, so that an error gate's harmless warning does not crash "
        "the host"
    ),
    HostRemedy.COMMAND_TIMEOUT: (
        "lower the disks' command timeout to device_timeout_ms, as the short timings require; a "
        "command that the storage answers more slowly is aborted"
    ),
    HostRemedy.WATCHDOG: (
        "turn off systemd's RebootWatchdogSec and mask sleep.target, so that the watchdog counts "
        "as a fence"
    ),
}
_FOR_SAFETY = HostRemedy.GATE_TIMEOUT, HostRemedy.COMMAND_TIMEOUT, HostRemedy.WATCHDOG


class _Cure(NamedTuple):
    step: SetupStep
    places: list[str]
    is_for_safety: bool = True  # Without it, data could be lost or a secret could leak.


def offers_of(host: HostSession, settings: str, wwids: Sequence[str] = ()) -> Offers:
    return from_json(
        Offers, host.call(ProvisionOp.OFFERS, settings=settings, wwids=wwids), host.name
    )


def add_cures(
    plan: SetupPlan, settings: Mapping[HostSession, str], wwids: Sequence[str] = ()
) -> None:
    """Add the cures for the hosts' members and the disks `wwids`, given the planned settings."""
    answers = run_on_all(list(settings), lambda host: offers_of(host, settings[host], wwids))
    found = dict(zip(settings, answers, strict=True))
    timeout_ms = max(one.command_timeout_ms for one in answers)
    has_check = any(step.checks_hosts for step in plan.steps)
    for cure in (*_host_cures(found), *_settings_cures(settings, timeout_ms)):
        if cure.is_for_safety and has_check:
            check = next(n for n, step in enumerate(plan.steps) if step.checks_hosts)
            _add_step(plan, check, cure)
        else:
            plan.cures.append(cure.step)
            _list(plan, "Cures", cure)
    for cure in _secret_cures(settings):
        _add_step(plan, 0, cure)  # Writing the settings would close the files unannounced.
    advice = defaultdict(list)
    for host, offers in found.items():
        for text in offers.advice:
            advice[text].append(host.name)
    warnings = plan.sections.setdefault("Warnings", [])
    warnings += (f"{', '.join(names)}: {text}" for text, names in advice.items())


def _add_step(plan: SetupPlan, index: int, cure: _Cure) -> None:
    plan.steps.insert(index, cure.step)
    _list(plan, "Changes for safety", cure)


def _list(plan: SetupPlan, title: str, cure: _Cure) -> None:
    rows = plan.sections.setdefault(title, [])
    rows += [cure.step.text, *(f"- {place}" for place in cure.places)]


def _secret_cures(settings: Mapping[HostSession, str]) -> Iterator[_Cure]:
    def on_all(op: ProvisionOp) -> list[list[str]]:
        return run_on_all(list(settings), lambda host: host.call(op, settings=settings[host]))

    found = zip(settings, on_all(ProvisionOp.OPEN_SECRETS), strict=True)
    if places := [f"{host.name}: {path}" for host, paths in found for path in paths]:
        text = (
            "close files with secrets to other users; they could read them, so replace the secrets"
        )
        yield _Cure(SetupStep(text, partial(on_all, ProvisionOp.CLOSE_SECRETS)), places)


def _host_cures(found: Mapping[HostSession, Offers]) -> Iterator[_Cure]:
    def accept(remedy: HostRemedy, host: HostSession) -> None:
        if shown := [one.file for one in found[host].offers if one.remedy is remedy]:
            host.call(ProvisionOp.ACCEPT, wwids=found[host].wwids, files=shown)

    for remedy in HostRemedy:
        places = [
            ": ".join(filter(None, (host.name, one.member, one.file)))
            for host, offers in found.items()
            for one in offers.offers
            if one.remedy is remedy
        ]
        if places:
            run = partial(run_on_all, list(found), partial(accept, remedy))
            yield _Cure(SetupStep(_TEXTS[remedy], run), places, remedy in _FOR_SAFETY)


def _settings_cures(texts: Mapping[HostSession, str], timeout_ms: int) -> Iterator[_Cure]:
    settings = {host: files.parse_planned_settings(text) for host, text in texts.items()}
    if hosts := [x for x, one in settings.items() if one.timing.device_timeout_ms < timeout_ms]:
        text = (
            f"raise [timing] device_timeout_ms to the disks' command timeout, {timeout_ms}, so "
            "that no fenced host's write lands late; fencing can take that long"
        )
        yield _settings_cure(text, hosts, {"timing": {"device_timeout_ms": timeout_ms}})


def _settings_cure(text: str, hosts: Sequence[HostSession], changes: TomlTable) -> _Cure:
    def run() -> None:
        for host in hosts:
            changed = files.with_settings(host.config_texts[ConfigFile.SETTINGS], changes)
            files.parse_planned_settings(changed)  # Write no file that the daemon would refuse.
            steps.write_settings(host, changed)
        if running := [host for host in hosts if host.survey.running]:
            steps.reload_all(running)

    return _Cure(SetupStep(text, run), [f"{host.name}: /etc/mdcluster.toml" for host in hosts])
