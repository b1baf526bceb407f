"""What finds each mutant: the seed that did it last, the number of seeds that must suffice, and the invariant."""

from chaos.sim.mutants import search
from chaos.sim.simulate_absence import simulate_absence

LAST_SEEDS = {}
"""The seed that last found each mutant. Seed 0 finds the others."""

SEEDS_MAX = {
    **dict.fromkeys(("budget", "garbage"), 1),
    "repair": 2,
    **dict.fromkeys(("feeds", "retention", "slices"), 20),
    **dict.fromkeys(("lifecycle", "locks"), 40),
    **dict.fromkeys(("truncates what matches", "acks without term", "acks before the sync"), 20),
    **dict.fromkeys(("forgets results", "forgets its vote"), 20),
}
"""The modules and the single mutants for which fewer seeds than `search.SEEDS` must suffice."""

INVARIANTS = {
    "feeds": ["feed", "order", "delivery"],
    "garbage": ["pace", "memory", "needless work", "dangling reference", "lost holder"],
    "lifecycle": ["never early", "lock"],
    "locks": ["lock"],
}
"""One of these invariants must find each mutant of the module."""

OWN_INVARIANT = {
    "budget": {
        "takes no turns": "latency",
        "rests without clients": "idle disk",
        "takes every gap": "quarter",
        "starves repair": "quarter",
        "waits past the deadline": "deadline",
        "fills the link": "ceiling",
    },
    "repair": {
        "counts before it copies": "copy first",
        "ignores a second failure": "order",
        "restores onto the replacement": "all disks",
        "stays on the other disks": "placement",
        "copies under an old revision": "horizon",
        "has a ceiling for each steward": "ceiling",
        "repairs alone": "division",
        "passes unfinished pages": "cursor",
        "forgets the cursors": "progress",
        "discards a search": "progress",
        "ends with the first slice": "status",
        "trusts a daemon that did not answer": "status",
        "trusts the rows": "status",
    },
}
"""In these modules, each mutant must violate the rule that it removes."""


def module_of(mutant):
    return mutant.faulty.__module__.rpartition(".")[2]


def seeds_of(mutant):
    """The seeds within which the mutant must be found. The one that last found it comes first."""
    count = SEEDS_MAX.get(mutant.name) or SEEDS_MAX.get(module_of(mutant), search.SEEDS)
    seeds = range(1 if mutant.simulate is simulate_absence else count)
    return sorted(seeds, key=lambda seed: seed != LAST_SEEDS.get(mutant.name))


def invariants_of(mutant):
    """The invariants that may find the mutant, or None if any may."""
    module = module_of(mutant)
    return [OWN_INVARIANT[module][mutant.name]] if module in OWN_INVARIANT else INVARIANTS.get(module)
