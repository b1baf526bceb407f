"""A destination: its keys, and its runs with their metadata. `api.host.backup.catalog` has the chunks.

A run exists once its manifest does, which is written last and deleted first.
"""

import errno
import os
import re
import secrets
import zlib
from collections.abc import Buffer, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import batched, product
from pathlib import Path

import msgspec

from api.client.http import status_of
from api.client.progress import Meter
from api.host.backup import blobs
from api.host.backup.stores import FILE_BYTES_MAX, FolderStore, Store
from api.host.backup.streams import in_threads, split
from chunkd.protocol.chunk_format import ID_BYTES
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.limits import MIB
from cluster.sealing import ClusterKeys, FormerKey, key_id
from metaraft.backup.backup_file import Manifest

RUN_NAME = re.compile(r"\d{8}-\d{6}-[0-9a-f]{6}")

PART_BYTES = 4 * MIB
_IDS_PER_PART = 32_768
_BAD_BLOCK = (errno.EIO, errno.EBADMSG, 117)  # the last is EUCLEAN, which only Linux has


class LostObject(msgspec.Struct, frozen=True):
    """A version, or an upload in progress, that has a chunk which the destination lacks."""

    bucket: str
    key: str
    version_id: str
    upload_id: str


class Loss(msgspec.Struct, frozen=True):
    """This many `objects` cannot be restored, because they need missing `chunks`. The first ones are `named`."""

    chunks: int = 0
    objects: int = 0
    named: tuple[LostObject, ...] = ()


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest of a run. Its state has `chunks` with `content_bytes`; `sent_chunks` of them were new. `sent_bytes`
    also counts the metadata. `cluster_keys` has the ids of the keys that the cluster had.

    The run has read back earlier files up to the place `read_up_to`, and could not repair the `damaged_files`
    (`api.host.backup.repair`). A later run sets `damage` if this run's metadata is damaged. `folder` is the cluster's.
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
    lost: Loss
    read_up_to: int = 0
    mended_files: int = 0
    damaged_files: tuple[str, ...] = ()
    damage: str = ""
    folder: str = ""

    @property
    def is_whole(self) -> bool:
        return not (self.lost.objects or self.damage)


def new_run_name() -> str:
    return f"{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(3)}"


