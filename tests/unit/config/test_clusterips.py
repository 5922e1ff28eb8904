"""`/etc/clusterips`: parsing, the position of each error, and finding this node's own line."""

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mdcluster.config.address import DEFAULT_PORT, Address, AddressError, parse_address
from mdcluster.config.clusterips import (
    FILE_BYTES_MAX,
    ClusterFile,
    NodeLine,
    find_own_line,
    load_cluster_file,
    parse_cluster_file,
    render_line,
)
from mdcluster.config.errors import ERRORS_MAX, ClusterFileError, SelfNotFoundError
from mdcluster.config.localhost import local_addresses, local_hosts

EXAMPLE = Path(__file__).parents[3] / "clusterips.example"


def errors_in(text: str | bytes) -> list[str]:
    """Return the errors in `text`, each formatted as "line:column: message"."""
    with pytest.raises(ClusterFileError) as caught:
        parse_cluster_file(text, "f")
    assert str(caught.value) == "\n".join(map(str, caught.value.errors))
    return [str(mistake).removeprefix("f:") for mistake in caught.value.errors]


def test_a_bare_list_of_addresses() -> None:
    nodes = parse_cluster_file("10.0.0.1\n10.0.0.2\n\n10.0.0.3").nodes
    assert [node.name for node in nodes] == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    assert [node.line for node in nodes] == [1, 2, 4]
    assert nodes[0].addresses == (Address("10.0.0.1", DEFAULT_PORT),)
    assert (nodes[0].spectator, nodes[0].priority) == (False, 100)


def test_everything_on_one_line() -> None:
    text = "Host-1.Example:99,[2001:DB8::1],[fe80::1%eth0]:7\tbeta priority=7 spectator # x\r\na"
    node = parse_cluster_file(text).nodes[0]
    assert node == NodeLine(
        "beta",
        (Address("host-1.example", 99), Address("2001:db8::1"), Address("fe80::1%eth0", 7)),
        spectator=True,
        priority=7,
    )


def test_nodes_of_one_machine_differ_by_port() -> None:
    nodes = parse_cluster_file("127.0.0.1:1\n127.0.0.1:2\n").nodes
    assert [node.name for node in nodes] == ["127.0.0.1:1", "127.0.0.1:2"]


def test_the_example_is_valid() -> None:
    nodes = load_cluster_file(EXAMPLE).nodes
    assert [node.name for node in nodes] == ["alpha", "beta", "gamma", "delta"]
    assert nodes[3].spectator


@pytest.mark.parametrize(
    ("line", "place", "part"),
    [
        ("10.0.0.300", 8, "an octet from 0 to 255, found '300'"),
        ("10.0.0", 1, "four octets"),
        ("10.0.0.08", 8, "write 8"),
        ("0.0.0.0", 1, "not a unicast address"),
        ("224.0.0.1", 1, "not a unicast address"),
        ("10.0.0.1:0", 10, "a port from 1 to 65535, found '0'"),
        ("10.0.0.1:65536", 10, "a port from 1 to 65535"),
        ("10.0.0.1:", 10, "a port from 1 to 65535, found ''"),
        ("10.0.0.1:٣", 10, "a port from 1 to 65535"),
        ("10.0.0.1,", 10, "expected an address, found nothing"),
        ("10.0.0.1, 10.0.0.2", 10, "expected an address, found nothing"),
        (":7", 1, "found nothing before ':'"),
        ("fe80::1", 1, "needs brackets: [fe80::1]"),
        ("2001:db8::1:7946", 1, "[2001:db8::1]:7946 with a port"),
        ("[2001:db8::1", 13, "expected ']'"),
        ("[2001:db8::1]7", 14, "expected ':PORT'"),
        ("[2001:db8::g]", 2, "expected an IPv6 address in brackets, found '2001:db8::g'"),
        ("[::ffff:10.0.0.1]", 2, "write 10.0.0.1"),
        ("[fe80::1]", 2, "needs its interface"),
        ("[fe80::1%]", 10, "an interface name"),
        ("no_underscore", 1, "a host name of letters"),
        ("a..b", 3, "a host name of letters"),
        ("a" * 64, 1, "a host name of letters"),
        ("10.0.0.1 10.0.0.2", 10, "one node per line"),
        ("10.0.0.1 näme", 10, "expected a name"),
        ("10.0.0.1 spectatr", 10, "misspelling of option 'spectator'"),
        ("10.0.0.1 a spectatr", 12, "did you mean 'spectator'?"),
        ("10.0.0.1 a prio=3", 12, "expected an option"),
        ("10.0.0.1 priority=1001", 10, "priority=0 to 1000"),
        ("10.0.0.1 priority=", 10, "priority=0 to 1000"),
        ("10.0.0.1 priority=-1", 10, "priority=0 to 1000"),
        ("10.0.0.1 priority=1 priority=2", 21, "is listed twice"),
        ("10.0.0.1 spectator=yes", 10, "takes no value"),
        ("10.0.0.1,10.0.0.1", 10, "is listed twice"),
        ("127.0.0.1,localhost", 11, "is listed twice"),
        ("10.0.0.1 a site = east", 12, "'site' with no spaces around ="),
        ("10.0.0.1 a priority= 5", 12, "'priority' with no spaces around ="),
        ("10.0.0.1 a #\r10.0.0.2 b", 13, "found the character '\\r'"),
        ("10.0.0.1 a\0b", 11, "found the character '\\x00'"),
        ("10.0.0.1 " + "x" * 1100, 1025, "over 1024 characters"),
        (",".join(f"10.0.0.{i}" for i in range(1, 10)), 73, "more than 8 addresses"),
    ],
)
def test_an_error_has_its_column(line: str, place: int, part: str) -> None:
    found = [m for m in errors_in(f"10.9.9.9\n{line}\n") if part in m]
    assert len(found) == 1, errors_in(f"10.9.9.9\n{line}\n")
    assert found[0].startswith(f"2:{place}: ")


