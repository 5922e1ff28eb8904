"""The released `Changer` and `REPORTS`, against a fake daemon."""

import io

import pytest

from mdcluster.control.client import Client, RefusedError
from mdcluster.tools.actions import Changer
from mdcluster.tools.grammar import parse
from mdcluster.tools.output import Output
from mdcluster.tools.reports import REPORTS, wait_clean
from tests.unit.control.fake import FakeDaemon, canned_handler


def test_the_method_of_a_mode_returns_the_exit_code_or_raises_the_refusal(tmp_path):
    async def refuse(request, sink):
        sink.refused("no")

    def changer(line):
        return Changer(parse(line.split()), client, Output(io.StringIO(), io.StringIO()))

    path = tmp_path / "control.sock"
    with FakeDaemon(path, canned_handler({"pause": None, "stop": refuse})), Client(path) as client:
        pause = changer("--pause data")
        assert pause.misc() == 0
        assert [result["array"] for result in pause.results] == ["data"]
        assert changer("--stop data").misc() == 1
        with pytest.raises(RefusedError):
            changer("--manage data --stop").manage()


def test_reports_are_listed_by_action():
    assert REPORTS["wait-clean"] is wait_clean
