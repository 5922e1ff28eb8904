"""Warnings about corosync and DLM settings on this host that conflict with mdcluster's fencing."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from mdcluster.config.settings import Settings
from mdcluster.fence.hazards import host_hazards
from mdcluster.fence.stall import power_off_ms

TOKEN_MS = 3_000
TOKEN_COEFFICIENT_MS = 650
"""corosync adds this time to its token timeout for each node beyond two (corosync.conf(5))."""
CONSENSUS_TO_TOKEN_RATIO = 1.2
_TIE_BREAKER = re.compile(r"^\s*(?:(?:two_node|auto_tie_breaker)\s*:\s*1\b|device\s*\{)", re.M)
_DLM_FENCING_OFF = re.compile(r"(?:enable_fencing[= ]\s*|(?<![\w-])-f\s*)0\b")


def corosync_warnings(settings: Settings, voters: int, root: Path) -> Iterator[str]:
    conf = _read_config(root, "etc/corosync/corosync.conf")
    nodes = _node_count(conf)
    if nodes < 2:  # corosync is not installed, or still has its packaged example configuration.
        return
    if nodes != voters:
        yield (
            f"corosync has {nodes} nodes and clusterips has {voters} voters, so they can keep "
            "different sides of a split network; list the same hosts in both"
        )
    if nodes % 2 == 0 and _TIE_BREAKER.search(conf):
        token_ms = _token_ms(conf)
        consensus_ms = _config_number(conf, "consensus", round(token_ms * CONSENSUS_TO_TOKEN_RATIO))
        off_ms = power_off_ms(settings, host_hazards(settings))
        yield from _tie_breaker_warnings(token_ms + consensus_ms, off_ms)


def corosync_dangers(settings: Settings, root: Path) -> Iterator[str]:
    """Yield the settings with which the other stack's recovery can corrupt a shared array."""
    conf = _read_config(root, "etc/corosync/corosync.conf")
    if _node_count(conf) < 2:
        return
    if (token_ms := _token_ms(conf)) <= settings.timing.suspect_ms:
        yield (
            f"corosync's token of {token_ms} ms can start the recovery of a dead node before "
            f"reads are pinned; raise it above timing.suspect_ms = {settings.timing.suspect_ms}"
        )
    if _DLM_FENCING_OFF.search(
        _read_config(root, "etc/dlm/dlm.conf", "etc/default/dlm", "etc/sysconfig/dlm")
    ):
        yield (
            "the DLM's fencing is switched off, so GFS2 and lvmlockd can take the locks of a host "
            "that still writes; remove enable_fencing=0 or -f 0"
        )


def _node_count(conf: str) -> int:
    return len(re.findall(r"^\s*node\s*\{", conf, re.M))


def _token_ms(conf: str) -> int:
    coefficient_ms = _config_number(conf, "token_coefficient", TOKEN_COEFFICIENT_MS)
    return _config_number(conf, "token", TOKEN_MS) + (_node_count(conf) - 2) * coefficient_ms


def _tie_breaker_warnings(decides_ms: int, off_ms: int | None) -> Iterator[str]:
    """Warn if corosync, which ignores the witness, picks a side before mdcluster fences one."""
    risk = "if the network splits evenly, each side can fence the other"
    if off_ms is None:
        yield f"corosync has its own tie-breaker: {risk}; add a [fence] agent or watchdog"
    elif decides_ms < off_ms:
        seconds = -(-off_ms // round(1000 * (1 + CONSENSUS_TO_TOKEN_RATIO)))
        yield (
            f"corosync breaks a tie after {decides_ms / 1000:.0f} s, and mdcluster can take "
            f"{off_ms / 1000:.0f} s: {risk}; set token: {seconds}000 and no consensus in "
            "corosync.conf"
        )


def _read_config(root: Path, *files: str) -> str:
    text = ""
    for file in files:
        with suppress(OSError):
            text += (root / file).read_text(errors="replace") + "\n"
    return re.sub("#.*", "", text)


def _config_number(conf: str, key: str, default: int) -> int:
    found = re.findall(rf"^\s*{key}\s*:\s*([0-9]{{1,9}})\b", conf, re.M)
    return int(found[-1]) if found else default
