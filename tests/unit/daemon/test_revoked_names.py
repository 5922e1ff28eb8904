"""`revoked.json`: the released format opens, and a damaged file does not stop the daemon."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from mdcluster.core.model.cluster import ClusterState, Voter, Witness
from mdcluster.core.model.ids import Incarnation
from mdcluster.daemon.revocation import Revocations

FIXTURE = Path(__file__).parents[2] / "fixtures/revoked-1.json"
REVOKED = Incarnation("5b0c7e52-3f1a-4c8d-9a6e-2d4f8b1c7e90", "boot")
OTHER = Incarnation("0e9d3c41-7b62-4f05-8c1a-6a5b4d3e2f10", "boot")


def names(state_dir, *runners):
    return Revocations(state_dir, view=None, feed_event=None).unfenced_names(runners)


def test_the_stored_file_names_a_revoked_node_that_still_runs_an_array(tmp_path):
    (tmp_path / "revoked.json").write_bytes(FIXTURE.read_bytes())
    assert names(tmp_path, REVOKED, OTHER) == {REVOKED.node: "beta"}
    assert names(tmp_path, OTHER) == {}


async def test_a_name_is_stored_before_its_vote_is_removed(tmp_path):
    voters = (Voter("alpha", OTHER.node), Voter("beta", REVOKED.node))
    cluster = ClusterState("uuid", "name", voters, witness=Witness("disk", "disk", 1, False))
    view = SimpleNamespace(cluster=cluster, me=OTHER, name="alpha", writer=OTHER.node)
    vars(view).update(role="writer", ready=True, witness_usable=True)
    vars(view).update(names=((REVOKED.node, "beta"),), up={REVOKED.node})

    def die(_event):
        raise InterruptedError

    with pytest.raises(InterruptedError):
        await Revocations(tmp_path, lambda: view, die).wait_until_safe_to_revoke(lambda: {"beta"})
    assert names(tmp_path, REVOKED) == {REVOKED.node: "beta"}


def test_the_file_is_optional(tmp_path, caplog):
    assert names(tmp_path, REVOKED) == {}
    assert not caplog.records


@pytest.mark.parametrize("content", [b"", b'{"a": "b', b"[]", b'{"a": 1}', b"\xff"])
def test_a_damaged_file_is_ignored_with_a_warning(tmp_path, caplog, content):
    (tmp_path / "revoked.json").write_bytes(content)
    assert names(tmp_path, REVOKED) == {}
    assert "ignoring" in caplog.text
