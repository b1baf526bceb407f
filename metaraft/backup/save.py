"""Saves a backup file of a running cluster and verifies it. The file has all writes acknowledged before the call.

* First the leader returns the log index that the backup must contain, by a linearizable read of that index alone. So no
  write acknowledged by then can be missing, whichever member sends the snapshot. Followers are tried first, because the
  leader serves clients.
* The file has a temporary name until every byte and row was read back from the disk and verified. When `save` returns,
  the file is durable under its final name. An existing file is kept unless `replace` is set.
* If a member fails, refuses, or sends something invalid, the next member is tried. Only a local error, such as a full
  disk, ends the save at once.
"""

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec
import trio

from cluster.config import Config, MemberConfig
from cluster.disk import FULL, is_named, lock_file, sync_directory
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import MIB
from cluster.local.setup import pack_setup
from cluster.rpc.server import TransferPool, TransferStream
from metaraft.backup.backup_file import FOOTER_BYTES, Manifest, check_bytes, encode_setup, finish, read_manifest
from metaraft.backup.backup_stream import COPIED, RECORD
from metaraft.backup.runs import record_run
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.backups import DESTINATION_BYTES_MAX
from metaraft.protocol.messages import SERVICE, BackupRequest, Method, encode
from metaraft.snapshot.snapshot_file import FileSink, SnapshotInfo, damaged, run_beside
from trilith import __version__

PARTIAL = ".partial"
"""Suffix of an incomplete file."""

CATCH_UP_S = 10.0
"""Timeout for all members together to reach the leader's index; they do within a second."""

FOLLOWERS_S = 2.0
"""How long only followers are tried, if their only problem is that they lag."""

_RETRY_CODES = ("NotThereYet", "CopyUnderWay")
_PAUSE_S = 0.1
_BLOCK_BYTES = 512  # the unit of st_blocks in stat(2), whatever the block size of the file system
_PIECE_BYTES = MIB
_COPIED_BYTES_MAX = 64 * 1024
_decode_snapshot = msgspec.msgpack.Decoder(SnapshotInfo).decode


class NoSpaceHere(Refused):
    """The local disk has no space for the file, whichever member sends it (code NoRoom)."""


class Watcher:
    """Receives the progress of a save. This base class ignores the progress."""

    def step(self, what: str, total: int | None) -> None:
        """A step begins. `total` is its number of bytes, if that is known."""

    def moved(self, count: int) -> None:
        """The current step has advanced by `count` bytes."""

    def passed_over(self, member: str, error: TrilithError) -> None:
        """A member could not send a snapshot."""


def save(
    config: Config,
    me: NodeIdentity,
    file: Path,
    *,
    replace: bool,
    watcher: Watcher,
    records: bool = False,
    export: tuple[Path, Callable[[], None]] | None = None,
) -> Manifest:
    """Save a snapshot file of the running cluster. Blocking. Raises Refused (FileExists, SaveUnderWay, NoRoom),
    Unavailable (NoQuorum, ...), Corrupt, OSError; an existing file is unchanged then. With `records`, the cluster
    records the file as its last backup. If `file` is only temporary, `export` has the final path, and a function that
    copies the file there."""
    if file.exists() and not replace:
        raise Refused("FileExists", f"{file} exists; --force replaces it")
    partial = file.with_name(file.name + PARTIAL)
    client = MetaClient(config, me)
    destination = os.fsencode((export[0] if export else file).absolute())[-DESTINATION_BYTES_MAX:].decode(
        errors="ignore"
    )

    async def write() -> Manifest:
        manifest = await _Save(config, me, client, partial, descriptor, watcher).run()
        await trio.to_thread.run_sync(_publish, partial, file, replace)
        if export:
            await trio.to_thread.run_sync(export[1])
        return manifest

    async def write_recorded() -> Manifest:
        return await record_run(MetaCalls(client, config.timings), destination, lambda _run: write(), full=False)

    with _open_partial(partial) as descriptor:
        return trio.run(run_beside, client.run, write_recorded if records else write)


def _publish(partial: Path, file: Path, replace: bool) -> None:
    if file.exists() and not replace:
        raise Refused("FileExists", f"{file} was created meanwhile; --force replaces it")
    partial.replace(file)
    sync_directory(file.parent)


@contextlib.contextmanager
def _open_partial(partial: Path) -> Iterator[int]:
    """Open and lock the temporary file. Afterwards the file is removed, unless it has been renamed."""
    descriptor = lock_file(partial, busy=Refused("SaveUnderWay", f"another process writes {partial}"))
    try:
        try:
            yield descriptor
        except OSError as error:  # the error of a write names no file
            if error.errno not in FULL or error.filename:
                raise
            raise OSError(error.errno, error.strerror, str(partial)) from error
        finally:
            if is_named(partial, descriptor):
                partial.unlink()
    finally:
        os.close(descriptor)  # only after the unlink: without the lock another process may take the name


