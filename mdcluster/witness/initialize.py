"""Formatting of a quorum disk, with checks against overwriting other data."""

import time
from contextlib import closing

from mdcluster.core.model.cures import Hint, mdcadm
from mdcluster.core.model.ids import NodeId
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.members.discovery.device_scan import lock_exclusive, scan_device
from mdcluster.metadata.device import DeviceReader, DeviceWriter
from mdcluster.metadata.superblock import BLOCK
from mdcluster.witness.client import WitnessError
from mdcluster.witness.disk import MAGIC, MIB, SIZE_BYTES, QuorumDisk

WRITE_DRAIN_S = 1.0
"""After erasing a quorum disk's header, wait this long for daemons' writes that are under way."""


def check_device(path: str, *, force: bool) -> None:
    seen = scan_device(path)
    if seen.problem:
        raise WitnessError(seen.problem)
    if seen.size_bytes < SIZE_BYTES:
        raise WitnessError(
            f"{path} has {seen.size_bytes // MIB} MiB; a quorum disk needs {SIZE_BYTES // MIB} MiB"
        )
    if seen.superblock is not None or seen.md_problem or seen.member_ids is not None:
        hint = Hint("run ", mdcadm("--zero-superblock", path, risky=True), " first")
        raise WitnessError(Hint(f"{path} has md metadata; if it is no longer needed, ", hint))
    lock_exclusive(path).release()
    with DeviceReader(path) as device:
        ends = device.read(0, MIB) + device.read(device.size_bytes - MIB, MIB)
    if not force and ends != bytes(2 * MIB):
        cause = f"{path} contains {seen.foreign_data or 'data'}"
        raise WitnessError(Refusal(Code.NEEDS_FORCE, cause, "use --force to overwrite it"))


def initialize(path: str, *, force: bool = False) -> NodeId:
    check_device(path, force=force)
    lock = lock_exclusive(path)
    try:
        with DeviceReader(path) as reader, DeviceWriter(path, lambda: None) as writer:
            if reader.read(0, len(MAGIC)) == MAGIC:
                writer.write(0, bytes(BLOCK))
                time.sleep(WRITE_DRAIN_S)
            writer.write(0, bytes(MIB))
        with closing(QuorumDisk(path)) as disk:
            disk.renew()
            return disk.read().id
    finally:
        lock.release()
