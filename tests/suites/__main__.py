"""`make test`: install the tools of a suite or group, run it, and end with one line of totals."""

import argparse
import os
import random
import sys
from functools import partial

from tests.suites import tools
from tests.suites.run import LOGS, ROOT, Runner
from tests.suites.table import DEFAULT, GROUPS, SEEDED_GROUPS, SUITES, TOOLS_OF_GROUP


def suites_of(group):
    entries = [*(entry for stage in group.stages for entry in stage), *group.fillers]
    return list(dict.fromkeys(entry.split()[0] for entry in entries))


def tools_of(name):
    names = suites_of(GROUPS[name]) if name in GROUPS else [name]
    return TOOLS_OF_GROUP.get(name) or " ".join(SUITES[x].tools for x in names)


def listing():
    def rows(table):
        return (f"  {name:19}{row.purpose}" for name, row in table.items())

    return "\n".join(["Groups of suites:", *rows(GROUPS), "", "Suites:", *rows(SUITES)])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", nargs="?", default=DEFAULT, help="its name, or `list`")
    parser.add_argument("--only-tools", action="store_true", help="install its tools, and stop")
    args = parser.parse_args()
    name = args.suite
    if name == "list":
        return print(listing())
    if name not in GROUPS and name not in SUITES:
        return f"There is no suite {name!r}. Choose one for `make test SUITE=NAME`:\n\n{listing()}"
    install_tools = partial(tools.install, tools_of(name))
    if args.only_tools:
        return install_tools()
    sys.stdout.reconfigure(line_buffering=True)
    for variable in ("MAKEFLAGS", "MAKELEVEL"):  # The tests run make too.
        os.environ.pop(variable, None)
    if name in SEEDED_GROUPS:
        seed = os.environ.setdefault("SEED", str(random.randrange(1, 100_000_000)))
        print(f"to repeat this run: make test SUITE={name} SEED={seed}")
    if name in GROUPS:
        print(f"running {', '.join(suites_of(GROUPS[name]))}; logs in {LOGS.relative_to(ROOT)}/")
        counts = Runner().run_group(GROUPS[name], install_tools)
    else:
        install_tools()
        counts = Runner().run_alone(name)
    print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return int(bool(counts["failed"]))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
