"""Uploads content from memory or from a stream.

A stream is cut into parts, and one part at a time is held in memory. So each request can be retried, although the
stream can be read only once. Each request states the checksum of its body, and the server stores nothing else.
"""

import io
import os
import re
from collections.abc import Buffer, Generator, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from trilith._client import multipart
from trilith._client.http import PIECE_BYTES, HttpClient
from trilith._client.names import Name
from trilith._client.objects import checksum_header
from trilith._client.parts import PART_BYTES, Upload
from trilith._client.paths import object_path, part_path
from trilith._errors import Refused, TrilithError
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.schema import PartEntry

type Content = bytes | bytearray | memoryview | str | os.PathLike[str] | io.Reader[bytes] | Iterable[bytes]
"""What can be stored: bytes, text (as UTF-8), the path of a file, an open binary file, or an iterable of bytes."""

_PARTS_PER_SIZE = 1250
"""The part size of a stream doubles after this many parts, so that 10,000 parts hold almost 5 TiB."""

_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")


class StagedUpload(NamedTuple):
    """A multipart upload that has all its parts, but is not completed."""

    upload: Upload
    etags: dict[int, str]
    size: int


def object_headers(
    content_type: str | None, metadata: Mapping[str, str] | None, headers: Mapping[str, str] | None
) -> dict[str, str]:
    """Return the request headers that describe a new object. Raises Refused (InvalidHeader) for an invalid name."""
    given = {**(headers or {}), **{f"x-amz-meta-{name}": value for name, value in (metadata or {}).items()}}
    for name in given:
        if not _HEADER_NAME.fullmatch(name):
            raise Refused("InvalidHeader", f"{name!r} has characters that are not allowed in the name of a header")
    sent = {name.title(): value for name, value in given.items()}
    return sent if content_type is None else sent | {"Content-Type": content_type}


def type_of_file(key: str, content: Content, headers: Mapping[str, str] | None) -> str | None:
    """Return the default content type of a path, or None for other content, whose type the server takes from the key.

    The key comes first, because the file may have a temporary name.
    """
    if not isinstance(content, os.PathLike) or "content-type" in map(str.lower, headers or ()):
        return None
    by_key = guess_content_type(key)
    return guess_content_type(os.fspath(content)) if by_key == "application/octet-stream" else by_key


def condition_headers(if_match: str | None, *, if_absent: bool) -> dict[str, str]:
    """Return the request headers for the conditions of a write."""
    return ({} if if_match is None else {"If-Match": if_match}) | ({"If-None-Match": "*"} if if_absent else {})


def put_content(client: HttpClient, target: Name, content: Content, headers: dict[str, str]) -> dict[str, Any]:
    """Store an object, in one request if it has only one part. Returns the server's description of it."""
    with closing(iter_parts(content)) as parts:
        first, second = next(parts), next(parts, None)
        if second is None:
            sent = headers | checksum_header([first])
            return client.fetch("PUT", object_path(target), dict[str, Any], first, headers=sent, is_json=False)
        conditions, described = multipart.split_conditions(headers)
        remaining = chain([first, second], parts)
        del first, second
        staged = stage(client, target, remaining, described)
    try:
        return multipart.complete_upload(client, staged.upload, staged.etags, conditions)
    except BaseException:
        discard(client, staged.upload)
        raise


def stage(client: HttpClient, target: Name, parts: Iterable[Buffer], headers: dict[str, str]) -> StagedUpload:
    """Begin a multipart upload and store its parts. Aborts the upload if that fails."""
    upload, etags, size = multipart.begin_upload(client, target, headers, PART_BYTES), {}, 0
    try:
        for number, part in enumerate(parts, 1):
            if client.is_closed_by_server():  # a slow stream leaves the connection idle
                client.close()
            path, sent = part_path(target.bucket, upload.upload_id, number), checksum_header([part])
            stored = client.fetch("PUT", path, PartEntry, part, query={"key": target.key}, headers=sent, is_json=False)
            etags[number], size = stored.etag, size + stored.size
    except BaseException:
        discard(client, upload)
        raise
    return StagedUpload(upload, etags, size)


def discard(client: HttpClient, upload: Upload) -> None:
    """Abort an upload after a failure, without hiding that failure by another one."""
    client.close()
    with suppress(TrilithError):
        multipart.abort_upload(client, upload.target, upload.upload_id)


def iter_parts(content: Content) -> Generator[Buffer]:
    """Yield the content as the parts of an upload. There is at least one, and only a single part can be empty."""
    if isinstance(content, str):
        content = content.encode()
    if isinstance(content, bytes | bytearray | memoryview):
        view = memoryview(content).cast("B")
        step = multipart.LARGE_BYTES
        yield from (view[start : start + step] for start in range(0, len(view) or 1, step))
    elif isinstance(content, os.PathLike):
        with open(content, "rb") as opened:
            yield from iter_parts(opened)
    elif hasattr(content, "read"):
        yield from _gather(iter(partial(content.read, PIECE_BYTES), b""))
    else:
        yield from _gather(content)


def _gather(pieces: Iterable[object]) -> Iterator[Buffer]:
    part, count = bytearray(), 0
    for piece in pieces:
        if not isinstance(piece, bytes | bytearray | memoryview):
            raise TypeError(f"the content must consist of bytes, not {type(piece).__name__}; open files in binary mode")
        part += piece
        if len(part) >= PART_BYTES << count // _PARTS_PER_SIZE:
            yield part
            part, count = bytearray(), count + 1
    if part or not count:
        yield part
