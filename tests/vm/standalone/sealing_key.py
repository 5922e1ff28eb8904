"""Prints the key with which a new agent would seal a bundle on the loop device, or its problem.

The arguments are the failover's mount on LUKS, or "-" for none, and its volume groups.
"""

import asyncio
import sys
import tempfile
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from mdcluster.core.model.failover import Action, Layer, LayerKind
from mdcluster.failover.guests.pool.bundles import Bundle
from mdcluster.failover.guests.pool.sealing_keys import SealingKeys
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import HostSetup, Job, Progress, Spec, VolumeSpec


class LoopHost(Host):
    def device(self, array, setup):
        return f"/dev/{array}"


async def main(folder, mount, *groups):
    mounts = [] if mount == "-" else [VolumeSpec("/dev/mapper/my--vg-a", mount)]
    layers = Layer(LayerKind.LUKS, "secret"), *(Layer(LayerKind.LVM, name) for name in groups)
    spec = Spec((VolumeSpec("loop0"), VolumeSpec("loop1"), *mounts), layers=layers)
    host = LoopHost(Path("/"), None, None, partial(Commands, folder), None, lambda: 0, None)
    keeper = SimpleNamespace(progress=Progress(Job("g", 1, Action.RUN, spec), HostSetup()))
    bundle = Bundle("a", "", variables=b"secret")
    sealing = await SealingKeys(host, keeper).sealing_for(bundle, is_alone=True)
    print(sealing.key.hex() if sealing.key else sealing.problem)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        asyncio.run(main(Path(name), *sys.argv[1:]))
