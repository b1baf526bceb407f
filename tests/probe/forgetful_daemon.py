"""A mutant that loses acknowledged writes only if chunk daemons are killed. The simulators do not search for it."""

from chaos.sim.mutants.mutant import Mutant
from chunkd.store import pack_reader


def _scan_first_half(original, file, pack, size):
    return original(file, pack, size // 2)


MUTANT = Mutant(
    "forgets the end of an open pack",
    "after a crash, a chunk daemon finds only the first half of the pack that it was writing",
    "packs",
    pack_reader,
    "_scan_pack",
    _scan_first_half,
)
