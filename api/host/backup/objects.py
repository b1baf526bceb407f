"""Lists the objects of a backup run, and reads their content, without a running cluster."""

import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, aclosing, closing, contextmanager, nullcontext
from itertools import chain, groupby, takewhile
from typing import Literal, NamedTuple, cast

import msgspec
import trio
from msgspec.structs import replace

from api.core.data.frames import FrameReader
from api.core.encryption.cipher import ObjectKey, PartKey, part_numbers_and_sizes
from api.core.encryption.decryption import inline_body_plaintext
from api.core.encryption.sealing import unseal, wrapped_key_associated_data
from api.core.kms.material import (
    can_decrypt_key,
    decrypt_credentials,
    decrypt_key_material,
    encrypting_cluster_key_hashes,
)
from api.core.kms.object_keys import unwrap_with_customer_key
from api.core.kms.service import verify_associated_data
from api.core.kms.vault import Vault
from api.host.backup.catalog import ChunkCatalog, IndexEntry
from api.host.backup.connection import enter_in_background_loop
from api.host.backup.destination import Destination, RunManifest
from api.host.backup.fetched_rows import LazyBackupReader
from api.host.backup.metadata_rows import LISTED_OBJECTS_MAX
from api.host.backup.streams import map_in_threads, pack_concurrency
from api.operator.admin.chunk_files import ChunkContent
from api.operator.admin.schema import Extracted, SavedObject, Unextracted
from api.runtime.http.timestamps import iso_time
from api.runtime.http.version_ids import version_id_of
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import (
    DEFAULT_SPACE,
    AssembledBody,
    ChunkRef,
    Inline,
    Part,
    Parts,
    Version,
    VersionSelector,
)
from metaraft.protocol.named_keys import VaultKey
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.objects import GetObject, ListedVersion, ListObjects, ListVersions
from metaraft.protocol.results import Failed
from metaraft.query.dispatch import run_query
from metaraft.rows.lookups import find_part, rows_with_prefix
from metaraft.rows.named_keys import find_named_key
from metaraft.rows.schema import Reader, bucket_name_key
from trilith._client.names import Name

_ROWS_MAX = 10_000
_decode = msgspec.msgpack.Decoder(QueryResult).decode


class KeyRestoreOutcome(NamedTuple):
    """The outcome of restoring one key.

    `versions` versions with a total of `size` bytes were restored, and `left_out` other versions were skipped.
    """

    state: Literal["restored", "present", "newer", "deleted"]
    versions: int = 0
    size: int = 0
    left_out: int = 0


class BackupKeyring:
    """Decrypts the object keys of a backup run, using the named KMS keys in that run's metadata. Thread-safe.

    Methods raise Refused (NoClusterKey, NoSuchNamedKey, ...) if a key is unavailable, and Corrupt (BadSeal) if a key
    cannot be decrypted.
    """

    def __init__(self, rows: Reader, cluster_keys: Iterable[bytes]) -> None:
        self._rows = rows
        self._sealer = Sealer(*keys) if (keys := [*cluster_keys]) else None
        self._vaults: dict[str, tuple[Vault, trio.lowlevel.TrioToken]] = {}
        self._failures: dict[str, Unavailable] = {}
        self._lock = threading.Lock()
        self._opened = ExitStack()

    def close(self) -> None:
        self._opened.close()

    def open_object_key(self, version: Version, customer_key: bytes | None) -> ObjectKey | None:
        """Return the encryption key of an object version, or None if the version is not encrypted."""
        if (encryption := version.encryption) is None:
            return None
        if encryption.mode != "customer":
            key = ObjectKey(self.unwrap_object_key(encryption))
        elif customer_key is None:
            raise Refused(
                "InvalidRequest",
                "the object is encrypted with a client's own key (SSE-C); supply that key with --customer-key",
            )
        else:
            key = unwrap_with_customer_key(encryption, customer_key)
        key.verify_part_list(version)
        return key

    def unwrap_object_key(self, encryption: Encryption) -> bytes:
        """Decrypt and return an object key that is wrapped by a named key."""
        wrapped, sealer = encryption.key, self._sealer
        key = find_named_key(self._rows, wrapped.name)
        if key is None or (version := key.version_that_wrapped_key(wrapped)) is None:
            raise Refused(
                "NoSuchNamedKey",
                f"the object's encryption key {wrapped.name!r} was removed before this run of the backup",
            )
        if sealer is None or not can_decrypt_key(sealer, key):
            needed = ", ".join(encrypting_cluster_key_hashes(key))
            raise Refused(
                "NoClusterKey", f"the object needs the cluster key {needed}; supply that key with --cluster-key-file"
            )
        associated = wrapped_key_associated_data(encryption.mode, wrapped.key_id, encryption.context)
        if key.vault is None:
            return unseal(decrypt_key_material(sealer, key, version), "object key", wrapped.sealed, associated)
        return verify_associated_data(self._decrypt_with_vault(sealer, key.name, key.vault, wrapped.sealed), associated)

    def _decrypt_with_vault(self, sealer: Sealer, name: str, key: VaultKey, sealed: bytes) -> bytes:
        """Decrypt an encrypted object key with Vault.

        After a failure, Vault is not contacted again for this named key, because it locks a role after a few refused
        logins.
        """
        with self._lock:
            if name not in self._vaults:
                vault = Vault(key.url, key.namespace, decrypt_credentials(sealer, name, key), nullcontext)
                self._vaults[name] = self._opened.enter_context(enter_in_background_loop(aclosing(vault)))
            vault, token = self._vaults[name]
            if name not in self._failures:
                try:
                    return trio.from_thread.run(vault.decrypt, key, sealed, trio_token=token)
                except Unavailable as error:
                    self._failures[name] = error
            raise Refused(self._failures[name].code, self._failures[name].message)


