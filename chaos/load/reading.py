"""Reads through the REST API, for the checks after a run."""

from typing import Any

import msgspec

from chaos.harness.http_client import Connection, ConnectionFailed
from trilith._client.paths import bucket_path
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import ObjectEntry, ObjectPage


async def list_objects(access: ConnectionSettings, bucket: str) -> list[ObjectEntry] | None:
    """Return all objects of a bucket, or None if a request fails."""
    objects: list[ObjectEntry] = []
    query = ""
    while found := await get_json(access, f"{bucket_path(bucket)}/objects{query}"):
        page = msgspec.convert(found, ObjectPage)
        objects += page.objects
        if page.cursor is None:
            return objects
        query = f"?cursor={page.cursor}"
    return None


async def get_json(access: ConnectionSettings, path: str) -> dict[str, Any] | None:
    """GET a path and return the decoded JSON response, or None if the request fails."""
    connection = Connection(access)
    try:
        response = await connection.request("GET", path)
    except ConnectionFailed:
        return None
    finally:
        connection.close_nowait()
    return msgspec.json.decode(response.body) if response.status == 200 else None
