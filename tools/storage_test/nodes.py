"""The nodes of a storage test, and how they are asked."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from mdcluster.control.json_records import from_json
from mdcluster.control.storage_test import StorageTestError, StorageTestOp, StorageTestStep
from mdcluster.errors import MdclusterError
from mdcluster.scheduling.threads import start_future


@dataclass(frozen=True)
class Nodes:
    run: str
    send: Callable[[str, StorageTestStep], Any]
    origin: str
    voters: tuple[str, ...]  # by slot
    spectators: tuple[str, ...] = ()  # They only lock the LUNs that they see.

    def ask(self, node: str, op: StorageTestOp, **fields: Any) -> Any:
        try:
            return self.send(node, StorageTestStep(self.run, op, **fields))
        except MdclusterError as error:
            raise StorageTestError(f"{node}: {error}") from None

    def get[T](self, kind: type[T], node: str, op: StorageTestOp, **fields: Any) -> T:
        return from_json(kind, self.ask(node, op, **fields), f"{node}'s answer", strict=False)

    def each[T](self, call: Callable[[str], T], names: Iterable[str] | None = None) -> dict[str, T]:
        """Call for all voters, or `names`, at once. Raise the first error when all have ended."""
        futures = {x: start_future(call, x) for x in (self.voters if names is None else names)}
        for future in futures.values():
            future.exception()
        return {name: future.result() for name, future in futures.items()}

    def ask_all(self, op: StorageTestOp, **fields: Any) -> dict[str, Any]:
        return self.each(lambda node: self.ask(node, op, **fields))

    def get_all[T](self, kind: type[T], op: StorageTestOp, **fields: Any) -> dict[str, T]:
        return self.each(lambda node: self.get(kind, node, op, **fields))

    def after(self, slot: int) -> str:
        return self.voters[(slot + 1) % len(self.voters)]
