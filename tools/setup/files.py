"""Text edits of clusterips and mdcluster.toml that preserve comments and layout, without I/O."""

import tomllib
from collections.abc import Iterator, Mapping, MutableMapping
from typing import Any

import tomlkit

from mdcluster.config.clusterips import NodeLine, parse_cluster_file, render_line
from mdcluster.config.errors import ConfigError
from mdcluster.config.settings import Settings, parse_settings
from mdcluster.control.provision import SetupError
from mdcluster.fence.checks import SECRET_OPTION_PATTERN
from mdcluster.tools.setup.request import TomlTable

TomlKeyPath = tuple[str, ...]


def nodes_of(text: str) -> dict[str, NodeLine] | None:
    """Parse clusterips into nodes by name. Return {} if it has only comments, None if invalid."""
    if not any(line.partition("#")[0].strip() for line in text.splitlines()):
        return {}
    try:
        return {node.name: node for node in parse_cluster_file(text).nodes}
    except ConfigError:
        return None


def with_node(text: str, node: NodeLine) -> str:
    if node.name in (nodes_of(text) or {}):
        return text
    if text and not text.endswith("\n"):
        text += "\n"
    return text + render_line(node) + "\n"


def without_node(text: str, name: str) -> str:
    node = (nodes_of(text) or {}).get(name)
    lines = enumerate(text.split("\n"), start=1)
    return "\n".join(line for number, line in lines if node is None or number != node.line)


def flat_toml_values(text: str) -> dict[TomlKeyPath, Any]:
    return dict(flatten(tomllib.loads(text)))


def flatten(table: Mapping[str, Any], above: TomlKeyPath = ()) -> Iterator[tuple[TomlKeyPath, Any]]:
    for key, value in table.items():
        if isinstance(value, Mapping):
            yield from flatten(value, (*above, key))
        else:
            yield (*above, key), value


def changed_keys(old: str, new: str) -> list[str]:
    """Return the keys of the settings in `old` that `new` omits or changes."""
    kept = flat_toml_values(new)
    return [".".join(key) for key, value in flat_toml_values(old).items() if kept.get(key) != value]


def with_settings(text: str, changes: TomlTable) -> str:
    wanted = flat_toml_values(text) | dict(flatten(changes))
    if wanted == flat_toml_values(text):
        return text
    document = tomlkit.parse(text)
    _merge(document, changes)
    return _toml_with_values(tomlkit.dumps(document), wanted)


def _merge(table: MutableMapping[str, Any], changes: TomlTable) -> None:
    for key, value in changes.items():
        if isinstance(value, dict) and key in table:
            _merge(table[key], value)
        elif isinstance(value, dict) and isinstance(table, tomlkit.items.InlineTable):
            table[key] = tomlkit.inline_table()
            _merge(table[key], value)
        else:
            table[key] = value


def without_fence_options(text: str, name: str) -> str:
    own = ("fence", "agent", "nodes", name)
    agent = parse_settings(text).fence.agent
    if agent is None or name not in agent.nodes:
        return text
    document: Any = tomlkit.parse(text)
    del document["fence"]["agent"]["nodes"][name]
    wanted = {key: value for key, value in flat_toml_values(text).items() if key[:4] != own}
    return _toml_with_values(tomlkit.dumps(document), wanted)


def _toml_with_values(text: str, wanted: dict[TomlKeyPath, Any]) -> str:
    """Return the TOML `text` if its values equal `wanted`. Otherwise tomlkit has misplaced a key,
    so generate new text from `wanted`, without comments."""
    try:
        if flat_toml_values(text) == wanted:
            return text
    except tomllib.TOMLDecodeError:
        pass
    document: TomlTable = {}
    for (*parents, last), value in wanted.items():
        table = document
        for parent in parents:
            table = table.setdefault(parent, {})
        table[last] = value
    return tomlkit.dumps(document)


def parse_planned_settings(text: str) -> Settings:
    try:
        return parse_settings(text, "the planned mdcluster.toml")
    except ConfigError as error:
        raise SetupError(str(error)) from None


def has_secrets(text: str) -> bool:
    return any(SECRET_OPTION_PATTERN.search(key[-1]) for key in flat_toml_values(text))


def display_lines(text: str) -> list[str]:
    values = flat_toml_values(text).items()
    return [
        f"{'.'.join(key)} = "
        + ("(hidden)" if SECRET_OPTION_PATTERN.search(key[-1]) else tomlkit.item(value).as_string())
        for key, value in values
    ]