@dataclass
class _Save:
    """One save: chooses the member, and verifies what it sent."""

    config: Config
    me: NodeIdentity
    client: MetaClient
    partial: Path
    descriptor: int
    watcher: Watcher

    async def run(self) -> Manifest:
        """Try one member after the other, and lagging ones again. Raises the last member's error."""
        last: TrilithError = Unavailable("NoQuorum", "no member responded")
        setup = encode_setup(await trio.to_thread.run_sync(pack_setup, self.config))
        begun = trio.current_time()
        at_least = await self.client.index(deadline=begun + self.config.timings.metadata_deadline_s)
        patience = begun + CATCH_UP_S
        failed: set[int] = set()
        while members := [member for member in await self._candidates() if member.slot not in failed]:
            if len(members) > 1 and trio.current_time() < begun + FOLLOWERS_S:
                del members[-1]  # the leader
            for member in members:
                try:
                    pool = self._transfers(member)
                    snapshot = await fetch(pool, member.name, at_least, self.descriptor, self.watcher, setup)
                    return await trio.to_thread.run_sync(self._finish, snapshot, at_least)
                except NoSpaceHere:
                    raise
                except TrilithError as error:
                    last = error
                    if error.code not in _RETRY_CODES:
                        self.watcher.passed_over(member.name, error)
                        failed.add(member.slot)
                        patience = trio.current_time() + CATCH_UP_S
            if trio.current_time() > patience:
                break
            await trio.sleep(_PAUSE_S)
        raise last

    def _transfers(self, member: MemberConfig) -> TransferPool:
        """Connections for one transfer with a member, at its current address."""
        dial = self.client.channel(member.slot).dial
        return TransferPool(dial, member.name, SERVICE, self.me, self.config.limits, self.config.timings)

    async def _candidates(self) -> list[MemberConfig]:
        """The members that respond: followers first, by applied index, then the leader."""
        there = [status for status in await self.client.status() if status.role != "unreachable"]
        members = {member.slot: member for member in self.client.config.member}
        there.sort(key=lambda status: (status.role == "leader", -status.applied))
        return [members[status.slot] for status in there]

    def _finish(self, snapshot: SnapshotInfo, at_least: int) -> Manifest:
        """Verify the received rows, append the footer, and verify the whole backup file by reading it back."""
        if snapshot.cluster_id != self.config.cluster_id or snapshot.index < at_least:
            raise damaged(self.partial, f"it ends at entry {snapshot.index} of cluster {snapshot.cluster_id}")
        self.watcher.step("checking rows", snapshot.size)
        manifest = finish(self.partial, snapshot, __version__, self.watcher.moved)
        self.watcher.step("verifying", manifest.size)
        if read_manifest(self.partial) != manifest:
            raise damaged(self.partial, "its footer is not what was written")
        check_bytes(self.partial, manifest, self.watcher.moved, lambda _piece: None)
        return manifest


async def fetch(
    pool: TransferPool, name: str, at_least: int, descriptor: int, watcher: Watcher, setup: bytes = b""
) -> SnapshotInfo:
    """Receive a member's snapshot, which contains entry `at_least`, and write it and the `setup` to the start of a
    file. Raises NoSpaceHere, the member's error, OutcomeUnknown, Corrupt (CopyDamaged), OSError."""
    try:
        async with pool.open() as stream:
            await stream.send_request(Method.BACKUP, encode(BackupRequest(at_least)), remaining_s=float("inf"))
            await stream.receive_response()
            watcher.step(f"snapshot on {name}", None)
            snapshot = await _receive_info(stream, name, watcher.moved)
            _require_room(descriptor, snapshot.size + len(setup))
            watcher.step(f"from {name}", snapshot.size + len(setup))
            os.ftruncate(descriptor, 0)
            sink = FileSink(descriptor)
            await _receive_bytes(stream, snapshot, sink, watcher.moved)
    finally:
        pool.close()
    if sink.blake3 != snapshot.blake3:
        raise Corrupt("CopyDamaged", f"{name} sent a snapshot with BLAKE3 {sink.blake3}, not {snapshot.blake3}")
    await trio.to_thread.run_sync(sink.write, setup)
    watcher.moved(len(setup))
    return msgspec.structs.replace(snapshot, size=sink.size, blake3=sink.blake3)


async def _receive_info(stream: TransferStream, name: str, moved: Callable[[int], object]) -> SnapshotInfo:
    seen = 0
    while (size := RECORD.unpack(await _receive(stream, RECORD.size))[0]) != COPIED:
        if size > seen:
            moved(size - seen)
            seen = size
    (length,) = RECORD.unpack(await _receive(stream, RECORD.size))
    if length > _COPIED_BYTES_MAX:
        raise Corrupt("CopyDamaged", f"{name} describes its snapshot in {length} bytes")
    try:
        return _decode_snapshot(await _receive(stream, length))
    except UNDECODABLE as error:
        raise Corrupt("CopyDamaged", f"the manifest from {name} cannot be decoded: {error}") from error


async def _receive_bytes(
    stream: TransferStream, snapshot: SnapshotInfo, sink: FileSink, moved: Callable[[int], object]
) -> None:
    buffer = memoryview(bytearray(_PIECE_BYTES))
    left = snapshot.size
    while left:
        piece = buffer[: min(left, _PIECE_BYTES)]
        await stream.receive_raw_into(piece)
        await trio.to_thread.run_sync(sink.write, piece)
        moved(len(piece))
        left -= len(piece)
    await trio.to_thread.run_sync(sink.sync)


async def _receive(stream: TransferStream, size: int) -> bytes:
    data = bytearray(size)
    await stream.receive_raw_into(memoryview(data))
    return bytes(data)


def _require_room(descriptor: int, size: int) -> None:
    """Raises NoSpaceHere unless the file can grow to `size` bytes and the footer; its present blocks count as free."""
    room = shutil.disk_usage(descriptor).free + os.fstat(descriptor).st_blocks * _BLOCK_BYTES
    if room < size + FOOTER_BYTES:
        folder = Path(f"/proc/self/fd/{descriptor}").readlink().parent
        raise NoSpaceHere("NoRoom", f"the snapshot has {size + FOOTER_BYTES} bytes, and {folder} has space for {room}")
