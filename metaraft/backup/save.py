"""Saves a backup file of a running cluster and verifies it. The file has all writes acknowledged before the call.

* First a linearizable read gets from the leader the log index that the backup must contain. So no write that was
  acknowledged by then can be missing, whichever member sends the snapshot. Followers are tried first, because the
  leader serves clients.
* The file has a temporary name until every byte and row has been read back from the disk and verified. When
  `save_backup` returns, the file is durable under its final name. An existing file is kept unless `replace` is set.
* If a member fails, refuses, or sends something invalid, the next member is tried. Only a local error, such as a full
  disk, aborts the save immediately.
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
from cluster.disk import DISK_FULL_ERRNOS, is_same_file, lock_file, sync_directory
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from cluster.limits import MIB
from cluster.local.setup import encode_host_config_backup
from cluster.local.standby import refuse_on_standby
from cluster.rpc.server import TransferPool, TransferStream
from metaraft.backup.backup_file import (
    FOOTER_BYTES,
    Manifest,
    encode_host_settings_section,
    finalize_backup_file,
    read_manifest,
    verify_database_hash,
)
from metaraft.backup.backup_stream import COPY_FINISHED_MARKER, PROGRESS_RECORD
from metaraft.backup.runs import run_recorded_backup
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.backups import DESTINATION_BYTES_MAX
from metaraft.protocol.messages import SERVICE, BackupRequest, Method, encode
from metaraft.snapshot.snapshot_file import (
    HashingFileWriter,
    SnapshotInfo,
    invalid_snapshot_error,
    run_with_background_task,
)
from trilith import __version__

PARTIAL_SUFFIX = ".partial"
"""The file name suffix of a backup that is not complete yet."""

CATCH_UP_TIMEOUT_S = 10.0
"""How long a backup waits for some member to apply the log up to the leader's index. Members normally do so within a
second."""

FOLLOWERS_ONLY_S = 2.0
"""How long a backup waits for a lagging follower to catch up before it also tries the leader."""

_RETRY_CODES = ("NotThereYet", "CopyUnderWay")
_PAUSE_S = 0.1
_BLOCK_BYTES = 512  # the unit of st_blocks in stat(2), whatever the block size of the file system
_PIECE_BYTES = MIB
_SNAPSHOT_INFO_BYTES_MAX = 64 * 1024
_decode_snapshot = msgspec.msgpack.Decoder(SnapshotInfo).decode


class NoLocalSpace(Refused):
    """Raised when the local disk has too little space for the backup (code NoRoom), so trying another member is
    pointless."""


class ProgressListener:
    """Receives progress updates while a backup is saved. This base class ignores them."""

    def begin_step(self, what: str, total: int | None) -> None:
        """Report that the step `what` of the backup begins. `total` is the step's size in bytes, if that is known."""

    def add_progress(self, count: int) -> None:
        """Report that the current step has advanced by `count` bytes."""

    def report_skipped_member(self, member: str, error: TrilithError) -> None:
        """Report that a member was skipped because it could not send a snapshot."""


def save_backup(
    config: Config,
    me: NodeIdentity,
    file: Path,
    *,
    replace: bool,
    watcher: ProgressListener,
    records: bool = False,
    wrapped_keys: bytes = b"",
    export: tuple[Path, Callable[[], None]] | None = None,
) -> Manifest:
    """Save a backup file of the running cluster's metadata, and return its manifest. Blocks.

    With `records`, the cluster records the file as its last backup. If `file` is only temporary, `export` has the final
    path and a function that copies the file there. `wrapped_keys` are stored in the file.

    Raises Refused if the file exists (FileExists), is being written (SaveUnderWay) or does not fit (NoRoom);
    Unavailable if no member can send a snapshot (NoQuorum and others); Corrupt if verification fails; and OSError if
    the drive fails. An existing file is unchanged after an error.
    """
    refuse_on_standby(config.base, "make backups at the primary")
    if file.exists() and not replace:
        raise Refused("FileExists", f"{file} already exists; use --force to replace it")
    partial = file.with_name(file.name + PARTIAL_SUFFIX)
    client = MetaClient(config, me, for_backup=True)
    destination = os.fsencode((export[0] if export else file).absolute())[-DESTINATION_BYTES_MAX:].decode(
        errors="ignore"
    )

    async def write() -> Manifest:
        manifest = await _BackupDownload(config, me, client, partial, descriptor, watcher, wrapped_keys).run()
        await trio.to_thread.run_sync(_rename_to_final_name, partial, file, replace)
        if export:
            await trio.to_thread.run_sync(export[1])
        return manifest

    async def write_recorded() -> Manifest:
        return await run_recorded_backup(
            MetaCalls(client, config.timings), destination, lambda _run: write(), full=False
        )

    with _open_partial_backup_file(partial) as descriptor:
        return trio.run(run_with_background_task, client.run, write_recorded if records else write)


