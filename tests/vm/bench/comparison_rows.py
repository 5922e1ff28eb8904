"""Table rows that compare the stacks. A stack that was not measured gets no row."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from tests.bench.figures import Figure
from tests.vm.bench.rounds import Round, median_row, numbers, ratios
from tests.vm.bench.stacks import CLUSTERED, OURS, PLAIN


@dataclass(frozen=True, slots=True)
class ComparisonRows:
    rounds: Sequence[Round]
    part: str

    def values(self, key: str, what: str, unit: str) -> list[Figure]:
        return [
            median_row(self.part, f"{stack}: {what}", found, unit)
            for stack in (OURS, PLAIN, CLUSTERED)
            if (found := numbers(self.rounds, f"{stack}/{key}"))
        ]

    def ratio(
        self, key: str, peer: str, aim: float, sense: Literal["at_most", "at_least"]
    ) -> list[Figure]:
        both = [one for one in self.rounds if f"{peer}/{key}" in one]
        found = ratios(both, f"{OURS}/{key}", of=f"{peer}/{key}")
        return (
            [median_row(self.part, f"against {peer}", found, "ratio", aim, sense)] if both else []
        )
