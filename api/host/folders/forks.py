"""Distinguishes a folder that is merely out of date from the folder of a **fork**: a copy of the server that has run on
its own.

* Each start, each clean stop and each change of the configuration or key files creates a new generation of
  `cluster.copy`. A copy lists the generations before it. A folder **knows** the generations that its copy lists. A
  folder that has not changed since the server was copied is an older state of both sides, so either side accepts it.
* A generation is **settled** once the folders of a majority of the members have stored it. A server needs such a
  majority to run, so every later copy of the same history knows that generation. A single member on two folders needs
  both, because either folder can run alone.
* So two folders have different histories if neither knows the settled generation of the other. A folder also
  contradicts a copy if that copy lists the folder as a witness of the settled generation, and the folder does not know
  that generation.
* The majority of the folders decides between two histories. In a tie, the folders that contradict the newest copy count
  as restored from an old image if they have settled no generation of their own. The newest copy then wins, unless their
  metadata has another history.

If the server restarts or a setting changes while its folders are copied, the folder that is copied last has a later
generation than the others, and a server on the copy may not use it.
"""

import secrets
import time
from collections.abc import Sequence

from msgspec.structs import replace

from api.host.folders.failover import has_replaced_member
from api.host.folders.folder import FolderScan, HostFolder
from api.host.folders.own_files import HostFilesCopy
lazy from metaraft.recovery.sources import find_metadata_sources

HISTORY_MAX = 1000
"""The maximum number of earlier generations (versions) that `cluster.copy` lists. Any older generation is assumed to be
part of its history.

The list takes 9 kB, and covers years of weekly restarts.
"""


def copy_with_next_generation(copy: HostFilesCopy) -> HostFilesCopy:
    """Return the content of `cluster.copy` with the next generation (version) number.

    The number has a random part, so that two copies of a server's folders that run separately (forks) get different
    numbers even if their clocks are behind.
    """
    generation = max(time.time_ns(), copy.generation + 1) + secrets.randbelow(1_000_000)
    history = (*copy.history, copy.generation)[-HISTORY_MAX:] if copy.generation else ()
    return replace(copy, generation=generation, history=history, settled=_last_majority_generation(copy))


def includes_majority_generation(own: HostFilesCopy, other: HostFilesCopy) -> bool:
    """Return whether the history of `own` includes the last version of `other` that a majority of the members' folders
    has stored. Both arguments are contents of `cluster.copy`."""
    listed = (*own.history, own.generation)
    return _last_majority_generation(other) in listed or _last_majority_generation(other) < listed[0]


def choose_majority_copy(scans: Sequence[FolderScan]) -> HostFilesCopy | None:
    """Return the newest `cluster.copy` (the checksummed copy of the configuration and key files) that most folders
    agree with, or None if two diverged histories are tied."""
    copies = [(scan.copy or HostFilesCopy(files=scan.files), scan.nodes) for scan in scans]
    for own, _ in sorted(
        copies, key=lambda pair: (_last_majority_generation(pair[0]), pair[0].generation), reverse=True
    ):
        others = [
            (copy, nodes) for copy, nodes in copies if copy.generation and not includes_majority_generation(copy, own)
        ]
        forks = sum(not includes_majority_generation(own, copy) for copy, _ in others)
        denying = sum(
            includes_majority_generation(own, copy) and not nodes.isdisjoint(own.witnesses) for copy, nodes in others
        )
        agreeing = sum(bool(copy.generation) for copy, _ in copies) - len(others)
        if forks and agreeing == forks + denying:
            return None
        # A tie between the folders is accepted: one of two folders may just have been rolled back to an older state.
        if agreeing >= forks + denying:
            return own
    return None


def has_diverged_metadata(chosen: HostFilesCopy, folders: Sequence[HostFolder]) -> bool:
    """Return whether half of the folders look older than the `chosen` copy of `cluster.copy`, but have metadata that
    has diverged from it.

    This happens when a server's folders were copied and both sets have run. If the original server crashed, it has
    written no new generation (version) of `cluster.copy` since it was copied, so only its metadata shows that it kept
    running. Blocks; call it in a thread.
    """
    copies = {one: one.scan.copy for one in folders if one.scan.copy and not has_replaced_member(one, folders)}
    newer = [one for one, copy in copies.items() if includes_majority_generation(copy, chosen)]
    older = [one for one, copy in copies.items() if one not in newer and includes_majority_generation(chosen, copy)]
    if len(older) < len(newer):
        return False
    ours, theirs = ([each for one in side for each in find_metadata_sources(one.path)] for side in (newer, older))
    return any(one.has_forked_from(other) for one in ours for other in theirs if one.cluster_id == other.cluster_id)


def _last_majority_generation(copy: HostFilesCopy) -> int:
    """Return the last generation (version) of `cluster.copy` that a majority of the members' folders has stored.

    A copy written by an earlier release has no history, so its own generation is returned.
    """
    return copy.settled if copy.history else copy.generation
