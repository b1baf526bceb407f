"""Writes one replica, in a form that the target accepts.

The target verifies each request by its Content-MD5. A multipart upload is recorded before its first part is sent, so
that the next attempt can resume it, even on another steward.

A store other than Trilith may refuse conditions, a checksum algorithm, a storage class or parts of unequal size. The
content is then sent again without that feature, and `RemoteTarget.unsupported_features` remembers the refusal for later
versions. A replica that had to be split into equal parts has a different ETag than its original.
"""

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from email.message import Message
from functools import partial

import trio
from msgspec.structs import replace

from api.client.s3 import s3_path
from api.client.s3_writes import (
    begin_upload,
    complete_upload,
    list_stored_parts,
    md5_header,
    part_element,
    unexpired_object_lock,
)
from api.core.access.call import Call
from api.core.encryption.cipher import ObjectKey
from api.core.operations.object_reads import ObjectReads, open_as_stream
from api.protocols.s3.formats.headers import REDIRECT
from api.protocols.s3.formats.originals import ORIGINAL, original_attributes_header
from api.protocols.s3.formats.replication import REPLICA, format_version_origin
from api.protocols.s3.protocol.checksums import checksum_elements, checksum_headers
from api.runtime.http.digests import Digester
from api.runtime.http.storage_classes import storage_class_headers
from api.runtime.http.version_ids import NULL_VERSION_ID, version_id_of
from api.steward.replication import feature_trials
from api.steward.replication.description import (
    ORIGIN_METADATA_HEADER,
    UploadPiece,
    choose_checksum_algorithm,
    origin_header_fits,
    plan_upload_pieces,
    replica_key_name,
    replica_request_headers,
    to_equal_sized_pieces,
)
from api.steward.replication.feature_trials import is_unsupported_feature_error, target_preserves_property
from api.steward.replication.replica import Replica, revision_reported_by_target
from api.steward.replication.target import RemoteTarget, check_id_length
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.limits import UPLOAD_PARTS_MAX
from metaraft.protocol.encryption import EncryptionMode
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, DeleteMarker, Version
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.replication import ReplicationRoute
from trilith._client.http import http_status_of
from trilith._client.parts import PART_BYTES_MIN

_SIMPLE_UPLOAD_PREFIX = "simple:"
"""The prefix of a recorded upload id which marks that the upload uses equal-sized parts and no checksum."""

_STORAGE_CLASS_HEADER = "x-amz-storage-class"


