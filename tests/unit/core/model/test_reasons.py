"""Reason codes of refusals."""

import json
from pathlib import Path

import pytest

from mdcluster.control.protocol import Reply, ReplyState, decode_daemon_line, encode
from mdcluster.control.verbs import AssembleArgs, Verb, build_request, parse_args
from mdcluster.core.messages import MESSAGES, PrepareReply
from mdcluster.core.model import refusal_texts
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.errors import RequestError
from mdcluster.requests.names import reworded
from mdcluster.wire.codec import Codec


@pytest.mark.parametrize("text", ["leave: the other nodes can use d2", "no writer: no quorum"])
def test_no_code_is_guessed_from_a_text(text):
    assert refusal_texts.parse_refusal("", text).code == Code.FAILED
    line = json.dumps({"id": 1, "state": "refused", "text": text}).encode()
    assert decode_daemon_line(line).code == Code.FAILED


@pytest.mark.parametrize("code", ["conflict", "of_a_later_release"])
def test_a_reply_carries_its_code_whatever_the_text(code):
    text = "no writer: x; nothing was changed"
    line = encode(Reply.refusing(1, Refusal(code, text)))
    assert json.loads(line)["code"] == code
    reply = decode_daemon_line(line)
    assert (reply.code, reply.text) == (code, text)
    assert reply.refusal == Refusal(code, "no writer: x", refusal_texts.NOTHING_CHANGED)


def test_the_message_of_a_refusal_can_be_sent_wherever_text_can():
    codec, reply = Codec(MESSAGES), PrepareReply(1, 1, Refusal(Code.BUSY, "in use").text, (), ())
    assert codec.decode(codec.encode(reply)) == reply


def test_every_code_is_documented():
    manual = (Path(__file__).parents[4] / "docs/reference/CONTROL.md").read_text()
    assert [code for code in Code if f"| `{code}` |" not in manual] == []


def test_only_refusals_have_a_code():
    assert [*json.loads(encode(Reply(1, ReplyState.DONE)))] == ["id", "state", "text", "data"]


def test_the_code_survives_on_the_way_to_the_client():
    reason = Refusal(Code.BUSY, "resyncing", "try later").prefixed("data")
    arrived = RequestError(reworded(reason, str.upper)).refusal
    assert (str(arrived), arrived.code) == ("DATA: RESYNCING; TRY LATER", "busy")
    assert RequestError("no").refusal.code == "invalid"


def test_a_request_omits_defaults_that_an_older_daemon_may_not_know():
    args = AssembleArgs("p", "data", run=True)
    request = build_request(1, Verb.ASSEMBLE, args)
    assert request.args == {"proposal": "p", "array": "data", "run": True}
    assert parse_args(request) == args
