"""Sends one version to a replication target: at most once, and never after a newer version.

Another Trilith cluster enforces both rules itself, using the replica's origin (a header that identifies the source
version). Any other store gets the origin as user metadata. The sender first reads the origin from the key's current
object, and then writes on the condition that this object is still current.

A store may ignore that condition, as MinIO 2025-01 does for deletions. A request that arrives after its sender has
timed out can then leave an older state. A version whose own metadata leaves no space for the origin is sent without it,
and may arrive twice after a lost response.

Replication never deletes a version at the target. A version that becomes current again, or whose replica is wrong, is
sent as a new version, and the earlier replica stays. An upload that was interrupted stays too if its version is
deleted, until a lifecycle rule of the target aborts it.

A store other than Trilith gets a delete marker only if the key has a current object there. If its versioning is
suspended, a write also replaces a version `null` that is not current. The retention of a replica is never shortened.
`tests/api/steward/replication/test_stores.py` shows how each kind of change reaches each kind of store.
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from email.message import Message

from msgspec.structs import replace

from api.client.s3 import S3Client
from api.client.s3_writes import (
    lock_from_headers,
    put_object_subresource,
    strengthen_object_lock,
    tagging_document,
)
from api.core.access.call import Call
from api.core.operations.object_reads import ObjectReads
from api.protocols.s3.formats.replication import REPLICA, format_version_origin
from api.runtime.http.version_ids import NULL_VERSION_ID
from api.steward.replication.comparison import (
    changed_headers,
    find_replica_differences,
    read_replica_tags,
    replica_lock_is_sufficient,
)
from api.steward.replication.description import ORIGIN_METADATA_HEADER, content_type_and_metadata_names
from api.steward.replication.feature_trials import (
    check_object_key_supported,
    enforces_if_none_match,
    loss_not_allowed_error,
    merged_keys_error,
    target_preserves_property,
    why_lock_unsupported,
    why_tags_unsupported,
)
from api.steward.replication.replica import Replica, revision_reported_by_target, version_id_from_headers
from api.steward.replication.target import RemoteTarget
from api.steward.replication.writer import ReplicaWriter
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import KIB, MIB
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Inline, Parts
from metaraft.protocol.replication import Delivery, ReplicationRoute
from trilith._client.http import http_status_of

_HEAD_FIRST_ABOVE_BYTES = MIB
"""The size above which a version is sent to another Trilith only after a HEAD has shown that it is missing there."""

_NEW_KEYS_MIN = 32
_SKIP_HEAD_BYTES_MAX = 128 * KIB
"""The maximum size of a version that replication writes without first checking the target with a HEAD. The HEAD is
skipped only after `_NEW_KEYS_MIN` consecutive keys did not exist at the target.

