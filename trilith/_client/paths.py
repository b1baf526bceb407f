"""URL paths and parameters of the REST API, with names percent-encoded byte for byte. Does no I/O."""

from urllib.parse import quote

from trilith._client.names import Name


def bucket_path(bucket: str) -> str:
    """Return the URL path of a bucket."""
    return f"/buckets/{quote(bucket, safe='')}"


def object_path(name: Name) -> str:
    """Return the URL path of an object."""
    return f"{bucket_path(name.bucket)}/objects/{quote(name.key, safe='/')}"


def version_query(name: Name) -> dict[str, str]:
    """Return the query parameters that select a version of an object."""
    return {} if name.version is None else {"version": name.version}


def copy_headers(source: Name) -> dict[str, str]:
    """Return the headers that specify the source of a copy."""
    headers = {"X-Copy-Source": f"{quote(source.bucket, safe='')}/{quote(source.key, safe='/')}"}
    return headers if source.version is None else headers | {"X-Copy-Source-Version": source.version}


def uploads_path(bucket: str) -> str:
    """Return the URL path of a bucket's multipart uploads."""
    return f"{bucket_path(bucket)}/uploads"


def upload_path(bucket: str, upload_id: str) -> str:
    """Return the URL path of a multipart upload. The object's key goes into a query parameter."""
    return f"{uploads_path(bucket)}/{quote(upload_id, safe='')}"


def part_path(bucket: str, upload_id: str, number: int) -> str:
    """Return the URL path of one part of a multipart upload."""
    return f"{upload_path(bucket, upload_id)}/parts/{number}"
