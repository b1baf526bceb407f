"""Fills the default bucket of a stopped cluster with millions of keys, without Raft.

One object is stored by S3. Its row is then cloned in a copy of the database, with the revisions, usage and set hash
that as many PUTs would give. That copy replaces the database of each member, as a snapshot does. It never serves, so it
can grow further and has exactly the loaded keys. The pages of the tree end up two thirds full, as after random writes.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import batched
from typing import Self

import msgspec
import trio

from chaos.bench.throughput import Target, content, send
from chaos.harness.processes import Roles
from cluster.config import Config
from metaraft.protocol.model import DEFAULT_BUCKET, Bucket, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.lmdb import DATA_FILE, LmdbRows, open_environment
from metaraft.rows.schema import APPLIED_KEY, version_key, versions_key
from metaraft.state.counters import Counters
from metaraft.state.versions import Place, newest_version, place_of
from metaraft.storage.database import Store
from metaraft.storage.inspect import Applied, hash_bytes, read_applied
from metaraft.storage.member_folder import open_journal, store_directory

OBJECT_BYTES = 64
"""Size of each object. It is stored in the metadata: with 4 KiB, ten million would take over 40 GB on each member."""

BATCH = 100_000
"""Keys per transaction."""


def loaded_key(number: int) -> str:
    """The key with this number, from 0. Keys sort as their numbers."""
    return f"loaded/{number:012d}"


class BulkLoad:
    """The database with the loaded keys. All methods but `begin` block, and need a stopped cluster."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._directory = config.path("bulk-load")
        self.keys = 1

    @classmethod
    async def begin(cls, roles: Roles) -> Self:
        """Start a new cluster, store the first key, and stop it."""
        async with roles.running():
            target = Target(roles.access(), s3=True)
            await send(target.connection(), "PUT", target.path(loaded_key(0)), content(OBJECT_BYTES))
            target.close()
        load = cls(roles.config)
        await trio.to_thread.run_sync(load._copy_newest)
        return load

    @property
    def file_bytes(self) -> int:
        """Size of the database."""
        return (self._directory / DATA_FILE).stat().st_size

    def grow(self, keys: int) -> None:
        """Add keys until there are this many."""
        for numbers in batched(range(self.keys, keys), BATCH, strict=False):
            with self.transaction() as rows:
                _clone_first(Counters(rows), numbers)
            self.keys += len(numbers)

    def install(self) -> None:
        """Give all members this database, and empty logs that begin after all their entries."""
        with ExitStack() as stack:
            journals = [stack.enter_context(closing(open_journal(self._config, one))) for one in self._config.member]
            index, term = 1 + max(one.last_index for one in journals), 1 + max(one.term for one in journals)
            with self.transaction() as rows:
                rows.note(APPLIED_KEY, encode_row(Applied(index, hash_bytes(rows.set_hash), term)))
            for member, journal in zip(self._config.member, journals, strict=True):
                file = store_directory(self._config, member) / DATA_FILE
                shutil.copyfile(self._directory / DATA_FILE, file)
                with file.open("rb") as copy:
                    os.fsync(copy.fileno())  # else the first commits would wait for it
                journal.set_term(term, None)
                journal.reset(index, term)
                journal.sync()

    def remove(self) -> None:
        """Delete this copy of the database."""
        shutil.rmtree(self._directory)

    def _copy_newest(self) -> None:
        """Copy the database that has applied most: a follower may have stopped before the last commit."""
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
        """A write transaction that keeps the stored set hash right."""
        environment = open_environment(self._directory, self._config.limits.map_bytes, create=False)
        with closing(environment), environment.begin(write=True) as txn:
            rows = LmdbRows(txn, int.from_bytes(read_applied(LmdbRows(txn, 0)).set_hash, "big"))
            yield rows
            applied = msgspec.structs.replace(read_applied(rows), set_hash=hash_bytes(rows.set_hash))
            rows.note(APPLIED_KEY, encode_row(applied))


def first_version(counters: Counters) -> tuple[Bucket, Version]:
    """The default bucket, and the object that was stored in it by S3."""
    bucket = counters.bucket(DEFAULT_BUCKET)
    assert isinstance(bucket, Bucket)
    place = place_of(bucket, loaded_key(0))
    assert isinstance(place, Place)
    first = newest_version(counters, place)
    assert first is not None, "the first key was acknowledged"
    return bucket, first.version


def _clone_first(counters: Counters, numbers: tuple[int, ...]) -> None:
    """What `metaraft.state.versions.add_version` writes for new keys with inline content, without its checks."""
    bucket, first = first_version(counters)
    for number in numbers:
        version = msgspec.structs.replace(first, revision=counters.revise(bucket.space))
        versions = versions_key(bucket.space, bucket.bucket_id, loaded_key(number).encode())
        counters.rows.insert(version_key(versions, version.revision), encode_row(version))
    counters.add_usage(bucket, first.owner, first.size * len(numbers), len(numbers))
    counters.flush()
