"""Planted bugs in the handling of terms, and of proposals that outlast one."""

from mdcluster.core.effects import ClientReply
from mdcluster.core.writer.commit import queues
from tests.scenarios.planted.check import assert_caught
from tests.scenarios.runner import Runner, scenario_path


def test_a_writer_that_ignores_a_spectators_term_is_caught(monkeypatch):
    monkeypatch.setattr("mdcluster.core.node._rejects_writer", lambda _: False)
    assert "b: spectator of a" not in Runner(scenario_path("spectator-higher-term")).run()


def test_a_refusal_that_waits_for_the_journal_is_caught(monkeypatch):
    assert_caught(monkeypatch, (ClientReply, "urgent", False, "refusal-before-journal"))


def test_a_join_epoch_that_recurs_in_the_next_term_is_caught(monkeypatch):
    bug = queues, "numbered_in_term", lambda state, *_: state, "departure-of-a-lost-join"
    assert_caught(monkeypatch, bug)
