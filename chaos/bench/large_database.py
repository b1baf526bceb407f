"""Measures how long members with a large database take to start, and how much a Raft snapshot slows concurrent commits.

One state machine creates the database, and its file is copied to each member. Each journal starts after the database's
last entry and contains many small unapplied commands (the tail). The members are then started in this order:

* Two members start together and must apply the tail. This is the slowest possible start.
* The same two are killed and restarted with the tail applied. They have kept their entire log, because the third member
  is missing.
* The third member starts while the other two serve requests.
* All members restart, and then a single member, with a truncated log.

Finally, commits are timed on their own, and while the leader creates and sends snapshots. Members are always stopped
with `kill -9`.
"""

import itertools
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec
import trio

from chaos.bench.throughput import Measurement, connected_to_members, time_commits
from chaos.harness.processes import ClusterProcesses
from cluster.config import Config, MemberConfig, parse_address
from cluster.identity import NodeIdentity
from cluster.limits import KIB
from cluster.local.create import ClusterOptions
from cluster.rpc.server import Channel
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.messages import SERVICE, MemberStatus, Method, SnapshotPiece, SnapshotRequest, encode
from metaraft.protocol.model import Inline, Replicated
from metaraft.raft.log import Entry
from metaraft.rows.lmdb import DATA_FILE
from metaraft.snapshot import batches
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.database import Store
from metaraft.storage.member_folder import open_journal, store_directory
from metaraft.storage.page_tracker import save_checksums_of_copy

INLINE_BYTES = 4 * KIB
"""The size of each object, which is the largest size that is stored in the metadata by default."""

OBJECTS_PER_ENTRY = 400
"""The number of objects that each generated Raft log entry writes."""

START_TIMEOUT_S = 300.0
TERM = 1

_decode_snapshot = msgspec.msgpack.Decoder(SnapshotInfo).decode


class RestartResult(msgspec.Struct, kw_only=True):
    """The measurements of one restart of killed members.

    `answered_s` is the time until the first commit, and `applied_s` the time until all logs are applied. `terms` is the
    number of Raft terms used, and `resident_mib` the peak memory of a member.
    """

    name: str
    answered_s: float
    applied_s: float
    terms: int
    resident_mib: float


class Report(msgspec.Struct, kw_only=True):
    """The results of the large-database benchmark.

    The `ratio` of a figure is the p99 commit latency during a snapshot divided by the p99 latency without a snapshot.
    """

    database_mib: float
    rows: int
    tail_mib: float
    tail_entries: int
    restarts: list[RestartResult] = []
    figures: list[Measurement] = []
    copy_made_s: float = 0.0
    copy_sent_mib_s: float = 0.0


async def run(folder: Path, *, size: int, tail: int, seconds: float, say: Callable[[str], None]) -> Report:
    """Create a cluster in `folder` and run the benchmark. Stops the processes afterwards, but keeps the folder."""
    roles = ClusterProcesses(folder, ClusterOptions(members=3, chunkds=1))
    config = roles.config
    began = time.monotonic()
    database_bytes, rows, entries = await trio.to_thread.run_sync(write_member_files, config, size, tail)
    took_s = time.monotonic() - began
    say(f"{database_bytes / 2**20:.0f} MiB, {rows} rows and {entries} log entries created in {took_s:.0f} s")
    report = Report(
        database_mib=round(database_bytes / 2**20, 1), rows=rows, tail_mib=round(tail / 2**20, 1), tail_entries=entries
    )
    try:
        async with connected_to_members(config) as client:
            names = [member.name for member in config.member]
            await _measure_restart(roles, client, report, "two members, with unapplied log entries", names[:2], say)
            await _measure_restart(roles, client, report, "two members, with the log already applied", names[:2], say)
            await _measure_restart(roles, client, report, "third member, with unapplied log entries", names[2:], say)
            await _measure_restart(roles, client, report, "all members, with a truncated log", names, say)
            leader = await leader_slot(client)
            followers = [member.name for member in config.member if member.slot != leader]
            await _measure_restart(roles, client, report, "one follower", followers[:1], say)
            await _time_commits_during_snapshots(config, client, report, seconds, say)
    finally:
        await trio.to_thread.run_sync(roles.stop_all)
    return report


