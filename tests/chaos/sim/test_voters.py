"""The metadata keeps its invariants while members are added and removed under faults."""

from collections import Counter

import pytest

from chaos.sim.simulate_voters import simulate


@pytest.mark.exhaustive
@pytest.mark.parametrize("seeds", [range(9), pytest.param(range(9, 100), marks=pytest.mark.soak)])
def test_the_invariants_hold_while_members_change(seeds: range) -> None:
    counts: Counter[str] = Counter()
    for seed in seeds:
        outcome = simulate(seed)
        assert not outcome.broken, seed
        counts.update(outcome.counts)
    for change in ("AddLearner", "PromoteLearner", "RemoveSlot"):
        assert counts[f"committed changes: {change}"] >= len(seeds) / 2
