"""Benchmark of how long writes stall at the surviving site, for each way to lose the other site."""

import itertools
import random

from tests.vm.bench.rounds import median_row, numbers
from tests.vm.cluster.site_loss import LAB, SitesProof
from tests.vm.cluster.sites import TwoSiteCluster
from tests.vm.lab import Lab

POWER, LINK, STORAGE = (
    "the writer's site loses power",
    "all links are cut",
    "the storage link is cut",
)
TARGETS_S = {
    "reservations": {POWER: 8, LINK: 8, STORAGE: 20},
    "watchdog": {POWER: 40, LINK: 40, STORAGE: 20},
}


def measure(fencing, run):
    with Lab(kernel=run.kernel, **LAB) as lab:
        proof = SitesProof(lab, TwoSiteCluster(lab, fencing, named=True), random.Random(0))
        proof.ensure_ready()
        for winner, loser in itertools.cycle([proof.names, proof.names[::-1]]):
            proof.make_writer(loser)
            found = {POWER: proof.lose_site(winner, power=True)}
            proof.make_writer(winner)
            found[LINK] = proof.lose_site(winner, power=False)
            proof.make_writer(winner)
            found[STORAGE] = proof.cut_storage_link(winner)
            yield {event: outcome.stall_s for event, outcome in found.items()}


def table(fencing, rounds):
    part = f"two sites, {fencing}"
    return [
        median_row(part, f"longest write: {event}", numbers(rounds, event), "s", aim_s)
        for event, aim_s in TARGETS_S[fencing].items()
    ]
