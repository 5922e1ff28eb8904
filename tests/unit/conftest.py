"""The `scenario` fixture, which gives a test real cores in a chosen state."""

from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, strategies

from mdcluster.handlers import node_access
from tests.scenarios.runner import Runner


@pytest.hookimpl(tryfirst=True)
def pytest_collection_finish(session: pytest.Session) -> None:
    """Let Hypothesis run once before `gc.freeze`. Its first run looks for the owner of its random
    generator, and warns if that is frozen."""
    if any(item.get_closest_marker("hypothesis") for item in session.items):
        given(strategies.none())(lambda _: None)()


@pytest.fixture
def scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Runner]:
    """Return a function that runs scenario commands and returns the resulting cluster."""
    monkeypatch.setattr(node_access, "PROGRESS_INTERVAL_S", 0)

    def run(commands: str) -> Runner:
        path = tmp_path / "scenario.txt"
        path.write_text(commands.replace("; ", "\n") + "\n", encoding="utf-8")
        runner = Runner(path)
        runner.run()
        return runner

    return run
