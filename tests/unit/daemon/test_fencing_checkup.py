"""`--failover` checks only the fencing, since a whole checkup grows with the failovers."""

from unittest.mock import AsyncMock, Mock, patch

import pytest

from mdcluster.control.checkup import Topic, errors
from mdcluster.daemon.checks.checkup import NodeChecker
from tests.support.assembled_daemon import assembled_daemon


@pytest.mark.extended
async def test_it_has_every_finding_about_fencing_without_the_other_checks(tmp_path):
    built = Mock(side_effect=lambda *parts: NodeChecker(*parts))  # noqa: PLW0108
    with patch("mdcluster.daemon.frontend.NodeChecker", built):
        async with assembled_daemon(tmp_path / "a", "embedded") as daemon:
            config, view, registry, _, checks, _, agent = built.call_args.args
            (daemon.base / "agent").write_text("#!/bin/sh\nexit 1\n")
            live, others = errors(Topic.FENCING, "a key is lost"), AsyncMock(return_value=[])
            disks = Mock(wraps=registry)
            checker = NodeChecker(
                config, view, disks, lambda: live, [*checks, others], [others], agent
            )

            short = await checker.check_fencing()
            assert (disks.scan.call_count, others.call_count) == (0, 0)
            whole = await checker.check()
            assert (disks.scan.call_count, others.call_count) == (1, 2)

    of_short, of_whole = (
        [one for one in result.findings if one.topic == Topic.FENCING] for result in (short, whole)
    )
    assert of_short == of_whole and live[0] in of_short
