"""Sends one version to a target: at most once, and never after a newer one.

Another Trilith enforces both itself, by the origin of the replica. Any other store gets the origin as user metadata.
The sender reads it from the key's current object first, and writes on the condition that this object is still current.

The target verifies each request by its Content-MD5. A multipart upload is recorded in the backlog, so that the next
attempt, also of another steward, continues it.
"""

import time
from collections.abc import Awaitable, Callable
from email.message import Message
from functools import partial

from blake3 import blake3
from msgspec.structs import replace

from api.access.call import Call
from api.client.http import status_of
from api.client.s3 import path_of
from api.client.s3_writes import (
    begin_upload,
    complete_upload,
    lock_in,
    md5_header,
    part_element,
    put_document,
    raise_lock,
    stored_parts,
    tagging_document,
)
from api.encryption.cipher import ObjectKey
from api.http.storage_classes import class_headers
from api.http.version_ids import NULL, version_id
from api.operations.object_reads import Reads, opened
from api.replication.description import Piece, algorithm_of, object_description, pieces_of
from api.replication.target import Remote, checked_id
from api.s3.formats.headers import METADATA
from api.s3.formats.replication import REPLICA, maybe_origin, origin_text
from api.s3.protocol.checksums import elements_of, headers_of
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import MIB, UPLOAD_PARTS_MAX
from metaraft.protocol.model import ChecksumAlgorithm, DeleteMarker
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.replication import Delivery, Route, VersionOrigin

ORIGIN = f"{METADATA}trilith-origin"

_ASK_FIRST_BYTES = MIB
"""A larger version is not sent to another Trilith before a HEAD has shown that it is missing there."""

_CONDITIONS = "conditions"