@contextmanager
def open_backup_run(destination: Destination, name: str | None) -> Iterator[BackupRunReader]:
    """Open the backup run with this name, or the newest run if `name` is None, to read its objects."""
    run = destination.choose_backup_run(name)
    with tempfile.TemporaryFile(dir=destination.scratch) as file:
        rows = LazyBackupReader(destination, run, file)
        with closing(BackupKeyring(rows, destination.keys.values())) as keys:
            yield BackupRunReader(destination, run, rows, keys)


class BackupRunReader:
    """Thread-safe read access to the buckets and objects of one backup run.

    The errors of `Destination` propagate, and a query that fails raises Refused (NotInBackup).
    """

    def __init__(self, destination: Destination, run: RunManifest, rows: LazyBackupReader, keys: BackupKeyring) -> None:
        self.destination = destination
        self.run = run
        self.rows = rows
        self.keys = keys
        self._catalogs: dict[bool, tuple[ChunkCatalog, Callable[[bytes], list[IndexEntry]]]] = {}
        self._stopped = threading.Event()
        self._lock = threading.Lock()

    def query[A](self, query: Query[A]) -> A:
        """Run a query on the backed-up metadata, and return the answer that the cluster would have given at that
        time."""
        found = _decode(run_query(self.rows, msgspec.msgpack.encode((DEFAULT_SPACE, query)), _ROWS_MAX).encoded)
        if isinstance(found, Failed):
            raise self._not_in_backup_error(found.message)
        return cast(A, found)

    def _not_in_backup_error(self, message: str) -> Refused:
        advice = "`trilith backup ls` shows the backup runs and their contents, and --run selects a run"
        return Refused("NotInBackup", f"{message} in the run {self.run.name}; {advice}", detail={"status": "404"})

    # ---- listing

    def buckets(self) -> list[str]:
        return [
            key.removeprefix(bucket_name_key("")).decode()
            for key, _ in rows_with_prefix(self.rows, bucket_name_key(""))
        ]

    def objects(self, name: Name, delimiter: str = "", after: str = "") -> Iterator[SavedObject]:
        """Yield the current objects and the common prefixes below a prefix, sorted by key."""
        position: str | None = after
        while position is not None:
            page = self.query(ListObjects(name.bucket, name.key, delimiter, position))
            found = [SavedObject(one.key, one.size, iso_time(one.created_ms)) for one in page.objects]
            yield from sorted([*found, *map(SavedObject, page.prefixes)], key=lambda one: one.key)
            position = page.next_after

    def versions(self, name: Name) -> Iterator[ListedVersion]:
        """Yield all versions below a prefix, the newest version of each key first.

        The pages start small and grow, so that looking up a single key reads few rows.
        """
        query = ListVersions(name.bucket, name.key, limit=2)
        while True:
            page = self.query(query)
            yield from page.versions
            if page.next_after is None:
                return
            key, revision = page.next_after
            query = replace(query, after_key=key, after_revision=revision, limit=min(1000, 4 * query.limit))

    def select_versions(self, name: Name) -> Iterator[ListedVersion]:
        """Yield the versions of the keys that a name selects. Raises Refused (PartialName) if it matches only
        siblings."""
        return name.selection.entries(lambda prefix: self.versions(Name(name.bucket, prefix)))

    def select_objects(self, name: Name, delimiter: str) -> Iterator[SavedObject]:
        """Yield the current objects and the folders that a name selects. Raises Refused (PartialName) if it matches
        only siblings."""
        for one in name.selection.entries(lambda prefix: self.objects(Name(name.bucket, prefix), delimiter)):
            if delimiter and not name.selection.is_prefix and one.key != name.key:
                yield SavedObject(name.selection.folder)
                return
            yield one

    def matching_versions(self, name: Name) -> Iterator[list[ListedVersion]]:
        """Yield the versions of the key `name`, or else of each key that the name selects, one list per key.

        Raises Refused if nothing matches (NotInBackup), or only siblings match (PartialName).
        """
        versions = self.versions(name) if name.version is not None else self.select_versions(name)
        first = next(versions, None)
        versions = chain([first], versions) if first else versions
        if name.version is not None or (first and first.key == name.key and not name.selection.is_prefix):
            own = takewhile(lambda one: one.key == name.key, versions)
            if found := [one for one in own if name.version in (None, version_id_of(one))]:
                return iter([found])
            raise self._not_in_backup_error(f"{name} has no version {name.version}")
        if first is None and name.key:
            raise self._not_in_backup_error(f"no key begins with {name}")
        return ([*some] for _, some in groupby(versions, lambda one: one.key))

    def version(self, bucket: str, listed: ListedVersion) -> Version:
        return self.query(
            GetObject(
                bucket, listed.key, with_holders=False, which=VersionSelector.from_version_id(version_id_of(listed))
            )
        ).version

    def restore_keys(
        self,
        keys: Iterable[list[ListedVersion]],
        restore_key: Callable[[list[ListedVersion]], KeyRestoreOutcome],
        threads: int = 0,
    ) -> Extracted:
        """Restore each key by calling `restore_key` in worker threads, and return the totals.

        A key that is refused or damaged does not stop the other keys. Afterwards, this object cannot read chunks any
        more.
        """

        def attempt(versions: list[ListedVersion]) -> tuple[str, KeyRestoreOutcome | Unextracted]:
            key = versions[0].key
            try:
                return key, restore_key(versions)
            except (Refused, Corrupt) as error:
                return key, Unextracted(key, error.code, error.message)

        done = Extracted(self.run.name)
        for key, taken in map_in_threads(attempt, keys, threads or pack_concurrency() ** 2 // 2, self._stopped.set):
            if isinstance(taken, Unextracted):
                done.failed += 1
                done.failures += [taken] * (done.failed <= LISTED_OBJECTS_MAX)
                continue
            setattr(done, taken.state, getattr(done, taken.state) + 1)
            done.newer_keys += [key] * (taken.state == "newer" and done.newer <= LISTED_OBJECTS_MAX)
            done.versions += taken.versions
            done.size += taken.size
            done.left_out += taken.left_out
        return done

    # ---- content

    def parts(self, version: Version) -> Iterator[tuple[int, Part]]:
        """Yield the number and description of each part of a version. A version with inline data has no parts."""
        body = version.body
        if isinstance(body, Parts):
            for position, ((number, _), part) in enumerate(
                zip(part_numbers_and_sizes(body), body.parts, strict=True), 1
            ):
                yield number or position, part
        elif isinstance(body, AssembledBody):
            for number, _ in body.parts:
                if (found := find_part(self.rows, DEFAULT_SPACE, body.upload_id, number)) is None:
                    raise Corrupt("BackupDamaged", f"part {number} of the object is missing from the backup's metadata")
                yield number, found

    def read_content(self, version: Version, customer_key: bytes | None = None) -> Iterator[bytes]:
        """Yield the verified, decrypted content of a version, as a client would receive it.

        The errors of `BackupKeyring.open_object_key` propagate.
        """
        key = self.keys.open_object_key(version, customer_key)
        if isinstance(version.body, Inline):
            yield inline_body_plaintext(version, version.body, key)
        for number, part in self.parts(version):
            part_key, offset = (
                None if key is None else key.decrypt_part_secret(number, part.size, part.chunks, part.seal).key,
                0,
            )
            for ref in part.chunks:
                yield self.read_plaintext(ref, part_key, offset)
                offset += ref.length

    def read_plaintext(self, ref: ChunkRef, key: PartKey | None = None, offset: int = 0) -> bytes:
        """Return the decrypted and decompressed data of a chunk reference that begins at `offset` within its part."""
        start, stop = wanted = ref.offset, ref.offset + ref.length
        if ref.frames is not None:
            start, stop = ref.frames.stored_byte_range(*wanted)
        data = self.read_chunk(ref.chunk_id).data[start:stop]
        if key is not None:
            data = key.apply_keystream(offset - ref.offset + start, data)
        if ref.frames is None:
            return data
        frames, pieces = FrameReader(ref.frames, *wanted), []
        frames.feed(data)
        while frames.has_content_to_read:
            pieces.append(frames.read_nowait())
        return b"".join(pieces)

    def read_chunk(self, chunk_id: bytes) -> ChunkContent:
        """Read and verify a chunk from any pack that contains it.

        Packs that are not indexed are scanned only if no indexed pack has the chunk.
        """
        if self._stopped.is_set():
            raise Unavailable("Interrupted", "the command was interrupted")
        for scans in (False, True):
            with self._lock:
                if scans not in self._catalogs:
                    catalog = ChunkCatalog(self.destination, scans=scans)
                    self._catalogs[scans] = catalog, catalog.make_entry_lookup()
                    self.destination.progress.start("fetching the content", None)
            catalog, find = self._catalogs[scans]
            for entry in find(chunk_id):
                for content in catalog.read_chunks([entry]):
                    self.destination.progress.add(entry.size)
                    return content
        if self.run.is_intact:
            self.destination.record_damage(f"runs/{self.run.name}", "needs chunks that are missing or damaged")
        raise Corrupt("BackupDamaged", f"the object's chunk {chunk_id.hex()} is missing or damaged in the backup")
