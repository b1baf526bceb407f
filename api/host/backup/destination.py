"""A backup destination: its cluster keys, and its backup runs with their metadata.

`api.host.backup.catalog` handles the chunks. A run exists only while its manifest does, so the manifest is written last
and deleted first.
"""

import errno
import os
import re
import secrets
import time
import zlib
from collections.abc import Buffer, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import batched, product
from pathlib import Path

import msgspec

from api.client.progress import ProgressMeter
from api.host.backup import blobs
from api.host.backup.stores import FILE_BYTES_MAX, BackupStore, FolderStore
from api.host.backup.streams import map_in_threads
from chunkd.protocol.chunk_format import ID_BYTES
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.limits import MIB
from cluster.sealing import ClusterKeys, PreviousKey, key_id
from cluster.sorted_records import split_records
from metaraft.backup.backup_file import Manifest, sort_backups
from metaraft.raft.history import Landmark
from trilith._client.http import http_status_of

RUN_NAME = re.compile(r"\d{8}-\d{6}-[0-9a-f]{6}")

PART_BYTES = 4 * MIB
_IDS_PER_PART = 32_768
_BAD_BLOCK_ERRNOS = (errno.EIO, errno.EBADMSG, 117)  # 117 is EUCLEAN, which only Linux defines


class LostObject(msgspec.Struct, frozen=True):
    """An object version, or a multipart upload in progress, that needs a chunk which is missing from the backup."""

    bucket: str
    key: str
    version_id: str
    upload_id: str


class LostContent(msgspec.Struct, frozen=True):
    """The data that is missing from a backup run.

    `chunks` counts the missing chunks, `objects` counts the objects that cannot be restored without them, and `named`
    lists the first of these objects.
    """

    chunks: int = 0
    objects: int = 0
    named: tuple[LostObject, ...] = ()


