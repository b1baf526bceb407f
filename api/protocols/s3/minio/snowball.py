"""MinIO's snowball upload: a PutObject of a tar archive whose files become objects.

The header `x-amz-meta-snowball-auto-extract: true` marks such a request.

Nothing is stored until the entire body has matched its signature and digests, and each file has been validated and
authorized like a separate PutObject. The archive is therefore held in memory. An error while storing, such as an
exceeded quota, fails the request but leaves the objects that were already stored.

The archive may be compressed with gzip or S2, must contain no link, and cannot be sent to a presigned URL. Each object
gets the metadata, tags, encryption and lock of the request, and the content type of its file name. An import, and
replication to another kind of store, drop the header from an object's user metadata, so that the receiver does not
extract that object.

The header `x-amz-meta-minio-snowball-prefix` puts the files into a folder, and `x-amz-meta-minio-snowball-ignore-dirs`
skips the folder entries. All archives of a process share 256 MiB of memory, beyond which a request gets SlowDown. With
under 2 GiB of memory, that limit and the limit of one archive are lower.
"""

from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from copy import replace
from dataclasses import dataclass

import trio

from api.core.access.authorization_state import AuthorizationState
from api.core.access.call import Call
from api.core.access.principal import tag_condition_keys
from api.core.data.buffers import SMALL_BYTES
from api.core.encryption.headers import parse_encryption_headers
from api.core.operations.names import decode_key
from api.core.operations.values import NewObject, ObjectDescription
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, refuse_version_id
from api.protocols.s3.formats.locks import parse_boolean_header
from api.protocols.s3.formats.tagging import parse_tagging_header
from api.protocols.s3.minio import archives
from api.protocols.s3.minio.extension import check_extension_allowed
from api.protocols.s3.objects.put import ObjectHandlers, parse_metadata_and_tags, require_body_size
from api.protocols.s3.protocol.checksums import DEFAULT, expected_digests
from api.protocols.s3.protocol.documents import read_into_buffer
from api.protocols.s3.protocol.errors import error_code_for_logs
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response
from api.protocols.s3.protocol.unsupported_headers import SNOWBALL, not_implemented_error
from api.runtime.admission.documents import RequestBodyMemoryLimit
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.messages import ObjectOutcome, RequestLogFields, Response
from api.runtime.http.tags import OBJECT_TAGS_MAX, check_tags
from cluster.errors import Refused, TrilithError
from cluster.limits import KIB
from trilith._protocol.content_types import guess_content_type

CONCURRENT_PUTS = 64
"""The number of files of one archive that are stored concurrently, so that small files share disk and metadata
syncs."""

CONCURRENT_LARGE_PUTS = 16
"""The maximum number of concurrently stored files of an archive that are large enough to need the buffer of a full
chunk. It is low enough not to delay other requests."""

_OPTION_HEADER_PREFIX = "x-amz-meta-minio-snowball-"
_METADATA_RECORD_PREFIX = "minio.metadata."
_TAGGING = "x-amz-tagging"
_PER_FILE_HEADERS = ("content-type", *CONTENT_HEADERS, METADATA, _TAGGING)
_ARCHIVE_ONLY_HEADERS = ("content-type", "content-encoding", SNOWBALL, _OPTION_HEADER_PREFIX)
_PIECE_BYTES = 256 * KIB

_memory = RequestBodyMemoryLimit(2 * archives.ARCHIVE_BYTES_MAX)


async def put_archive(handlers: ObjectHandlers, request: S3Request, ordinary: Handler) -> Response:
    """Handle a PutObject with the snowball header by storing each file of the archive as an object. The response's ETag
    is the MD5 of the archive."""
    if request.call.replica or request.call.original or not parse_boolean_header(request.headers, SNOWBALL):
        return await ordinary(request)
    check_extension_allowed(request, SNOWBALL)
    refuse_version_id(request.query)
    archives.check_archive_size(require_body_size(request.payload, handlers.limits.put_bytes_max))
    expected = expected_digests(request.headers, request.payload, ())
    with _memory.buffer() as sent, _memory.buffer() as unpacked:
        digests = await read_into_buffer(request.payload, expected, _memory, sent, archives.ARCHIVE_BYTES_MAX)
        if is_compressed := archives.is_compressed(sent):
            for piece in archives.decompress(sent):
                _memory.append(unpacked, piece)
                await trio.lowlevel.checkpoint()
        await _ArchiveExtractor(handlers, request, unpacked if is_compressed else sent).run()
    request.call.deadline = handlers.objects.with_new_deadline(request.call).deadline
    return empty_response(("etag", f'"{digests.md5.hex()}"'))


