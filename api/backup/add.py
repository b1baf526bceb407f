"""One run of a full backup: saves the metadata, and sends the chunks of that state which the destination lacks.

* The cluster holds back garbage from before the state is saved until after the last chunk is read, and the lock keeps
  the chunks that the destination had. Both are confirmed before the manifest is written.
* A chunk that cannot be read is tried again at the end. If it fails again, the manifest names its objects.
"""

import time
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from api.admin.action import Admin
from api.backup.catalog import Catalog, in_packs
from api.backup.connection import Connection, connect
from api.backup.destination import Destination, Run, new_run_name
from api.backup.locks import Lock
from api.backup.opening import TARGET, canonical, is_remote, open_destination, root_folder
from api.backup.remove import Removal, remove_runs, surplus
from api.backup.saved import loss_of, open_rows, referenced, rows_of
from api.backup.streams import SortedRecords, in_threads, packs_at_once
from api.client.progress import Meter
from api.events.registry import read_targets
from api.steward.repair.decoding import read_stripe
from api.steward.repair.located import Located
from api.steward.repair.rebuild import read_chunk
from chunkd.protocol.chunk_format import name_chunk
from cluster.config import Config
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.local.sudo import provide_folder, require_access
from cluster.process import release_memory, use_one_heap
from cluster.sealing import key_id
from metaraft.backup.runs import RecordedRun, record_run
from metaraft.backup.save import Watcher, save
from metaraft.protocol.commands.backups import BackupProgress
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.rows.schema import Reader

_CONFIRM_S = 30.0
"""How long a run that the cluster has ended may go on sending (chosen)."""


class Added(msgspec.Struct):
    """A finished run. `is_key_new` is true if no earlier run used the same cluster key. `removal` names the old runs
    that were removed. If the removal failed, `not_removed` has the reason."""

    destination: str
    run: Run
    is_key_new: bool
    removal: Removal | None = None
    not_removed: str = ""


def add_run(
    config: Config,
    text: str,
    keep: int = 0,
    *,
    scheduled: bool = False,
    read: bool = False,
    key_file: Path | None = None,
    progress: Meter | None = None,
) -> Added:
    """Back up the running cluster to the destination `text`, and then keep only `keep` runs, unless that is 0.

    With `read`, the chunks that the destination has are verified, and damaged ones are sent again. Raises as
    `record_run`, `open_destination`, `Lock`, `save` and `Destination`.
    """
    if packs_at_once() == 1:
        use_one_heap()
    opened = partial(open_destination, text, Path(config.home), config, key_file, progress)
    with connect(config) as cluster:
        if not scheduled:  # a typing error is no failed backup
            _require_place(cluster, text)
        with _recorded(cluster, canonical(text), scheduled=scheduled) as record:
            if scheduled and not is_remote(text) and not root_folder(text).is_dir():
                raise Refused("BadDestination", f"this host has no backup in {text}; its drive may not be mounted")
            with opened() as destination, Lock(destination.store, exclusive=False).held() as lock:
                earlier = _earlier_runs(destination)
                run = _write_state(cluster, destination, record, read=read)
                cluster.call(record.confirm)
                lock.require()
                destination.write_run(run)
    added = Added(destination.name, run, all(one.cluster_keys[:1] != run.cluster_keys[:1] for one in earlier))
    if keep:
        try:
            with opened() as destination:
                added.removal = remove_runs(destination, surplus(destination.runs(), config.cluster_id, keep))
        except (TrilithError, OSError) as error:
            added.not_removed = str(error)
    return added


def _require_place(cluster: Connection, text: str) -> None:
    if is_remote(text):
        return
    require_access(folder := Path(canonical(text)))
    if not folder.is_dir():
        if any(target.name == text for target in cluster.call(read_targets, cluster.admin.meta)):
            raise Refused("BadDestination", f"write {TARGET}{text} for the target, or ./{text} for a new folder")
        if folder.exists() or not folder.parent.is_dir():
            raise Refused("BadDestination", f"{folder if folder.exists() else folder.parent} is no folder")
    provide_folder(root_folder(text))


def _earlier_runs(destination: Destination) -> list[Run]:
    """A damaged run must not prevent a new one. One under an unknown key does: no key would open all files."""
    unreadable: dict[str, Corrupt | Refused] = {}
    runs = destination.runs(unreadable)
    for error in unreadable.values():
        if isinstance(error, Refused):
            raise error
    return runs


@contextmanager
def _recorded(cluster: Connection, name: str, *, scheduled: bool) -> Iterator[RecordedRun]:
    """`record_run` around a block. If the cluster ends the run, the block's next `confirm` raises."""
    started, ended = Future[RecordedRun](), Future[None]()

    async def work(record: RecordedRun) -> None:
        started.set_result(record)
        await trio.to_thread.run_sync(ended.result, abandon_on_cancel=True)

    with ThreadPoolExecutor(1) as pool:
        recording = partial(record_run, cluster.admin.meta, name, work, full=True, scheduled=scheduled)
        recorded = pool.submit(cluster.call, recording)
        try:
            either: list[Future[Any]] = [started, recorded]
            wait(either, return_when=FIRST_COMPLETED)
            if not started.done():
                recorded.result()
            yield started.result()
        except BaseException as error:
            ended.set_exception(error if isinstance(error, Exception) else Refused("Interrupted", "it was interrupted"))
            raise
        ended.set_result(None)


