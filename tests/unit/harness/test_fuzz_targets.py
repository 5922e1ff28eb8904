"""A short run of the targets of `make test SUITE=fuzz` on seeded mutations, without atheris."""

import random

import pytest

from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_a_parser_accepts_its_seed_and_raises_only_its_own_error(name):
    target, rng = TARGETS[name], random.Random(name)
    seeds = target.seeds()
    target.parse(seeds[0])
    for _ in range(200):
        data = bytearray(rng.choice(seeds))
        at = rng.randrange(len(data))
        data[at : at + 1] = rng.randbytes(rng.choice((0, 1, 1, 1, 2)))
        target.run(bytes(data))
