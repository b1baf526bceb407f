"""Tells a folder that is merely behind from one of a **fork**: a copy of the server that has run on its own.

* Each start, each clean stop and each change of the small files makes a new generation of `cluster.copy`. A copy lists
  the generations before it.
* A generation is **settled** once the folders of a majority of the members have stored it. A server needs such a
  majority to run, so every later copy of the same history knows that generation.
* So two folders are of different histories if neither knows the settled generation of the other. A folder also
  contradicts another if it should have stored that folder's settled generation, and does not know it.
* The majority of the folders decides between two histories. If as many folders contradict the newest copy as agree
  with it, and they have settled nothing else, they count as set back, and the newest copy wins.
"""

import secrets
import time
from collections.abc import Sequence

from msgspec.structs import replace

from api.host.folders.folder import Look
from api.host.folders.own_files import Copy

HISTORY_MAX = 1000
"""Generations that a copy lists. An older one counts as known (chosen: 9 kB, and years of weekly restarts)."""


def successor(copy: Copy) -> Copy:
    """The same content as the next generation. A random part tells two forks apart even if their clocks are behind."""
    generation = max(time.time_ns(), copy.generation + 1) + secrets.randbelow(1_000_000)
    history = (*copy.history, copy.generation)[-HISTORY_MAX:] if copy.generation else ()
    return replace(copy, generation=generation, history=history, settled=_settled(copy))


def knows(own: Copy, other: Copy) -> bool:
    """Whether the history of `own` has all that `other` has settled."""
    listed = (*own.history, own.generation)
    return _settled(other) in listed or _settled(other) < listed[0]


def choose(looks: Sequence[Look]) -> Copy | None:
    """The newest copy that most folders agree with. None if as many folders are of another history."""
    copies = [(look.copy or Copy(files=look.files), look.nodes) for look in looks]
    for own, _ in sorted(copies, key=lambda pair: (_settled(pair[0]), pair[0].generation), reverse=True):
        others = [(copy, nodes) for copy, nodes in copies if copy.generation and not knows(copy, own)]
        forks = sum(not knows(own, copy) for copy, _ in others)
        denying = sum(knows(own, copy) and not nodes.isdisjoint(own.witnesses) for copy, nodes in others)
        agreeing = sum(bool(copy.generation) for copy, _ in copies) - len(others)
        if forks and agreeing == forks + denying:
            return None
        if agreeing >= forks + denying:  # one of two folders may have been set back, which is no fork
            return own
    return None


def _settled(copy: Copy) -> int:
    """Earlier releases list no history, and settle nothing."""
    return copy.settled if copy.history else copy.generation
