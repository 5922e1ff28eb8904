"""The failover agent's LVM parts alone, in a test host. A file stands in for the daemon."""

import asyncio
import json
import logging
import os
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from mdcluster.core.model.failover import Action, Duty, Layer, LayerKind
from mdcluster.core.model.places import Share
from mdcluster.failover.host.commands import Commands
from mdcluster.failover.host.host import Host
from mdcluster.failover.model.records import (
    Assignment,
    HostSetup,
    Job,
    Mailbox,
    Plan,
    Progress,
    Spec,
    VolumeSpec,
)
from mdcluster.failover.parts.layers import Layers
from mdcluster.failover.parts.part import PartError
from mdcluster.failover.parts.volumes import Volumes, VolumeUse
from mdcluster.scheduling.workers import monotonic_ms

DIRECTORY = Path("/run/volume-agent")
ORDER, REPORT = DIRECTORY / "order", DIRECTORY / "report"
ARRAYS = VolumeSpec("data"), VolumeSpec("more")
SPEC = Spec(ARRAYS, layers=(Layer(LayerKind.LVM, "my-vg"),), libvirt=True)


def use_of(order, node):
    """Each guest has one volume, and both have the same name."""
    lists = [tuple(order.get(key, "").split()) for key in ("placed", "moving", "foreign")]
    is_owner, duty = order["owner"] == node, Duty(order.get("duty", "share"))
    share = Share(order["owner"], *lists, is_owner, is_owner and not order.get("is_moving"))
    volumes = (frozenset(("my-vg", name) for name in names) for names in lists)
    return VolumeUse(Assignment(order["turn"], duty, share=share), *volumes)


async def main():
    mailbox, setup = Mailbox(DIRECTORY), HostSetup(os.uname().nodename)
    mailbox.create()
    commands_of = partial(Commands, mailbox.directory)
    host = Host(Path("/"), mailbox, None, commands_of, os.kill, monotonic_ms, None)
    job = Job("g", 1, Action.RUN, SPEC)
    volumes = Volumes(host, SimpleNamespace(progress=Progress(job, setup)))
    layers, done = Layers(host, commands_of("g"), setup, SPEC), None
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(volumes.watch(lambda: None))
        while True:
            await asyncio.sleep(0.1)
            order = json.loads(ORDER.read_text())
            use = use_of(order, setup.node)
            host.lvm_locks.follow(jobs := (job._replace(assignment=use.assignment),))
            if order == done:
                continue
            mailbox.write(Plan(setup, jobs=jobs))
            done, error = order, ""
            try:
                await carry_out(order, use, layers, volumes)
            except PartError as failure:
                error = str(failure)
            anchors = {name: volumes.anchor([(group, name)]) for group, name in use.placed}
            report = {"turn": order["turn"], "error": error or volumes.error, "anchors": anchors}
            REPORT.write_text(json.dumps(report))


async def carry_out(order, use, layers, volumes):
    if order.get("stops"):
        volumes.rest()
        await layers.stop()
        return
    if order.get("starts"):
        await layers.start()
    volumes.want(use)
    while not volumes.is_settled:  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    await volumes.prepare(("my-vg", name) for name in order.get("prepares", "").split())
    await layers.is_up()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main())