class Transfer:
    """One attempt to send the version `found` of `key`, whose state on the link is `delivery`.

    `new_call` gives the context of a read. `note` records a state before the end. `has_written` tells whether a request
    was sent that may have changed the key's current version.
    """

    def __init__(
        self,
        remote: Remote,
        reads: Reads,
        new_call: Callable[[], Call],
        note: Callable[[Delivery], Awaitable[None]],
        *,
        cluster_id: str,
        key: str,
        found: ObjectFound,
        route: Route,
        delivery: Delivery,
    ) -> None:
        self.delivery = delivery
        self.has_written = False
        self._remote = remote
        self._reads = reads
        self._new_call = new_call
        self._note = note
        self._key = key
        self._found = found
        self._version = found.version
        self._object_key: ObjectKey | None = None
        self._route = route
        self._path = path_of(remote.target.bucket, key)
        self._is_marker = isinstance(found.version.body, DeleteMarker)
        self._is_trilith = remote.is_trilith
        self._origin = _origin_of(found, cluster_id, None if remote.is_trilith else key)
        self._origin_header = REPLICA if remote.is_trilith else ORIGIN

    async def run(self) -> Delivery:
        """The version's new state. Raises the errors of the target and of reading the version."""
        if self._version.encryption is not None and self._version.encryption.mode == "customer":
            return Delivery(self.delivery.link, "failed")  # only its client has the key
        if self.delivery.version_id:
            return await self._update(self.delivery.version_id)
        asks = not self._is_trilith or self._version.size > _ASK_FIRST_BYTES
        current = await self._head() if asks else None
        if asks and (settled := await self._settled(current)) is not None:
            return settled
        try:
            written = await self._write_as_supported(current)
        except Refused as error:
            if error.code == "ReplicaSuperseded":
                return await self._settled(await self._head()) or await self._superseded()
            if status_of(error) == "412":
                raise Unavailable("TargetChanged", "the object at the target has changed meanwhile") from error
            raise
        if written is None:  # the response to a slow completion names no version
            return await self._settled(await self._head()) or Delivery(self.delivery.link, "completed", NULL)
        return Delivery(self.delivery.link, "completed", written)

    # ---- what the target has

    async def _head(self, which: str = NULL) -> Message | None:
        """The headers of a version at the target, or of the current one. None if there is none."""
        try:
            return await self._remote.request("HEAD", self._path, _query(which))
        except Refused as error:
            if status_of(error) in ("404", "405"):
                return None
            raise

    def _origin_in(self, headers: Message | None) -> VersionOrigin | None:
        return None if headers is None else maybe_origin(headers.get(self._origin_header, ""))

    async def _settled(self, current: Message | None) -> Delivery | None:
        """The version's state if it need not be written, given the target's current object."""
        if current is None:
            if self._is_marker:
                await self._remote.probe()  # a HEAD does not tell a missing key from a missing bucket
            return Delivery(self.delivery.link, "completed", NULL) if self._is_marker else None
        origin = self._origin_in(current)
        if origin == self._origin:
            return await self._update(current.get("x-amz-version-id", NULL))
        if origin is not None and origin.source == self._origin.source and origin.follows(self._origin):
            return await self._superseded()
        if self._is_trilith and self._version.origin.source:  # this replica may have come from the target
            original = await self._head(version_id(self._origin.revision, null=False))
            if original is not None and original.get("etag") == f'"{self._version.etag}"':
                return await self._superseded()
        return None

    async def _superseded(self) -> Delivery:
        await self._abort_upload()
        return Delivery(self.delivery.link, "superseded")

    async def _abort_upload(self) -> None:
        if self.delivery.upload_id:
            with suppress_refused("NoSuchUpload"):
                await self._remote.request("DELETE", self._path, {"uploadId": self.delivery.upload_id})
            self.delivery = replace(self.delivery, upload_id="")

    async def _update(self, which: str) -> Delivery:
        """Give the replica the version's tags and lock, if the target still has it."""
        version, shown = self._version, None if self._is_marker else await self._head(which)
        if shown is not None and self._origin_in(shown) == self._origin:
            if version.tags or shown.get("x-amz-tagging-count", "0") != "0":
                query, tags = {"tagging": "", **_query(which)}, tagging_document(version.tags)
                await self._remote.run(lambda client: put_document(client, self._path, query, tags))
            if (lock := version.lock) is not None:
                present = lock_in(shown)
                await self._remote.run(lambda client: raise_lock(client, self._path, _query(which), present, lock))
        return Delivery(self.delivery.link, "completed", which)

    # ---- writing

    async def _write_as_supported(self, current: Message | None) -> str | None:
        """Write the replica, and return its version id. Another store may lack conditions or a kind of checksum: if it
        refuses a request, and accepts the same without one of them, later requests leave that out."""
        pieces = await self._read_pieces()
        algorithm = algorithm_of(self._version, pieces)
        condition = {"if-none-match": "*"} if current is None else {"if-match": current.get("etag", "*")}
        lacks, with_class = set(self._remote.lacks), True
        while True:
            try:
                written = await self._write(
                    pieces,
                    None if algorithm in lacks else algorithm,
                    {} if self._is_trilith or _CONDITIONS in lacks else condition,
                    with_class=with_class,
                )
            except Refused as error:
                if error.code == "InvalidStorageClass" and with_class:
                    with_class = False  # the target lacks the version's own class; that of a rule is sent again
                    continue
                optional = {"400": (algorithm, None), "501": (algorithm, _CONDITIONS)}.get(
                    status_of(error), (None, None)
                )
                feature = next((one for one in optional if one is not None and one not in lacks), None)
                if self._is_trilith or feature is None or error.code == "BadDigest":
                    raise
                lacks.add(feature)
                await self._abort_upload()
            else:
                self._remote.lacks |= lacks
                return written

    async def _read_pieces(self) -> list[Piece]:
        if self._is_marker:
            return []
        unlocked = await self._reads.unlock(self._found, self._key, None, self._new_call())
        self._found, self._version, self._object_key = unlocked.found, unlocked.found.version, unlocked.key
        heads, _ = await self._reads.part_heads(self._found, 0, UPLOAD_PARTS_MAX, self._new_call(), self._object_key)
        return pieces_of(self._version, heads)

    async def _write(
        self, pieces: list[Piece], algorithm: ChecksumAlgorithm | None, condition: dict[str, str], *, with_class: bool
    ) -> str | None:
        origin = {self._origin_header: origin_text(self._origin)}
        headers = object_description(self._version, self._route, time.time() * 1000, raw=self._is_trilith)
        headers = {name: value for name, value in headers.items() if not name.endswith(f":{ORIGIN}")} | origin
        if with_class:
            headers = dict(class_headers(self._version)) | headers
        if pieces and pieces[0].number:
            return await self._upload(pieces, algorithm, headers, condition)
        self.has_written = True
        if pieces:
            response = await self._put(pieces[0], algorithm, {}, headers | condition)
        else:
            response = await self._remote.request(
                "DELETE", self._path, headers=origin if self._is_trilith else condition
            )
        return response.get("x-amz-version-id", NULL)

    async def _put(
        self, piece: Piece, algorithm: ChecksumAlgorithm | None, query: dict[str, str], headers: dict[str, str]
    ) -> Message:
        span, key = piece.span, self._object_key
        md5 = piece.md5 or (await self._reads.digest(self._found, span, ("MD5",), self._new_call(), key)).values["MD5"]
        headers = headers | md5_header(md5)
        if algorithm is not None:
            headers.update(headers_of({algorithm: piece.checksums[algorithm]}, with_type=False))
        body = opened(self._reads.content(self._found, span, self._new_call(), key))
        return await self._remote.request("PUT", self._path, query, headers, body, span.stop - span.start)

    async def _upload(
        self,
        pieces: list[Piece],
        algorithm: ChecksumAlgorithm | None,
        headers: dict[str, str],
        condition: dict[str, str],
    ) -> str | None:
        if algorithm is not None:
            kind = self._version.checksums[algorithm].type
            headers = headers | {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
        stored = await self._stored_parts()
        if stored is None:
            upload = await self._remote.run(partial(begin_upload, path=self._path, headers=headers))
            self.delivery = replace(self.delivery, state="pending", upload_id=checked_id(upload))
            await self._note(self.delivery)
        upload, parts = self.delivery.upload_id, []
        for piece in pieces:
            etag = (stored or {}).get(piece.number) or await self._put_part(piece, algorithm, upload)
            checksum = elements_of({algorithm: piece.checksums[algorithm]}, with_type=False) if algorithm else ""
            parts.append(part_element(piece.number, etag, checksum))
        if self._is_trilith:
            condition = {REPLICA: origin_text(self._origin)}
        self.has_written = True
        response, _ = await self._remote.run(lambda one: complete_upload(one, self._path, upload, parts, condition))
        # A continued upload has the tags and the lock of its beginning, so its caller must look at the replica.
        return response.headers.get("x-amz-version-id") if stored is None else None

    async def _stored_parts(self) -> dict[int, str] | None:
        """The ETags of the parts of an earlier attempt by their numbers, or None if it has left no upload."""
        if not (upload := self.delivery.upload_id):
            return None
        try:
            parts = await self._remote.run(lambda client: list(stored_parts(client, self._path, upload)))
        except Refused as error:
            if status_of(error) != "404":
                raise
            return None
        return {number: etag for number, etag, _ in parts}

    async def _put_part(self, piece: Piece, algorithm: ChecksumAlgorithm | None, upload: str) -> str:
        query = {"partNumber": str(piece.number), "uploadId": upload}
        return (await self._put(piece, algorithm, query, {})).get("etag", "").strip('"')


def _origin_of(found: ObjectFound, cluster_id: str, key: str | None) -> VersionOrigin:
    """The origin that a replica gets. In another store it names the `key` too, because copies there inherit it."""
    version, bucket = found.version, found.bucket
    if key is None and version.origin.source:
        return version.origin
    source = blake3(f"{cluster_id}/{bucket.bucket_id}/{bucket.created_ms}/{key or ''}".encode()).hexdigest(16)
    return VersionOrigin(source, version.revision, version.origin.order_ms)


def _query(which: str) -> dict[str, str]:
    """A target without versions has only the current object."""
    return {} if which == NULL else {"versionId": which}
