"""Keys in clusterips and in the state directory, and `mdclusterd --keygen` and `--check`."""

import json
import re
from pathlib import Path

import pytest

from mdcluster.config.clusterips import parse_cluster_file, render_line
from mdcluster.config.errors import ClusterFileError
from mdcluster.config.keystore import KeyPair, keygen
from mdcluster.config.keytext import decode_key, encode_key
from mdcluster.daemon.main import main

A, B, C = (KeyPair.from_secret(bytes([n]) * 32).public for n in (1, 2, 3))
SECRET = encode_key(bytes([1]) * 32, secret=True)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("", "b has no key"),
        ("key=", "0 characters"),
        (f"key={B[:-1]}", "55 characters"),
        (f"key={B[::-1]}", "checksum"),
        (f"key={B[:-1]}!", "characters other than"),
        (f"key={SECRET}", "it is a secret key"),
        (SECRET, "expected key=KEY"),
        (f"key={A}", "already on line 1"),
        (f"key={B} key=revoked", "remove the others"),
        (f"key={B} key={C} key={encode_key(bytes(32))}", "more than 2 keys"),
    ],
)
def test_a_bad_key_gets_one_message_with_its_line(options, text):
    with pytest.raises(ClusterFileError) as caught:
        parse_cluster_file(f"127.0.0.1 a key={A}\n127.0.0.2 b {options}\n", "file")
    (message,) = str(caught.value).splitlines()
    assert message.startswith("file:2:") and text in message and SECRET not in message


def test_keys_are_rendered_but_do_not_change_the_voters():
    text = f"127.0.0.1 key key={A} key={B}\n127.0.0.2 key=revoked"
    file = parse_cluster_file(text)
    assert parse_cluster_file("\n".join(map(render_line, file.nodes))) == file
    assert file.voters_digest() == parse_cluster_file("127.0.0.1 key\n127.0.0.2").voters_digest()


@pytest.fixture
def run(tmp_path, capsys):
    config = tmp_path / "toml"
    config.write_text(
        f"[paths]\nstate_dir = '{tmp_path}/state'\nrun_dir = '{tmp_path}/run'\n"
        f"[driver]\nmembers = ['{tmp_path}']\n"
    )

    def run(*words, clusterips=None):
        if clusterips:
            (tmp_path / "ips").write_text(clusterips)
        code = main([f"--config={config}", f"--clusterips={tmp_path}/ips", "--name=a", *words])
        return code, *capsys.readouterr()

    return run


def test_keygen_prints_one_word_and_never_overwrites(run, tmp_path):
    code, word, errors = run("--keygen")
    assert (code, errors) == (0, "") and re.fullmatch(r"key=[a-z2-7]{56}\n", word)
    (path,) = (tmp_path / "state/keys").iterdir()
    stored = path.read_bytes()
    assert path.stat().st_mode & 0o777 == 0o600
    assert run("--keygen")[1] == word
    new = json.loads(run("--keygen", "--rotate", "--json")[1])["key"]
    assert run("--keygen")[1] == f"key={new}\n" != word
    assert path.read_bytes() == stored
    assert run("--check", clusterips=f"127.0.0.1 a {word}")[0] == 0


def test_an_unusable_secret_key_gets_one_message(run, tmp_path):
    def error(word):
        code, _, errors = run("--check", clusterips=f"\n127.0.0.1 a {word}")
        assert code == 1 and len(errors.splitlines()) == 1
        return errors

    word, path = run("--keygen")[1], tmp_path / "state/keys/1.secret"
    assert "ips:2: the key of this node (a) matches no secret key" in error(f"key={A}")
    assert "ips:2: the key of this node (a) is revoked" in error("key=revoked")
    path.chmod(0o640)
    assert f"{path}: other users have access" in error(word)
    path.chmod(0o600)
    path.write_text(path.read_text()[:-5])
    assert f"{path}:1: invalid secret key" in error(word)


@pytest.mark.parametrize(("peer", "warned"), [("192.0.2.1", True), ("[::1]", False)])
def test_check_names_plain_text_beyond_loopback(run, peer, warned):
    errors = run("--check", clusterips=f"127.0.0.1 a\n{peer} b")[2]
    assert ("clusterips has no keys" in errors) == warned


def test_a_secret_key_of_format_1_opens(tmp_path):
    """The fixture holds Alice's test key of RFC 7748, section 6.1."""
    path = tmp_path / "keys/1.secret"
    path.parent.mkdir()
    path.touch(0o600)
    path.write_bytes((Path(__file__).parents[2] / "fixtures/secret-key-1.txt").read_bytes())
    public = "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a"
    assert decode_key(keygen(tmp_path).public).hex() == public
