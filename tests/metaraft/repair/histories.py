"""The files that members leave, made without running them."""

import shutil
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.config import FILE_NAME, ChunkdConfig, load
from cluster.limits import KIB
from cluster.local.sections import add_chunkd_section
from cluster.mirror_folders import MirrorFolder
from metaraft.backup.backup_file import finalize_backup_file
from metaraft.journal.journal import Journal
from metaraft.journal.records import RecordKind
from metaraft.mirror import writer
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.model import DEFAULT_SPACE, Replicated
from metaraft.raft.log import Entry
from metaraft.repair.start import record_clean_stop, record_member_start, repair_files_before_start
from metaraft.storage.database import Store
from metaraft.storage.member_folder import journal_directory, store_directory
from metaraft.storage.stamp import read_stamp
from tests.metaraft.cluster import SMALL, cluster_folder
from tests.metaraft.snapshot.snapshot_files import create_snapshot


@contextmanager
def opened(config, node):
    store = Store.open(store_directory(config, node), cluster_id=config.cluster_id, limits=config.limits)
    place = {"cluster_id": config.cluster_id, "slot": node.slot, "limits": config.limits}
    with closing(store), closing(Journal.open(journal_directory(config, node), skim=True, **place)) as journal:
        yield journal, store


class History:
    """`hashes` has the set hash after each entry. The mirror is that of the first member."""

    def __init__(self, config):
        self.config, self.root = config, Path(config.base)
        self.hashes, self.index, self.term = {}, 1, 0
        self.mirror = MirrorFolder(self.root / "chunk-1", config.cluster_id, 1, "0" * 16, is_partial=False)
        self._stored = None

    def write(self, count, *, is_applied=True, is_mirrored=True, name="bucket"):
        """Commit entries in a new term."""
        self.term += 1
        entries = [Entry(at, self.term, _batch(at, name)) for at in range(self.index + 1, self.index + 1 + count)]
        self.index += count
        for node in self.config.member:
            record_member_start(self.root / node.name)
            with opened(self.config, node) as (journal, store):
                journal.set_term(self.term, 1)
                store.apply([Entry(1, 0, b"")])
                for entry in entries:
                    journal.add(entry.index, entry.term, entry.data)
                    journal.sync()
                    if is_applied:
                        store.apply([entry])
                        self.hashes[entry.index] = store.summarize().set_hash
                journal.write_sync_proof_record()
        if is_mirrored and (old := self._stored):
            data, end = writer._encode_records(old.header, old.end, entries, RecordKind.MARK)
            writer.write_durably_at(self.mirror.path / "base", old.offset + old.end.size, data)
            self._stored = old._replace(end=end)

    def renew(self):
        """Write a new mirror, and cut the logs."""
        shutil.rmtree(self.mirror.path, ignore_errors=True)
        with opened(self.config, self.config.member[0]) as (journal, store):
            writer.create_mirror_folder(self.mirror)
            snapshot = create_snapshot(store, base := self.mirror.path / "base")
            self._stored = writer.create_mirror_log(
                self.mirror, journal.incarnation, self.index, self.term, snapshot.size
            )
            finalize_backup_file(base, snapshot, "0")
        writer.write_mirror_metadata(self.mirror.path, writer.MirrorMetadata())
        for node in self.config.member:
            with opened(self.config, node) as (journal, _):
                journal.compact(self.index)

    def stop(self):
        for node in self.config.member:
            with opened(self.config, node) as (_, store):
                record_clean_stop(
                    self.root / node.name, last_index=self.index, applied=self.index, used_bytes=store.used_bytes
                )

    def files(self):
        return {one: one.read_bytes() for one in sorted(self.root.glob("*-[0-9]/**/*")) if one.is_file()}

    def return_bytes_to_buffer(self, files):
        """Restore these files in place, and remove all others."""
        for file in self.files().keys() - files.keys():
            file.unlink()
        for file, content in files.items():
            file.write_bytes(content)


@contextmanager
def history_of(members=1):
    with cluster_folder(members=members, limits=replace(SMALL, journal_segment_bytes=4 * KIB)) as config:
        config.path("chunk-1").mkdir()
        add_chunkd_section(
            config.base, ChunkdConfig(name="chunk-1", disk_id="1" * 32, listen="unix:s/c", directory="chunk-1")
        )
        history = History(load(Path(config.base, FILE_NAME)))
        history.write(40)
        history.renew()
        history.write(40)
        yield history


def started(root):
    """Start each member as far as its files go. Returns their set hashes, and the last repair of the first."""
    config, hashes = load(root / FILE_NAME), set()
    with ExitStack() as running:
        for node in config.member:
            running.enter_context(repair_files_before_start(config, node))
            with opened(config, node) as (journal, store):
                assert journal.first_index - 1 <= store.applied <= journal.last_index
                store.apply([journal.entry(at) for at in range(store.applied + 1, journal.last_index + 1)])
                hashes.add(store.verify_rows().set_hash)
    return hashes, read_stamp(root / "meta-1").mended


def _batch(index, name):
    command = CreateBucket(f"{name}-{index}", "owner", Replicated(1))
    envelope = Envelope(1, DEFAULT_SPACE, index.to_bytes(16), 60_000, command)
    return msgspec.msgpack.encode(Batch(index, (msgspec.Raw(msgspec.msgpack.encode(envelope)),)))
