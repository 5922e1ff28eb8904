"""The `lab` fixture for tests of the embedded driver."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.unit.md.embedded_lab import EmbeddedLab


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[EmbeddedLab]:
    lab = EmbeddedLab(tmp_path)
    yield lab
    await lab.close()
