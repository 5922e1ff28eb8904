"""The parser for `/etc/clusterips`, which lists one node of the cluster per line.

    ADDRESS[:PORT][,ADDRESS...] [NAME] [option...]      # comment

A listed node becomes a voter only when a commit adds it.
"""

import difflib
import hashlib
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from mdcluster.config import errors
from mdcluster.config.address import DEFAULT_PORT, Address, AddressError, parse_address
from mdcluster.config.keytext import KEY_CHARS, decode_key
from mdcluster.config.sites import SITE_NAME, SITE_NAME_DESCRIPTION
from mdcluster.host.files import decode_text, read_bounded

CLUSTER_FILE = "/etc/clusterips"
FILE_BYTES_MAX = 64 * 1024
LINE_CHARS_MAX = 1024
NODES_MAX = 32
ADDRESSES_MAX = 8
NAME_CHARS_MAX = 63
PRIORITY_DEFAULT = 100
PRIORITY_MAX = 1000
KEYS_PER_NODE_MAX = 2
REVOKED = "revoked"

_OPTIONS = ("spectator", "priority")
_SITE_OPTIONS = ("site", "preferred")
_SPACED_OPTION = re.compile(r"(?<=\s)(site|priority|key)(\s+=|=\s+\S)")
_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]")
"""Options that are not reserved words, since files of earlier releases may use them as names."""
_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{NAME_CHARS_MAX - 1}}}")
_TOKEN = re.compile(r"[^ \t]+")
_WELL_KNOWN_HOSTS = {"localhost": ("127.0.0.1", "::1")}
"""The addresses that a host name always has, regardless of DNS (RFC 6761)."""
_ADDRESS_LIKE = re.compile(r"[0-9.]*\.[0-9.]*|.*[:,\[\]].*")


@dataclass(frozen=True, slots=True)
class NodeLine:
    """One line of clusterips. Each address belongs to a separate network link. `keys` has the
    node's public key, or two valid keys during a rotation, of which the node uses the last."""

    name: str
    addresses: tuple[Address, ...]
    spectator: bool = False
    priority: int = PRIORITY_DEFAULT  # Elections prefer the voter with the higher value.
    line: int = field(default=0, compare=False)  # the line number in the file
    keys: tuple[str, ...] = ()
    revoked: bool = False
    site: str = ""
    preferred: bool = False  # This node's site wins a tie between two sites.


@dataclass(frozen=True, slots=True)
class ClusterFile:
    nodes: tuple[NodeLine, ...]
    warnings: tuple[str, ...] = field(default=(), compare=False)

    @property
    def voters(self) -> tuple[NodeLine, ...]:
        return tuple(node for node in self.nodes if not node.spectator)

    @property
    def uses_keys(self) -> bool:
        """Whether connections between nodes are authenticated and encrypted."""
        return any(node.keys or node.revoked for node in self.nodes)

    def voters_digest(self) -> str:
        """Return a SHA-256 hex digest of the voter lines, ignoring order, keys and comments."""
        lines = sorted(render_line(replace(node, keys=(), revoked=False)) for node in self.voters)
        return hashlib.sha256("\n".join(["mdcluster voters 1", *lines]).encode()).hexdigest()


def load_cluster_file(path: Path | str = CLUSTER_FILE) -> ClusterFile:
    try:
        data = read_bounded(path, FILE_BYTES_MAX)
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else str(error)
        text = f"cannot be read: {why}; expected one node per line, see man 5 clusterips"
        raise errors.ClusterFileError([errors.ConfigProblem(str(path), 0, 0, text)]) from None
    return parse_cluster_file(data, str(path))


def parse_cluster_file(data: bytes | str, file: str = CLUSTER_FILE) -> ClusterFile:
    """Parse clusterips, or raise `ClusterFileError` with all errors, each prefixed by `file`."""
    return _Parser(file).parse(data)


def render_line(node: NodeLine) -> str:
    """Format a node as a clusterips line, without a newline. Parsing the line gives `node` back."""
    words = [",".join(map(str, node.addresses))]
    if node.name != str(node.addresses[0]):
        words.append(node.name)
    if node.spectator:
        words.append("spectator")
    if node.priority != PRIORITY_DEFAULT:
        words.append(f"priority={node.priority}")
    if node.site:
        words.append(f"site={node.site}")
    if node.preferred:
        words.append("preferred")
    words += [f"key={key}" for key in ((REVOKED,) if node.revoked else node.keys)]
    return " ".join(words)


