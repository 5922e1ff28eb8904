"""A planted bug in the handling of terms."""

from pathlib import Path

from tests.scenarios.runner import Runner


def test_a_writer_that_ignores_a_spectators_term_is_caught(monkeypatch):
    monkeypatch.setattr("mdcluster.core.node._rejects_writer", lambda _: False)
    assert (
        "b: spectator of a"
        not in Runner(Path(__file__).with_name("spectator-higher-term.txt")).run()
    )