class Destination:
    """An open destination, which messages call `name`. `scratch` is a private folder for temporary files.

    `keys` has the given cluster keys by their ids, and the previous ones that the destination has under them. Methods
    that read raise Corrupt (BackupDamaged) and Refused (NoClusterKey, BackupFormat); all raise the store's errors.

    `damaged` describes each file that was found damaged, and some of these files were `rewritten` since. `lacks_key`
    says that a blob has needed an unknown key. `steps` counts reads, writes and calls of `advance`.
    """

    def __init__(self, name: str, store: Store, scratch: Path, *given: ClusterKeys, progress: Meter) -> None:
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
        self._read_former_keys()

    def advance(self) -> None:
        """Count a step of work that needs no file of the destination."""
        self.steps += 1

    # ---- files

    def encode(self, content: bytes | bytearray, subject: str) -> list[Buffer]:
        self.steps += 1
        if not self.is_encrypted:
            return blobs.encode(content, subject, None)
        assert self.own_keys is not None, "a bucket is not opened without a key"
        return blobs.encode(content, subject, self.own_keys.current)

    def decode(self, blob: memoryview, subject: str) -> bytes:
        try:
            return blobs.decode(blob, subject, self.keys, may_be_plain=not self.is_encrypted)
        except Refused as error:
            self.lacks_key |= error.code == "NoClusterKey"
            raise

    def write(self, name: str, content: bytes, key: bytes | None = None) -> int:
        """Write a file of one blob, and return its size. With a `key` it is encrypted in a folder too."""
        self.store.write(name, blobs.encode(content, name, key) if key else self.encode(content, name))
        if name in self.damaged:
            self.rewritten.add(name)
        return len(content) + blobs.OVERHEAD_BYTES

    def read(self, name: str) -> bytes:
        """The content of a file of one blob."""
        if not (data := self.fetch(name)):
            raise self.note_damage(name, "is missing or empty")
        try:
            return self.decode(memoryview(data), name)
        except Corrupt as error:
            raise self.note_damage(name, f"cannot be read: {error.message}") from error
        except Refused as error:
            raise Refused(error.code, f"{name} of {self.name} cannot be read: {error.message}") from error

    def fetch(self, name: str, start: int = 0, stop: int = FILE_BYTES_MAX) -> bytes:
        """As `Store.read`. A file is damaged if the store fails twice to read it, and lists files in between."""
        self.steps += 1
        reason = ""
        for _ in range(2):
            try:
                return self.store.read(name, start, stop)
            except (OSError, TrilithError) as error:
                if not _may_concern_one_file(error):
                    raise
                reason = str(error)
            self.run_names()
        raise self.note_damage(name, f"cannot be read: {reason}", {"unread": name})

    def note_damage(self, name: str, fault: str, detail: dict[str, str] | None = None) -> Corrupt:
        """Add a file to `damaged`, and return the error."""
        self.damaged[name] = f"{name} of {self.name} {fault}"
        return Corrupt("BackupDamaged", self.damaged[name], detail=detail)

    # ---- keys

    def _read_former_keys(self) -> None:
        untried = {file.name for file in self.store.files("keys")}
        while names := {name for name in untried if name.startswith(tuple(f"keys/{one.hex()}" for one in self.keys))}:
            untried -= names
            for name in names:
                with suppress(Corrupt):  # a file that needs the key says so
                    key = self.read(name)
                    self.keys[key_id(key)] = key
                    self.key_files.add(name)

    def write_former_keys(self) -> None:
        """Store the previous cluster keys under the current one, so that the current one is enough for all runs.

        Each key gets two files, because the cluster may forget the key. Damaged files are written again.
        """
        assert self.own_keys is not None, "a cluster has keys"
        current = self.own_keys.current
        for (new_id, new), (former_id, former), suffix in product(self.keys.items(), self.keys.items(), ("", ".copy")):
            name = f"keys/{new_id.hex()}-{former_id.hex()}{suffix}"
            is_needed = new == current and former not in (current, self.own_keys.next)
            if name not in self.key_files and (is_needed or name in self.damaged):
                self.write(name, former, new)

    def keys_of(self, run: Run) -> ClusterKeys | None:
        """The given keys, with the previous ones that the secrets in the metadata of a run need."""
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
            raise self.note_damage(f"runs/{name}", f"cannot be decoded: {error}") from error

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
            return self._write_parts(f"{run_name}.metadata", iter(partial(opened.read, PART_BYTES), b""))

    def fetch_metadata(self, run: Run, file: Path) -> None:
        """Write the backup file of a run."""
        self.progress.start("fetching the metadata", run.metadata.size)
        with open(file, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as opened:
            for part in self.read_parts(f"{run.name}.metadata", run.metadata_parts):
                self.progress.add(max(0, min(len(part), run.metadata.size - opened.tell())))  # without the footer
                opened.write(part)

    def write_chunk_ids(self, run_name: str, chunk_ids: Iterable[bytes]) -> list[int]:
        """Store sorted ids, and return the sizes of their parts."""
        self.progress.start("sending the list of chunks", None)
        return self._write_parts(f"{run_name}.ids", map(b"".join, batched(chunk_ids, _IDS_PER_PART, strict=False)))

    def chunk_ids(self, run: Run) -> Iterator[bytes]:
        """The sorted ids of the chunks that the state of a run references, including the lost chunks."""
        for part in self.read_parts(f"{run.name}.ids", run.id_parts):
            yield from split(part, ID_BYTES)

    def _write_parts(self, name: str, parts: Iterable[bytes]) -> list[int]:
        def write(numbered: tuple[int, bytes]) -> int:
            self.progress.add(len(numbered[1]))
            return self.write(f"states/{name}.{numbered[0]}", zlib.compress(numbered[1], 1))

        return list(in_threads(write, enumerate(parts)))

    def read_parts(self, name: str, count: int) -> Iterator[bytes]:
        return in_threads(partial(self.read_part, name), range(count))

    def read_part(self, name: str, number: int) -> bytes:
        """A part of `RUN.metadata` or `RUN.ids`. Each part of the metadata but the last has `PART_BYTES`."""
        inflating = zlib.decompressobj()
        with suppress(zlib.error):
            part = inflating.decompress(self.read(f"states/{name}.{number}"), PART_BYTES + 1)
            if inflating.eof:
                return part
        raise self.note_damage(f"states/{name}.{number}", "cannot be decompressed")


def _may_concern_one_file(error: OSError | TrilithError) -> bool:
    if isinstance(error, OSError):
        return error.errno in _BAD_BLOCK
    return error.code == "BrokenBody" or (status_of(error) in ("500", "503") and error.code != "SlowDown")
