"""etcd as a witness, tested against real etcd servers."""

import os
import signal
import socket
from dataclasses import replace
from types import SimpleNamespace

import pytest
from tenacity import retry, stop_after_delay, wait_fixed

from mdcluster.config.errors import SettingsError
from mdcluster.config.quorum import QuorumSettings
from mdcluster.config.settings import parse_settings
from mdcluster.witness import etcd_gateway
from mdcluster.witness.backends import quorum_warnings
from mdcluster.witness.client import WitnessClient, WitnessError
from mdcluster.witness.etcd import EtcdWitness
from mdcluster.witness.etcd_gateway import EtcdGateway
from tests.cluster.support.harness import TIMEOUT_S, free_ports
from tests.etcd import Etcd, three_members
from tests.support.etcd_witness import connect
from tests.unit.witness.kit import check_witness_contract, read, snapshot, terms, write

pytestmark = pytest.mark.extended


@pytest.fixture
def etcd(tmp_path):
    with Etcd(tmp_path / "etcd") as server:
        yield server


def test_the_witness_contract_with_two_clusters_and_a_dead_endpoint(etcd):
    write(connect(etcd.url, cluster="c2"), "a", 9, snapshot(9))
    dead = f"http://127.0.0.1:{free_ports(1)[0]}"
    check_witness_contract(lambda: connect(dead, etcd.url))


def test_a_transaction_that_arrives_late_changes_nothing(etcd):
    client, delayed = connect(etcd.url), []
    write(client, "a", 1, snapshot(1))
    post = client.backend._post

    def delaying(path, request, **options):
        if path == "kv/txn" and not delayed:
            delayed.append(request)
            raise WitnessError("timed out")
        return post(path, request, **options)

    client.backend._post = delaying
    with pytest.raises(WitnessError, match="timed out"):
        write(client, "a", 1, snapshot(1, 4))
    write(client, "a", 1, snapshot(1, 6))
    post("kv/txn", delayed[0])
    assert read(client).snapshot == snapshot(1, 6)


def test_a_restore_is_noticed_by_a_running_node(etcd):
    client = connect(etcd.url)
    first = write(client, "a", 1).witness
    etcd.save()
    write(client, "a", 2)
    etcd.restore()
    with pytest.raises(WitnessError, match="lost writes"):
        read(client)
    assert connect(etcd.url).read().id != first


def test_a_restore_with_a_new_token_is_another_witness(etcd):
    first = write(connect(etcd.url), "a", 1).witness
    etcd.save()
    etcd.restore("--initial-cluster-token=restored")
    assert connect(etcd.url).read().id != first


def test_tls_and_credentials(tmp_path):
    password = tmp_path / "password"
    password.touch(0o600)
    password.write_text("s3cret\n")
    with Etcd(tmp_path / "etcd", tls=True) as etcd:
        for line in (
            "user add root:r",
            "user add md:s3cret",
            "role add md",
            "role grant-permission md --prefix readwrite /mdcluster/",
            "user grant-role md md",
            "auth enable",
        ):
            etcd.ctl(*line.split())
        good = parse_settings(
            f"[quorum]\netcd = ['{etcd.url}']\netcd_ca_file = '{etcd.cert}'\n"
            f"etcd_cert_file = '{etcd.cert}'\netcd_key_file = '{etcd.key}'\n"
            f"etcd_user = 'md'\netcd_password_file = '{password}'\netcd_timeout_ms = 20000\n"
        ).quorum
        assert list(quorum_warnings(good, 2)) == []
        client = WitnessClient(EtcdWitness(good, "c"), "c")
        write(client, "a", 1)
        etcd.ctl("--user=root:r", "user", "add", "other:o")
        client.backend._gateway._token = "expired.1"
        assert terms(write(client, "a", 2)) == {"a": 2}
        for change, why in (
            ({"etcd_ca_file": None}, "CERTIFICATE_VERIFY_FAILED"),
            ({"etcd_cert_file": None}, "cannot be used"),
            ({"etcd_user": "other"}, "authentication failed"),
            ({"etcd_prefix": "/other"}, "permission denied"),
        ):
            (warning,) = quorum_warnings(replace(good, **change), 2)
            assert why in warning


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("etcd = ['etcd1:2379']", "https://etcd1:2379"),
        ("etcd = ['https://u:p@etcd1']", "without path or password"),
        ("etcd = ['http://e']\ndisk = '/q'", "one witness"),
        ("etcd = ['http://e']\netcd_ca_file = '/ca'", "use https://"),
        ("etcd = 'https://e'\netcd_user = 'u'", "needs quorum.etcd_password_file"),
    ],
)
def test_wrong_settings(text, why):
    with pytest.raises(SettingsError, match=why):
        parse_settings(f"[quorum]\n{text}")


