"""The advice that `mdcadm` gives after a mistake on its command line."""

from collections.abc import Sequence
from typing import Final
lazy import difflib
lazy import shlex

from mdcluster.tools.cli.options import Option, OptionKind
from mdcluster.tools.cli.table import OPTIONS, SYNONYMS

DESTRUCTIVE_OPTIONS: Final = frozenset(
    {
        *("create", "build", "grow", "adopt", "import-clone", "release", "forget", "restore"),
        *("zero-superblock", "kill-subarray", "init-quorum-disk", "test-storage", "resolve-fork"),
        *("fail", "remove", "add", "add-spare", "replace", "rejoin", "force", "assume-clean"),
        *("stop", "deactivate", "shutdown", "failover-stop", "failover-remove", "remove-node"),
        *("fence-ack", "fence-drill", "continue-without", "drain", "cold"),
    }
)
"""These options can destroy data or stop a service, so a guess never names one of them."""
_OPTIONS_BY_WORD: Final = {
    **dict.fromkeys(("status", "state", "list", "show", "info"), ("detail", "cluster")),
    **dict.fromkeys(("forecast", "predict"), ("what-if",)),
    **dict.fromkeys(("domain", "domains", "vm", "vms"), ("guest",)),
}
"""The options that these words stand for, although another option may be spelt more like them."""


def similar_options(name: str) -> list[str]:
    """Return the harmless options that the unknown option `name` may stand for."""
    for word in name.split("-"):
        if word in _OPTIONS_BY_WORD:
            return [*_OPTIONS_BY_WORD[word]]
    known = [*OPTIONS, *SYNONYMS, "forecast"]
    close = difflib.get_close_matches(name.lstrip("-"), known, n=2, cutoff=0.7)
    if close[:1] == ["forecast"]:
        return ["what-if"]
    harmless = [
        x for x in close if x != "forecast" and SYNONYMS.get(x, x) not in DESTRUCTIVE_OPTIONS
    ]
    # If the best match is withheld, the second one would only mislead.
    return harmless if harmless[:1] == close[:1] else []


def device_before_option(device: str, option: Option, value: str, rest: Sequence[str]) -> str:
    """Return the error for a device that precedes an option of misc mode.
    `rest` has the words after the option. An example is given only if it could be accepted."""
    if option.kind in (OptionKind.DEVICELESS, OptionKind.NODE):
        return f"--{option.name} takes no device, but {device} is given"
    text = f"No action given for {device} in --misc mode; "
    text += "action options must come before device names"
    if option.kind not in (OptionKind.ACTION, OptionKind.OPTIONAL_ARRAYS):
        return text
    action = f"--{option.name}={value}" if value else f"--{option.name}"
    return f"{text}: {shlex.join([action, device, *rest])}"