def _write_state(cluster: Connection, destination: Destination, record: RecordedRun, *, read: bool) -> Run:
    """Write all of a run but its manifest."""
    name, file, admin = new_run_name(), destination.scratch / "metadata", cluster.admin
    destination.write_former_keys()
    destination.progress.start("saving the metadata", None)
    manifest = save(admin.config, admin.nodes.me, file, replace=False, watcher=Watcher())
    catalog = Catalog(destination, writes=True)
    with open_rows(file) as rows:
        chunks = total = 0
        for _, size in referenced(rows):
            chunks, total = chunks + 1, total + size
        present = catalog.select(chunk_id for chunk_id, _ in referenced(rows))
        if read:
            catalog.find_damaged(present)
        record.progress = BackupProgress(present.size, total)
        destination.progress.start("sending the content", total - present.size)
        lost = present.missing
        for _ in range(2):
            lost = _send(cluster, destination, catalog, record, rows, lost)
        catalog.write_index()
        release_memory()  # other threads compress the metadata, and cannot reuse what the packs took
        loss = loss_of(rows, lost, destination.scratch)
        id_parts = destination.write_chunk_ids(name, (chunk_id for chunk_id, _ in referenced(rows)))
    metadata_parts = destination.write_metadata(name, file)
    record.progress = replace(record.progress, done_bytes=total, lost_chunks=loss.chunks)
    assert destination.own_keys is not None, "it was opened for a cluster"
    return Run(
        name=name,
        metadata=manifest,
        metadata_parts=len(metadata_parts),
        id_parts=len(id_parts),
        chunks=chunks,
        content_bytes=total,
        sent_chunks=sum(1 for _ in present.missing) - sum(1 for _ in lost),
        sent_bytes=catalog.written_bytes + sum(id_parts) + sum(metadata_parts),
        cluster_keys=tuple(key_id(key).hex() for key in destination.own_keys.all),
        lost=loss,
    )


def _send(
    cluster: Connection,
    destination: Destination,
    catalog: Catalog,
    record: RecordedRun,
    rows: Reader,
    chunk_ids: SortedRecords,
) -> SortedRecords:
    """Send chunks, and return the ids of those that could not be read."""

    def send_pack(chunks: list[list[ListedChunk]]) -> list[tuple[ListedChunk, bool]]:
        contents = [*zip((one[0] for one in chunks), cluster.map(partial(_read, cluster.admin), chunks), strict=True)]
        catalog.write_pack((chunk.chunk_id, data) for chunk, data in contents if data)
        return [(chunk, bool(data)) for chunk, data in contents]

    lost, confirmed_at = SortedRecords(destination.scratch), time.monotonic()
    if chunk_ids:
        cluster.call(_wait_for_disks, cluster.admin)
    packs = in_packs((rows_of(rows, chunk_id) for chunk_id in chunk_ids), lambda schemes: schemes[0].size)
    for results in in_threads(send_pack, packs):
        size, now = sum(chunk.size for chunk, is_sent in results if is_sent), record.progress
        done_bytes = min(now.total_bytes, now.done_bytes + size)
        record.progress = replace(now, done_bytes=done_bytes, sent_bytes=now.sent_bytes + size)
        destination.progress.add(size)
        for chunk, is_sent in results:
            if not is_sent:
                lost.add(chunk.chunk_id)
        if time.monotonic() - confirmed_at > _CONFIRM_S:
            cluster.call(record.confirm)
            confirmed_at = time.monotonic()
    return lost


async def _wait_for_disks(admin: Admin) -> None:
    """Give daemons that restart the time to connect."""
    timings = admin.config.timings
    with trio.move_on_after(timings.connect_s + timings.reconnect_s):
        for state in admin.nodes.status():
            if node := admin.nodes.node(state.disk_id):
                await node.wait_connected()


async def _read(admin: Admin, schemes: list[ListedChunk]) -> bytearray | None:
    """A chunk from its holders in the saved state, or else from any disk, because repair may have moved it since."""
    nodes, timings = admin.nodes, admin.config.timings
    disks, silent = {node.disk_id: node for node in nodes.responding()}, set[bytes]()
    for everywhere, chunk in product((False, True), schemes):
        if chunk.fragments:
            data = await read_stripe(Located.of(chunk, {}), disks, timings, silent, everywhere=everywhere)
            if data and (await trio.to_thread.run_sync(name_chunk, data))[0] == chunk.chunk_id:
                return data
        else:
            sources = nodes.for_get((disks.keys() if everywhere else disks.keys() & chunk.holders) - silent)
            if data := await read_chunk(chunk, sources, timings, silent.add):
                return data
    return None
