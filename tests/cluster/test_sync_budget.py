"""The limits that all syncs share, with real daemons."""

import json

import pytest

pytestmark = pytest.mark.cluster


def syncs(admin, node):
    arrays = json.loads(admin(node, "--mdstat", "--json"))["arrays"]
    return {array["name"]: array["sync"] for array in arrays if array["sync"]}


def test_syncs_queue_by_urgency_and_the_budget_outlasts_the_daemons(admin):
    cluster = admin.cluster
    admin.create()
    admin("b", "--sync-budget", "--total-speed=256K", "--max-syncs=1")
    admin("a", "-CR", "s", "-l1", "-n2", "--assume-clean", *(cluster.image(x, 13) for x in "xy"))
    admin("b", "--action=check", "s")
    admin("b", "r", "--fail", admin.legs[1], "--add", admin.legs[2])

    def check_waits_for_recovery(node):
        found = syncs(admin, node)
        return set(found) == {"r", "s"} and found["s"]["delayed"] and found["r"]["speed_kib"]

    for node in "abc":
        cluster.until(lambda n=node: check_waits_for_recovery(n), f"{node} shows the queue")
    assert "\tresync=DELAYED\n      queued; all arrays finish in " in admin("c", "--mdstat")
    assert "is queued: --max-syncs is 1" in admin("c", "--why")

    for daemon in cluster.live_daemons:
        daemon.kill()
    cluster.start_all()
    cluster.until_running("r", "abc")
    assert "Syncs : 256 KiB/s in all, at most 1 at once, in turns" in admin("a", "--cluster")
    admin("a", "--sync-budget", "--total-speed=max")
    assert "no total speed limit, at most 1 at once" in admin("a", "--cluster")
    cluster.until_in_sync("r")
    admin.verify(*"abc")