@dataclass(frozen=True, slots=True)
class _ArchiveExtractor:
    """Extracts one archive into objects in two passes: the first validates and authorizes, the second stores. Only the
    keys are kept between the passes."""

    handlers: ObjectHandlers
    request: S3Request
    tar: bytearray

    async def run(self) -> None:
        notes = self.request.call.notes.objects = []
        last: dict[str, int] = {}  # if several files have the same name, the last one wins
        for member in archives.read_members(self.tar):
            await trio.lowlevel.checkpoint()
            if key := _object_key(member, self.request.headers):
                await self._store_file(key, member, notes, is_dry_run=True)
                last[key] = member.start
        keys, errors = {start: key for key, start in last.items()}, list[TrilithError]()
        large = trio.Semaphore(CONCURRENT_LARGE_PUTS)

        async def store(waiting: Iterator[archives.ArchiveMember]) -> None:
            while not errors and (member := next(waiting, None)):
                await trio.lowlevel.checkpoint()
                try:
                    async with large if member.size > SMALL_BYTES else nullcontext():
                        if member.start in keys and not errors:
                            await self._store_file(keys[member.start], member, notes, is_dry_run=False)
                except TrilithError as error:
                    errors.append(error)

        waiting = archives.read_members(self.tar)
        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENT_PUTS):
                nursery.start_soon(store, waiting)
        if errors:
            raise errors[0]

    async def _store_file(
        self, key: str, member: archives.ArchiveMember, notes: list[ObjectOutcome], *, is_dry_run: bool
    ) -> None:
        """Authorize one file, and store it unless `is_dry_run`. Records the write or the failure for the audit log."""
        objects = self.handlers.objects
        call = objects.with_new_deadline(
            replace(self.request.call, authorization=AuthorizationState(), notes=RequestLogFields())
        )
        try:
            new = await self._authorize_file_write(key, member, call)
            if is_dry_run:
                return
            written = await objects.put(
                self.request.bucket,
                key,
                new,
                _ArchivedFileStream(self.tar, member.start, member.start + member.size),
                size=member.size,
                expected=ExpectedDigests(algorithms=DEFAULT),
                condition=NO_CONDITION,
                call=call,
            )
        except TrilithError as error:
            notes.append(ObjectOutcome(key, "", error_code_for_logs(error), str(call.notes.decision or "")))
            if error.code == "AccessDenied":
                self.request.call.notes.record_denial("the caller may not write one of the files in the archive")
                raise Refused(error.code, error.message, detail={"key": key}) from None
            raise
        notes.append(ObjectOutcome(key, written.version_id or "", "", str(call.notes.decision or "")))

    async def _authorize_file_write(
        self, key: str, member: archives.ArchiveMember, call: Call
    ) -> NewObject[ObjectDescription]:
        request, handlers = self.request, self.handlers
        description = parse_metadata_and_tags(_member_headers(key, member, request.headers), handlers.limits)
        # The access policies were evaluated with the request's tags, so every object extracted from the archive must
        # get those tags.
        tags = check_tags(parse_tagging_header(request.headers.get(_TAGGING, "")) | description.tags, OBJECT_TAGS_MAX)
        context, target = request.context.with_condition_keys(tag_condition_keys(tags)), (request.bucket, key)
        await handlers.authorizer.require("s3:PutObject", *target, call, context)
        return await handlers.new_objects.authorize(
            request.headers,
            replace(description, tags=tags),
            target,
            call,
            context,
            parse_encryption_headers(request.request),
        )


@dataclass(slots=True)
class _ArchivedFileStream:
    """An async iterator over the bytes of one archived file, for use as the body of a write."""

    tar: bytearray
    at: int
    end: int

    def __aiter__(self) -> _ArchivedFileStream:
        return self

    async def __anext__(self) -> bytes:
        if self.at == self.end:
            raise StopAsyncIteration
        start, self.at = self.at, min(self.at + _PIECE_BYTES, self.end)
        return bytes(self.tar[start : self.at])


def _object_key(member: archives.ArchiveMember, headers: Mapping[str, str]) -> str:
    """Return the object key for an archive member, or '' if the member is skipped.

    Raises Refused: InvalidRequest for an empty name or `..`, and the errors of `decode_key`.
    """
    prefix, parts = (
        [part for part in name.split("/") if part not in ("", ".")]
        for name in (headers.get(f"{_OPTION_HEADER_PREFIX}prefix", ""), member.name)
    )
    if member.is_folder and (not parts or parse_boolean_header(headers, f"{_OPTION_HEADER_PREFIX}ignore-dirs")):
        return ""
    if not parts or ".." in prefix + parts:
        raise Refused(
            "InvalidRequest", f"The file name {member.name[:200]!r} in the archive is empty or contains `..`."
        )
    return decode_key(("/".join(prefix + parts) + "/" * member.is_folder).encode())


def _member_headers(key: str, member: archives.ArchiveMember, request_headers: Mapping[str, str]) -> dict[str, str]:
    """Return the metadata headers for an archive member. The member's own metadata overrides the request's headers.

    Raises Refused (NotImplemented) for MinIO metadata that is not supported on individual files.
    """
    headers = {name: value for name, value in request_headers.items() if not name.startswith(_ARCHIVE_ONLY_HEADERS)}
    headers["content-type"] = guess_content_type(key)
    for record, value in member.records.items():
        if record.startswith("minio."):
            name = record.removeprefix(_METADATA_RECORD_PREFIX).lower()
            if not name.startswith(_PER_FILE_HEADERS):
                raise not_implemented_error(f"the option {record[:80]!r} on an individual file in an archive")
            headers[name] = value
    return headers