@dataclass(slots=True)
class ReplicaWriter:
    """Writes the version `found` of `key` to the target. `new_call` creates the context for a read.

    `upload_id` identifies a multipart upload in progress, and `record_upload` records a new one. `has_written` means
    that a request was sent that may have changed the key's current version. `has_lost_parts` means that the target has
    discarded the upload of an earlier attempt. `aborted` counts the uploads that this attempt has aborted.
    """

    remote: RemoteTarget
    reads: ObjectReads
    new_call: Callable[[], Call]
    record_upload: Callable[[str], Awaitable[None]]
    key: str
    found: ObjectFound
    route: ReplicationRoute
    upload_id: str
    has_written: bool = False
    has_lost_parts: bool = False
    aborted: int = 0
    revision: int = 0
    """The revision that the target reported for the written replica (`revision_reported_by_target`)."""
    _object_key: ObjectKey | None = None

    async def write(self, replica: Replica, current: Message | None) -> str | None:
        """Write the replica in place of the target's current object, whose headers are `current`.

        Returns the replica's version id, or None if the caller must inspect the replica. Raises Refused (TargetLacks),
        and the errors of the target and of reading the version.
        """
        remote, version, origin = self.remote, self.found.version, replica.origin
        guard = {"if-none-match": "*"} if current is None else {"if-match": current.get("etag", "*")}
        if remote.is_trilith:
            marks = {REPLICA: format_version_origin(origin)}
            guard = marks if remote.needs_no_guard else marks | guard
            if remote.keeps_source_ids_and_dates:
                is_sent_again = replica.delivery.origin is not None
                guard = guard | original_attributes_header(
                    OriginalAttributes(version_id_of(version), version.created_ms, version.etag, is_sent_again)
                )
        else:
            marks = {ORIGIN_METADATA_HEADER: format_version_origin(origin)} if origin_header_fits(version) else {}
        if isinstance(version.body, DeleteMarker):
            response = await self._send_conditional_request(
                "DELETE", partial(remote.request, "DELETE", self._path, None), guard
            )
            return response.get("x-amz-version-id", NULL_VERSION_ID)
        headers = (
            replica_request_headers(
                await self._strip_unsupported_properties(), self.route, time.time() * 1000, raw=remote.is_trilith
            )
            | marks
        )
        pieces = await self._plan_upload_parts(keeps_small_parts=ORIGINAL in guard)
        send = self._upload_multipart if pieces[0].number else self._put_in_one_request
        own_class = dict(storage_class_headers(version)).get(_STORAGE_CLASS_HEADER)
        if (
            own_class
            and _STORAGE_CLASS_HEADER not in headers
            and (_STORAGE_CLASS_HEADER, own_class) not in remote.unsupported_features
        ):
            with suppress_refused("InvalidStorageClass"):
                return await send(pieces, headers | {_STORAGE_CLASS_HEADER: own_class}, guard)
            # Do not remember that a Trilith target has refused the storage class. The class may be created there later,
            # and trying again is cheap, because Trilith refuses before any data is sent.
            if not remote.is_trilith:
                remote.unsupported_features.add((_STORAGE_CLASS_HEADER, own_class))
        return await send(pieces, headers, guard)

    async def abort_multipart_upload(self) -> None:
        """Abort the multipart upload at the target, if there is one."""
        if self.upload_id:
            self.aborted += 1
            try:
                await self.remote.request(
                    "DELETE", self._path, {"uploadId": self.upload_id.removeprefix(_SIMPLE_UPLOAD_PREFIX)}
                )
            except Refused as error:
                if http_status_of(error) != "404":
                    raise
            self.upload_id = ""

    @property
    def _path(self) -> str:
        return s3_path(self.remote.target.bucket, self.key)

    async def _strip_unsupported_properties(self) -> Version:
        """Return the version without the properties that the target does not support and whose loss the operator
        allows. A version that may lose its SSE-KMS encryption still gets SSE-S3 if the target supports that."""
        remote, key, version = self.remote, self.key, self.found.version

        async def can_encrypt(mode: EncryptionMode, kms_key: str = "") -> bool:
            return await target_preserves_property(
                "encryption", feature_trials.why_encryption_unsupported, remote, key, mode, kms_key
            )

        own = version.encryption
        if own is not None and not await can_encrypt(own.mode, replica_key_name(own, self.route)):
            weaker = replace(own, mode="s3", context={})
            version = replace(version, encryption=weaker if await can_encrypt("s3") else None)
        if version.tags and not await target_preserves_property(
            "tags", feature_trials.why_tags_unsupported, remote, key
        ):
            version = replace(version, tags={})
        is_locked = version.lock is not None and unexpired_object_lock(version.lock, time.time() * 1000) != Lock()
        if is_locked and not await target_preserves_property("lock", feature_trials.why_lock_unsupported, remote, key):
            version = replace(version, lock=None)
        if REDIRECT in version.headers and not await target_preserves_property(
            "headers", feature_trials.why_redirect_unsupported, remote, key
        ):
            version = replace(version, headers={name: one for name, one in version.headers.items() if name != REDIRECT})
        return version

    async def _plan_upload_parts(self, *, keeps_small_parts: bool) -> list[UploadPiece]:
        unlocked = await self.reads.decrypt_object_key(self.found, self.key, None, self.new_call())
        self.found, self._object_key = unlocked.found, unlocked.key
        heads, _ = await self.reads.list_parts(self.found, 0, UPLOAD_PARTS_MAX, self.new_call(), self._object_key)
        if any(head.size < PART_BYTES_MIN for head in heads[:-1]) and self.remote.is_trilith:
            await self.abort_multipart_upload()  # an earlier attempt may have used different part boundaries
        return plan_upload_pieces(self.found.version, heads, 0 if keeps_small_parts else PART_BYTES_MIN)

    def _may_retry_without_feature(self, error: Refused) -> bool:
        return (
            not self.remote.is_trilith and is_unsupported_feature_error(error) and error.code != "InvalidStorageClass"
        )

    async def _send_conditional_request[T](
        self, method: str, send: Callable[[dict[str, str]], Awaitable[T]], guard: dict[str, str]
    ) -> T:
        """Send a bodiless request with the conditional headers in `guard`, or without them if the store refuses
        them."""
        feature, self.has_written = f"a condition on {method}", True
        if feature not in self.remote.unsupported_features:
            try:
                return await send(guard)
            except Refused as error:
                if not self._may_retry_without_feature(error):
                    raise
        result = await send({})
        self.remote.unsupported_features.add(feature)
        return result

    # ---- single-request uploads

    async def _put_in_one_request(
        self, pieces: list[UploadPiece], headers: dict[str, str], guard: dict[str, str]
    ) -> str:
        lacks, algorithm = self.remote.unsupported_features, choose_checksum_algorithm(self.found.version, pieces)
        while True:
            sent, self.has_written = {*guard, algorithm} - lacks, True
            guarded = headers | {name: value for name, value in guard.items() if name in sent}
            try:
                response = await self._put_piece(pieces[0], algorithm if algorithm in sent else None, {}, guarded)
            except Refused as error:
                if self._may_retry_without_feature(error):
                    await self._detect_unsupported_headers(algorithm)
                if not sent & lacks:
                    raise
            else:
                self.revision = revision_reported_by_target(response)
                return response.get("x-amz-version-id", NULL_VERSION_ID)

    async def _detect_unsupported_headers(self, algorithm: ChecksumAlgorithm | None) -> None:
        """Find out which optional headers the target refuses, using one-byte test requests.

        This avoids a second upload of the content if the refusal had another cause.
        """
        trials = [(name, (name, value)) for name, value in (("if-none-match", "*"), ("if-match", '"0"'))]
        if algorithm is not None:
            digester = Digester([algorithm])
            digester.update(feature_trials.TRIAL_BODY)
            checksums = {algorithm: Checksum(digester.digests().values[algorithm])}
            trials += [(algorithm, header) for header in checksum_headers(checksums, with_type=False)]
        for feature, header in trials:
            if await feature_trials.run_cached_feature_test(
                feature_trials.why_header_unsupported, self.remote, self.key, *header
            ):
                self.remote.unsupported_features.add(feature)

    async def _put_piece(
        self, piece: UploadPiece, algorithm: ChecksumAlgorithm | None, query: dict[str, str], headers: dict[str, str]
    ) -> Message:
        span, key = piece.span, self._object_key
        md5 = (
            piece.md5
            or (await self.reads.compute_range_digests(self.found, span, ("MD5",), self.new_call(), key)).values["MD5"]
        )
        headers = headers | md5_header(md5)
        if algorithm is not None:
            headers.update(checksum_headers({algorithm: piece.checksums[algorithm]}, with_type=False))
        body = open_as_stream(self.reads.open_content(self.found, span, self.new_call(), key))
        return await self.remote.request("PUT", self._path, query, headers, body, span.stop - span.start)

    # ---- multipart uploads

    async def _upload_multipart(
        self, pieces: list[UploadPiece], headers: dict[str, str], guard: dict[str, str]
    ) -> str | None:
        algorithm, equal = choose_checksum_algorithm(self.found.version, pieces), to_equal_sized_pieces(pieces)
        form = ("parts", algorithm, equal is pieces)
        is_simple = (
            self.upload_id.startswith(_SIMPLE_UPLOAD_PREFIX)
            if self.upload_id
            else form in self.remote.unsupported_features
        )
        if not is_simple:
            try:
                return await self._run_multipart_upload("", pieces, algorithm, headers, guard)
            except Refused as error:
                if not self._may_retry_without_feature(error) or (algorithm is None and equal is pieces):
                    raise
            await self.abort_multipart_upload()
        written = await self._run_multipart_upload(_SIMPLE_UPLOAD_PREFIX, equal, None, headers, guard)
        if not is_simple:
            self.remote.unsupported_features.add(form)
        return written

    async def _run_multipart_upload(
        self,
        id_prefix: str,
        pieces: list[UploadPiece],
        algorithm: ChecksumAlgorithm | None,
        headers: dict[str, str],
        guard: dict[str, str],
    ) -> str | None:
        if algorithm is not None:
            kind = self.found.version.checksums[algorithm].type
            headers = headers | {"x-amz-checksum-algorithm": algorithm, "x-amz-checksum-type": kind}
        stored = await self._list_uploaded_part_etags()
        if stored is None:
            begun = await self.remote.run(partial(begin_upload, path=self._path, headers=headers))
            self.upload_id = id_prefix + check_id_length(begun)
            await self.record_upload(self.upload_id)
        upload, etags, parts = self.upload_id.removeprefix(_SIMPLE_UPLOAD_PREFIX), dict(stored or {}), []
        etags |= await self._put_parts([one for one in pieces if not etags.get(one.number)], algorithm, upload)
        for piece in pieces:
            checksum = checksum_elements({algorithm: piece.checksums[algorithm]}, with_type=False) if algorithm else ""
            parts.append(part_element(piece.number, etags[piece.number], checksum))

        async def complete(sent: dict[str, str]) -> Message:
            return await self.remote.run(lambda one: complete_upload(one, self._path, upload, parts, sent)[0].headers)

        response, self.upload_id = await self._send_conditional_request("POST", complete, guard), ""
        self.revision = revision_reported_by_target(response)
        # The caller must check the replica's headers if the upload was resumed, because the replica then has the tags
        # and the lock from when the upload began. It must also do so after a slow CompleteMultipartUpload, which
        # returns no version id.
        return response.get("x-amz-version-id") if stored is None else None

    async def _list_uploaded_part_etags(self) -> dict[int, str] | None:
        """Return the ETags of the parts that an earlier attempt uploaded, by part number, or None if there is no such
        upload."""
        if not (upload := self.upload_id.removeprefix(_SIMPLE_UPLOAD_PREFIX)):
            return None
        try:
            parts = await self.remote.run(lambda client: list(list_stored_parts(client, self._path, upload)))
        except Refused as error:
            if http_status_of(error) != "404":
                raise
            self.has_lost_parts = True
            return None
        return {number: etag for number, etag, _ in parts}

    async def _put_parts(
        self, pieces: list[UploadPiece], algorithm: ChecksumAlgorithm | None, upload: str
    ) -> dict[int, str]:
        """Upload parts in parallel, and return their ETags by part number. After an error, the parts in flight still
        finish."""
        left, etags, errors = pieces[::-1], dict[int, str](), list[TrilithError]()

        async def send() -> None:
            while left and not errors:
                piece = left.pop()
                query = {"partNumber": str(piece.number), "uploadId": upload}
                if left and self.remote.part_slots.value:
                    self.remote.part_slots.acquire_nowait()
                    nursery.start_soon(send_with_permit)
                try:
                    etags[piece.number] = (
                        (await self._put_piece(piece, algorithm, query, {})).get("etag", "").strip('"')
                    )
                except TrilithError as error:
                    errors.append(error)

        async def send_with_permit() -> None:
            try:
                await send()
            finally:
                self.remote.part_slots.release()

        async with trio.open_nursery() as nursery:
            await send()
        if errors:
            self.has_written |= isinstance(errors[0], Refused)  # counts as a wasted upload, so that retries back off
            raise errors[0]
        return etags
