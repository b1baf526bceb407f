"""Computes the placement weights with which a server's drives fill up together.

Weights in proportion to the sizes are not enough. A chunk goes to several different drives, so a large drive would get
less than its share, and the small drives would fill first. `cluster.placement` ranks the drives like exponential clocks
whose rates are the weights, and a chunk goes to the drives whose clocks ring first. This module integrates the
probability of that, and corrects the weights until each drive gets its share.
"""

from collections import Counter
from collections.abc import Mapping
from math import exp, log

from cluster.planner.model import Server
lazy from cluster.planner.space import capacities, usable_bytes

USUAL_WEIGHT = 100

_EQUAL_SIZES = 0.98  # drives that differ by less get equal weights
_SHARE_MAX = 0.995  # a drive cannot get a fragment of every chunk with a finite weight
_ROUNDS = 12
_STEP = 0.4  # the step of the integration, in the logarithm of the time


def placement_weights(server: Server) -> dict[str, int]:
    """Return the weight of each folder's disk. It is 0 for a folder without objects."""
    every = capacities(server)
    sizes = {one.folder: max(1, every[one.folder]) for one in server.drives if one.has_objects}
    for folder, size in sorted(sizes.items(), key=lambda item: item[1]):
        sizes[folder] = min(one for one in sizes.values() if one >= _EQUAL_SIZES * size)
    # If each stripe is on all drives, the weights only affect the copies of small objects.
    scheme = server.default if server.default.width < len(sizes) else server.default._replace(data=1)
    rates = {size: float(size) for size in sizes.values()}
    if len(rates) > 1 and scheme.width < len(sizes):
        per_drive = max(1, usable_bytes(scheme, sizes.values()) // scheme.data)
        shares = {size: min(_SHARE_MAX, size / per_drive) for size in rates}
        rates = _rates_for_shares(shares, Counter(sizes.values()), scheme.width)
    # The median drive gets the usual weight, as in `cluster.local.weights`.
    scale = USUAL_WEIGHT / sorted(map(rates.__getitem__, sizes.values()))[(len(sizes) - 1) // 2]
    return dict.fromkeys(every, 0) | {folder: max(1, round(scale * rates[size])) for folder, size in sizes.items()}


def _rates_for_shares(shares: Mapping[int, float], counts: Mapping[int, int], width: int) -> dict[int, float]:
    """Return the rate for each size of drive, at which such a drive gets a fragment of its share of the chunks."""
    wanted = {size: -log(1 - max(share, 1e-6)) for size, share in shares.items()}
    rates = dict(wanted)
    for _ in range(_ROUNDS):
        for size in rates:
            missed = min(1 - 1e-9, max(1e-9, _chance_of_no_fragment(size, rates, counts, width)))
            rates[size] *= (wanted[size] / -log(missed)) ** 0.8
    return rates


def _chance_of_no_fragment(size: int, rates: Mapping[int, float], counts: Mapping[int, int], width: int) -> float:
    """Return the probability that `width` other clocks ring before the clock of one drive of this size."""
    others = [rate / rates[size] for other, rate in rates.items() for _ in range(counts[other] - (other == size))]
    total = 0.0
    for step in range(-40, 8):
        time = exp(step * _STEP)
        rung = [1.0] + [0.0] * (width - 1)  # the probability that exactly 0, 1, 2... other clocks have rung
        for rate in others:
            silent = exp(-rate * time)
            rung = [same * silent + fewer * (1 - silent) for same, fewer in zip(rung, (0.0, *rung), strict=False)]
        total += _STEP * time * exp(-time) * (1 - sum(rung))
    return total
