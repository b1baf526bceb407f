"""In a bucket with a default retention, keeps the files that a run shares with earlier runs locked as long as the run.

Dates are rounded up to a step. Between two steps, only the files that the last extension did not cover cost a request.
"""

from contextlib import suppress
from functools import partial
from itertools import chain

import msgspec

from api.backup.catalog import Catalog, pack_name
from api.backup.destination import Destination, Run
from api.backup.locks import Lock
from api.backup.stores import BucketStore
from api.backup.streams import in_threads
from cluster.errors import UNDECODABLE, Corrupt, Refused
from metaraft.protocol.locks import DAY_MS, Retention

_FILE = "retention"
_STEP_DAYS_MAX = 7


class _Extension(msgspec.Struct):
    """The files that `run` needs have this `retention`, if they were written before `before_s` of the store's clock."""

    run: str
    retention: Retention
    before_s: float


def extend_retention(destination: Destination, cluster_id: str) -> None:
    """Lock the files of a cluster's newest run. Raises as `Destination` and `Lock`."""
    if not isinstance(store := destination.store, BucketStore):
        return
    if not (runs := [run for run in destination.runs({}) if run.metadata.cluster_id == cluster_id]):
        return
    run = runs[-1]
    file = next((one for one in store.files("runs") if one.name == f"runs/{run.name}"), None)
    if file is None or (own := store.retention(file)) is None:
        return
    days = round((own.until_ms - 1000 * file.written_s) / DAY_MS)
    step_ms = DAY_MS * max(1, min(_STEP_DAYS_MAX, days // 4))
    wanted = Retention(own.mode, -(-own.until_ms // step_ms) * step_ms)
    with Lock(store, exclusive=False).held():
        catalog = Catalog(destination)

        def files_of(one: Run) -> set[str]:
            packs = catalog.select(destination.chunk_ids(one)).by_pack()
            return {pack_name(entries[0].pack_id) for entries in packs} | {*catalog.index_files, *destination.key_files}

        needed, covered, before_s = files_of(run), set[str](), 0.0
        with suppress(Corrupt, Refused, *UNDECODABLE):
            last = msgspec.json.decode(destination.read(_FILE), type=_Extension)
            if last.retention == wanted:
                covered, before_s = files_of(destination.run(last.run)), last.before_s
        due = (
            one.name
            for one in chain.from_iterable(map(store.files, ("keys", "states", "packs", "index")))
            if one.name in needed or one.name.startswith(f"states/{run.name}.")
            if one.name not in covered or one.written_s >= before_s
        )
        destination.progress.start("extending the retention", None)
        for _ in in_threads(partial(store.retain, wanted), due):
            pass
        destination.write(_FILE, msgspec.json.encode(_Extension(run.name, wanted, file.written_s)))
