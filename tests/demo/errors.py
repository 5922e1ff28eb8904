"""Failed checks of the demo."""

from mdcluster.errors import MdclusterError


class CheckError(MdclusterError):
    """A check of the demo failed."""


def check(condition: bool, text: str) -> None:
    if not condition:
        raise CheckError(text)
