"""A failover agent of an earlier release, in the place of the one that a daemon has launched."""

import signal
import subprocess
from contextlib import contextmanager

# The daemon replaces a dead agent within a moment. So the old agent kills the current one itself,
# after its imports, and at a priority that the real-time daemons cannot starve.
PROGRAM = """
import contextlib, os, pathlib, select, signal, sys
from mdcluster.daemon.failover_agent import main
from mdcluster.host import linux_calls
with contextlib.suppress(OSError):
    os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(2))
with open(linux_calls.pidfd_open(int(sys.argv[2]))) as current:
    linux_calls.pidfd_send_signal(current.fileno(), signal.SIGKILL)
    select.select([current], [], [])
sys.exit(main(pathlib.Path(sys.argv[1])))
"""


@contextmanager
def old_agent(cluster, python, node):
    """Yield the old agent once it has taken over. The daemon may have replaced it by then."""

    def has_run():
        return cluster.agent_pid(node) == agent.pid or agent.poll() == -signal.SIGTERM

    current = cluster.until(lambda: cluster.agent_pid(node), "an agent runs")
    with subprocess.Popen(
        [*python, "-c", PROGRAM, cluster[node].socket.parent, str(current)]
    ) as agent:
        try:
            cluster.until(has_run, "the old agent runs")
            yield agent
        finally:
            agent.kill()
