"""The dangers that `mdclusterd --check` fails on."""

import json
from collections.abc import Iterator
from pathlib import Path

from mdcluster.control.checkup import Finding, Topic, errors
from mdcluster.core.model.cluster import ClusterState, Entry
from mdcluster.core.model.ids import CLUSTER_KEY, CommitVersion
from mdcluster.daemon.checks import dangers, host
from mdcluster.daemon.main import main
from mdcluster.runtime.journal.store import EntryRecord, Store


def check(folder: Path, *options: str) -> int:
    (folder / "clusterips").write_text("127.0.0.1:7001 a\n")
    (folder / "a.toml").write_text(f"[paths]\nstate_dir = '{folder}'\n")
    files = f"--config={folder}/a.toml", f"--clusterips={folder}/clusterips"
    return main(["--check", "--name=a", *files, *options])


def store_cluster(folder: Path) -> None:
    version = CommitVersion(1, 1)
    store = Store.open(folder, fresh=True)
    store.append([EntryRecord(Entry(CLUSTER_KEY, version, ClusterState("", "prod", ())), version)])
    store.close()


def test_check_lists_every_danger_and_changes_nothing(tmp_path, monkeypatch, capsys):
    def of_cluster(node: dangers.CheckedNode) -> Iterator[Finding]:
        assert node.cluster is not None
        yield from errors(Topic.HOST, f"{node.own_node.name} of {node.cluster.name}")

    monkeypatch.setattr(dangers, "CHECKS", (of_cluster, lambda _: errors(Topic.KEYS, "second")))
    store_cluster(tmp_path)
    with (tmp_path / "journal").open("ab") as file:
        file.write(b"MDCF")  # A running daemon is in the middle of an append.
    journal = (tmp_path / "journal").read_bytes()
    assert check(tmp_path) == 8
    said = capsys.readouterr()
    assert said.err.endswith("mdclusterd: danger: a of prod\nmdclusterd: danger: second\n")
    assert "Verdict: this node is not safe; 2 dangers to cure" in said.out
    assert check(tmp_path, "--json") == 8
    findings = json.loads(capsys.readouterr().out)["findings"]
    assert [x["text"] for x in findings if x["severity"] == "error"] == ["a of prod", "second"]
    assert (tmp_path / "journal").read_bytes() == journal


def test_a_journal_that_the_next_daemon_could_not_read_is_a_danger(tmp_path, capsys):
    store_cluster(tmp_path)
    assert check(tmp_path) == 0
    (tmp_path / "journal").write_bytes(b"other data")
    assert check(tmp_path) == 8
    assert f"danger: {tmp_path}/journal is damaged" in capsys.readouterr().err


def test_a_dlm_without_fencing_is_a_danger(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(host, "ROOT", tmp_path)
    for name, text in {"corosync": "node {\n}\n" * 2, "dlm": "enable_fencing=0"}.items():
        assert check(tmp_path) == 0
        (tmp_path / "etc" / name).mkdir(parents=True)
        (tmp_path / "etc" / name / f"{name}.conf").write_text(text)
    assert check(tmp_path) == 8
    assert "danger: the DLM's fencing is switched off" in capsys.readouterr().err
