"""Defects that keep standbys from taking a failover, although nothing has failed so far.

Each is a context manager that takes the nodes, a standby and the images of the in-sync members.
It yields the nodes that could no longer serve.
"""

import shutil
from contextlib import contextmanager

from tests.walk.services import load


@contextmanager
def lost_paths(nodes, standby, images):
    marks = [nodes.lost_path_mark(standby, image) for image in images]
    for mark in marks:
        mark.touch()
    yield {standby}
    for mark in marks:
        mark.unlink()


@contextmanager
def mapped_snapshot(nodes, _standby, images):
    """All nodes share one folder of images, so all see the snapshot."""
    staged = shutil.copyfile(images[0], nodes.base / "snapshot")
    snapshot = staged.rename(images[0].with_name("snapshot"))
    yield set(nodes.topology.voters)
    snapshot.unlink()


@contextmanager
def no_start_program(nodes, standby, _images):
    """An embedded daemon is its own agent, and has only this program to start a service with."""
    before = nodes[standby].config.read_text()
    load(nodes, standby, before.replace("start_program = '", "start_program = '/missing"))
    yield {standby}
    load(nodes, standby, before)


def possible(nodes):
    """Guests have their own disks and settings, which these defects do not reach."""
    if nodes.arrays_outlive_daemon:
        return []
    return [mapped_snapshot, no_start_program, *[lost_paths] * nodes.has_faulty_daemons]