# ---- databases and journals


def write_member_files(config: Config, size: int, tail: int, object_bytes: int = INLINE_BYTES) -> tuple[int, int, int]:
    """Write the database and the journal of every member.

    Returns the database's size in bytes, its number of rows, and the number of unapplied log entries.
    """
    first, *others = config.member
    store = Store.open(store_directory(config, first), cluster_id=config.cluster_id, limits=config.limits)
    entries = _generate_object_entries(object_bytes)
    while store.summarize().used_bytes < size:
        store.apply([next(entries)])
    store.sync()
    facts = store.summarize()
    store.close()
    for other in others:
        shutil.copyfile(store_directory(config, first) / DATA_FILE, store_directory(config, other) / DATA_FILE)
        with (store_directory(config, other) / DATA_FILE).open("rb") as copy:
            # Without this flush, the members' first commits would wait until the copied database is written to disk.
            os.fsync(copy.fileno())
        save_checksums_of_copy(store_directory(config, other) / DATA_FILE)
    return (
        facts.used_bytes,
        facts.rows,
        max(_write_journal(config, member, facts.applied, tail) for member in config.member),
    )


def _generate_object_entries(size: int) -> Iterator[Entry]:
    """Yield log entries that fill a database: first a bucket, then batches of objects.

    Each object adds 1.5 rows on average. Each entry advances the state machine's clock by one second, so that stored
    idempotency results expire quickly and few are retained.
    """
    yield Entry(1, TERM, _encode_batch(1, 1000, [CreateBucket("fill", "owner", Replicated(3))]))
    index = 1
    while True:
        index += 1
        names = (f"{index:08}/{number:04}" for number in range(OBJECTS_PER_ENTRY))
        yield Entry(index, TERM, _encode_batch(index, 1000 * index, [_make_put_command(name, size) for name in names]))


def _make_put_command(name: str, size: int) -> PutObject:
    content = (name.encode() * size)[:size]
    return PutObject("fill", 1, name, size, "", "text/plain", Inline(content))


def _encode_batch(index: int, time_ms: int, commands: Sequence[AnyCommand]) -> bytes:
    envelopes = [
        encode(Envelope(1, 1, index.to_bytes(8) + at.to_bytes(8), time_ms, command))
        for at, command in enumerate(commands)
    ]
    return encode(Batch(time_ms, tuple(msgspec.Raw(envelope) for envelope in envelopes)))


def _write_journal(config: Config, member: MemberConfig, applied: int, tail: int) -> int:
    """Write a journal with `tail` bytes of small commands after the index `applied`, and return the number of commands.

    The commands' timestamps are one millisecond apart.
    """
    journal = open_journal(config, member)
    journal.set_term(TERM, None)
    journal.reset(applied, TERM)
    journal.sync()
    size, index = 0, applied
    while size < tail:
        index += 1
        data = _encode_batch(index, 1000 * applied + index - applied, [Touch()])
        journal.add(index, TERM, data)
        size += len(data) + 40
        if index % 10_000 == 0:
            journal.sync()
    journal.sync()
    journal.close()
    return index - applied


# ---- member restarts