def test_a_comment_may_hold_any_text() -> None:
    assert len(parse_cluster_file("10.0.0.1 a # rack\u00a01, site = east\n").nodes) == 1


def test_all_errors_are_reported_at_once() -> None:
    found = errors_in(b"10.0.0.1 a\n10.0.0.1 b\n10.0.0.2 A\n\xc3\xa4\xff\n10.0.0.999:0 c x=1\n")
    assert [text.partition("; give")[0] for text in found] == [
        "2:1: the address 10.0.0.1 is already used on line 1",
        "3:10: the name 'A' is taken by line 1",
        "4:2: expected UTF-8 text, found other bytes",
        "5:12: expected a port from 1 to 65535, found '0'",
        "5:16: expected an option, 'spectator', 'priority=N', 'site=NAME', 'preferred' or "
        "'key=KEY', found 'x=1'",
    ]


@pytest.mark.parametrize("other", ["127.0.0.1", "[::1]"])
def test_localhost_duplicates_a_loopback_address(other: str) -> None:
    for first, second in (("localhost", other), (other, "localhost")):
        found = errors_in(f"{first} a\n{second} b\n")
        assert [text.partition(";")[0] for text in found] == [
            f"2:1: the address {second} is already used on line 1"
        ]
        assert parse_cluster_file(f"{first} a\n{second}:7000 b\n")
    assert parse_cluster_file("127.0.0.1 a\n[::1] b\n")


def test_file_level_errors() -> None:
    assert errors_in("# nothing\n")[0].strip().startswith("no node")
    assert errors_in("10.0.0.1 spectator")[0].startswith("1:1: no voter")
    assert "longer than" in errors_in("#" * (FILE_BYTES_MAX + 1))[0]
    many = [f"10.0.0.{i}" for i in range(1, 35)]
    assert errors_in("\n".join(many)) == ["33:1: more than 32 nodes", "34:1: more than 32 nodes"]


def test_the_number_of_errors_is_bounded() -> None:
    assert len(errors_in("?\n" * 5000)) == ERRORS_MAX


@pytest.mark.parametrize("name", ["missing", "nul\0", "."])
def test_a_file_that_cannot_be_read(tmp_path: Path, name: str) -> None:
    with pytest.raises(ClusterFileError, match="cannot be read"):
        load_cluster_file(f"{tmp_path}/{name}")


def test_the_digest_is_of_voters_only() -> None:
    one = parse_cluster_file("10.0.0.1 a\n10.0.0.2 b\n").voters_digest()
    assert (
        parse_cluster_file("# c\n10.0.0.2 b\n10.0.0.3 s spectator\n10.0.0.1 a").voters_digest()
        == one
    )
    assert parse_cluster_file("10.0.0.1 a\n10.0.0.2:7 b\n").voters_digest() != one
    assert re.fullmatch(r"[0-9a-f]{64}", one)


THREE_NODES = parse_cluster_file("10.0.0.1,10.1.0.1 alpha\n10.0.0.2 beta\n[fe80::3%eth0] gamma\n")
LOOPBACK_NODES = parse_cluster_file("127.0.0.1:1 a\n127.0.0.1:2 b\n")


