"""Print the monotonic time at which each mount below a directory appears.

The arguments are that directory, and the number of mounts after which to end.
"""

import select
import sys
import time


def main(directory, count):
    seen = set()
    with open("/proc/self/mountinfo") as table:
        changes = select.poll()
        changes.register(table, select.POLLPRI)
        print("ready", flush=True)
        while len(seen) < count:
            changes.poll()
            table.seek(0)
            points = {line.split()[4] for line in table}
            for point in {one for one in points if one.startswith(directory)} - seen:
                print(time.monotonic_ns(), flush=True)
                seen.add(point)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
