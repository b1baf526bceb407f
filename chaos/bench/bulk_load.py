"""Fills the default bucket of a stopped cluster with millions of keys, bypassing Raft.

One object is stored through the S3 API. Its row is then cloned in a working copy of the database, with the same
revisions, usage and set hash that real PUTs would produce. The working copy is installed as each member's database,
like a Raft snapshot. The working copy itself never serves requests, so it contains exactly the loaded keys and can be
extended later. The B-tree pages end up two thirds full, as they do after random writes.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import batched
from typing import Self

import msgspec
import trio

from chaos.bench.throughput import TargetBucket, send_expecting_success, unique_content
from chaos.harness.processes import ClusterProcesses
from cluster.config import Config
from metaraft.protocol.model import DEFAULT_BUCKET, Bucket, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.schema import APPLIED_KEY, version_key, versions_prefix
from metaraft.state.counters import Counters
from metaraft.state.versions import ObjectLocation, locate_object, newest_version
from metaraft.storage.database import Store
from metaraft.storage.inspect import AppliedRow, read_applied_index_row, set_hash_to_bytes
from metaraft.storage.member_folder import open_journal, store_directory
from metaraft.storage.page_tracker import save_checksums_of_copy

OBJECT_BYTES = 64
"""The size of each loaded object. The content is stored in the metadata, so ten million objects of 4 KiB would need
over 40 GB on each member."""

KEYS_PER_TRANSACTION = 100_000
"""The number of keys inserted in one database transaction."""


def key_for_number(number: int) -> str:
    """Return the object key for a number, starting at 0. The keys sort in the same order as their numbers."""
    return f"loaded/{number:012d}"


class BulkLoad:
    """A working copy of the metadata database into which keys are bulk-loaded.

    All methods except `begin` block, and require the cluster to be stopped.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._directory = config.path("bulk-load")
        self.keys = 1

    @classmethod
    async def begin(cls, roles: ClusterProcesses) -> Self:
        """Start a new cluster, store the first object, stop the cluster, and make a working copy of its database."""
        async with roles.running():
            target = TargetBucket(roles.access(), s3=True)
            await send_expecting_success(
                target.new_connection(), "PUT", target.path(key_for_number(0)), unique_content(OBJECT_BYTES)
            )
            target.close()
        load = cls(roles.config)
        await trio.to_thread.run_sync(load._copy_newest_database)
        return load

    @property
    def file_bytes(self) -> int:
        """The size of the working copy's database file."""
        return (self._directory / DATA_FILE).stat().st_size

    def grow_to_key_count(self, keys: int) -> None:
        """Add keys until the database contains `keys` keys."""
        for numbers in batched(range(self.keys, keys), KEYS_PER_TRANSACTION, strict=False):
            with self.transaction() as rows:
                _clone_first_object(Counters(rows), numbers)
            self.keys += len(numbers)

    def install_on_members(self) -> None:
        """Copy the working database to every member, and reset each member's Raft log to start after the highest index
        of any member."""
        with ExitStack() as stack:
            journals = [stack.enter_context(closing(open_journal(self._config, one))) for one in self._config.member]
            index, term = 1 + max(one.last_index for one in journals), 1 + max(one.term for one in journals)
            with self.transaction() as rows:
                rows.put_local(APPLIED_KEY, encode_row(AppliedRow(index, set_hash_to_bytes(rows.set_hash), term)))
            for member, journal in zip(self._config.member, journals, strict=True):
                file = store_directory(self._config, member) / DATA_FILE
                shutil.copyfile(self._directory / DATA_FILE, file)
                with file.open("rb") as copy:
                    # Without this flush, the members' first commits would wait until the copied database is written to
                    # disk.
                    os.fsync(copy.fileno())
                save_checksums_of_copy(file)
                journal.set_term(term, None)
                journal.reset(index, term)
                journal.sync()

    def remove(self) -> None:
        """Delete the working copy of the database."""
        shutil.rmtree(self._directory)

    def _copy_newest_database(self) -> None:
        """Copy the member database with the highest applied index, because a follower may have stopped before the last
        commit."""
        config = self._config
        self._directory.mkdir()
        with ExitStack() as stack:
            stores = [
                stack.enter_context(closing(Store.open(store_directory(config, member), cluster_id=config.cluster_id)))
                for member in config.member
            ]
            newest = max(stores, key=lambda store: store.applied).directory
        shutil.copyfile(newest / DATA_FILE, self._directory / DATA_FILE)

    @contextmanager
    def transaction(self) -> Iterator[LmdbRows]:
        """Open a write transaction on the working copy of the database, and update the stored set hash (the checksum of
        all rows) when the transaction ends."""
        environment = open_environment(self._directory, self._config.limits.map_bytes, create=False)
        with closing(environment), environment.begin(write=True) as txn:
            rows = LmdbRows(txn, int.from_bytes(read_applied_index_row(LmdbRows(txn, 0)).set_hash, "big"))
            yield rows
            applied = msgspec.structs.replace(read_applied_index_row(rows), set_hash=set_hash_to_bytes(rows.set_hash))
            rows.put_local(APPLIED_KEY, encode_row(applied))


def read_first_version(counters: Counters) -> tuple[Bucket, Version]:
    """Return the default bucket and the version of its first object, which was stored through the S3 API."""
    bucket = counters.bucket(DEFAULT_BUCKET)
    assert isinstance(bucket, Bucket)
    location = locate_object(bucket, key_for_number(0))
    assert isinstance(location, ObjectLocation)
    first = newest_version(counters, location)
    assert first is not None, "the first object is missing from the database although its PUT was acknowledged"
    return bucket, first.version


def _clone_first_object(counters: Counters, numbers: tuple[int, ...]) -> None:
    """Insert a copy of the first object under the key for each number.

    Writes the same rows as `metaraft.state.versions.add_version` does for new keys with inline content, but skips its
    checks.
    """
    bucket, first = read_first_version(counters)
    for number in numbers:
        version = msgspec.structs.replace(first, revision=counters.next_revision(bucket.space))
        versions = versions_prefix(bucket.space, bucket.bucket_id, key_for_number(number).encode())
        counters.rows.insert(version_key(versions, version.revision), encode_row(version))
    counters.add_usage(bucket, first.owner, first.size * len(numbers), len(numbers))
    counters.flush()
