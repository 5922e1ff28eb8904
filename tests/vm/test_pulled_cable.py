"""Of two hosts with a quorum disk, the one without a link loses, even if it is the writer."""

from tests.vm.cluster import quorum_disk

LAB = quorum_disk.LAB


def test_the_writer_loses_its_link(lab):
    cluster = quorum_disk.WithQuorumDisk(lab)
    cluster.start_all()
    cluster.create("data", "d1", "d2", options="--assume-clean")
    unplugged = lab[cluster.writer()]
    (other,) = (guest for guest in lab.guests if guest is not unplugged)
    unplugged.run("dd of=/dev/md/data conv=fsync", stdin=b"before")

    unplugged.run("ip link set eth0 down")
    cluster.until(lambda: not (unplugged.alive and other.alive), "one host is fenced")

    assert other.alive, cluster.logs()
    cluster.forget_node(unplugged.name)
    cluster.until_running("data", other.name)
    assert other.run("head -c6 /dev/md/data").out == "before"
    other.run("dd of=/dev/md/data conv=fsync", stdin=b"after")
