"""Access control: read-only clients, and verification of the user named in a proposal ID."""

import asyncio
import json
import os

from mdcluster.control.access import READ_ONLY_CLIENTS_MAX, READ_ONLY_VERBS, Caller, group_warnings
from mdcluster.control.credentials import Credentials
from mdcluster.control.server import ControlServer
from mdcluster.control.verbs import ARGS, PROPOSAL_MAX_BYTES
from mdcluster.runtime.attribution import proposer_of, verified_proposal_id
from tests.unit.control.fake import canned_handler

ANN, BOB = Caller("root", "ann"), Caller("root", "bob")


def test_no_read_only_verb_is_a_change():
    assert not [verb for verb in READ_ONLY_VERBS if "proposal" in ARGS[verb]._fields]


async def test_readers_change_nothing_and_cannot_lock_root_out(tmp_path, monkeypatch):
    uid = os.geteuid() + 1
    monkeypatch.setattr(
        "mdcluster.control.server.peer_credentials", lambda _: Credentials(uid, uid)
    )
    server = ControlServer(tmp_path / "s", canned_handler({}), read_gid=os.getegid())
    await server.start()
    writers = []

    async def ask(**request):
        reader, writer = await asyncio.open_unix_connection(server.path)
        writers.append(writer)
        if request:
            writer.write(json.dumps({"id": 1, **request}).encode() + b"\n")
        reply = json.loads(await reader.readline())
        return reply.get("code") or reply["state"]

    try:
        change = {"verb": "reload", "args": {"proposal": "1"}}
        assert await ask(**change) == await ask(**change, dry_run=True) == "permission_denied"
        while len(writers) < READ_ONLY_CLIENTS_MAX:
            assert await ask(verb="status") == "done"
        assert await ask() == "busy"
        uid = os.geteuid()
        assert await ask(**change) == "done"
    finally:
        for writer in writers:
            writer.close()
        await server.close()


def test_a_missing_group_is_a_warning():
    assert "no group 'no-such-group'" in next(group_warnings("no-such-group"))
    assert not [*group_warnings(""), *group_warnings("root")]


def test_only_a_false_claim_changes_a_proposal_id():
    for proposal in ("ann@h/1", "root@h/1", "anonymous"):
        assert verified_proposal_id(proposal, ANN, lambda _: False) == proposal
    substitute = verified_proposal_id("bob@h/" + "1" * 120, ANN, lambda _: False)
    assert proposer_of(substitute, {}) == "root@h" and len(substitute) <= PROPOSAL_MAX_BYTES


def test_a_retry_keeps_its_id_whoever_sends_it():
    for first, second in ((ANN, BOB), (BOB, ANN), (BOB, BOB)):
        used = verified_proposal_id("ann@h/1", first, lambda _: False)
        assert verified_proposal_id("ann@h/1", second, used.__eq__) == used