def test_a_frozen_endpoint_is_passed_over_with_the_same_token(etcd, tmp_path, monkeypatch):
    for line in ("user add root:r", "user grant-role root root", "auth enable"):
        etcd.ctl(*line.split())
    (tmp_path / "password").write_text("r")
    logins = []
    log_in = EtcdGateway._log_in
    monkeypatch.setattr(EtcdGateway, "_log_in", lambda self: logins.append(log_in(self)))
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        urls = etcd.url, f"http://127.0.0.1:{frozen.getsockname()[1]}"
        settings = QuorumSettings(
            etcd=urls, etcd_user="root", etcd_password_file=tmp_path / "password"
        )
        gateway, request = EtcdGateway(settings), {"key": "aw=="}
        gateway._timeout_s = 20
        gateway.post("kv/range", request)
        gateway._endpoint_index, gateway._timeout_s = 1, 0.1
        with pytest.raises(WitnessError, match="no answer in time"):
            gateway.post("kv/range", request)
        gateway._timeout_s = 20
        gateway.post("kv/range", request)
        assert len(logins) == 1
        gateway._token = "expired.1"
        gateway.post("kv/range", request)  # the gateway logs in again at the same endpoint
        assert len(logins) == 2


def test_a_restore_costs_a_login_and_a_freeze_does_not(tmp_path):
    (tmp_path / "password").write_text("r")
    with Etcd(tmp_path / "etcd", options=["--bcrypt-cost=4"]) as etcd:
        gateway = EtcdGateway(
            QuorumSettings(
                etcd=(etcd.url,), etcd_user="root", etcd_password_file=tmp_path / "password"
            )
        )

        def get(timeout_s):
            gateway._timeout_s = timeout_s
            return gateway.post("kv/range", {"key": "aw=="})["kvs"][0]["value"]

        anonymous = EtcdGateway(QuorumSettings(etcd=(etcd.url,), etcd_timeout_ms=20_000))
        for _ in range(20):  # The token gets a raft index that the restored etcd has not reached.
            anonymous.post("kv/put", {"key": "aw==", "value": "dg=="})
        for line in ("user add root:r", "user grant-role root root", "auth enable"):
            etcd.ctl(*line.split())
        value, token = get(TIMEOUT_S), gateway._token

        etcd.process.send_signal(signal.SIGSTOP)
        os.waitpid(etcd.process.pid, os.WUNTRACED)
        for _ in range(4):
            with pytest.raises(WitnessError, match="no answer in time"):
                get(0.02)
        etcd.process.send_signal(signal.SIGCONT)
        assert (get(TIMEOUT_S), gateway._token) == (value, token)

        etcd.save("--user=root:r")
        etcd.restore("--initial-cluster-token=restored")
        with pytest.raises(WitnessError, match="no answer in time"):  # not a rejection
            get(0.3)
        assert retry(stop=stop_after_delay(TIMEOUT_S), reraise=True)(get)(0.3) == value
        assert gateway._token != token


def test_a_change_of_etcds_leader_needs_no_login(tmp_path, monkeypatch):
    (tmp_path / "password").write_text("r")
    log_in = EtcdGateway._log_in

    @retry(stop=stop_after_delay(TIMEOUT_S), wait=wait_fixed(0.05), reraise=True)
    def insist(call, *args):
        return call(*args)

    def leader(members):
        (found,) = (
            m
            for m in members
            if EtcdGateway(QuorumSettings(etcd=(m.url,))).metrics("etcd_server_is_leader") == [1]
        )
        return found

    with three_members(tmp_path) as members:
        for line in ("user add root:r", "user grant-role root root", "auth enable"):
            members[0].ctl(*line.split())
        first = insist(leader, members)
        urls = (first.url, *(member.url for member in members if member is not first))
        gateway = EtcdGateway(
            QuorumSettings(etcd=urls, etcd_user="root", etcd_password_file=tmp_path / "password")
        )
        insist(gateway.post, "kv/put", {"key": "aw==", "value": "dg=="})
        logins = []
        monkeypatch.setattr(EtcdGateway, "_log_in", lambda self: logins.append(log_in(self)))
        first.kill()
        assert insist(gateway.post, "kv/range", {"key": "aw=="})["kvs"][0]["value"] == "dg=="
        assert not logins


def test_a_login_gets_the_time_that_it_has_needed(tmp_path, monkeypatch):
    (tmp_path / "password").write_text("r")
    gateway = EtcdGateway(
        QuorumSettings(etcd=("http://e",), etcd_password_file=tmp_path / "password")
    )
    clock, timeouts = [0.0], []

    def send(path, request, timeout_s):
        timeouts.append(timeout_s)
        clock[0] += 0.1
        reply = {"header": {"cluster_id": 1}, "token": "t"}
        return SimpleNamespace(ok=True, json=lambda: reply)

    monkeypatch.setattr(etcd_gateway, "time", SimpleNamespace(monotonic=lambda: clock[0]))
    gateway._send = send
    gateway._log_in()
    gateway._log_in()
    assert timeouts == pytest.approx([5, 0.8])


def test_half_of_the_quota_draws_a_warning(tmp_path):
    with Etcd(tmp_path / "etcd", options=["--quota-backend-bytes=1000000"]) as etcd:
        settings = QuorumSettings(etcd=(etcd.url,), etcd_timeout_ms=20_000)
        assert list(quorum_warnings(settings, 2)) == []
        for _ in range(6):
            etcd.ctl("put", "key", "x" * 100_000)
            etcd.ctl("defrag")  # defrag flushes the database and frees pages that use up quota
        (warning,) = quorum_warnings(settings, 2)
        assert "of its quota" in warning
