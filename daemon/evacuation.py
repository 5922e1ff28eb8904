"""`mdclusterd --evacuate`, which holds up a shutdown while the daemon migrates this host's guests.

The daemon's own stop is too late for that, since systemd stops libvirt and the guests before it.
"""

import os
from pathlib import Path

from mdcluster.control.client import Client
from mdcluster.control.errors import NoDaemonError
from mdcluster.control.protocol import Reply
from mdcluster.control.verbs import NoArgs, Verb
from mdcluster.host.access import HostAccess


def evacuate(run_dir: Path) -> None:
    """Do nothing unless the host is shutting down, as when only the unit is stopped."""
    if not HostAccess.real(Path("/"), os.kill).is_shutting_down():
        return
    last_text = ""

    def show(reply: Reply) -> None:
        nonlocal last_text
        if reply.text not in ("", last_text):
            print(last_text := reply.text, flush=True)

    try:
        # systemd restarts no daemon during a shutdown.
        with Client(run_dir / "control.sock", reconnect_timeout_s=0) as client:
            show(client.call(Verb.EVACUATE, NoArgs(), show))
    except NoDaemonError:
        return
