"""Mutants of code that only the whole-product simulator runs. Each mutant specifies the choices (layout and faults)
that its seeds must use."""

import copy
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from api.core.data.replica_reader import Sink
from api.core.data.stripe_reader import StripeReader
from api.core.data.stripe_sources import DecodingWindow
from api.host.backup import metadata_rows, stores
from api.host.folders import forks
from api.host.joining import newcomer
from api.operator.standby.follower import Follower
from api.operator.standby.gate import PrimaryGate
from api.operator.standby.lag import LagMeter
from api.operator.standby.promotion import RunningStandby
from api.operator.status import causes
from api.steward.orphans import OrphanSweep
from chaos.sim.machine.scheduler import EPOCH_S, do_nothing
from chaos.sim.mutants.mutant import FaultyFunction, mutant
from chaos.sim.simulate import Outcome
from chaos.sim.simulate_whole import SeedRequest, simulate
from chunkd.store import compaction
from chunkd.store.compaction import Compaction
from chunkd.store.locks import GroupFsync
from chunkd.store.pack_writer import PackWriter
from chunkd.store.scrub import Scrub
from chunkd.store.seen_revisions import ChunkName
from chunkd.store.store import Store
from chunkd.store.writer import FileWriter
from cluster.disk import Disk
from cluster.errors import Corrupt
from cluster.limits import BLOCK_BYTES
from metaraft.direct import reader
from metaraft.direct.unapplied_keys import UnappliedKeys
from metaraft.journal.journal import Journal
from metaraft.mirror.effects import classify_log_entry_effect
from metaraft.mirror.writer import MirrorWriter
from metaraft.protocol.clock import Clock
from metaraft.protocol.commands.backups import BackupRecord
from metaraft.protocol.locks import Retention
from metaraft.protocol.standbys import StandbyLag
from metaraft.raft.log import Entry
from metaraft.raft.messages import VoteResponse
from metaraft.rows.page_checksums import page_checksum
from metaraft.rows.tree import LEAF, PAGE_HEADER
from metaraft.rows.verified_pages import VerifiedPages
from metaraft.server.peer_histories import PeerHistories
from metaraft.server.ready_loop import ReadyLoop
from metaraft.server.start_wait import StartWait


def _whole_product_mutant(
    name: str, owner: Any, attribute: str, source: str, choices: str
) -> Callable[[FaultyFunction], FaultyFunction]:
    def simulator(seed: int) -> Outcome:
        ((_, result),) = simulate([SeedRequest(seed, choices=tuple(choices.split()), mutant=name)])
        return Outcome(seed, 0, result.virtual_s, 0, result.counts, result.broken)

    return mutant(name, owner, attribute, source, simulator=simulator)


def _call_without_disk_operation(call: str, original: Any, self: Any, *arguments: Any) -> Any:
    """Call the method `original` of an object after patching its disk to permanently ignore the operation `call`."""
    self._disk = copy.copy(self._disk)
    setattr(self._disk, call, lambda *_: None)
    return original(self, *arguments)


@_whole_product_mutant("acks a pack before its sync", PackWriter, "_write_records", "packs", "one-folder power-cut")
def _(original: Any, self: PackWriter, *arguments: Any) -> None:
    """a batch of pack records is synced only when the next batch is written"""
    self._folder.disk.fdatasync(self._fd)
    _call_without_disk_operation("fdatasync", original, self, *arguments)


@_whole_product_mutant(
    "votes before its sync", ReadyLoop, "_begin_step", "Raft, figure 2", "four-drives cut-after-vote"
)
def _(original: Any, self: ReadyLoop, inbox: Any) -> Any:
    """a member sends a vote before the vote is synced to its journal"""
    ready = original(self, inbox)
    for slot, message in ready.messages:
        if isinstance(message, VoteResponse):
            self._send(slot, message)
    return ready


