"""Fuzz the given parsers one after another, each in its own process."""

import argparse
import re
import subprocess
import sys
from pathlib import Path

from tests.fuzz.targets import TARGETS

MEMORY_MAX_MIB = 512
INPUT_TIMEOUT_S = 20


def fuzz(name, seconds, base):
    """Fuzz one target and return True if it passed. Its corpus stays in `base` for the next run."""
    folder = base / name
    corpus, log = folder / "corpus", folder / "log"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(TARGETS[name].seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)
    worker = [sys.executable, "-m", "tests.fuzz.worker", name]
    flags = [
        f"-max_total_time={seconds}",
        f"-rss_limit_mb={MEMORY_MAX_MIB}",
        f"-timeout={INPUT_TIMEOUT_S}",
        f"-artifact_prefix={folder}/",
    ]
    # libFuzzer samples the RSS only once a second, so `prlimit` must stop a single huge allocation.
    limit = ["prlimit", f"--as={4 * MEMORY_MAX_MIB << 20}"]
    print(f"{name:14}", end="", flush=True)
    with log.open("w") as file:
        done = subprocess.run(
            [*limit, *worker, *flags, corpus], stdout=file, stderr=file, check=False
        )
    text = log.read_text(errors="replace")
    if done.returncode == 0 and (end := re.search(r"#(\d+)\s+DONE\s+cov: (\d+)", text)):
        print(f"ok: {end[1]} inputs, {end[2]} edges")
        return True
    print(f"FAILED: see {log}")
    if saved := re.search(r"Test unit written to (.*)", text):
        print(f"  reproduce: {' '.join(worker)} {saved[1]}")
    return False


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", help=f"default: {' '.join(TARGETS)}")
    parser.add_argument("--seconds", type=int, default=600, help="in all (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default="build/fuzz", help="corpus, logs, findings")
    options = parser.parse_args()
    names = options.targets or list(TARGETS)
    if unknown := set(names) - set(TARGETS):
        parser.error(f"unknown target {min(unknown)}; the targets are {', '.join(TARGETS)}")
    results = [fuzz(name, max(options.seconds // len(names), 1), options.dir) for name in names]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
