"""The advice for raising the feature level, which refusals and `mdcadm --cluster` share."""

from collections.abc import Collection, Sequence


def steps_to_raise_level(behind: Sequence[str], holders: Collection[str]) -> str:
    """`behind` names the nodes that keep the level down. The `holders` do so by a setting."""
    steps = []
    if outdated := ", ".join(name for name in behind if name not in holders):
        steps.append(f"upgrade and start mdclusterd on {outdated}")
    if holding := ", ".join(name for name in behind if name in holders):
        steps.append(f"remove [policy] feature_level_max and restart mdclusterd on {holding}")
    return "; ".join(steps)