This applies only to stores other than Trilith.
"""

_CONFIRMED_SHAPES_MAX = 1000
"""The maximum number of combinations of content type and user metadata names that are remembered as preserved by a
target."""

_ONLY_COPY_MESSAGE = (
    "the target has the only copy of another object under this key, and its bucket is not known to have versioning; "
    "enable versioning there, or replace that object with `trilith replication verify --repair --overwrite`"
)


class Transfer:
    """One attempt to create or update the `replica` of a version at the target.

    `new_call` creates the context for a read. `record_progress` records intermediate state, such as the id of a
    multipart upload.
    """

    def __init__(
        self,
        remote: RemoteTarget,
        reads: ObjectReads,
        new_call: Callable[[], Call],
        record_progress: Callable[[Delivery], Awaitable[None]],
        *,
        replica: Replica,
        route: ReplicationRoute,
    ) -> None:
        key, found, self.delivery = replica.key, replica.found, replica.delivery
        self._writer = ReplicaWriter(
            remote, reads, new_call, self._record_multipart_upload_id, key, found, route, self.delivery.upload_id
        )
        self._remote = remote
        self._record_progress = record_progress
        self._replica = replica
        self._key = key
        self._version = found.version
        self._is_trilith = remote.is_trilith

    @property
    def has_written(self) -> bool:
        """Whether a request was sent that may have changed the key's current version at the target."""
        return self._writer.has_written

    @property
    def wasted_uploads(self) -> int:
        """The number of uploads of the content that were wasted, if this attempt has failed."""
        writer = self._writer
        return 0 if self._replica.is_marker else writer.aborted + (writer.has_written or writer.has_lost_parts)

    async def run(self) -> Delivery | None:
        """Replicate the version, and return its new replication state, or None if it must be queued again.

        Raises the errors of the target and of reading the version.
        """
        if self._version.encryption is not None and self._version.encryption.mode == "customer":
            return Delivery(self.delivery.link, "failed")  # only the client has the SSE-C key
        await check_object_key_supported(self._remote, self._key)
        if self.delivery.version_id or self.delivery.purpose == "change":
            return await self._update_existing_replica()
        if (created := await self._maybe_write_without_head()) is not None:
            return created
        is_large = self._version.size > _HEAD_FIRST_ABOVE_BYTES
        needs_head = not await self._remote.confirm_no_guard_needed() or is_large or self._replica.was_restored
        current = await self._replica.head() if needs_head else None
        self._remote.new_keys = self._remote.new_keys + 1 if current is None else 0
        if needs_head and (settled := await self._final_state_if_no_write_needed(current)) is not None:
            return settled
        if await self._replica.would_destroy_hidden_copy(current):
            raise Refused("NewerReplica", _ONLY_COPY_MESSAGE)
        try:
            written = await self._writer.write(self._replica, current)
        except Refused as error:
            if error.code == "ReplicaSuperseded":
                settled = await self._final_state_if_no_write_needed(await self._replica.head())
                return settled or await self._settle_conflict()
            if http_status_of(error) == "412":
                raise Unavailable("TargetChanged", "the object at the target was changed concurrently") from error
            raise
        delivery = await self._confirm_write(written)
        if self._remote.enforces_if_none_match is None and self._is_key_likely_new_at_target:
            # Keeps concurrent transfers from each testing whether the target enforces If-None-Match.
            self._remote.enforces_if_none_match = False
            self._remote.enforces_if_none_match = await enforces_if_none_match(self._remote, self._key)
        return delivery

    # ---- checking the target's existing objects

    async def _update_existing_replica(self) -> Delivery | None:
        """Update the existing replica after a change to its version. Returns the new state, or None if a new replica is
        needed."""
        replica, version = self._replica, self._version
        if replica.is_marker:
            return replace(self.delivery, state="completed")
        if (replica_headers := await replica.find()) is not None:
            may_be_newly_encrypted = (
                version.encryption and not version.origin.source and self.delivery.state == "pending"
            )
            if not may_be_newly_encrypted or "encryption" not in await find_replica_differences(
                self._remote, self._key, version, version_id_from_headers(replica_headers), replica_headers
            ):
                return await self._update_tags_and_lock(version_id_from_headers(replica_headers), replica_headers)
        await self._remote.probe()  # a HEAD cannot distinguish a missing key from a missing bucket
        if await replica.is_retained_by_target() and not await replica.target_has_newer_object(await replica.head()):
            return None
        return await (
            self._abort_as_superseded()
            if replica_headers is None
            else self._update_tags_and_lock(version_id_from_headers(replica_headers), replica_headers)
        )

    async def _final_state_if_no_write_needed(self, current: Message | None) -> Delivery | None:
        """Return the version's final state if the target's current object makes a write unnecessary, otherwise None."""
        if current is None:
            if not self._replica.is_marker or await self._may_record_marker_without_object():
                return None
            await self._remote.probe()  # a HEAD cannot distinguish a missing key from a missing bucket
            return Delivery(self.delivery.link, "completed", NULL_VERSION_ID)
        if self._replica.identifies_this_source_version(current):
            return await self._update_tags_and_lock(version_id_from_headers(current), current)
        if self._replica.is_superseded_by(current) or await self._replica.head_original_at_target() is not None:
            return await self._abort_as_superseded()
        if (etag := await self._replica.etag_of_other_key(current)) is not None:
            if self._replica.is_marker:
                return Delivery(self.delivery.link, "completed", NULL_VERSION_ID)
            if etag != self._version.etag:
                raise merged_keys_error()
        if await self._replica.would_destroy_only_copy(current):
            raise Refused("NewerReplica", _ONLY_COPY_MESSAGE)
        return None

    async def _may_record_marker_without_object(self) -> bool:
        """Return whether a delete marker is worth sending for a key that has no current object at the target.

        Only a Trilith recognizes a marker that it already has. Another store would add one with each attempt.
        """
        remote = self._remote
        return remote.needs_no_guard or (self._is_trilith and await remote.is_versioning_enabled(default=True))

    async def _settle_conflict(self) -> Delivery:
        """Return the state of a version that the target has refused, because the key got a later write there."""
        superseded = await self._abort_as_superseded()
        if self._replica.is_marker or await self._replica.find() or await self._replica.search_versions():
            return superseded
        return replace(superseded, state="failed")

    async def _abort_as_superseded(self) -> Delivery:
        await self._writer.abort_multipart_upload()
        return Delivery(self.delivery.link, "superseded")

    # ---- writing

    @property
    def _is_key_likely_new_at_target(self) -> bool:
        """Whether the key is probably new at the target, so that a HEAD before the write would cost more than it
        saves."""
        is_small = isinstance(self._version.body, Inline | Parts) and self._version.size <= _SKIP_HEAD_BYTES_MAX
        is_plain = is_small and content_type_and_metadata_names(self._key, self._version) is not None
        return is_plain and not self._is_trilith and self._remote.new_keys >= _NEW_KEYS_MIN

    async def _maybe_write_without_head(self) -> Delivery | None:
        """Write without a HEAD, on the condition that the key does not exist at the target. Returns None if nothing was
        written."""
        if not (self._remote.enforces_if_none_match and self._is_key_likely_new_at_target):
            return None
        try:
            written = await self._writer.write(self._replica, None)
        except Refused as error:
            if http_status_of(error) != "412":
                raise
            self._remote.new_keys = 0
            return None
        return await self._confirm_write(written)

    async def _record_multipart_upload_id(self, upload_id: str) -> None:
        self.delivery = replace(self.delivery, state="pending", upload_id=upload_id)
        await self._record_progress(self.delivery)

    async def _confirm_write(self, version_id: str | None) -> Delivery:
        """Confirm a write, and return the version's new replication state.

        A store other than Trilith may have ignored part of the request. So the replica's headers are read back, unless
        that store has preserved the same content type and user metadata names before.
        """
        remote, kind = self._remote, content_type_and_metadata_names(self._key, self._version)
        if version_id is not None and (self._is_trilith or self._replica.is_marker or kind in remote.confirmed_shapes):
            return Delivery(self.delivery.link, "completed", version_id, revision=self._writer.revision)
        replica_headers = await self._replica.head(version_id or "")
        if self._is_trilith:
            return await self._final_state_if_no_write_needed(replica_headers) or Delivery(
                self.delivery.link, "completed", NULL_VERSION_ID
            )
        if replica_headers is None:
            raise Refused("TargetLacks", "the target accepted the object, but then reported that it does not exist")
        if ORIGIN_METADATA_HEADER in replica_headers and not self._replica.identifies_this_source_version(
            replica_headers
        ):
            raise Unavailable("TargetChanged", "the object at the target was changed concurrently")
        if version_id is None:
            return await self._update_tags_and_lock(version_id_from_headers(replica_headers), replica_headers)
        completed = await self._verify_replica(version_id, replica_headers)
        if kind is not None and len(remote.confirmed_shapes) < _CONFIRMED_SHAPES_MAX:
            remote.confirmed_shapes.add(kind)
        return completed

    async def _update_tags_and_lock(self, version_id: str, replica_headers: Message) -> Delivery:
        """Update the tags and the lock of an existing replica to match the version. `replica_headers` contains the
        replica's headers."""
        remote, key, tags, lock = self._remote, self._key, self._version.tags, self._version.lock or Lock()
        self.delivery = replace(self.delivery, version_id=version_id, upload_id="")
        current_lock, target_tags = lock_from_headers(replica_headers), await read_replica_tags(remote, key, version_id)
        if not replica_lock_is_sufficient(current_lock, lock) and await target_preserves_property(
            "lock", why_lock_unsupported, remote, key
        ):
            await self._send_tag_or_lock_change(
                lambda client, marks: strengthen_object_lock(
                    client, self._replica.path, remote.version_query(version_id), current_lock, lock, marks
                )
            )
        if target_tags != tags and await target_preserves_property("tags", why_tags_unsupported, remote, key):
            query, document = {"tagging": "", **remote.version_query(version_id)}, tagging_document(tags)
            # An access key that may neither read nor write tags cannot have left any tags to remove.
            with nullcontext() if tags or target_tags else suppress_refused("AccessDenied"):
                await self._send_tag_or_lock_change(
                    lambda client, marks: put_object_subresource(client, self._replica.path, query, document, marks)
                )
        return await self._verify_replica(version_id, await self._replica.head(version_id) or replica_headers)

    async def _send_tag_or_lock_change(self, request: Callable[[S3Client, dict[str, str]], object]) -> None:
        """Send a change of an object's tags or lock to the target, with the headers that stop another Trilith cluster
        from replicating the change back."""
        origin = replace(self._replica.origin, revision=self._version.revision)
        marks = {REPLICA: format_version_origin(origin)} if self._is_trilith else {}
        await self._remote.run(lambda client: request(client, marks))

    async def _verify_replica(self, version_id: str, replica_headers: Message) -> Delivery:
        """Compare the replica with the version, and return the state `completed` if they match.

        Raises Refused (TargetLacks) if they differ. The replica's id is recorded even then, so a retry uploads nothing.
        """
        self.delivery = replace(self.delivery, version_id=version_id, upload_id="")
        match await find_replica_differences(self._remote, self._key, self._version, version_id, replica_headers):
            case ["size", *_]:
                sizes = f"{replica_headers['content-length'][:20]} bytes instead of {self._version.size}"
                raise Refused("TargetLacks", f"the target does not keep the content: the replica has {sizes}")
            case [loss, *_]:
                what = (
                    ", ".join(changed_headers(self._version, replica_headers))[:200]
                    if loss == "headers"
                    else f"its {loss}"
                )
                raise loss_not_allowed_error(self._remote.target, loss, f"the replica differs in {what}")
        return Delivery(
            self.delivery.link, "completed", version_id, revision=revision_reported_by_target(replica_headers)
        )