@_whole_product_mutant(
    "removes a pack too early", Compaction, "_copy_next_records", "packs", "one-folder cut-after-removal"
)
def _(original: Any, self: Compaction, job: Any, *, is_low: bool) -> None:
    """a pack compaction removes the source pack before the copied records are durable"""
    packs = self._packs

    def append(chunks: Any) -> None:
        if (
            sum(record.size for record in job.records if record not in job.deleted) < compaction.STEP_BYTES
        ):  # the pack compaction finishes in this single step
            self._folder.layout.pack_path(job.pack.id).unlink()
            self._folder.disk.sync_directory(self._folder.layout.packs)
        packs.writer.append(chunks)

    faulty = copy.copy(self)
    faulty._packs = copy.copy(packs)
    vars(faulty._packs)["writer"] = SimpleNamespace(append=append)
    original(faulty, job, is_low=is_low)


@_whole_product_mutant("deletes beyond the horizon", Store, "delete", "garbage collection", "one-folder late-deletion")
def _(original: Any, self: Store, names: Any, _horizon: int) -> Any:
    """the chunk store deletes a chunk that was stored again after the garbage collection horizon"""
    return original(self, names, 1 << 62)


@_whole_product_mutant("does not sync a pack's name", PackWriter, "_pack_for_chunks", "packs", "one-folder power-cut")
def _(*arguments: Any) -> Any:
    """records are acknowledged in a new pack whose directory has not been synced"""
    return _call_without_disk_operation("sync_directory", *arguments)


@_whole_product_mutant("does not sync a chunk's file", FileWriter, "sync", "chunk store", "one-folder power-cut")
def _(*arguments: Any) -> Any:
    """a large chunk's file gets its final name before its data is durable"""
    return _call_without_disk_operation("fdatasync", *arguments)


@_whole_product_mutant(
    "syncs one file of a group", Store, "_finish_file_puts", "chunk store", "one-folder power-cut large"
)
def _(original: Any, self: Store, writers: Any, seen: int) -> Any:
    """only the first file in a group of chunk files is synced"""
    for writer in writers[1:]:
        _call_without_disk_operation("fdatasync", do_nothing, writer)
    return original(self, writers, seen)


@_whole_product_mutant("does not sync a chunk's name", GroupFsync, "sync", "chunk store", "one-folder power-cut")
def _(*_: Any) -> None:
    """a large chunk is acknowledged before its directory is synced"""


@_whole_product_mutant("does not sync the journal", Journal, "sync", "Raft, figure 2", "one-folder power-cut")
def _(original: Any, self: Journal) -> None:
    """a command is acknowledged while its log entry is only in the page cache"""
    with patch.object(self._disk, "fdatasync"):
        original(self)


@_whole_product_mutant(
    "repeats a failed sync", Disk, "fdatasync", "fsync failures (ATC 2020)", "one-folder failed-sync"
)
def _(original: Any, self: Disk, fd: int) -> None:
    """a failed sync is retried, and the retry succeeds without storing the data that the first sync lost"""
    try:
        original(self, fd)
    except OSError:
        original(self, fd)


@_whole_product_mutant("does not sync a backup", stores, "sync_directory", "backups", "one-folder backup")
def _(*_: Any) -> None:
    """a backup is reported as successful before its directory entries are durable"""


@_whole_product_mutant(
    "lets a mirror fall behind", MirrorWriter, "_read_pending_entries", "mirrors", "one-folder recovery"
)
def _(original: Any, self: MirrorWriter, commit: int) -> None:
    """a metadata mirror lacks the last hundred log entries"""
    original(self, max(self._last_read_index, commit - 100))


@_whole_product_mutant(
    "founds a second cluster", newcomer, "reason_to_delay_cluster_creation", "autojoin", "three-hosts emptied"
)
def _(original: Any, own: Any, others: Any, silent: Any) -> Any:
    """a host that comes back empty founds a new cluster because no other host responds"""
    # In the first five seconds, the product's unmodified function runs, so that the cluster forms normally.
    return original(own, others, silent) if others or time.time() < EPOCH_S + 5 else None


@_whole_product_mutant(
    "takes any record for a valid replica", Store, "_has_valid_replica", "packs", "four-drives flipped-bits"
)
def _(original: Any, self: Store, name: ChunkName, seen: int) -> Any:
    """a put of a small chunk that has a corrupt record is acknowledged and not written, so the replica never heals"""
    return (self.packs.is_loaded and self.packs.table.find(name) is not None) or original(self, name, seen)