def _rename_to_final_name(partial: Path, file: Path, replace: bool) -> None:
    if file.exists() and not replace:
        raise Refused(
            "FileExists", f"{file} was created by another process during the backup; use --force to replace it"
        )
    partial.replace(file)
    sync_directory(file.parent)


@contextlib.contextmanager
def _open_partial_backup_file(partial: Path) -> Iterator[int]:
    """Open and lock the backup's temporary file. On exit, delete the file unless it has been renamed."""
    descriptor = lock_file(partial, busy=Refused("SaveUnderWay", f"another process is writing {partial}"))
    try:
        try:
            yield descriptor
        except OSError as error:  # re-raised with the path, because a write error has no file name
            if error.errno not in DISK_FULL_ERRNOS or error.filename:
                raise
            raise OSError(error.errno, error.strerror, str(partial)) from error
        finally:
            if is_same_file(partial, descriptor):
                partial.unlink()
    finally:
        # Closed after the unlink, because another process may reuse the file name once the lock is released.
        os.close(descriptor)


@dataclass
class _BackupDownload:
    """One backup in progress, which chooses a member, downloads its snapshot and verifies the file."""

    config: Config
    me: NodeIdentity
    client: MetaClient
    partial: Path
    descriptor: int
    watcher: ProgressListener
    wrapped_keys: bytes

    async def run(self) -> Manifest:
        """Try the members in turn, retrying those that lag, and return the manifest. If all fail, raise the last
        error."""
        last: TrilithError = Unavailable("NoQuorum", "no member responded")
        packed = await trio.to_thread.run_sync(encode_host_config_backup, self.config)
        setup = encode_host_settings_section(packed, self.wrapped_keys)
        begun = trio.current_time()
        at_least = await self.client.read_index(deadline=begun + self.config.timings.metadata_deadline_s)
        deadline = begun + CATCH_UP_TIMEOUT_S
        failed: set[int] = set()
        while members := [member for member in await self._candidate_members() if member.slot not in failed]:
            if len(members) > 1 and trio.current_time() < begun + FOLLOWERS_ONLY_S:
                del members[-1]  # skips the leader, which is last in the list
            for member in members:
                try:
                    pool = self._create_transfer_pool(member)
                    snapshot = await download_snapshot(
                        pool, member.name, at_least, self.descriptor, self.watcher, setup
                    )
                    return await trio.to_thread.run_sync(self._finalize_and_verify_backup, snapshot, at_least)
                except NoLocalSpace:
                    raise
                except TrilithError as error:
                    last = error
                    if error.code not in _RETRY_CODES:
                        self.watcher.report_skipped_member(member.name, error)
                        failed.add(member.slot)
                        deadline = trio.current_time() + CATCH_UP_TIMEOUT_S
            if trio.current_time() > deadline:
                break
            await trio.sleep(_PAUSE_S)
        raise last

    def _create_transfer_pool(self, member: MemberConfig) -> TransferPool:
        """Create a connection pool for one transfer from a member, at its current address."""
        dial = self.client.channel(member.slot).dial
        return TransferPool(dial, member.name, SERVICE, self.me, self.config.limits, self.config.timings)

    async def _candidate_members(self) -> list[MemberConfig]:
        """Return the members that respond: first the followers, highest applied index first, and then the leader."""
        there = [status for status in await self.client.status() if status.role != "unreachable"]
        members = {member.slot: member for member in self.client.config.member}
        there.sort(key=lambda status: (status.role == "leader", -status.applied))
        return [members[status.slot] for status in there]

    def _finalize_and_verify_backup(self, snapshot: SnapshotInfo, at_least: int) -> Manifest:
        """Verify the received rows, append the footer, and verify the entire backup file by reading it back."""
        if snapshot.cluster_id != self.config.cluster_id or snapshot.index < at_least:
            raise invalid_snapshot_error(
                self.partial,
                f"it is at log entry {snapshot.index} of cluster {snapshot.cluster_id}, "
                "so it is too old or from another cluster",
            )
        self.watcher.begin_step("checking rows", snapshot.size)
        manifest = finalize_backup_file(self.partial, snapshot, __version__, self.watcher.add_progress)
        self.watcher.begin_step("verifying", manifest.size)
        if read_manifest(self.partial) != manifest:
            raise invalid_snapshot_error(self.partial, "its footer differs from what was written")
        verify_database_hash(self.partial, manifest, self.watcher.add_progress, lambda _piece: None)
        return manifest


