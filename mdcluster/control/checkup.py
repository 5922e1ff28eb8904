"""Reply data of the `checkup` and `diagnostics` verbs."""

from enum import StrEnum

from mdcluster.control.named_tuples import NamedTuple
from mdcluster.formatting import plural


class Severity(StrEnum):
    WARNING = "warning"
    ERROR = "error"  # Data or availability is at risk.


class Topic(StrEnum):
    FENCING = "fencing"
    SETTINGS = "settings"
    KEYS = "keys"
    WITNESS = "witness"
    PATHS = "paths"
    TIMEOUTS = "timeouts"
    CACHES = "caches"
    CLOCKS = "clocks"
    VERSIONS = "versions"
    HOST = "host"
    SITES = "sites"
    HEALTH = "health"


class Finding(NamedTuple):
    """A problem that `--doctor` reports. `nodes` is empty if it concerns the whole cluster."""

    severity: str
    topic: str
    text: str
    nodes: tuple[str, ...] = ()


class Setting(NamedTuple):
    key: str
    value: str


class MemberPaths(NamedTuple):
    array: str
    uuid: str
    paths: int  # the number of working paths from the node to the member


class PowerStatus(NamedTuple):
    node: str
    power: str  # "on", "off" or "unknown", according to the fence agent
    problem: str = ""


class Checkup(NamedTuple):
    """One daemon's results for `--doctor`. `settings` lists values that all nodes should share."""

    node: str
    time_ms: int
    version: str
    settings: tuple[Setting, ...] = ()
    findings: tuple[Finding, ...] = ()
    members: tuple[MemberPaths, ...] = ()
    power: tuple[PowerStatus, ...] = ()
    advice: tuple[Finding, ...] = ()  # findings that do not affect the doctor's exit code


class Diagnostics(NamedTuple):
    lines: tuple[str, ...]


def errors(topic: Topic, *texts: str) -> list[Finding]:
    return [Finding(Severity.ERROR, topic, text) for text in texts]


def warnings(topic: Topic, *texts: str) -> list[Finding]:
    return [Finding(Severity.WARNING, topic, text) for text in texts]


def summarize_findings(findings: tuple[Finding, ...]) -> str:
    """Return a summary such as "1 error, 2 warnings" or "no problems found"."""
    counts = {word: sum(one.severity == word for one in findings) for word in reversed(Severity)}
    parts = [plural(count, word) for word, count in counts.items() if count]
    return ", ".join(parts) or "no problems found"
