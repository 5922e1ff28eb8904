"""The commands of the transcript, and the intended differences from the last release."""

from typing import NamedTuple

SCRIPT = """
0 --cluster --test
0 --check-timing --config=a/mdcluster.toml
1 --test-fencing --config=a/mdcluster.toml
0 --init-quorum-disk quorum --dry-run
1 --setup --yes host-x host-y
1 --add-node host-z
1 --remove-node host-z
0 --build /dev/md99 -l1 -n2 images/E images/F
0 --incremental images/E
0 --create r -l1 -n2 --size=8M images/A images/B --dry-run
0 --create r -l1 -n2 --size=8M --assume-clean images/A images/B
0 --wait-ready r
1 --wait r
0 --wait-clean r
0 --misc --detail --test r
0 --detail --export r
0 --detail --brief r
1 --detail absent
0 --mdstat
0 --why
? --what-if
0 --history r
0 --query images/A
0 --examine images/A
0 --examine-bitmap images/A
0 --examine-badblocks images/A
- --events
- --watch
0 --monitor --oneshot --test --config=/dev/null --program=bin/alert r
0 --report report.tar.gz
1 --serve absent --listen=127.0.0.1 --dry-run
? --grow r --size=4M
? --grow r --size=2048
0 --grow r --size=8M
0 --readonly r
0 --readwrite r
0 --scheduled-check --older-than=0
0 --action=repair r
0 --pause r
0 --resume r
0 --manage r --fail images/A
1 --detail --test r
1 r --fail images/B
0 r --re-add images/A
0 r --add-spare images/C
0 r --replace images/A --with images/C
0 r --remove images/A
0 --zero-superblock images/A
0 r --add images/A
0 --grow r --raid-devices=3
0 --split r --name=snap images/A
0 --rejoin snap
1 --resolve-fork r --keep=images/A
0 --stop r
0 --run r
0 --exclusive r
0 --deactivate r
0 --activate r
1 --migrate-guest vm absent
0 --failover r --mount=/var/log --dry-run
0 --failover r --prefer=a
0 --failover r --prefer=b --prefer=a
0 --failover-move r b
0 --failover-suspend r
0 --failover-resume r
0 --drain b
0 --undrain b
0 --clear-failures b
0 --failover-stop r
0 --failover-remove r
0 --shared r
0 --stop --all-nodes r
0 --assemble r
0 --create s -l1 -n2 images/D missing
0 --stop s
0 --release --force s
1 --create t -l1 -n2 images/D images/E
1 r --add images/D
0 --adopt images/D
0 --stop /dev/md/s
1 --assemble s --update=name --name=r
1 --forget s
1 --import-clone --name=clone images/F
0 --test-storage --dry-run images/F
0 --sync-speed=50M
0 --sync-budget --max-syncs=2
? --doctor
0 --reload
1 --admit absent
1 --continue-without b
1 --fence-ack b
1 --fence b
1 --fence-drill b
0 --transfer b
0 --shutdown
"""
"""Each command runs on node a, after its exit code without a terminal. The code proves that the
row still reaches its case. `?` accepts any code, and `-` marks a command that never ends."""
ROWS = {line[2:]: line[0] for line in SCRIPT.strip().splitlines()}


class Intended(NamedTuple):
    pattern: str  # a regular expression for whole lines of the comparison
    reason: str  # a sentence of CHANGELOG.md


INTENDED: list[Intended] = []