async def download_snapshot(
    pool: TransferPool, name: str, at_least: int, descriptor: int, watcher: ProgressListener, setup: bytes = b""
) -> SnapshotInfo:
    """Download a member's metadata snapshot that includes the log entry `at_least`. Write the snapshot and the host
    configuration `setup` to the start of a file.

    Raises NoLocalSpace if it does not fit, the member's error if the member refuses, OutcomeUnknown if the connection
    breaks, Corrupt (CopyDamaged) if the data is wrong, and OSError if the drive fails.
    """
    try:
        async with pool.open() as stream:
            await stream.send_request(Method.BACKUP, encode(BackupRequest(at_least)), remaining_s=float("inf"))
            await stream.receive_response()
            watcher.begin_step(f"creating a snapshot on {name}", None)
            snapshot = await _receive_snapshot_info(stream, name, watcher.add_progress)
            _require_free_space(descriptor, snapshot.size + len(setup))
            watcher.begin_step(f"downloading from {name}", snapshot.size + len(setup))
            os.ftruncate(descriptor, 0)
            sink = HashingFileWriter(descriptor)
            await _receive_bytes(stream, snapshot, sink, watcher.add_progress)
    finally:
        pool.close()
    if sink.blake3 != snapshot.blake3:
        raise Corrupt(
            "CopyDamaged", f"{name} sent a corrupt snapshot: its BLAKE3 hash is {sink.blake3}, not {snapshot.blake3}"
        )
    await trio.to_thread.run_sync(sink.write, setup)
    watcher.add_progress(len(setup))
    return msgspec.structs.replace(snapshot, size=sink.size, blake3=sink.blake3)


async def _receive_snapshot_info(
    stream: TransferStream, name: str, on_progress: Callable[[int], object]
) -> SnapshotInfo:
    seen = 0
    while (
        size := PROGRESS_RECORD.unpack(await _receive_exactly(stream, PROGRESS_RECORD.size))[0]
    ) != COPY_FINISHED_MARKER:
        if size > seen:
            on_progress(size - seen)
            seen = size
    (length,) = PROGRESS_RECORD.unpack(await _receive_exactly(stream, PROGRESS_RECORD.size))
    if length > _SNAPSHOT_INFO_BYTES_MAX:
        raise Corrupt(
            "CopyDamaged", f"{name} sent a snapshot description of {length} bytes, which is too long to be valid"
        )
    try:
        return _decode_snapshot(await _receive_exactly(stream, length))
    except UNDECODABLE as error:
        raise Corrupt("CopyDamaged", f"the manifest from {name} cannot be decoded: {error}") from error


async def _receive_bytes(
    stream: TransferStream, snapshot: SnapshotInfo, sink: HashingFileWriter, on_progress: Callable[[int], object]
) -> None:
    buffer = memoryview(bytearray(_PIECE_BYTES))
    left = snapshot.size
    while left:
        piece = buffer[: min(left, _PIECE_BYTES)]
        await stream.receive_raw_into(piece)
        await trio.to_thread.run_sync(sink.write, piece)
        on_progress(len(piece))
        left -= len(piece)
    await trio.to_thread.run_sync(sink.sync)


async def _receive_exactly(stream: TransferStream, size: int) -> bytes:
    data = bytearray(size)
    await stream.receive_raw_into(memoryview(data))
    return bytes(data)


def _require_free_space(descriptor: int, size: int) -> None:
    """Check that the file can grow to `size` bytes plus the footer, and raise NoLocalSpace otherwise.

    The blocks that the file already has count as free space.
    """
    available_bytes = shutil.disk_usage(descriptor).free + os.fstat(descriptor).st_blocks * _BLOCK_BYTES
    if available_bytes < size + FOOTER_BYTES:
        folder = Path(f"/proc/self/fd/{descriptor}").readlink().parent
        raise NoLocalSpace(
            "NoRoom",
            f"the snapshot needs {size + FOOTER_BYTES} bytes, but {folder} has space for only {available_bytes}",
        )
