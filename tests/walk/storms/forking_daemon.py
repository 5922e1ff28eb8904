"""Guest program that forks `mdclusterd`, and forks it again on SIGUSR1 once it has ended.

The imports take many seconds in a guest, so no restart would otherwise be as quick as on a host.
The file `STATE` says "runs PID" or "exited CODE". SIGUSR2 makes the daemon print its stacks.
"""

import faulthandler
import importlib
import os
import signal
import sys

from mdcluster.daemon import main
from tests.vm.cluster.daemon import trust_the_labs_storage
from tests.walk.guests.inside import write_file

STATE = "/run/lab/daemon-state"

if __name__ == "__main__":
    importlib.import_module("mdcluster.daemon.service")
    trust_the_labs_storage()
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    while pid := os.fork():
        write_file(STATE, f"runs {pid}")
        write_file(STATE, f"exited {os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])}")
        signal.sigwait({signal.SIGUSR1})
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGUSR1})
    faulthandler.register(signal.SIGUSR2, 2)
    sys.exit(main.main([]))