class RunManifest(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of one backup run.

    The run's metadata references `chunks` chunks with `content_bytes` bytes, of which `sent_chunks` were new.
    `sent_bytes` includes the metadata. `cluster_keys` lists the ids of the encryption keys that the cluster had.

    The run has verified the files of earlier runs, by reading them back, up to the position `read_up_to`, and could not
    repair the `damaged_files` (`api.host.backup.repair`). A later run sets `damage` if this run's metadata is damaged.
    `folder` is the cluster folder. `history` tells the cluster from its copies (`api.host.backup.writers`).
    """

    name: str
    metadata: Manifest
    metadata_parts: int
    id_parts: int
    chunks: int
    content_bytes: int
    sent_chunks: int
    sent_bytes: int
    cluster_keys: tuple[str, ...]
    lost: LostContent
    read_up_to: int = 0
    mended_files: int = 0
    damaged_files: tuple[str, ...] = ()
    damage: str = ""
    folder: str = ""
    history: tuple[Landmark, ...] = ()

    @property
    def is_intact(self) -> bool:
        return not (self.lost.objects or self.damage)


def new_backup_run_name() -> str:
    return f"{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(3)}"


class Destination:
    """An open backup destination. `name` identifies it in messages, and `scratch` is a private folder for temporary
    files.

    `keys` maps key ids to the given cluster keys, and to the previous keys that the destination stores encrypted under
    them. Methods that read raise Corrupt (BackupDamaged) for a damaged file, and Refused (NoClusterKey, BackupFormat)
    for an unknown key or format. The errors of the store propagate.

    `damaged` describes each file that was found to be damaged, and `rewritten` lists the damaged files that were
    written again since. `lacks_key` is true if a blob has needed an unknown key. `steps` counts reads, writes and calls
    of `count_progress`, as a measure of progress.
    """

    def __init__(
        self, name: str, store: BackupStore, scratch: Path, *given: ClusterKeys, progress: ProgressMeter
    ) -> None:
        self.name = name
        self.store = store
        self.scratch = scratch
        self.progress = progress
        self.is_encrypted = not isinstance(store, FolderStore)
        self.own_keys = given[0] if given else None
        self.keys = {key_id(key): key for keys in given for key in keys.all}
        self.damaged: dict[str, str] = {}
        self.rewritten: set[str] = set()
        self.lacks_key = False
        self.steps = 0
        self.key_files: set[str] = set()
        self.password = ""  # the password that has opened the destination
        self._unwrapped: dict[str, ClusterKeys] = {}
        self._read_previous_cluster_keys()

    def count_progress(self) -> None:
        """Count one step of progress for work that does not access the destination."""
        self.steps += 1

    # ---- files

    def encode(self, content: bytes | bytearray, subject: str) -> list[Buffer]:
        self.steps += 1
        if not self.is_encrypted:
            return blobs.encode(content, subject, None)
        assert self.own_keys is not None, "a destination in a bucket is never opened without a cluster key"
        return blobs.encode(content, subject, self.own_keys.current)

    def decode(self, blob: memoryview, subject: str) -> memoryview:
        try:
            return blobs.decode(blob, subject, self.keys, may_be_plain=not self.is_encrypted)
        except Refused as error:
            self.lacks_key |= error.code == "NoClusterKey"
            raise

    def write(self, name: str, content: bytes, key: bytes | None = None) -> int:
        """Write a file that consists of one blob, and return its size.

        If `key` is given, the file is encrypted with that key, even if the destination is a folder.
        """
        self.store.write(name, blobs.encode(content, name, key) if key else self.encode(content, name))
        if name in self.damaged:
            self.rewritten.add(name)
        return len(content) + blobs.OVERHEAD_BYTES

    def read(self, name: str) -> bytes:
        """Read a file that consists of one blob, and return the verified content."""
        return bytes(self._read_in_place(name))

    def _read_in_place(self, name: str) -> memoryview:
        if not (data := self.fetch_file_range(name)):
            raise self.record_damage(name, "is missing or empty")
        try:
            return self.decode(memoryview(data), name)
        except Corrupt as error:
            raise self.record_damage(name, f"cannot be read: {error.message}") from error
        except Refused as error:
            raise Refused(error.code, f"{name} of {self.name} cannot be read: {error.message}") from error

    def fetch_file_range(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytearray:
        """Read a byte range of a file from the store, with one retry.

        The file counts as damaged if both reads fail although the store can still list its files.
        """
        self.steps += 1
        reason = ""
        for _ in range(2):
            try:
                return self.store.read(name, start, stop)
            except (OSError, TrilithError) as error:
                if not _may_be_file_damage(error):
                    raise
                reason = str(error)
            self.run_names()
        raise self.record_damage(name, f"cannot be read: {reason}", {"unread": name})

    def record_damage(self, name: str, fault: str, detail: dict[str, str] | None = None) -> Corrupt:
        """Record in `damaged` that a file is damaged, and return the error to raise."""
        self.damaged[name] = f"{name} of {self.name} {fault}"
        return Corrupt("BackupDamaged", self.damaged[name], detail=detail)

    # ---- keys

    def use_cluster_keys(self, keys: ClusterKeys) -> None:
        """Encrypt with these keys from now on."""
        self.own_keys = keys
        self._add_keys(keys)

    def add_unwrapped_keys(self, cluster_id: str, keys: ClusterKeys) -> None:
        """Add the keys of a cluster that a password has opened. The caller adds the newest keys first."""
        self.own_keys = self.own_keys or keys
        self._unwrapped.setdefault(cluster_id, keys)
        self._add_keys(keys)

    def has_key_of(self, run: RunManifest) -> bool:
        """Return whether the cluster key that was current at the time of a run is known."""
        return all(bytes.fromhex(one) in self.keys for one in run.cluster_keys[:1])

    def _add_keys(self, keys: ClusterKeys) -> None:
        if new := {key_id(key): key for key in keys.all if key_id(key) not in self.keys}:
            self.keys |= new
            self._read_previous_cluster_keys()

    def _read_previous_cluster_keys(self) -> None:
        untried = {file.name for file in self.store.files("keys")} - self.key_files
        while names := {name for name in untried if name.startswith(tuple(f"keys/{one.hex()}" for one in self.keys))}:
            untried -= names
            for name in names:
                with suppress(Corrupt):  # the damage is reported later, by the first file that needs this cluster key
                    key = self.read(name)
                    self.keys[key_id(key)] = key
                    self.key_files.add(name)

    def write_previous_cluster_keys(self) -> None:
        """Store the previous cluster keys encrypted under the current key, so that the current key can restore all
        runs.

        Each key is stored in two files, because the cluster may delete its own copy. Damaged key files are written
        again.
        """
        assert self.own_keys is not None, "a destination that was opened for a cluster must have its keys"
        current = self.own_keys.current
        for (new_id, new), (previous_id, previous), suffix in product(
            self.keys.items(), self.keys.items(), ("", ".copy")
        ):
            name = f"keys/{new_id.hex()}-{previous_id.hex()}{suffix}"
            is_needed = new == current and previous not in (current, self.own_keys.next)
            if name not in self.key_files and (is_needed or name in self.damaged):
                self.write(name, previous, new)

    def cluster_keys_for_run(self, run: RunManifest) -> ClusterKeys | None:
        """Return the given cluster keys, plus the previous keys that are needed to decrypt the secrets in a run's
        metadata."""
        if (own := self._unwrapped.get(run.metadata.cluster_id, self.own_keys)) is None:
            return None
        since = datetime.fromtimestamp(run.metadata.date_ms // 1000, UTC)
        needed = sorted(key for one, key in self.keys.items() if one.hex() in run.cluster_keys and key not in own.all)
        return ClusterKeys(own.current, own.next, (*own.previous, *(PreviousKey(key, since) for key in needed)))

    # ---- runs

    def run_names(self) -> list[str]:
        return sorted(filter(RUN_NAME.fullmatch, (one.name.removeprefix("runs/") for one in self.store.files("runs"))))

    def read_run_manifest(self, name: str) -> RunManifest:
        try:
            return msgspec.json.decode(self.read(f"runs/{name}"), type=RunManifest)
        except UNDECODABLE as error:
            raise self.record_damage(f"runs/{name}", f"cannot be decoded: {error}") from error

    def list_runs(self, unreadable: dict[str, Corrupt | Refused] | None = None) -> list[RunManifest]:
        """Return the manifests of all backup runs, the oldest first.

        If `unreadable` is given, an error is stored there under the run's name instead of being raised.
        """

        def read(name: str) -> RunManifest | None:
            try:
                return self.read_run_manifest(name)
            except (Corrupt, Refused) as error:
                if unreadable is None:
                    raise
                unreadable[name] = error
                return None

        found = filter(None, map_in_threads(read, self.run_names()))
        return sort_backups(found, lambda run: run.metadata, int(1000 * time.time()))

    def choose_backup_run(self, name: str | None) -> RunManifest:
        """Return the backup run with this name, or the newest run if `name` is None. Raises Refused (NoSuchRun) if
        there is none."""
        if name is not None:
            self.require_runs_exist([name])
            return self.read_run_manifest(name)
        unreadable: dict[str, Corrupt | Refused] = {}
        runs = self.list_runs(unreadable)
        if unreadable and (not runs or max(unreadable)[:-6] >= runs[-1].name[:-6]):
            error = unreadable[max(unreadable)]
            raise type(error)(
                error.code, error.message + (f"; to use an earlier backup, add --run {runs[-1].name}" if runs else "")
            )
        if not runs:
            raise Refused("NoSuchRun", f"{self.name} has no finished run of a full backup", detail={"status": "404"})
        return runs[-1]

    def require_runs_exist(self, names: Iterable[str]) -> None:
        """Check that backup runs with these names exist. Raises Refused (NoSuchRun) otherwise."""
        if unknown := sorted({*names} - {*self.run_names()}):
            message = f"{self.name} has no run {unknown[0]}; `trilith backup list` shows its runs"
            raise Refused("NoSuchRun", message, detail={"status": "404"})

    def write_run_manifest(self, run: RunManifest) -> None:
        self.write(f"runs/{run.name}", msgspec.json.encode(run))

    # ---- the metadata and the chunk list of a run

    def write_metadata(self, run_name: str, file: Path) -> list[int]:
        """Upload the metadata backup `file` of a run, in parts, and return the sizes of the parts."""
        self.progress.start("sending the metadata", file.stat().st_size)
        with file.open("rb") as opened:
            return self._write_parts(f"{run_name}.metadata", iter(partial(opened.read, PART_BYTES), b""))

    def fetch_metadata(self, run: RunManifest, file: Path) -> None:
        """Download the metadata of a run into `file`."""
        self.progress.start("fetching the metadata", run.metadata.size)
        with open(file, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as opened:
            for part in self.read_parts(f"{run.name}.metadata", run.metadata_parts):
                # Cap the reported progress, because the expected size excludes the metadata file's footer.
                self.progress.add(max(0, min(len(part), run.metadata.size - opened.tell())))
                opened.write(part)

    def write_chunk_ids(self, run_name: str, chunk_ids: Iterable[bytes]) -> list[int]:
        """Upload the sorted list of a run's chunk ids, in parts, and return the sizes of the parts."""
        self.progress.start("sending the list of chunks", None)
        return self._write_parts(f"{run_name}.ids", map(b"".join, batched(chunk_ids, _IDS_PER_PART, strict=False)))

    def chunk_ids(self, run: RunManifest) -> Iterator[bytes]:
        """Yield the sorted ids of the chunks that a run's metadata references, including the lost chunks."""
        for part in self.read_parts(f"{run.name}.ids", run.id_parts):
            yield from split_records(part, ID_BYTES)

    def _write_parts(self, name: str, parts: Iterable[bytes]) -> list[int]:
        def write(numbered: tuple[int, bytes]) -> int:
            self.progress.add(len(numbered[1]))
            return self.write(f"states/{name}.{numbered[0]}", zlib.compress(numbered[1], 1))

        return list(map_in_threads(write, enumerate(parts)))

    def read_parts(self, name: str, count: int) -> Iterator[bytes]:
        return map_in_threads(partial(self.read_part, name), range(count))

    def read_part(self, name: str, number: int) -> bytes:
        """Return one decompressed part of `RUN.metadata` or `RUN.ids`. Each metadata part except the last has
        `PART_BYTES`."""
        inflating = zlib.decompressobj()
        with suppress(zlib.error):
            part = inflating.decompress(self._read_in_place(f"states/{name}.{number}"), PART_BYTES + 1)
            if inflating.eof:
                return part
        raise self.record_damage(f"states/{name}.{number}", "cannot be decompressed")


def _may_be_file_damage(error: OSError | TrilithError) -> bool:
    if isinstance(error, OSError):
        return error.errno in _BAD_BLOCK_ERRNOS
    return error.code == "BrokenBody" or (http_status_of(error) in ("500", "503") and error.code != "SlowDown")
