"""Exceptions for invalid configuration files and for an unusable state directory."""

from collections.abc import Iterable
from dataclasses import dataclass

from mdcluster.errors import MdclusterError

ERRORS_MAX = 100


@dataclass(frozen=True, slots=True, order=True)
class ConfigProblem:
    """One error in a file. `line` and `column` start at 1, and 0 means unknown."""

    file: str
    line: int
    column: int
    text: str

    def __str__(self) -> str:
        position = [str(number) for number in (self.line, self.column) if number]
        return f"{':'.join([self.file, *position])}: {self.text}"


class InvalidValueError(ValueError):
    """A setting has an invalid value. The message describes the expected values."""

    def __init__(self, *args: object, is_question: bool = False) -> None:
        super().__init__(*args)
        self.is_question = is_question


class ConfigError(MdclusterError):
    """The configuration of this node cannot be used."""


class ConfigFileError(ConfigError):
    """A configuration file has errors. `errors` lists them in file order."""

    def __init__(self, errors: Iterable[ConfigProblem]) -> None:
        self.errors = tuple(sorted(errors))
        super().__init__("\n".join(map(str, self.errors)))


class ClusterFileError(ConfigFileError):
    """`/etc/clusterips` is unreadable or invalid."""


class SettingsError(ConfigFileError):
    """`/etc/mdcluster.toml` is unreadable or invalid."""


class SelfNotFoundError(ConfigError):
    """No line of `/etc/clusterips` matches this node, or several lines do."""


class NoAddressError(SelfNotFoundError):
    """This machine has no address listed in clusterips, perhaps because its network is not up."""


class IdentityError(ConfigError):
    """The state directory or the node's identity in it cannot be used."""


class StateInUseError(IdentityError):
    """Another daemon uses the same state directory. `pid` is its process ID, or 0 if unknown."""

    def __init__(self, text: str, pid: int) -> None:
        self.pid = pid
        super().__init__(text)
