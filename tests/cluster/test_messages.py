"""What real daemons tell a person: node states, questions, and advice that can be followed."""

import re
import shlex
import sys

import pytest

from tests.cluster.support.commands import assert_succeeded, create, refusal, run_mdcadm
from tests.cluster.support.traced import TracedCluster
from tests.terminal import Terminal

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path):
    with TracedCluster(tmp_path) as made:
        made.start_all()
        images = [made.image(f"my $lun.{number}", 16) for number in range(2)]
        create(made, "a", "r", images, "--assume-clean", "--size=8M")
        made.until_running("r", "abc")
        yield made


def until_shown(cluster, node, state):
    """Wait until each other node's `--cluster` shows that state."""

    def shown(peer):
        rows = map(str.split, run_mdcadm(peer, "--cluster").stdout.splitlines())
        return any(row[:3:2] == [node.name, state] for row in rows)

    peers = [one for one in cluster.daemons.values() if one is not node]
    cluster.until(lambda: all(map(shown, peers)), f"{node.name} is {state} on its peers")


def test_a_node_that_was_shut_down_is_stopped_also_on_a_peer_that_restarted(cluster):
    gone = cluster.writer()
    gone.stop()
    until_shown(cluster, gone, "stopped")
    peer = cluster.writer()
    peer.stop()
    peer.start()
    until_shown(cluster, gone, "stopped")


def test_a_node_is_fenced_on_every_peer_until_it_restarts(cluster):
    writer = cluster.writer()
    victim, peer = (one for one in cluster.live_daemons if one is not writer)
    victim.freeze()
    until_shown(cluster, victim, "silent")
    assert_succeeded(run_mdcadm(writer, "--fence-ack", victim.name))
    until_shown(cluster, victim, "fenced")
    victim.thaw()
    cluster.until(lambda: all(node.alive for node in peer.status().nodes), "it is connected")
    until_shown(cluster, victim, "fenced")
    victim.kill()
    peer.stop()
    peer.start()
    until_shown(cluster, victim, "fenced")
    victim.start()
    cluster.until_running("r", "abc")
    until_shown(cluster, victim, "alive")
    victim.stop()
    until_shown(cluster, victim, "stopped")


def test_a_shrink_asks_on_a_terminal_and_prints_the_way_back(cluster):
    words = [f"--socket={cluster['a'].socket}", "--grow", "r", "--size=100"]
    for answer, code, sectors in ((b"n\n", 1, 16384), (b"y\n", 0, 200)):
        with Terminal([sys.executable, "-m", "mdcluster.tools.mdcadm", *words]) as terminal:
            terminal.until_output(b"Shrink the array? ")
            assert "from 8M to 100K" in terminal.screen()
            terminal.press(answer)
            assert (terminal.wait_exit(), cluster.detail("r").size_sectors) == (code, sectors)
    _, *undo = shlex.split(terminal.screen().strip().splitlines()[-1])
    assert_succeeded(run_mdcadm(cluster["a"], *undo))
    assert cluster.until_in_sync("r").size_sectors == 16384
    assert "--accept-risk=r" in refusal(cluster, "a", *words[1:], "--force")
    shrunk = assert_succeeded(run_mdcadm(cluster["a"], *words[1:], "--accept-risk=r"))
    assert "r shrank from 8M to 100K" in shrunk


def test_a_shrink_whose_risk_is_accepted_does_not_ask(cluster):
    words = [f"--socket={cluster['a'].socket}", "--grow", "r", "--size=64K", "--accept-risk=r"]
    with Terminal([sys.executable, "-m", "mdcluster.tools.mdcadm", *words]) as terminal:
        terminal.press(b"n\n")
        assert (terminal.wait_exit(), cluster.detail("r").size_sectors) == (0, 128)


def test_a_disk_in_use_gets_harmless_advice_first_and_a_quoted_command(cluster):
    path = cluster.detail("r", cluster["a"]).members[0].path
    for words in (("-CR", "x", "-l1", "-n2", path, "missing"), ("r", "--remove", path)):
        advice, _, command = refusal(cluster, "a", *words).partition("run mdcadm ")
        assert shlex.split(command)[:3] == ["r", "--fail", path]
        assert "--remove" in words or "choose another disk" in advice
    assert_succeeded(run_mdcadm(cluster["a"], "r", "--fail", cluster.detail("r").members[1].path))
    advice = refusal(cluster, "a", "r", "--remove", path)
    assert "mdcadm r --add" in advice and "--fail" not in advice


def test_a_change_is_logged_by_name_and_keeps_its_time_across_a_restart(cluster):
    node = cluster["a"]
    cluster.stop_array("r")
    assert node.until_event("changed", array_name="r")["key"] == cluster.detail("r").uuid
    node.stop()
    history = node.state_dir / "history"
    history.write_text(
        re.sub(r'"time":"[^"]*', '"time":"2100-01-01T00:00:00Z', history.read_text())
    )
    for other in cluster.live_daemons:  # Without a quorum, no later commit changes the time.
        other.kill()
    node.start()
    node.until_event("daemon_started")
    assert cluster.detail("r", node).updated_s == 4_102_444_800


def test_reports_name_the_failed_disk_but_detail_has_its_path_only_once(cluster):
    node = cluster["a"]
    path = cluster.detail("r", node).members[1].path
    assert_succeeded(run_mdcadm(node, "r", "--fail", path))
    for option in ("--why", "--cluster"):
        assert f"member 1 ({path}) has failed" in run_mdcadm(node, option).stdout
    detail = run_mdcadm(node, "--detail", "r").stdout
    assert "member 1 has failed" in detail and detail.count(path) == 1