def find_own_line(
    cluster_file: ClusterFile, name: str | None, local_addresses: Iterable[str]
) -> NodeLine:
    """Return this node's line, selected by `name` or else by this machine's host names and
    canonical IP addresses (without zones). Raise `SelfNotFoundError` unless exactly one matches."""
    if name is not None:
        return _find_node_by_name(cluster_file, name)
    local = frozenset(local_addresses)
    found = [
        node
        for node in cluster_file.nodes
        if any(_is_local_host(address.host, local) for address in node.addresses)
    ]
    if len(found) == 1:
        return found[0]
    if found:
        raise errors.SelfNotFoundError(
            f"several lines of clusterips match this machine: {_format_nodes(found)}; select one "
            f"with --name, for example --name {found[0].name}"
        )
    raise errors.NoAddressError(
        "no line of clusterips has an address of this machine "
        f"({_join_truncated(sorted(local))}); it lists {_format_nodes(cluster_file.nodes)}; "
        "add a line, or select one with --name"
    )


def _is_local_host(host: str, local: frozenset[str]) -> bool:
    """Return whether `host` is this machine. All of 127.0.0.0/8 counts, even if not in `local`."""
    return host.partition("%")[0] in local or bool(re.fullmatch(r"127(\.[0-9]+){3}", host))


def _find_node_by_name(cluster_file: ClusterFile, name: str) -> NodeLine:
    for node in cluster_file.nodes:
        if node.name.lower() == name.lower():
            return node
    raise errors.SelfNotFoundError(
        f"no line of clusterips is named {name!r}; "
        f"it lists {_format_nodes(cluster_file.nodes)}{did_you_mean(name, cluster_file.nodes)}"
    )


def did_you_mean(word: str, known: Iterable[str | NodeLine]) -> str:
    """Return the suffix ", did you mean 'x'?" if a known word resembles `word`, or else ""."""
    names = [item.name if isinstance(item, NodeLine) else item for item in known]
    close = difflib.get_close_matches(word[:NAME_CHARS_MAX].lower(), names, n=1, cutoff=0.7)
    return f", did you mean {close[0]!r}?" if close else ""


def _format_nodes(nodes: Iterable[NodeLine]) -> str:
    return _join_truncated([f"{node.name} (line {node.line})" for node in nodes])


def _join_truncated(words: list[str], words_max: int = 12) -> str:
    more = f" and {len(words) - words_max} more" if len(words) > words_max else ""
    return ", ".join(words[:words_max]) + more if words else "none"


def _warnings(file: str, nodes: list[NodeLine]) -> Iterator[str]:
    hosts = {address.host for node in nodes for address in node.addresses}
    for node in nodes:
        first, *others = node.addresses
        if first.port == DEFAULT_PORT and _is_port(node.name):
            first = replace(first, port=int(node.name))
            intended = replace(node, name=str(first), addresses=(first, *others))
            cause = f"{node.name} is taken as the node's name, not as its port"
        elif first.host == "localhost" and "127.0.0.1" in hosts:
            intended = replace(node, addresses=(replace(first, host="127.0.0.1"), *others))
            cause = "localhost and 127.0.0.1 are the same machine"
        else:
            continue
        yield f"{file}:{node.line}: {cause}; did you mean '{render_line(intended)}'?"


def _is_port(word: str) -> bool:
    """Return whether `word` looks like a port. A number below 1024 is more likely a node name."""
    return bool(re.fullmatch(r"[0-9]{4,5}", word)) and 1024 <= int(word) <= 65535


def _word_order_error(words: list[str]) -> str | None:
    """Return an error if the words are in the order `NAME ADDRESS` or `ADDRESS PORT NAME`."""
    first, second, third = (*words, "", "", "")[:3]
    if _ADDRESS_LIKE.fullmatch(second) and "=" not in second and not _ADDRESS_LIKE.fullmatch(first):
        return f"the address comes before the name; did you mean '{second} {first}'?"
    named = _NAME.fullmatch(third) and len(third) != KEY_CHARS and third.lower() not in _OPTIONS
    if _is_port(second) and named:
        return f"a port follows its address after a colon; did you mean '{first}:{second} {third}'?"
    return None


