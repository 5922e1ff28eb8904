"""Every suite of tests, and the groups of suites. `make test SUITE=NAME` runs one of either.

A suite's script is for bash. It reads the variables of make's command line, and those that
`run.py` sets: `$PYTHON`, `$JOBS`, `$IN_MEMORY` and the function `pytest`.
"""

from typing import NamedTuple

from tests.suites import tools


class Suite(NamedTuple):
    purpose: str
    script: str
    tools: str = ""


class Group(NamedTuple):
    """Each suite is given by its name, followed by any variables for it."""

    purpose: str
    stages: list[list[str]]
    """The stages run in order, and the suites of one stage side by side."""
    fillers: tuple[str, ...] = ()
    """Suites that only compute. They get the CPU time that the stages spend waiting."""


MARKS = '-m "${MARKS:-not soak}"'
UNIT_FOLDERS = {
    "unit-tools": "tools config control",
    "unit-failover": "failover conventions",
    "unit-runtime": "runtime mesh status",
    "unit-disks": "md members metadata",
}
SPREAD = "-n $JOBS --dist worksteal"
IN_ORDER = "--maxprocesses 24 --dist loadgroup --no-loadscope-reorder"
"""Cluster tests mostly wait, so they get several workers for each core. The longest start first."""
WALK = "$([ $WALK_STEPS ] && echo --steps $WALK_STEPS || echo --seconds ${WALK_S:-1200})"
SEED = "${SEED:+--seed $SEED}"
SEEDS = (
    "$([ $REPLAY ] && echo --replay $REPLAY || echo --seeds ${SEEDS:-1000} --jobs $JOBS) "
    "${SEED:+--first $SEED}"
)
STORMS = f"$PYTHON -m tests.walk.storms --seconds ${{WALK_S:-1200}} {SEED}"
IN_UML = "MDCLUSTER_VM_ACCEL=uml MDCLUSTER_VM_KERNEL=6.1 MDCLUSTER_VM_SEED=1 pytest --instafail"
HOSTS = """
    [ -z "$UML" ] || export MDCLUSTER_VM_ACCEL=uml KERNEL=${KERNEL:-6.1}
    export MDCLUSTER_VM_KERNEL=$KERNEL MDCLUSTER_VM_SEED=$SEED MDCLUSTER_VM_AREA=$AREA
    [ -z "$DEBIAN" ] || export MDCLUSTER_VM_DEBIAN=$DEBIAN
"""
RESUMED = """
    export MDCLUSTER_VM_RESULTS=${VM_RESULTS:-.vm-results.jsonl} MDCLUSTER_VM_AGAIN=$AGAIN
"""


def unit_part(name, folders):
    # Drivers and formats stay on a disk, which checks the alignment of direct I/O.
    place = "" if name == "unit-disks" else "TMPDIR=$IN_MEMORY"
    paths = " ".join(f"tests/unit/{folder}" for folder in folders.split())
    return Suite(f"the unit tests in: {folders}", f"{place} pytest {MARKS} {paths}", tools.EXTENDED)


def on_test_hosts(mark):
    """Tests of several hosts need all cores, so only those of one host run side by side."""
    return f"""{HOSTS}
        pytest --instafail -vv -m '{mark} and small' -n $JOBS --maxprocesses 4 --dist loadgroup \\
            tests/vm || failed=$?
        [ ${{failed:-0}} -le 1 ] || exit $failed
        pytest --instafail -vv -m '{mark} and not small' --durations=12 tests/vm
        exit ${{failed:-0}}
    """


