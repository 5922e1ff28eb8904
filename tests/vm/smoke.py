"""The tests that `make test SUITE=vm-smoke` draws, in addition to those that are marked `smoke`."""

import random

TWO_GUESTS = "test_two_guests.py"
LAB_ITSELF = ("test_lab.py", "test_teardown.py")


def sample_tests(items, seed):
    """Pick one two-guest proof, and one more test. The second is another proof or, to save time in
    half of the runs, a test of the lab itself."""
    two_guests, proofs, lab = [], [], []
    for item in sorted(items, key=lambda item: item.nodeid):
        if item.path.name == TWO_GUESTS:
            two_guests.append(item)
        elif item.path.name in LAB_ITSELF:
            lab.append(item)
        elif "proof" in item.fixturenames and not item.get_closest_marker("long"):
            proofs.append(item)
    rng = random.Random(seed)
    return [rng.choice(group) for group in (two_guests, rng.choice((proofs, lab))) if group]
