"""Reads back every write that a versioned bucket has acknowledged, also a write that a later one has replaced."""

import trio

from chaos.harness.http_client import ConnectionFailed, Response
from chaos.load.dialects import RestDialect
from chaos.load.history import Operation
from chaos.load.load import ClientLoad
from trilith._client.settings import ConnectionSettings

STALL_S_MAX = 60.0
"""The time without a final response after which the remaining writes count as lost."""

_CONNECTIONS = 8
_RETRY_PAUSE_S = 0.5


async def find_lost_writes(load: ClientLoad, access: ConnectionSettings) -> dict[Operation, str]:
    """Read the version that each acknowledged write created, and return the writes that are lost, each with the reason.

    A put must return exactly its bytes, and a delete must have left its delete marker. A write counts as lost until it
    has been read. The load must have stopped, and must have used the REST API.
    """
    dialect = RestDialect(load.bucket)
    lost = dict.fromkeys(load.history.acknowledged_writes(), "its acknowledgement had no version id of its own")
    # If the store has issued a version id twice, it had forgotten the earlier write.
    versions = {(write.key, version): write for write, version in load.version_ids.items()}
    lost |= dict.fromkeys(versions.values(), "the cluster did not respond")

    async def read_versions(queue: list[tuple[str, str]]) -> None:
        connection = dialect.new_connection(access)
        try:
            while queue:
                key, version = name = queue.pop()
                try:
                    response = await connection.request("GET", f"{dialect.object_path(key)}?version={version}")
                except ConnectionFailed:
                    continue
                write = versions[name]
                if reason := _describe_loss(load, write, response):
                    lost[write] = f"{reason} (version {version})"
                else:
                    del lost[write]
                if response.status != 503:
                    del versions[name]
                    stall.relative_deadline = STALL_S_MAX
        finally:
            connection.close_nowait()

    with trio.move_on_after(STALL_S_MAX) as stall:
        while versions:
            queue = list(versions)
            async with trio.open_nursery() as nursery:
                for _ in range(_CONNECTIONS):
                    nursery.start_soon(read_versions, queue)
            await trio.sleep(_RETRY_PAUSE_S if versions else 0)
    return lost


def _describe_loss(load: ClientLoad, write: Operation, response: Response) -> str | None:
    """Return why the response to a GET of a write's version does not show that write, or None if it does."""
    if write.kind == "delete" and response.headers.get("x-delete-marker") == "true":
        return None
    if write.kind == "delete" or response.status != 200:
        return f"GET of its version returns {response.status}"
    etag = response.headers.get("etag", "").strip('"')
    if load.contents.value_number(write.key, etag) != write.value:
        return "its version has the content of another write"
    return load.contents.describe_content_mismatch(etag, response.body)
