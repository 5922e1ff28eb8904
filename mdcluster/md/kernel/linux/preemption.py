"""Whether this kernel preempts its own code, so that a write can slip into a suspended range.

md checks a write against the range, and only then counts it (md.c, md_handle_request, up to Linux
7.3 at least). A move of the range drains only the counted writes. A write that is preempted in
between thus goes ahead later, whatever the range is by then. `parts/suspended_ranges.py` therefore
waits for such writes. `host` is the root directory.
"""

import gzip
import re
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from mdcluster.host import helper, task_wait
from mdcluster.host.blockdev import read_attribute
from mdcluster.md.results import DriverError

_MODES_WITHOUT_PREEMPTION: Final = frozenset({"none", "voluntary"})
_TASK_FILES: Final = ("schedstat", "wchan", "stack")


def may_preempt(host: Path) -> bool:
    """In doubt, the answer is True. The mode can be switched while the kernel runs."""
    if mode := re.search(r"\((\w+)\)", read_attribute(host, "sys/kernel/debug/sched/preempt")):
        return mode[1] not in _MODES_WITHOUT_PREEMPTION
    return _may_preempt_as_booted(host)


@cache
def _may_preempt_as_booted(host: Path) -> bool:
    version = read_attribute(host, "proc/sys/kernel/version")
    if "PREEMPT_DYNAMIC" not in version:
        return "PREEMPT" in version
    # A kernel ignores a mode that it does not offer, so the command line alone proves nothing.
    asked = re.findall(r"(?<!\S)preempt=(\S+)", read_attribute(host, "proc/cmdline"))
    by_default = re.search(r"(?m)^CONFIG_PREEMPT_(NONE|VOLUNTARY)=y$", _kernel_config(host))
    return not (by_default and _MODES_WITHOUT_PREEMPTION.issuperset(asked))


def _kernel_config(host: Path) -> str:
    with suppress(OSError):
        return gzip.decompress((host / "proc/config.gz").read_bytes()).decode(errors="replace")
    return read_attribute(host, f"boot/config-{read_attribute(host, 'proc/sys/kernel/osrelease')}")


def require_visible_tasks(host: Path) -> None:
    """Raise DriverError if the kernel preempts, and /proc would hide a preempted write."""
    kthreadd = host / "proc/2"
    if may_preempt(host) and not (
        read_attribute(kthreadd, "comm") == "kthreadd"
        and all(read_attribute(kthreadd, name) for name in _TASK_FILES)
    ):
        raise DriverError(
            "this kernel preempts writes, and /proc does not show all of its tasks, so a resync "
            "could overwrite a write; run the daemon as root in the host's PID namespace, on a "
            "kernel with CONFIG_SCHED_INFO, CONFIG_KALLSYMS and CONFIG_STACKTRACE"
        )


def wait_for_preempted_writes(host: Path) -> None:
    """Return when md has counted every write that it had checked before this call.

    The helper process reads /proc, because a busy event loop would delay each of the many reads."""
    try:
        helper.call(task_wait.wait_for_preempted_tasks, str(host / "proc"))
    except OSError as error:
        raise DriverError(f"cannot look for preempted writes in /proc: {error}") from None