SUITES = {
    "lint": Suite(
        "formatting and the linter", "$PYTHON -m ruff format --check .\n$PYTHON -m ruff check ."
    ),
    "types": Suite(
        "strict types, and the layers of ARCHITECTURE.md",
        """
        rm -rf .venv/typed && mkdir -p .venv/typed/mdcluster
        ln -sr mdcluster/* daemon tools .venv/typed/mdcluster/
        $PYTHON -m mypy
        cd .venv/typed && ../bin/lint-imports --no-cache ../../setup.cfg
        """,
    ),
    # Each part collects only its own tests, whereas every worker of xdist would collect them all.
    **{name: unit_part(name, folders) for name, folders in UNIT_FOLDERS.items()},
    "unit-rest": Suite(
        "the other unit tests",
        f"TMPDIR=$IN_MEMORY pytest {MARKS} tests/unit "
        f"--ignore=tests/unit/{{{','.join(' '.join(UNIT_FOLDERS.values()).split())}}}",
        tools.EXTENDED,
    ),
    "scenarios": Suite(
        "several cores, step by step (REWRITE=1 rewrites what they print)",
        f"pytest {MARKS} tests/scenarios --ignore=tests/scenarios/planted ${{REWRITE:+--rewrite}}",
    ),
    "cluster": Suite(
        "real daemons, sockets and files (DELAYS=seed or random delays the daemons)",
        f"""
        [ -z "$DELAYS" ] || export MDCLUSTER_TEST_DELAYS=$DELAYS
        TMPDIR=$IN_MEMORY pytest {MARKS} -n $((JOBS * 6)) {IN_ORDER} tests/cluster
        """,
        tools.EXTENDED,
    ),
    "cluster-sample": Suite(
        "those of them that tests/cluster/quick.txt lists",
        f"TMPDIR=$IN_MEMORY pytest -n $((JOBS * 4)) {IN_ORDER} @tests/cluster/quick.txt",
        tools.QUICK,
    ),
    "sim": Suite(
        "SEEDS=1000 simulated clusters, from SEED=n or random (REPLAY=seed shows one)",
        f"$PYTHON -m tests.sim.run {SEEDS} ${{NO_FLOORS:+--no-floors}}",
    ),
    "forecasts": Suite(
        "the forecast against simulated losses, with the same variables",
        f"$PYTHON -m tests.sim.forecasts {SEEDS}",
    ),
    "planted-scenarios": Suite(
        "bugs that are put into the core on purpose, and that a scenario must catch",
        f"pytest {MARKS} tests/scenarios/planted",
    ),
    "planted-sim": Suite(
        "those that the simulator must catch",
        f"pytest {MARKS} {SPREAD} -k is_caught tests/sim",
    ),
    "sim-tests": Suite(
        "the simulator's other tests, and the seeds that have once found a bug",
        f"pytest {MARKS} -k 'not is_caught' tests/sim",
    ),
    "coverage": Suite(
        "the branches of the core that neither SEEDS=1000 nor a scenario reaches",
        """
        $PYTHON -m pip install --disable-pip-version-check --quiet 'coverage >= 7.19'
        $PYTHON -m tests.core_coverage --seeds ${SEEDS:-1000} --jobs $JOBS
        """,
    ),
    "walk": Suite(
        "random commands and faults on real daemons, for WALK_S=1200 s (SEED=n repeats it)",
        f"$PYTHON -m tests.walk {WALK} {SEED}",
        tools.EXTENDED,
    ),
    "copy-walk": Suite(
        "the same with damaged disks and mistakes: no block may lose its last good copy",
        f"$PYTHON -m tests.walk.copies {WALK} {SEED}",
        tools.EXTENDED,
    ),
    "pool-walk": Suite(
        "an administrator's work on guests, between crashes of their hosts",
        f"TMPDIR=$IN_MEMORY $PYTHON -m tests.walk.pool {WALK} {SEED}",
        tools.EXTENDED,
    ),
    "pairs": Suite(
        "every lasting state with every event, and 100 triples (20 min)",
        f"TMPDIR=$IN_MEMORY $PYTHON -m tests.walk.pairs {SEED} --triples 100",
        tools.EXTENDED,
    ),
    "pairs-sample": Suite(
        "CI's sample of the pairs",
        """
        TMPDIR=$IN_MEMORY $PYTHON -m tests.walk.pairs --seed 1 --clusters 3 \\
            --states trusting_last recovering degraded \\
            --events replace_first kill_user late_write \\
            --layouts raid1x3-shared raid10x4-shared
        """,
        tools.EXTENDED,
    ),
    "kernel-walk": Suite(
        "the walk on the kernel driver, in User-Mode Linux like the next seven",
        f"$PYTHON -m tests.walk --kernel uml {WALK} {SEED}",
        tools.UML,
    ),
    "kernel-copy-walk": Suite(
        "the copy walk there",
        f"$PYTHON -m tests.walk.copies --kernel uml {WALK} {SEED}",
        tools.UML,
    ),
    "storms": Suite("sick storage under sound hosts", f"{STORMS} flap\n{STORMS} storm", tools.UML),
    "oracle": Suite(
        "WALK_STEPS=300 steps against plain md, on HOSTS=1 or 2",
        f"$PYTHON -m tests.walk.oracle --steps ${{WALK_STEPS:-300}} --hosts ${{HOSTS:-1}} {SEED}",
        tools.UML,
    ),
    "kernel-pairs": Suite(
        "the pairs that have not passed there yet (hours)",
        f"$PYTHON -m tests.walk.pairs {SEED} --kernel uml --results .pairs-results.jsonl",
        tools.UML,
    ),
    "vm-driver": Suite(
        "a part of the driver suite, and the self-test",
        f"{IN_UML} -m fixed tests/vm/test_kernel_port.py tests/vm/test_selftest.py",
        tools.UML,
    ),
    "vm-faults": Suite(
        "two hosts under verified I/O lose a member and their power",
        f"{IN_UML} tests/vm/test_two_guests.py",
        tools.UML,
    ),
    "vm-counts": Suite(
        "the daemons' work with 2 and 16 arrays",
        f"{IN_UML} tests/vm/test_many_arrays.py",
        tools.UML,
    ),
    "vm-smoke": Suite(
        "a random sample of the VM tests (SEED=n repeats it)", on_test_hosts("smoke"), tools.QEMU
    ),
    "vm-core": Suite(
        "the most telling VM test of each area (45 min)",
        RESUMED + on_test_hosts("core"),
        tools.QEMU,
    ),
    "vm": Suite(
        "the VM tests that have not passed (AREA=gates, KERNEL=6.12, UML=1, DEBIAN=13, AGAIN=1)",
        RESUMED + on_test_hosts("vm"),
        f"{tools.QEMU} {tools.PACKAGING} {tools.NEIGHBOURS} {tools.EARLIER_PACKAGES}",
    ),
    "vm-soak": Suite(
        "ROUNDS=10 of every proof, with faults at random moments, on both kernels",
        HOSTS + "MDCLUSTER_VM_ROUNDS=${ROUNDS:-10} pytest --instafail -vv -m proof tests/vm",
        tools.QEMU,
    ),
    "lab": Suite(
        "three test hosts that stay, with a shell on each (KERNEL=6.1)",
        "$PYTHON -m tests.vm.lab up ${KERNEL:+--kernel $KERNEL}",
        tools.QEMU,
    ),
    "slow": Suite(
        "the tests that are marked `soak`",
        # Each `--setup` starts many interpreters, so those tests run apart from the others.
        f"""
        pytest -m soak {SPREAD} tests/unit tests/scenarios tests/sim || [ $? = 5 ]
        export TMPDIR=$IN_MEMORY
        pytest -m soak -n $((JOBS * 4)) {IN_ORDER} -k 'not test_setup.py' tests/cluster
        pytest -m soak -n $JOBS -k test_setup.py tests/cluster
        """,
        f"{tools.EXTENDED} {tools.PACKAGING}",
    ),
    "fuzz": Suite(
        "atheris on our parsers, with Python 3.14 (FUZZ_S=600 s in all; TARGET=wire for one)",
        # atheris has no build for Python 3.15.
        """
        if ! .venv/fuzz/bin/python -c 'import atheris' 2>/dev/null; then
            ${FUZZ_PYTHON:-python3.14} -m venv .venv/fuzz
            .venv/fuzz/bin/pip install --quiet --ignore-requires-python --editable '.[fuzz]'
        fi
        .venv/fuzz/bin/python -m tests.fuzz ${FUZZ_S:+--seconds $FUZZ_S} $TARGET
        """,
    ),
}