class _Parser:
    """A single-use parser for one file, which collects the valid nodes and all errors."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._errors: list[errors.ConfigProblem] = []
        self._nodes: list[NodeLine] = []
        self._line_by_address: dict[Address, int] = {}
        self._line_by_name: dict[str, int] = {}
        self._line_by_key: dict[str, int] = {}

    def parse(self, data: bytes | str) -> ClusterFile:
        for number, line in enumerate(self._lines(data), start=1):
            self._parse_line(number, line)
        if not self._errors:
            self._check_across_lines()
        if self._errors:
            raise errors.ClusterFileError(self._errors[: errors.ERRORS_MAX])
        return ClusterFile(tuple(self._nodes), tuple(_warnings(self._file, self._nodes)))

    def _add_error(self, line: int, column: int, text: str) -> None:
        if len(self._errors) < errors.ERRORS_MAX:
            self._errors.append(errors.ConfigProblem(self._file, line, column, text))

    def _lines(self, data: bytes | str) -> Iterator[str]:
        raw = data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data
        if len(raw) > FILE_BYTES_MAX:
            self._add_error(0, 0, f"the file is longer than {FILE_BYTES_MAX} bytes")
            return
        for number, raw_line in enumerate(raw.split(b"\n"), start=1):
            decode: Callable[[bytes], str] = decode_text if number == 1 else bytes.decode
            try:
                yield decode(raw_line.removesuffix(b"\r"))
            except UnicodeDecodeError as error:
                column = len(decode(raw_line[: error.start])) + 1
                self._add_error(number, column, "expected UTF-8 text, found other bytes")
                yield ""

    def _parse_line(self, number: int, line: str) -> None:
        if len(line) > LINE_CHARS_MAX:
            self._add_error(
                number, LINE_CHARS_MAX + 1, f"over {LINE_CHARS_MAX} characters in a line"
            )
            return
        content = line.partition("#")[0]
        for column, char in enumerate(line, start=1):
            # A control character may look like the end of a comment, which would hide a node.
            is_harmless = column > len(content) and not _CONTROL_CHARACTER.match(char)
            if not (char.isprintable() or char == "\t" or is_harmless):
                self._add_error(number, column, f"expected text, found the character {char!a}")
                return
        tokens = [(m.start() + 1, m.group()) for m in _TOKEN.finditer(content)]
        if spaced := _SPACED_OPTION.search(content):
            text = f"write the option {spaced[1]!r} with no spaces around ="
            self._add_error(number, spaced.start() + 1, text)
        elif error := _word_order_error([word for _, word in tokens]):
            self._add_error(number, tokens[0][0], error)
        elif tokens:
            self._parse_node(number, tokens)

    def _parse_node(self, number: int, tokens: list[tuple[int, str]]) -> None:
        before = len(self._errors)
        column, text = tokens[0]
        addresses = self._parse_addresses(number, column, text)
        rest = tokens[1:]
        name, name_column = (str(addresses[0]) if addresses else ""), column
        if rest and "=" not in rest[0][1] and rest[0][1].lower() not in _OPTIONS:
            name_column, name = rest.pop(0)
            self._check_name(number, name_column, name)
        key_tokens = [token for token in rest if token[1].startswith("key=")]
        keys, revoked = self._parse_keys(number, key_tokens)
        site_tokens = [t for t in rest if t[1].startswith("site=") or t[1] == "preferred"]
        site, preferred = self._parse_site(number, site_tokens)
        others = [token for token in rest if token not in key_tokens + site_tokens]
        spectator, priority = self._parse_options(number, others)
        if len(self._errors) == before:
            first = self._line_by_name.setdefault(name.lower(), number)
            if first != number:
                self._add_error(number, name_column, f"the name {name!r} is taken by line {first}")
        if len(self._nodes) == NODES_MAX:
            self._add_error(number, column, f"more than {NODES_MAX} nodes")
        elif len(self._errors) == before:
            self._nodes.append(
                NodeLine(
                    name, addresses, spectator, priority, number, keys, revoked, site, preferred
                )
            )

    def _parse_addresses(self, number: int, column: int, text: str) -> tuple[Address, ...]:
        addresses: list[Address] = []
        here: set[Address] = set()
        for piece in text.split(","):
            try:
                address = parse_address(piece)
            except AddressError as error:
                self._add_error(number, column + error.offset, str(error))
            else:
                hosts = (address.host, *_WELL_KNOWN_HOSTS.get(address.host, ()))
                same = {Address(host, address.port) for host in hosts}
                first = min(self._line_by_address.setdefault(one, number) for one in same)
                if same & here:
                    self._add_error(number, column, f"the address {address} is listed twice")
                elif first != number:
                    meant = replace(address, port=address.port % 65535 + 1)
                    self._add_error(
                        number,
                        column,
                        f"the address {address} is already used on line {first}; give this node "
                        f"its own address, or on the same machine its own port, as in '{meant}'",
                    )
                elif len(addresses) == ADDRESSES_MAX:
                    self._add_error(
                        number, column, f"more than {ADDRESSES_MAX} addresses for one node"
                    )
                addresses.append(address)
                here |= same
            column += len(piece) + 1
        return tuple(addresses)

    def _check_name(self, number: int, column: int, name: str) -> None:
        option = difflib.get_close_matches(name.lower(), _OPTIONS, n=1, cutoff=0.8)
        if option:  # Reject the name, or a mistyped 'spectator' would silently make a voter.
            self._add_error(
                number,
                column,
                f"the name {name!r} looks like a misspelling of option {option[0]!r}",
            )
        elif _ADDRESS_LIKE.fullmatch(name):
            self._add_error(
                number,
                column,
                f"expected a name, found {name!r}: list one node per line, and separate its "
                "addresses by commas, without spaces",
            )
        elif not _NAME.fullmatch(name):
            self._add_error(
                number,
                column,
                f"expected a name of up to {NAME_CHARS_MAX} letters, digits, '.', '_' and '-', "
                f"found {name!r}",
            )

    def _parse_options(self, number: int, tokens: list[tuple[int, str]]) -> tuple[bool, int]:
        spectator, priority = False, PRIORITY_DEFAULT
        seen: set[str] = set()
        for column, token in tokens:
            key, equals, value = token.partition("=")
            if key in seen:
                self._add_error(number, column, f"the option {key!r} is listed twice")
            elif key == "spectator" and not equals:
                spectator = True
            elif key == "spectator":
                self._add_error(number, column, "the option 'spectator' takes no value")
            elif key == "priority":
                priority = self._parse_priority(number, column, token, value)
            elif len(token) == KEY_CHARS:  # The message omits the token, which may be a secret key.
                self._add_error(
                    number, column, "expected key=KEY, as mdclusterd --keygen prints it"
                )
            else:
                self._add_error(
                    number,
                    column,
                    "expected an option, 'spectator', 'priority=N', 'site=NAME', 'preferred' or "
                    f"'key=KEY', found {token!r}{did_you_mean(key, (*_OPTIONS, *_SITE_OPTIONS))}",
                )
            seen.add(key)
        return spectator, priority

    def _parse_site(self, number: int, tokens: list[tuple[int, str]]) -> tuple[str, bool]:
        sites = [(at, word.removeprefix("site=")) for at, word in tokens if word != "preferred"]
        preferred = len(sites) < len(tokens)
        if len(sites) > 1:
            self._add_error(number, sites[1][0], "the option 'site' is listed twice")
        elif sites and not SITE_NAME.fullmatch(sites[0][1]):
            self._add_error(
                number, sites[0][0], f"expected {SITE_NAME_DESCRIPTION}, found {sites[0][1]!r}"
            )
        elif preferred and not sites:
            self._add_error(number, tokens[0][0], "'preferred' marks a site; add site=NAME")
        return sites[0][1] if sites else "", preferred

    def _parse_keys(
        self, number: int, tokens: list[tuple[int, str]]
    ) -> tuple[tuple[str, ...], bool]:
        """Return the line's valid keys, and whether the line says `key=revoked`."""
        keys: list[str] = []
        for column, token in tokens:
            key = token.removeprefix("key=")
            if key == REVOKED and len(tokens) == 1:
                return (), True
            if error := self._key_error(key, len(keys)):
                self._add_error(number, column, error)
            else:
                self._line_by_key[key] = number
                keys.append(key)
        return tuple(keys), False

    def _key_error(self, key: str, index: int) -> str | None:
        if key == REVOKED:
            return "key=revoked replaces the node's keys; remove the others from this line"
        try:
            decode_key(key)
        except ValueError as error:
            return f"invalid key: {error}; copy the output of mdclusterd --keygen on that node"
        if key in self._line_by_key:
            return (
                f"this key is already on line {self._line_by_key[key]}; each node needs its own "
                "(mdclusterd --keygen; add --rotate for a new one)"
            )
        return (
            f"more than {KEYS_PER_NODE_MAX} keys; remove the oldest"
            if index == KEYS_PER_NODE_MAX
            else None
        )

    def _parse_priority(self, number: int, column: int, token: str, value: str) -> int:
        if re.fullmatch(r"[0-9]{1,4}", value, re.ASCII) and int(value) <= PRIORITY_MAX:
            return int(value)
        self._add_error(number, column, f"expected priority=0 to {PRIORITY_MAX}, found {token!r}")
        return PRIORITY_DEFAULT

    def _check_across_lines(self) -> None:
        keyless = [node for node in self._nodes if not (node.keys or node.revoked)]
        for node in keyless if len(keyless) < len(self._nodes) else ():
            self._add_error(
                node.line,
                1,
                f"{node.name} has no key, but other nodes have; run mdclusterd --keygen on it and "
                "append the output to this line",
            )
        preferred = [node for node in self._nodes if node.preferred]
        for node in (node for node in preferred if node.site != preferred[0].site):
            text = f"only one site can be preferred, and line {preferred[0].line} prefers"
            self._add_error(node.line, 1, f"{text} {preferred[0].site}")
        if not self._nodes:
            self._add_error(0, 0, "no node: expected at least one line 'ADDRESS[:PORT] [NAME]'")
        elif all(node.spectator for node in self._nodes):
            self._add_error(
                self._nodes[0].line, 1, "no voter: expected at least one node without 'spectator'"
            )
