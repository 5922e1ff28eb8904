"""Takeovers by the rules for many arrays, among hosts that do not always write."""

from dataclasses import replace

from mdcluster.core.writer.commit.blank_slots import BlankSlots
from tests.sim import large_clusters, scenes
from tests.sim.cores import node_core
from tests.sim.swarm import run_seed


def writer_dies(run):
    world = run.world
    run.rng.choice(list(world.disks.values())).slow_us = 60_000
    host = world.hosts[scenes._writer(run)]
    world.after_us(300_000, host.crash)
    world.after_us(4_000_000, run.boot, host)


def takeover(seed):
    config = scenes.config_factory(writer_dies, arrays=3, assume_clean=True)()
    with large_clusters.as_large():
        return run_seed(seed, node_core, config)


def test_blank_slots_are_freed_without_breaking_an_invariant():
    runs = [takeover(seed) for seed in (1, 2)]
    assert [why for _, why in runs] == ["", ""]
    assert any(world.event_counts["blank slots"] for world, _ in runs)


def test_a_dirty_slot_that_is_taken_for_blank_is_caught(monkeypatch):
    real = BlankSlots.on_read
    monkeypatch.setattr(BlankSlots, "on_read", lambda x, ev: real(x, replace(ev, is_blank=True)))
    assert "freed with its bits" in takeover(1)[1]
