"""The refusal of ports that admit anyone, and of secrets that other users can read."""

import errno
from dataclasses import replace
from pathlib import Path

import pytest

from mdcluster.config.clusterips import parse_cluster_file
from mdcluster.config.errors import SettingsError
from mdcluster.config.keystore import keygen
from mdcluster.config.settings import parse_settings
from mdcluster.control.verbs import Verb
from mdcluster.core.model.cluster import Entry
from mdcluster.core.model.ids import CommitVersion
from mdcluster.daemon import access
from mdcluster.daemon import main as command
from mdcluster.daemon.checks import host
from mdcluster.daemon.checks.open_ports import open_exports
from mdcluster.daemon.secret_files import agent_secrets
from mdcluster.daemon.service import Service
from mdcluster.errors import RequestError
from mdcluster.runtime.journal.store import EntryRecord, Store
from tests.support import largest_array
from tests.unit.requests.kit import request_builder

REMOTE = "192.0.2.1 a\n192.0.2.2 b\n"
LOCAL = "127.0.0.1 a\n"
PASSWORD = "[fence.agent]\ncommand = '/x'\noptions = { password = 'swordfish' }\n"


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Run `mdclusterd` up to the point where it would open its state. Return its exit code."""

    async def run(_):
        return None

    monkeypatch.setattr(Service, "run", run)
    monkeypatch.setattr(access, "external_arrays", lambda _: ())
    for what_lasts in ("log_to_stderr", "tune_process"):
        monkeypatch.setattr(command, what_lasts, lambda *_: None)
    tmp_path.chmod(0o755)

    def start(clusterips, settings="", *options):
        (tmp_path / "clusterips").write_text(clusterips)
        (tmp_path / "toml").write_text(f"[paths]\nstate_dir = '{tmp_path}/state'\n{settings}")
        files = f"--config={tmp_path}/toml", f"--clusterips={tmp_path}/clusterips"
        return command.main(["--name=a", *files, *options])

    return start


def store_array(state_dir, *, is_running):
    state_dir.mkdir(exist_ok=True)
    state, version = largest_array.array(0), CommitVersion(1, 1)
    state = state if is_running else replace(state, running=())
    store = Store.open(state_dir, fresh=True)
    store.append([EntryRecord(Entry(state.uuid, version, state), version)])
    store.close()


def make_etc_read_only(monkeypatch):
    def chmod(*_):
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(Path, "chmod", chmod)


@pytest.mark.parametrize(
    ("clusterips", "private", "code"),
    [
        (REMOTE, [], 1),
        (REMOTE, ["192.0.2.1"], 1),
        (REMOTE, ["192.0.2.1", "192.0.2.2"], 0),
        ("[2001:db8::1] a\nB.example b\n", ["2001:DB8:0::1", "b.example"], 0),
        ("127.0.0.2 a\n[::1] b\n", [], 0),
    ],
)
def test_without_keys_every_address_must_be_private(
    start, tmp_path, caplog, clusterips, private, code
):
    assert start(clusterips, f"[network]\nprivate = {private}\n") == code
    assert ("mdclusterd --keygen" in caplog.text) == bool(code)
    assert not (tmp_path / "state").exists()  # A later `--setup` must find the host unused.


@pytest.mark.parametrize("value", ["true", "'10.0.0.1'", "['10.0.0.0/8']", "['0.0.0.0']", "[1]"])
def test_only_single_addresses_can_be_declared_private(value):
    with pytest.raises(SettingsError, match="single addresses"):
        parse_settings(f"[network]\nprivate = {value}")


def test_a_host_with_kernel_arrays_starts_in_any_case(start, monkeypatch):
    make_etc_read_only(monkeypatch)
    assert start(REMOTE, PASSWORD) == 1
    monkeypatch.setattr(access, "external_arrays", lambda _: ("md_data",))
    assert start(REMOTE, PASSWORD) == 0


@pytest.mark.parametrize("is_running", [True, False])
def test_a_voter_of_running_arrays_starts_unless_it_has_lost_its_keys(start, tmp_path, is_running):
    store_array(tmp_path / "state", is_running=is_running)
    assert start(REMOTE) == (0 if is_running else 1)
    keygen(tmp_path / "state")
    assert start(REMOTE) == 1


@pytest.mark.parametrize("options", [(), ("--protect-secrets",)])
def test_readable_secrets_are_closed_and_named(start, tmp_path, caplog, capsys, options):
    key = keygen(tmp_path / "state").public
    names = "toml.1.bak", "password", "etcd.key", "state/keys/1.secret", "toml"
    secrets = [tmp_path / name for name in names]
    for path in secrets[:3]:
        path.write_text(PASSWORD)
    secrets[3].chmod(0o640)
    etcd = (
        f"[quorum]\netcd = 'https://e'\netcd_user = 'u'\netcd_password_file = '{secrets[1]}'\n"
        f"etcd_cert_file = '{tmp_path}/clusterips'\netcd_key_file = '{secrets[2]}'\n"
    )
    assert start(f"127.0.0.1 a key={key}\n", PASSWORD + etcd, *options) == 0
    said = caplog.text + capsys.readouterr().err
    for path in secrets:
        assert path.stat().st_mode & 0o777 == 0o600 and f"closed {path} to other users" in said
    assert (tmp_path / "clusterips").stat().st_mode & 0o004


def test_a_password_script_is_closed_and_stays_executable(start, tmp_path, monkeypatch, caplog):
    script = tmp_path / "ipmi"
    script.touch(0o755)
    agent = f"[fence.agent]\ncommand = '/x'\nnodes.a = {{ password_script = '{script}' }}\n"
    with monkeypatch.context() as patch:
        make_etc_read_only(patch)
        assert start(LOCAL, agent) == 1 and f"chmod 700 {script}" in caplog.text
    assert start(LOCAL, agent) == 0
    assert script.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("command_line", ["/usr/bin/env", "/etc/vault get ipmi", "vault"])
def test_a_password_from_another_program_closes_no_file(command_line):
    agent = f"[fence.agent]\ncommand = '/x'\noptions.password_script = '{command_line}'"
    assert agent_secrets(parse_settings(agent)) == []


LOGIN = "etcd_user = 'u'\netcd_password_file = '/absent'\n"


@pytest.mark.parametrize(
    ("url", "more", "code"),
    [
        ("http://192.0.2.9:2379", LOGIN, 1),
        ("https://192.0.2.9:2379", "", 1),
        ("https://192.0.2.9:2379", LOGIN, 0),
        ("http://192.0.2.9:2379", "[network]\nprivate = ['192.0.2.9']", 0),
        ("http://127.0.0.1:2379", "", 0),
    ],
)
def test_etcd_needs_tls_and_a_login_unless_its_address_is_private(start, caplog, url, more, code):
    assert start(LOCAL, f"[quorum]\netcd = '{url}'\n{more}") == code
    assert ("forge the witness" in caplog.text) == bool(code)


@pytest.mark.parametrize("name", ["toml", "clusterips", "program"])
def test_a_file_that_anyone_can_change_is_refused(start, tmp_path, caplog, name):
    program = tmp_path / "program"
    program.touch(0o755)
    settings = f"[failover]\nstart_program = '{program}'\nstop_program = '{program}'\n"
    assert start(LOCAL, settings) == 0
    (tmp_path / name).chmod(0o646)
    assert start(LOCAL, settings) == 1 and f"chmod o-w {tmp_path / name}" in caplog.text
    assert start(LOCAL, settings, "--check") == 8


def test_a_secret_that_cannot_be_closed_is_refused(start, tmp_path, monkeypatch, caplog):
    make_etc_read_only(monkeypatch)
    assert start(LOCAL) == 0
    assert start(LOCAL, PASSWORD) == start(LOCAL, PASSWORD, "--protect-secrets") == 1
    assert f"chmod 600 {tmp_path}/toml" in caplog.text and "swordfish" not in caplog.text


@pytest.mark.parametrize(
    ("listen", "options", "directory_mode", "cure"),
    [
        ("192.0.2.1:10809", "", 0o700, "--tls-creds"),
        ("192.0.2.9", "", 0o700, None),
        ("[::1]", "", 0o700, None),
        ("no address", "", 0o700, None),
        ("192.0.2.1", "--tls-creds={}", 0o700, None),
        ("192.0.2.1", "--json --tls-creds {}", 0o755, "chmod 600"),
    ],
)
def test_exports_that_would_not_start_are_found(
    tmp_path, monkeypatch, listen, options, directory_mode, cure
):
    monkeypatch.setattr(host, "ROOT", tmp_path)
    options = options.format(tmp_path / "tls")
    files = {
        "tls/keys.psk": "qemu:00",
        "etc/mdcluster/serve/a.conf": f'LISTEN={listen}\nOPTIONS="{options}"\n#OPTIONS=--x',
        "proc/7/cmdline": "\0".join(
            ["/bin/mdcadm", "--serve", "--listen", listen, *options.split()]
        ),
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "tls").chmod(directory_mode)
    found = [x.text for x in open_exports(parse_settings("[network]\nprivate = ['192.0.2.9']"))]
    assert [cure in text for text in found] == [True, True] if cure else not found


@pytest.mark.parametrize("verb", [Verb.CREATE, Verb.ADOPT])
async def test_a_node_that_runs_on_without_keys_takes_no_new_array(verb):
    settings = parse_settings("")
    assert access.new_array_refusal(settings, parse_cluster_file(LOCAL)) is None
    unsafe = access.new_array_refusal(settings, parse_cluster_file(REMOTE))
    with pytest.raises(RequestError, match=r"no new array is safe here.*mdclusterd --keygen"):
        await request_builder(None, None, unsafe=unsafe).build_changes(verb, None)
