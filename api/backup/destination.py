"""A destination: its keys, and its runs with their metadata. `api.backup.catalog` has the chunks.

A run exists once its manifest does, which is written last and deleted first.
"""

import os
import re
import secrets
import zlib
from collections.abc import Buffer, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import batched
from pathlib import Path

import msgspec

from api.backup import blobs
from api.backup.stores import FolderStore, Store
from api.backup.streams import in_threads, split
from api.client.progress import Meter
from chunkd.protocol.chunk_format import ID_BYTES
from cluster.errors import UNDECODABLE, Corrupt, Refused
from cluster.limits import MIB
from cluster.sealing import ClusterKeys, FormerKey, key_id
from metaraft.backup.backup_file import Manifest

RUN_NAME = re.compile(r"\d{8}-\d{6}-[0-9a-f]{6}")

_PART_BYTES = 4 * MIB
_IDS_PER_PART = 32_768


class LostObject(msgspec.Struct, frozen=True):
    """A version, or an upload in progress, that has a chunk which the destination lacks."""

    bucket: str
    key: str
    version_id: str
    upload_id: str


class Loss(msgspec.Struct, frozen=True):
    """So many `objects` cannot be restored, because they need missing `chunks`. The first ones are `named`."""

    chunks: int = 0
    objects: int = 0
    named: tuple[LostObject, ...] = ()


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of a run. Its state has `chunks` with `content_bytes`; `sent_chunks` of them were new. `sent_bytes`
    also counts the metadata. `cluster_keys` has the ids of the keys that the cluster had."""

    name: str
    metadata: Manifest
    metadata_parts: int
    id_parts: int
    chunks: int
    content_bytes: int
    sent_chunks: int
    sent_bytes: int
    cluster_keys: tuple[str, ...]
    lost: Loss


def new_run_name() -> str:
    return f"{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(3)}"


class Destination:
    """An open destination, which messages call `name`. `scratch` is a private folder for temporary files.

    `keys` has the given cluster keys by their ids, and the former ones that the destination has under them. Methods
    that read raise Corrupt (BackupDamaged) and Refused (NoClusterKey, BackupFormat); all raise the store's errors.
    """

    def __init__(self, name: str, store: Store, scratch: Path, *given: ClusterKeys, progress: Meter) -> None:
        self.name = name
        self.store = store
        self.scratch = scratch
        self.progress = progress
        self.is_encrypted = not isinstance(store, FolderStore)
        self.own_keys = given[0] if given else None
        self.keys = {key_id(key): key for keys in given for key in keys.all}
        self._key_files: set[str] = set()
        self._read_former_keys()

    # ---- files

    def encode(self, content: bytes | bytearray, subject: str) -> list[Buffer]:
        if not self.is_encrypted:
            return blobs.encode(content, subject, None)
        assert self.own_keys is not None, "a bucket is not opened without a key"
        return blobs.encode(content, subject, self.own_keys.current)

    def decode(self, blob: memoryview, subject: str) -> bytes:
        return blobs.decode(blob, subject, self.keys, may_be_plain=not self.is_encrypted)

    def write(self, name: str, content: bytes) -> int:
        """Write a file of one blob, and return its size."""
        self.store.write(name, self.encode(content, name))
        return len(content) + blobs.OVERHEAD_BYTES

    def read(self, name: str) -> bytes:
        """The content of a file of one blob."""
        if not (data := self.store.read(name)):
            raise blobs.damaged(f"{name} of {self.name} is missing or empty")
        try:
            return self.decode(memoryview(data), name)
        except (Corrupt, Refused) as error:
            raise type(error)(error.code, f"{name} of {self.name} cannot be read: {error.message}") from error

    # ---- keys

    def _read_former_keys(self) -> None:
        untried = {file.name for file in self.store.files("keys")}
        while names := {name for name in untried if name.startswith(tuple(f"keys/{one.hex()}" for one in self.keys))}:
            untried -= names
            for name in names:
                with suppress(Corrupt):  # a file that needs the key says so
                    key = self.read(name)
                    self.keys[key_id(key)] = key
                    self._key_files.add(name)

    def write_former_keys(self) -> None:
        """Store the former cluster keys under the current one, so that the current one is enough for all runs."""
        assert self.own_keys is not None, "a cluster has keys"
        current = self.own_keys.current
        for former_id, former in self.keys.items():
            name = f"keys/{key_id(current).hex()}-{former_id.hex()}"
            if former not in (current, self.own_keys.next) and name not in self._key_files:
                self.store.write(name, blobs.encode(former, name, current))

    def keys_of(self, run: Run) -> ClusterKeys | None:
        """The given keys, with the former ones that the secrets in the metadata of a run need."""
        if (own := self.own_keys) is None:
            return None
        since = datetime.fromtimestamp(run.metadata.state_time_ms // 1000, UTC)
        needed = sorted(key for one, key in self.keys.items() if one.hex() in run.cluster_keys and key not in own.all)
        return ClusterKeys(own.current, own.next, (*own.former, *(FormerKey(key, since) for key in needed)))

    # ---- runs

    def run_names(self) -> list[str]:
        return sorted(filter(RUN_NAME.fullmatch, (one.name.removeprefix("runs/") for one in self.store.files("runs"))))

    def run(self, name: str) -> Run:
        try:
            return msgspec.json.decode(self.read(f"runs/{name}"), type=Run)
        except UNDECODABLE as error:
            raise blobs.damaged(f"runs/{name} of {self.name} cannot be decoded: {error}") from error

    def runs(self, unreadable: dict[str, Corrupt | Refused] | None = None) -> list[Run]:
        """The runs, from the oldest state to the newest. With `unreadable`, errors go there by the run's name."""

        def read(name: str) -> Run | None:
            try:
                return self.run(name)
            except (Corrupt, Refused) as error:
                if unreadable is None:
                    raise
                unreadable[name] = error
                return None

        found = filter(None, in_threads(read, self.run_names()))
        return sorted(found, key=lambda run: (run.metadata.state_time_ms, run.metadata.index))

    def choose(self, name: str | None) -> Run:
        """The run with this name, or the newest one. Raises Refused (NoSuchRun)."""
        if name is not None:
            self.require_runs([name])
            return self.run(name)
        unreadable: dict[str, Corrupt | Refused] = {}
        runs = self.runs(unreadable)
        if unreadable and (not runs or max(unreadable)[:-6] >= runs[-1].name[:-6]):
            error = unreadable[max(unreadable)]
            raise type(error)(error.code, error.message + (f"; --run {runs[-1].name} is earlier" if runs else ""))
        if not runs:
            raise Refused("NoSuchRun", f"{self.name} has no finished run of a full backup", detail={"status": "404"})
        return runs[-1]

    def require_runs(self, names: Iterable[str]) -> None:
        """Raises Refused (NoSuchRun)."""
        if unknown := sorted({*names} - {*self.run_names()}):
            message = f"{self.name} has no run {unknown[0]}; `trilith backup list` shows its runs"
            raise Refused("NoSuchRun", message, detail={"status": "404"})

    def write_run(self, run: Run) -> None:
        self.write(f"runs/{run.name}", msgspec.json.encode(run))

    # ---- the state of a run

    def write_metadata(self, run_name: str, file: Path) -> list[int]:
        """Store a backup file, and return the sizes of its parts."""
        self.progress.start("sending the metadata", file.stat().st_size)
        with file.open("rb") as opened:
            return self._write_parts(f"{run_name}.metadata", iter(partial(opened.read, _PART_BYTES), b""))

    def fetch_metadata(self, run: Run, file: Path) -> None:
        """Write the backup file of a run."""
        self.progress.start("fetching the metadata", run.metadata.size)
        with open(file, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as opened:
            for part in self._read_parts(f"{run.name}.metadata", run.metadata_parts):
                self.progress.add(opened.write(part))

    def write_chunk_ids(self, run_name: str, chunk_ids: Iterable[bytes]) -> list[int]:
        """Store sorted ids, and return the sizes of their parts."""
        self.progress.start("sending the list of chunks", None)
        return self._write_parts(f"{run_name}.ids", map(b"".join, batched(chunk_ids, _IDS_PER_PART, strict=False)))

    def chunk_ids(self, run: Run) -> Iterator[bytes]:
        """The sorted ids of the chunks that the state of a run references, including the lost chunks."""
        for part in self._read_parts(f"{run.name}.ids", run.id_parts):
            yield from split(part, ID_BYTES)

    def _write_parts(self, name: str, parts: Iterable[bytes]) -> list[int]:
        def write(numbered: tuple[int, bytes]) -> int:
            self.progress.add(len(numbered[1]))
            return self.write(f"states/{name}.{numbered[0]}", zlib.compress(numbered[1], 1))

        return list(in_threads(write, enumerate(parts)))

    def _read_parts(self, name: str, count: int) -> Iterator[bytes]:
        def read(number: int) -> bytes:
            inflating = zlib.decompressobj()
            with suppress(zlib.error):
                part = inflating.decompress(self.read(f"states/{name}.{number}"), _PART_BYTES + 1)
                if inflating.eof:
                    return part
            raise blobs.damaged(f"states/{name}.{number} of {self.name} cannot be decompressed")

        return in_threads(read, range(count))