@_whole_product_mutant(
    "lists without waiting", reader, "has_member_applied_index", "direct listings", "three-hosts cold-pages"
)
def _(*_: Any) -> bool:
    """an API process lists from the database on its host before the database has applied the read index"""
    return True


@_whole_product_mutant(
    "skips the first entry that a follower lacks",
    UnappliedKeys,
    "keys_changed_after_index",
    "reads",
    "three-hosts slow-links",
)
def _(original: Any, self: UnappliedKeys, index: int) -> Any:
    """the leader does not publish the keys of one entry, so a direct read at a follower misses a write"""
    return original(self, index + 1)


@_whole_product_mutant(
    "cuts a decoded piece from the start of its block",
    StripeReader,
    "_forward_from_decoding_window",
    "stripes",
    "four-drives coded flipped-bits",
)
async def _(
    original: Any, self: StripeReader, window: DecodingWindow, index: int, at: int, stop: int, sink: Sink
) -> Any:
    """a range that begins inside a block of a failed fragment gets verified bytes from the wrong offset"""
    inside = at % BLOCK_BYTES
    return await original(self, window, index, at - inside, stop - inside, sink)


@_whole_product_mutant(
    "judges a mirror's backlog by its last entry",
    MirrorWriter,
    "_read_pending_entries",
    "mirrors",
    "one-folder recovery",
)
def _(original: Any, self: MirrorWriter, commit: int) -> Any:
    """a mirror keeps changes only in memory if a routine log entry follows them, and is still reported as current"""
    original(self, commit)
    self._effect = classify_log_entry_effect(self._pending[-1].data)


@_whole_product_mutant(
    "backs up only the first scheme", metadata_rows, "schemes_with_chunk_rows", "backups", "four-drives coded backup"
)
def _(original: Any, *arguments: Any) -> Any:
    """a backup saves only the chunks of one storage scheme, and reports no loss"""
    return list(original(*arguments))[:1]


@_whole_product_mutant(
    "takes a whole chunk for a short one",
    OrphanSweep,
    "_under_replicated_chunks",
    "garbage",
    "four-drives absent-disk",
)
async def _(original: Any, self: OrphanSweep, needed: Mapping[bytes, tuple[int, tuple[bytes, ...]]]) -> Any:
    """the orphan sweep compares with <= instead of <, so it never frees a surplus replica of a referenced chunk"""
    return await original(self, {chunk_id: (copies + 1, holders) for chunk_id, (copies, holders) in needed.items()})


@_whole_product_mutant(
    "takes a fork's folder for its own",
    forks,
    "includes_majority_generation",
    "forks",
    "four-drives forked-copy rotated-key encrypted",
)
def _(*_: Any) -> bool:
    """a server takes its keys from the newest folder, even if that folder is from a forked copy of the cluster"""
    return True


@_whole_product_mutant(
    "lets a fork take part in Raft", PeerHistories, "_conflicts_with_history", "forks", "three-hosts forked-copy"
)
def _(*_: Any) -> bool:
    """a member exchanges votes and entries with a member of a forked copy of the cluster"""
    return False


@_whole_product_mutant("believes a damaged page", VerifiedPages, "reject_page", "corruption", "one-folder damaged-page")
def _(*_: Any) -> None:
    """no page of the database is compared with its checksum, so a corrupt row count makes a row seem absent"""


@_whole_product_mutant("believes an outdated leaf", VerifiedPages, "read_page", "corruption", "one-folder lost-write")
def _(original: Any, self: VerifiedPages, number: int) -> Any:
    """any well-formed leaf counts as current, although the drive may have lost its last write"""
    page, entries = self.tree.read_page(number, self.commit.root[2]), self.tree.checksums.entries
    if PAGE_HEADER.unpack_from(page)[:3:2] == (number, LEAF) and not entries.readonly:
        entries[number] = page_checksum(page)
    return original(self, number)