def test_a_node_finds_itself() -> None:
    assert find_own_line(THREE_NODES, None, {"10.1.0.1", "10.0.0.9"}).name == "alpha"
    assert find_own_line(THREE_NODES, None, {"fe80::3"}).name == "gamma"
    assert find_own_line(THREE_NODES, "Beta", {"10.0.0.1"}).name == "beta"
    assert find_own_line(LOOPBACK_NODES, "b", ()).line == 2


@pytest.mark.parametrize(
    ("file", "name", "local", "part"),
    [
        (THREE_NODES, None, {"10.0.0.9"}, "no line of clusterips has an address of this machine"),
        (THREE_NODES, None, {"10.0.0.1", "10.0.0.2"}, "alpha (line 1), beta (line 2)"),
        (LOOPBACK_NODES, None, (), "with --name, for example --name a"),
        (THREE_NODES, "betta", (), "did you mean 'beta'?"),
        (THREE_NODES, "", (), "no line of clusterips is named ''"),
    ],
)
def test_a_node_that_cannot_find_its_own_line(
    file: ClusterFile, name: str | None, local: set[str], part: str
) -> None:
    with pytest.raises(SelfNotFoundError) as caught:
        find_own_line(file, name, local)
    assert part in str(caught.value)


def test_this_machine_has_its_loopback() -> None:
    assert {"127.0.0.1", "::1", "localhost"} <= local_addresses()
    hosts = local_hosts(["127.0.0.77", "192.0.2.250", "a..b", "x" * 300])
    assert "127.0.0.77" in hosts
    assert not hosts & {"192.0.2.250", "a..b", "x" * 300}


WORDS = ["10.0.0.1", "[fe80::1%a]", "a", ":", ",", "spectator", "priority=", "[", "]", "%", "1" * 9]
token_mixtures = st.lists(
    st.sampled_from([*WORDS, " ", "\n", "\t", "#", "\r", "\0", "ä", "=", "."])
).map("".join)


@pytest.mark.extended
@given(st.one_of(st.binary(max_size=300), st.text(max_size=300), token_mixtures))
def test_any_input_is_a_file_or_an_error(data: bytes | str) -> None:
    try:
        parsed = parse_cluster_file(data)
    except ClusterFileError as error:
        assert 1 <= len(error.errors) <= ERRORS_MAX
        assert all(mistake.text for mistake in error.errors)
    else:
        assert parse_cluster_file("\n".join(map(render_line, parsed.nodes))) == parsed


@given(st.one_of(st.text(max_size=60), token_mixtures))
def test_any_text_is_an_address_or_an_error(text: str) -> None:
    try:
        address = parse_address(text)
    except AddressError as error:
        assert 0 <= error.offset <= len(text)
    else:
        assert parse_address(str(address)) == address


hosts = st.one_of(
    st.ip_addresses(v=4).filter(lambda a: not (a.is_multicast or a.is_unspecified)).map(str),
    st.from_regex(r"[a-z][a-z0-9]{0,8}(\.[a-z][a-z0-9-]{0,8}[a-z0-9]){0,3}", fullmatch=True),
    st.integers(1, 2**64).map(lambda low: f"2001:db8::{low & 0xFFFF or 1:x}"),
).filter(lambda host: host != "255.255.255.255")
names = st.from_regex(r"n[A-Za-z0-9_-]{0,20}", fullmatch=True)


@st.composite
def cluster_files(draw: st.DrawFn) -> ClusterFile:
    """Draw a valid file, with unique names and addresses and at least one voter."""
    every = draw(
        st.lists(
            st.builds(Address, hosts, st.integers(1, 65535)), min_size=1, max_size=9, unique=True
        )
    )
    called = draw(st.lists(names, min_size=len(every), max_size=len(every), unique_by=str.lower))
    return ClusterFile(
        tuple(
            NodeLine(
                name if draw(st.booleans()) else str(address),
                (address,),
                spectator=index > 0 and draw(st.booleans()),
                priority=draw(st.integers(0, 1000)),
            )
            for index, (name, address) in enumerate(zip(called, every, strict=True))
        )
    )


@pytest.mark.extended
@given(cluster_files())
def test_a_rendered_file_reads_back(cluster_file: ClusterFile) -> None:
    read = parse_cluster_file("\n".join(map(render_line, cluster_file.nodes)))
    assert read == cluster_file
    assert read.voters_digest() == cluster_file.voters_digest()