async def _measure_restart(
    roles: ClusterProcesses,
    client: MetaClient,
    report: Report,
    name: str,
    members: list[str],
    say: Callable[[str], None],
) -> None:
    """Kill the given members if they are running, start them, and add the measured start times to `report`."""
    term = max((status.term for status in await client.status()), default=0) if report.restarts else TERM
    for member in members:
        if member in roles.processes:
            roles.kill(member)
    began = trio.current_time()
    for member in members:
        roles.start(member, wait=False)
    resident = 0
    with trio.fail_after(START_TIMEOUT_S):
        await client.commit(Touch(), deadline=trio.current_time() + START_TIMEOUT_S)
        answered = trio.current_time() - began
        while not _have_all_applied_entire_log(
            found := [status for status in await client.status() if status.name in roles.processes]
        ):
            resident = max(resident, *(roles.resident_bytes(member) for member in members))
            await trio.sleep(0.05)
    done = RestartResult(
        name=name,
        answered_s=round(answered, 2),
        applied_s=round(trio.current_time() - began, 2),
        terms=max(status.term for status in found) - term,
        resident_mib=round(max(resident, *(roles.resident_bytes(member) for member in members)) / 2**20, 1),
    )
    report.restarts.append(done)
    say(msgspec.json.encode(done).decode())


def _have_all_applied_entire_log(found: list[MemberStatus]) -> bool:
    commit = max(status.commit for status in found)
    return all(status.role != "unreachable" and status.applied >= commit > 0 for status in found)


async def leader_slot(client: MetaClient) -> int:
    """Return the slot (Raft member number) of the current leader."""
    await client.commit(Touch(), deadline=trio.current_time() + 30)
    assert client.leader is not None
    return client.leader


# ---- commits during a snapshot


async def _time_commits_during_snapshots(
    config: Config, client: MetaClient, report: Report, seconds: float, say: Callable[[str], None]
) -> None:
    def report_figure(figure: Measurement) -> None:
        if report.figures:
            figure.ratio = f"p99 is {figure.p99_ms / report.figures[0].p99_ms:.2f} times the p99 without a snapshot"
        report.figures.append(figure)
        say(msgspec.json.encode(figure).decode())

    report_figure(await time_commits("commit 200 B", client, seconds))
    reader = SnapshotReader(config, await leader_slot(client))
    async with trio.open_nursery() as nursery:
        await nursery.start(reader.channel.run)
        await reader.channel.wait_connected()
        began = trio.current_time()
        await reader.read()
        report.copy_made_s = round(trio.current_time() - began, 1)
        nursery.start_soon(reader.read_snapshots_repeatedly)
        report_figure(await time_commits("... sending a snapshot", client, seconds))
        report.copy_sent_mib_s = round(reader.received_bytes / 2**20 / (trio.current_time() - began), 1)
        nursery.cancel_scope.cancel()


class SnapshotReader:
    """Downloads Raft snapshots from the leader, as a lagging member does, and counts the received bytes."""

    def __init__(self, config: Config, leader: int) -> None:
        target = next(member for member in config.member if member.slot == leader)
        me = next(member for member in config.member if member.slot != leader)
        self.channel = Channel(
            parse_address(target.dial or target.listen, config.base),
            target.name,
            SERVICE,
            NodeIdentity(config.cluster_id, me.name),
            config.limits,
            config.timings,
        )
        self.received_bytes = 0

    async def read(self) -> None:
        """Request a snapshot, and read all of it."""
        snapshot = _decode_snapshot(await self._request(Method.SNAPSHOT_OFFER, SnapshotRequest(1, takes_batches=True)))
        for number in itertools.count():
            batch = await self._request(Method.SNAPSHOT_READ, SnapshotPiece(snapshot.blake3, number, 1))
            self.received_bytes += len(batch)
            if msgspec.msgpack.decode(batch, type=batches.RowBatch).is_last:
                break
        await self._request(Method.SNAPSHOT_DONE, SnapshotPiece(snapshot.blake3))

    async def read_snapshots_repeatedly(self) -> None:
        """Read snapshots until cancelled."""
        while True:
            await self.read()

    async def _request(self, method: Method, body: SnapshotRequest | SnapshotPiece) -> bytes:
        return await self.channel.call(method, encode(body), deadline=trio.current_time() + 30)