@_whole_product_mutant(
    "trusts the layout during a growth",
    causes,
    "_describe_drive_loss_tolerance",
    "the status",
    "four-drives growth pause",
)
def _(original: Any, survey: Any, drives: int) -> Any:
    """the status says that a drive may be lost once the new members vote, before the objects have been converted"""
    if sum(one.up and not one.joining for one in survey.facts.members) >= 3:
        return "The loss of any one drive can already be tolerated"
    return original(survey, drives)


@_whole_product_mutant(
    "judges the risk by the number of disks",
    causes,
    "_describe_client_and_data_impact",
    "the status",
    "four-drives wrong-removal absent-disk",
)
def _(original: Any, survey: Any, *, is_blocked: bool) -> Any:
    """the status says that no data is at risk because two disks work, without checking where the chunks are"""
    if sum(one.state == "ok" for one in survey.facts.chunkds) >= 2:
        return "Clients are served, and no data is at risk"
    return original(survey, is_blocked=is_blocked)


@_whole_product_mutant("unlocks by the wall clock", Clock, "has_retention_ended", "the clock", "weeks")
def _(original: Any, self: Clock, retention: Retention) -> bool:
    """a retention ends as soon as the wall clock shows its date"""
    return retention.until_ms <= self.wall_ms


@_whole_product_mutant("counts ages from wrong dates", Clock, "lead_of_date_ms", "the clock", "weeks")
def _(original: Any, self: Clock, date_ms: int) -> int:
    """a date that a clock gave while it was ahead is not corrected"""
    return min(0, int(original(self, date_ms)))


@_whole_product_mutant("waits for a backup of the future", BackupRecord, "is_schedule_ahead", "the clock", "weeks")
def _(original: Any, self: BackupRecord, now_ms: int) -> bool:
    """the next backup is due one interval after the last one's date, even if that date is in the future"""
    return False


@_whole_product_mutant("scrubs by uptime", Scrub, "_advance_schedule", "the clock", "weeks")
def _(original: Any, self: Scrub, now: float) -> None:
    """a restart forgets the part of the scrub that was due"""
    self.pace.advance(now, self._store.count)


@_whole_product_mutant(
    "commits before the content", Follower, "_fetch", "the standby", "one-folder pause forced-promotion"
)
async def _(original: Any, self: Any, chunks: Any, *, renews: bool = False) -> Any:
    """a standby applies log entries without their chunks, and leaves those to its next audit"""
    return renews or await original(self, chunks)


@_whole_product_mutant(
    "drops a replayed entry", Follower, "_commit", "the standby", "one-folder pause forced-promotion"
)
async def _(original: Any, self: Any, store: Any, entries: Any) -> Any:
    """a standby skips the commands of the last entry of each batch, and does not compare its rows with the primary's"""
    with suppress(Corrupt):
        await original(self, store, [*entries[:-1], Entry(entries[-1].index, entries[-1].term, b"")])


@_whole_product_mutant(
    "takes an unknown lag for zero", LagMeter, "read", "the standby", "one-folder power-cut two-sites"
)
def _(original: Any, self: LagMeter) -> StandbyLag:
    """a standby that has not measured its lag since its start reports none"""
    return lag if (lag := original(self)).is_known else StandbyLag(0.0, is_known=True)


@_whole_product_mutant(
    "promotes without draining", RunningStandby, "_drain", "the standby", "one-folder pause planned-promotion"
)
async def _(*_: Any) -> None:
    """a planned promotion fences the primary, but does not wait for its last writes"""


@_whole_product_mutant(
    "reads despite a fence", PrimaryGate, "admit_nowait", "the standby", "one-folder pause two-sites"
)
def _(original: Any, self: PrimaryGate) -> bool:
    """a fenced site refuses only the writes of its clients"""
    info = None if self._space.is_standby else self._space._info
    return bool(original(self) or (info and info.fenced_by))


@_whole_product_mutant(
    "starts without its standby", StartWait, "assume_standbys", "the standby", "one-folder pause two-sites"
)
def _(original: Any, self: StartWait, _standbys: Any) -> None:
    """a primary serves right after its start, although a standby may have replaced it"""
    original(self, ())
