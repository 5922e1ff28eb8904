"""lock_holder.py FILE: lock it, and print each number once it is stored. Any error ends this."""

import fcntl
import itertools
import os
import sys
import time

if __name__ == "__main__":
    fd = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    fcntl.lockf(fd, fcntl.LOCK_EX)
    for number in itertools.count():
        os.write(fd, b"%d\n" % number)
        os.fsync(fd)
        print(number, flush=True)
        time.sleep(0.4)
