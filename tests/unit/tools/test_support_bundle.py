"""`mdcadm --report` collects the nodes' files side by side."""

import threading
from types import SimpleNamespace
from unittest.mock import MagicMock

from mdcluster.control.checkup import Diagnostics
from mdcluster.control.client import RefusedError
from mdcluster.control.verbs import Verb
from mdcluster.core.model.reasons import Code, Refusal
from mdcluster.tools.commands import support_bundle
from tests.timings import TIMEOUT_S


def test_no_node_waits_for_another_and_a_refusal_keeps_the_earlier_files(monkeypatch):
    all_asked = threading.Barrier(3, timeout=TIMEOUT_S)

    def query(_verb, args, _kind):
        if args.file == support_bundle.FILES_PER_NODE[0]:
            all_asked.wait()
        elif args.node == "b":
            raise RefusedError(Verb.DIAGNOSTICS, Refusal(Code.PREPARE_FAILED, "it has gone"))
        return Diagnostics((args.node,))

    connect, missing = MagicMock(), {}
    connect().__enter__().query = query
    status = SimpleNamespace(nodes=[SimpleNamespace(name=name) for name in "abc"])
    monkeypatch.setattr(support_bundle, "Client", connect)
    monkeypatch.setattr(support_bundle, "doctor", MagicMock())
    monkeypatch.setattr(support_bundle.queries, "status", lambda _: status)
    files = dict(support_bundle._collect_files(MagicMock(), MagicMock(), missing))
    count = len(support_bundle.FILES_PER_NODE)
    assert "".join(name[0] for name in files) == f"{'a' * count}b{'c' * count}d"
    assert files["b/host.txt"] == "b\n" and [*missing] == ["b"]
