"""Verifies that copies are safely stored in Trilith before a takeover removes their originals from MinIO's drives.

A write is acknowledged once a majority of its replicas is stored, and the steward, which would repair the rest, does
not run during a takeover. So this module creates the missing replicas and fragments itself. Then each chunk daemon
reads its files from the drive, bypassing the page cache, and verifies them against their ids. The content of small
versions is stored in the metadata, so the metadata members and their mirrors must be up to date too.
"""

from collections.abc import Iterator, Sequence

import trio

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, ChunkKey, batches_by_scheme, read_chunk_rows
from api.operator.admin.action import Admin, connect_to_cluster
from api.steward.repair.located import LocatedChunk
from api.steward.repair.repair import Repair
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.tasks import open_first_error_nursery
from cluster.text import plural_with_commas
from metaraft.protocol.client import MetaClient
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import ListReferences

_CONCURRENT_QUERIES = 32
_ROUNDS, _PAUSE_S = 6, 0.5
"""The number of rounds in which chunks with missing replicas are checked, and the first pause between two rounds, which
then doubles. The last replicas of a chunk may arrive shortly after its commit."""
_METADATA_TIMEOUT_S, _POLL_S = 60.0, 0.05


def verify_copies_are_redundant(config: Config, bucket: str, keys: Sequence[str], drives: Sequence[bool]) -> None:
    """Block until all versions of these keys have as much redundancy as the drives allow. `drives` indicates for each
    drive whether it is working.

    Raises Unavailable (NotRedundant) if that redundancy is not reached, Corrupt (Unreadable) if a chunk is missing from
    the metadata, and the errors of the metadata client.
    """

    async def run() -> TrilithError | None:
        async with connect_to_cluster(config) as (meta, nodes):
            try:
                admin = Admin(config, meta, nodes)
                await _restore_full_redundancy(admin, await _list_chunks_of_keys(admin, bucket, keys), sum(drives))
                await _wait_for_metadata_replication(meta, drives)
            # The error is returned instead of raised, because the nursery would wrap it in an exception group.
            except TrilithError as error:
                return error
        return None

    if error := trio.run(run):
        raise error


async def _list_chunks_of_keys(admin: Admin, bucket: str, keys: Sequence[str]) -> set[ChunkKey]:
    chunk_keys, bucket_id = set[ChunkKey](), (await admin.meta.read(GetBucket(bucket))).bucket.bucket_id

    async def collect_chunks(waiting: Iterator[str]) -> None:
        for key in waiting:
            async for page in admin.meta.pages(
                ListReferences(bucket_id=bucket_id, prefix=key, limit=IDS_PER_QUERY_MAX)
            ):
                own = [one for one in page.references if one.key == key and not one.upload_id]
                chunk_keys.update((one.scheme, chunk_id) for one in own for chunk_id in one.chunk_ids)
                if len(own) < len(page.references):  # the page has reached later keys with the same prefix
                    break

    async with open_first_error_nursery() as calls:
        for waiting in [iter(keys)] * _CONCURRENT_QUERIES:
            calls.start_soon(collect_chunks, waiting)
    return chunk_keys


async def _restore_full_redundancy(admin: Admin, chunk_keys: set[ChunkKey], working_drives: int) -> None:
    repair = Repair(admin.meta.client, admin.config.timings)
    for number in range(_ROUNDS):
        under_replicated = [
            one
            for scheme, ids in batches_by_scheme(chunk_keys)
            for one in await _verify_chunks_on_drives(admin, scheme, ids)
        ]
        under_replicated = [one for one in under_replicated if _is_under_replicated(one, working_drives)]
        if not (chunk_keys := {one.chunk.row_id for one in under_replicated}):
            return
        if number:
            await repair.restore(under_replicated, admin.nodes.up())
        await trio.sleep(_PAUSE_S * 2**number)
    down = "".join(f"; {name} does not respond" for name in admin.nodes.names_of_daemons_not_up())
    chunks = plural_with_commas(len(chunk_keys), "newly copied chunk is missing", "newly copied chunks are missing")
    message = f"{chunks} a replica or fragment{down}. MinIO's files of the affected objects are kept"
    raise Unavailable("NotRedundant", message)


def _is_under_replicated(one: LocatedChunk, working_drives: int) -> bool:
    found = one.confirmed_redundancy()
    return found.state == "lost" or found.lacking > max(0, one.chunk.scheme.disks - working_drives)


async def _verify_chunks_on_drives(admin: Admin, scheme: Scheme, chunk_ids: Sequence[bytes]) -> list[LocatedChunk]:
    """Have the chunk daemons verify the chunks on their drives, and return each chunk with the replicas that were found
    intact."""
    chunks = await read_chunk_rows(admin.meta, scheme, chunk_ids)
    if len(chunks) < len(chunk_ids):
        raise Corrupt(
            "Unreadable",
            "chunks of newly copied objects are missing from the metadata; MinIO's files of those objects are kept",
        )
    intact: dict[bytes, set[bytes]] = {}

    async def verify(node: ChunkClient) -> None:
        found = intact[node.disk_id] = set()
        left = [*{file.chunk_id for chunk in chunks for file in chunk.files if node.disk_id in file.holders}]
        while left:
            deadline = trio.current_time() + admin.config.timings.request_deadline_s
            verdicts = await node.verify(left[:IDS_PER_QUERY_MAX], deadline=deadline)
            found.update(name for name, verdict in zip(left, verdicts, strict=False) if verdict == "good")
            del left[: len(verdicts)]

    async with open_first_error_nursery() as calls:
        for node in admin.nodes.up():
            calls.start_soon(verify, node)
    return [LocatedChunk.of(chunk, intact) for chunk in chunks]


async def _wait_for_metadata_replication(meta: MetaClient, drives: Sequence[bool]) -> None:
    """Wait until the metadata members have applied all committed commands. If there is only one member, also wait for
    its mirror on another drive."""
    began, members = trio.current_time(), await meta.status()
    commit, behind = max(one.commit for one in members), []
    with trio.move_on_after(_METADATA_TIMEOUT_S):
        while True:
            failed = [one for one in members if one.role == "unreachable" or one.refusal][: drives.count(False)]
            behind = [one.name for one in members if one.applied < commit and one not in failed]
            mirror = members[0].mirror if len(members) == 1 and sum(drives) > 1 else None
            if mirror and not mirror.shares_drive and mirror.state not in ("none", "off"):
                is_behind = mirror.state != "current" or mirror.behind_s > trio.current_time() - began
                behind += ["the mirror of the metadata"] * is_behind
            if not behind:
                return
            await trio.sleep(_POLL_S)
            members = await meta.status()
    message = (
        f"the metadata of the newly copied objects has not reached {', '.join(behind)}. "
        "MinIO's files of those objects are kept"
    )
    raise Unavailable("NotRedundant", message)
