"""Keeps two servers with one identity, such as a virtual machine and its clone, out of each other's backup runs.

* Each run records fingerprints of the Raft log (`metaraft.raft.history`). So a server can tell the runs of its own past
  from those that a copy has made since the two parted. `--keep` removes only its own.
* The server that has written the newest run keeps the destination, and the other is refused until it takes over.
* No data shows which of the two is the original. So the refused server leaves a **claim**, which protects the runs from
  before the two parted. A claim expires unless the refused server tries again.
"""

import shlex
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from api.host.backup.destination import Destination, RunManifest
from api.host.backup.metadata_rows import open_backup_rows
from api.host.backup.stores import SPARSE_CONTENT
from cluster.errors import Refused, TrilithError
from metaraft.backup.backup_file import Manifest
from metaraft.protocol.commands.backups import SECOND_WRITER, BackupRecord
from metaraft.raft.history import Landmark, histories_conflict
from metaraft.storage.inspect import read_entry_fingerprints

CLAIM_S = 30 * 86_400

_CLAIMS_FOLDER = "claims"
_LANDMARKS_PER_RUN = 30  # ten elections


def read_history(file: Path, manifest: Manifest) -> tuple[Landmark, ...]:
    """Return the fingerprints that a run with this metadata backup file records."""
    with open_backup_rows(file) as rows:
        return read_entry_fingerprints(rows, manifest.cluster_id)[-_LANDMARKS_PER_RUN:]


def runs_in_history(runs: Iterable[RunManifest], state: Manifest, history: Sequence[Landmark]) -> list[RunManifest]:
    """Return the runs that saved this state of a cluster, or a state that led to it."""
    own = (*history, Landmark(state.index, state.term))
    return [
        run
        for run in runs
        if run.metadata.cluster_id == state.cluster_id and run.metadata.index <= state.index
        if not histories_conflict(own, run.history, [Landmark(run.metadata.index, run.metadata.term)])
    ]


def require_sole_writer(
    destination: Destination, runs: list[RunManifest], state: Manifest, history: Sequence[Landmark]
) -> None:
    """Check that no copy of the cluster has written the cluster's newest run.

    Otherwise claim the cluster's own runs, and raise Refused (SecondWriter).
    """
    same_id = [run for run in runs if run.metadata.cluster_id == state.cluster_id]
    own = runs_in_history(same_id, state, history)
    if same_id[-1:] == own[-1:]:
        return
    with suppress(TrilithError, OSError):  # the refusal is what the caller must report
        name = f"{_CLAIMS_FOLDER}/{own[-1].name}.{time.strftime('%Y%m%d', time.gmtime())}" if own else ""
        if name and name not in {one.name for one in destination.store.files(_CLAIMS_FOLDER)}:
            destination.store.write(name, [SPARSE_CONTENT])
    raise _second_writer_error(destination, same_id[-1])


def newest_own_run(destination: Destination, cluster_id: str, records: Iterable[BackupRecord]) -> RunManifest | None:
    """Return the cluster's newest run, for work on a destination that saves no metadata to compare with.

    Raises Refused (SecondWriter) if that run is later than every backup that the cluster has recorded.
    """
    runs = [run for run in destination.list_runs({}) if run.metadata.cluster_id == cluster_id]
    if not runs:
        return None
    date_ms = runs[-1].metadata.date_ms
    for record in records:
        good, failed = record.good, record.failed
        if good and good.full and date_ms <= good.ended_ms:
            return runs[-1]
        # A run can fail after it has written its manifest.
        if failed and failed.code != SECOND_WRITER and failed.began_ms <= date_ms <= failed.ended_ms:
            return runs[-1]
    raise _second_writer_error(destination, runs[-1])


def claimed_runs(destination: Destination, runs: list[RunManifest]) -> set[str]:
    """Return the names of the runs that a refused server has claimed, and delete the claims that have expired."""
    if not (claims := [*destination.store.files(_CLAIMS_FOLDER)]):
        return set()
    now_s, names = max(one.written_s for one in destination.store.files("runs")), set()
    for claim in claims:
        if now_s - claim.written_s > CLAIM_S:
            destination.store.delete(claim.name, or_hide=True)
        else:
            names.add(Path(claim.name).stem)
    return {one.name for run in runs if run.name in names for one in runs_in_history(runs, run.metadata, run.history)}


def _second_writer_error(destination: Destination, run: RunManifest) -> Refused:
    where = shlex.quote(destination.name)
    return Refused(
        SECOND_WRITER,
        f"another server with this cluster's identity has written the run {run.name}. On a copy or a clone, run "
        f"`trilith backup unschedule {where} --forget`. On the real server, run "
        f"`trilith backup add {where} --take-over`",
    )
