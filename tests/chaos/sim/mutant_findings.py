"""What finds each mutant: the seed that did it last, the number of seeds that must suffice, and the invariant."""

from chaos.sim.mutants import search
from chaos.sim.simulate_absence import simulate_absent_member

LAST_SEEDS = {
    "accepts old acknowledgements": 1,
    "acks without term": 16,
    "applies twice": 1,
    "believes an outdated leaf": 19,
    "believes the wall clock": 1,
    "blames others for its sync": 2,
    "bypasses compliance": 1,
    "changes members twice at once": 1,
    "client denies the uncertain": 1,
    "commits again without renewal": 1,
    "commits before the content": 1,
    "commits by disks": 4,
    "commits old terms by counting": 15,
    "commits unchecked": 3,
    "counts itself unsynced": 6,
    "counts joining members": 1,
    "counts votes by message": 8,
    "cuts a decoded piece from the start of its block": 1,
    "cuts what no database holds": 10,
    "deletes what was acknowledged": 0,
    "does not sync a backup": 1,
    "does not sync a chunk's file": 3,
    "does not sync a chunk's name": 3,
    "does not sync the journal": 2,
    "drops holders of referenced chunks": 12,
    "drops unverified fragments": 1,
    "drops unverified surplus": 8,
    "elects by the first members": 6,
    "expires by former tags": 25,
    "expires by the steward's time": 6,
    "expires without successor": 3,
    "forgets at a restart": 5,
    "forgets its vote": 1,
    "forgets results": 2,
    "forgets the hint": 1,
    "gives no slices up": 2,
    "gives up on slow followers": 2,
    "gives up on slow voters": 23,
    "ignores a failed sync": 5,
    "ignores unknown members": 8,
    "installs an older snapshot": 9,
    "judges the risk by the number of disks": 12,
    "keeps the draft of a deleted version": 1,
    "keeps the first majority": 1,
    "keeps too few versions": 8,
    "leader denies the uncertain": 2,
    "leaves the torn tail": 86,
    "lists a database that lags": 2,
    "lists without a majority": 27,
    "names keys when executed": 20,
    "overlooks new versions": 1,
    "promotes without draining": 1,
    "reads at a deposed leader": 15,
    "reads before its no-op": 2,
    "reads directly without a majority": 20,
    "removes a marker that hides": 3,
    "removes a pack too early": 4,
    "renews a share by its name": 2,
    "restores over a newer write": 2,
    "restores too high a commit": 8,
    "skims over a new term": 8,
    "skips the first entry that a follower lacks": 0,
    "swaps any draft": 7,
    "takes an unknown lag for zero": 1,
    "truncates what matches": 1,
    "trusts notices of the dead": 16,
    "trusts the layout during a growth": 4,
    "trusts the page cache": 35,
    "votes for shorter logs": 1,
    "drains into one zone": 8,
    "drops doubled fragments": 2,
    "repeats a failed sync": 3,
}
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
    seeds = range(1 if mutant.simulate is simulate_absent_member else count)
    return sorted(seeds, key=lambda seed: seed != LAST_SEEDS.get(mutant.name))


def invariants_of(mutant):
    """The invariants that may find the mutant, or None if any may."""
    module = module_of(mutant)
    return [OWN_INVARIANT[module][mutant.name]] if module in OWN_INVARIANT else INVARIANTS.get(module)
