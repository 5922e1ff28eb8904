"""The write caches of the disks that a guest exports. Linux's targets pass their mode on."""

from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.lab import Guest

SET_CACHE = """
set_cache() {
    for below in /sys/block/$(dmsetup info -c --noheadings -o blkdevname $2)/slaves/*; do
        mode=$below/cache_type
        test -e $mode || mode=$below/queue/write_cache
        echo "$1" >$mode
        touch /run/lab/keeps-cache-mode-$(basename $below)
    done
    dmsetup table $2 | dmsetup load $2
    dmsetup resume $2
}
"""
"""The shell function `set_cache MODE DISK`. The new table passes on the mode of the disk below."""


def set_cache(guest: Guest, mode: str, *disks: str) -> None:
    script = f'{SET_CACHE}for disk; do set_cache "$0" $disk; done'
    guest.run(["sh", "-ec", script, mode, *disks], timeout_s=TIMEOUT_S)
