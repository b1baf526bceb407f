"""Makes a backup file of the newest state that the sources of one cluster reach together. Blocking.

A copy of one database gets the entries of each log that continues it. Apply is a pure function, so the rows are those
that the cluster had. Thus the journal of a member whose database is damaged can still extend a mirror or a backup.
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import batched
from pathlib import Path

from blake3 import blake3

from cluster.errors import Corrupt
from cluster.limits import MIB, Limits
from metaraft.backup.backup_file import Manifest, check_bytes, encode_setup, finish, read_manifest
from metaraft.raft.log import Entry
from metaraft.raft.membership import CHANGE
from metaraft.recovery.sources import Position, Source, copy_compact, isolated
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.database import Store
from trilith import __version__

_ENTRIES_AT_ONCE = 256
"""Entries in one transaction (chosen: an entry has about 1 MiB at most)."""


def rebuild(sources: Sequence[Source], setup: bytes, file: Path) -> Manifest:
    """Write and verify the file. A source whose database proves unusable gets the reason as its `damage`. Raises
    Corrupt (NoMetadata), and as `isolated`."""
    newest_first = sorted(sources, key=lambda one: (one.end, one.start or Position()), reverse=True)
    work = file.with_name(f"{file.name}.store")
    for source in newest_first:
        if source.start is None:
            continue
        shutil.rmtree(work, ignore_errors=True)
        if isinstance(found := isolated(_replay, source, newest_first, setup, work), str):
            source.start, source.damage = None, found.replace(str(work), "of this source")
            continue
        (work / DATA_FILE).replace(file)
        shutil.rmtree(work)
        return found
    raise no_metadata(sources)


def no_metadata(sources: Iterable[Source]) -> Corrupt:
    reasons = "; ".join(f"{one.path}: {one.damage}" for one in sources)
    return Corrupt("NoMetadata", f"no source has usable metadata: {reasons}. Try another host, or give --backup")


def entries_after(logs: Sequence[Source], reached: Position) -> Iterator[Entry]:
    """The entries after a position, each time from the first of the logs that continues it."""
    unused = [*logs]
    while log := next((one for one in unused if next(_following(one.entries(reached), reached), None)), None):
        unused.remove(log)
        for entry in _following(log.entries(reached), reached):
            yield entry
            reached = Position(entry.term, entry.index)


def seal_backup(file: Path, size: int, cluster_id: str, reached: Position, set_hash: str, setup: bytes) -> Manifest:
    """Turn the closed database in the first `size` bytes of a file into a backup file. Raises as `finish`."""
    os.truncate(file, size)
    hasher = blake3()
    with file.open("a+b") as target:
        target.write(encode_setup(setup))
        target.seek(0)
        while piece := target.read(MIB):
            hasher.update(piece)
    snapshot = SnapshotInfo(cluster_id, reached.entry, reached.term, set_hash, file.stat().st_size, hasher.hexdigest())
    return finish(file, snapshot, __version__)


def _replay(source: Source, logs: Sequence[Source], setup: bytes, work: Path) -> Manifest:
    work.mkdir(mode=0o700)
    file, reached = work / DATA_FILE, source.start or Position()
    if source.kind == "member":
        copy_compact(source.database, file)
    else:
        with file.open("wb") as target:
            check_bytes(source.database, read_manifest(source.database), lambda _count: None, target.write)
    limits = Limits(map_bytes=max(Limits().map_bytes, 2 * file.stat().st_size))
    with closing(Store.open(work, cluster_id=source.cluster_id, limits=limits)) as store:
        for entries in batched(entries_after(logs, reached), _ENTRIES_AT_ONCE, strict=False):
            store.apply(entries)
            reached = Position(entries[-1].term, entries[-1].index)
        facts = store.facts()
    return seal_backup(file, facts.used_bytes, source.cluster_id, reached, facts.set_hash, setup)


def _following(log: Iterable[Entry], reached: Position) -> Iterator[Entry]:
    """The entries after a position, if the log has that position. Changes of the membership lose their data, because
    the new cluster has its own members."""
    is_joined = False
    for entry in log:
        if entry.index == reached.entry:
            is_joined = reached.term in (0, entry.term)  # databases of the first release have no term
        elif entry.index > reached.entry:
            if not (is_joined := is_joined or entry.index == 1):
                return
            yield Entry(entry.index, entry.term, b"") if entry.data[:1] == CHANGE else entry