QUICK = "MARKS='not extended and not soak'"
UNIT = ["unit-rest", *UNIT_FOLDERS]
CHECK = [f"scenarios {QUICK}", "sim SEEDS=8 NO_FLOORS=1", "lint"]
DEFAULT = "quick"

GROUPS = {
    "check": Group("lint, types, the scenarios and a few seeds", [["types", *CHECK]]),
    DEFAULT: Group(
        "the default: `check` without types, and the tests that are not marked `extended`",
        [["cluster-sample", *(f"{name} {QUICK}" for name in UNIT), *CHECK]],
    ),
    # Every seed and length is fixed, so that a commit's verdict does not depend on luck.
    "ci": Group(
        "what .ci/run runs",
        [
            # Test hosts wait the most, so they come while there are fillers left.
            ["vm-counts"],
            ["vm-faults", "copy-walk SEED=1 WALK_STEPS=60"],
            ["kernel-copy-walk SEED=11 WALK_STEPS=25", "pool-walk SEED=1 WALK_STEPS=10"],
            ["oracle SEED=1 WALK_STEPS=30", "walk SEED=1 WALK_STEPS=30", "pairs-sample"],
            [*UNIT, "vm-driver"],
            ["cluster"],
        ],
        (
            "lint",
            "types",
            "sim-tests",
            "scenarios",
            "planted-scenarios",
            "forecasts SEEDS=400",
            "sim SEEDS=200",
        ),
    ),
    "unit": Group("all unit tests", [UNIT]),
    "planted": Group("all planted bugs", [["planted-scenarios", "planted-sim", "sim-tests"]]),
    "kernel-walks": Group(
        "every walk on the kernel driver",
        [
            ["kernel-walk"],
            ["kernel-copy-walk"],
            ["storms"],
            ["oracle SEED=55123 WALK_STEPS=90"],
            ["oracle"],
            ["oracle HOSTS=2 WALK_STEPS=200"],
        ],
    ),
    "soak": Group(
        "new seeds, random delays, and the slow tests (two hours; SEED=n repeats it)",
        [
            ["sim SEEDS=4000"],
            ["forecasts SEEDS=2000"],
            ["planted-scenarios", "planted-sim", "sim-tests"],
            ["slow"],
            ["cluster DELAYS=$SEED"],
            *([f"{walk} WALK_S=360"] for walk in ("walk", "copy-walk", "pool-walk")),
            ["pairs"],
            ["vm-smoke"],
        ],
    ),
}

TOOLS_OF_GROUP = {DEFAULT: tools.QUICK}
"""Its marks leave out the tests that need more."""
SEEDED_GROUPS = {"soak"}
"""One random seed, which is printed, serves all their suites."""
