"""Injection and removal of the walk's node and disk faults."""

from mdcluster.control.arrays import MemberStateName

KINDS = ("kill", "freeze", "kill", "terminate", "kill", "freeze", "kill all", "kill")
KERNEL_KINDS = ("restart", "late", "restart", "late")
"""Faults that differ from `KINDS` only where the kernel runs the arrays."""
REJECTED_FROM_BYTES = (0, 8192)
"""A disk rejects all writes, or all but the superblock's, so that the writer notices nothing."""


def inject_node_fault(walk, rng):
    """Inject a node fault, half of the time on the writer. Faults cycle through `KINDS`."""
    nodes = walk.nodes
    if not walk.faults:
        kinds = KINDS + (KERNEL_KINDS if nodes.arrays_outlive_daemon else ())
        walk.faults = rng.sample(kinds, len(kinds))
    kind = walk.faults.pop()
    node = walk.writer if rng.random() < 0.5 else rng.choice(nodes.awake)
    if kind == "kill all":
        for name in sorted(nodes.started):
            nodes.kill(name)
    elif kind == "late":
        walk.report.log(f"a driver call of {node} will end late")
        walk.report.count("late calls")
        nodes.set_countdown(node, "late", rng.randint(1, 12))
    else:
        getattr(nodes, kind)(node)


def revive(nodes, rng, everything=False):
    for name in nodes.daemons:
        if name in nodes.awake or not (everything or rng.random() < 0.3 or not nodes.awake_voters):
            continue
        if name in nodes.frozen and rng.random() < 0.3:
            nodes.kill(name)
        nodes.thaw(name)
        if name not in nodes.started:
            nodes.start(name)


def reinstall(walk, rng):
    """Delete a voter's state directory, provided that two other voters remain to admit it again."""
    nodes = walk.nodes
    if len(nodes.topology.voters) > 2:
        nodes.reinstalled = name = rng.choice(nodes.topology.voters)
        nodes.kill(name)
        walk.report.log(f"reinstall {name}")
        nodes.erase_state(name)
        nodes.start(name)


def begin_outage(nodes, array, detail, rng, report):
    members = [
        m
        for m in detail.members
        if m.state in (MemberStateName.IN_SYNC, MemberStateName.RECOVERING)
    ]
    if len(members) > 1 and (image := array.image_of(rng.choice(members).uuid)):
        report.count("disk outages")
        array.unavailable_image, array.end_outage = image, image.restore
        if nodes.arrays_outlive_daemon and rng.random() < 0.5:
            offset_bytes = rng.choice(REJECTED_FROM_BYTES)
            report.log(f"disk outage: {image.path.name} rejects writes from {offset_bytes}")
            report.count("rejections")
            array.end_outage = nodes.reject_writes(image.path, offset_bytes, medium=True).unlink
            return
        harm = rng.choice((image.break_io, image.break_io, image.unmap))
        report.log(f"disk outage: {harm.__name__} {image.path.name}")
        harm()


def end_outage(array, report):
    if array.unavailable_image:
        report.log(f"disk returns: {array.unavailable_image.path.name}")
        array.end_outage()
        array.unavailable_image = None
