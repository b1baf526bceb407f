"""Sends one version to a target: at most once, and never after a newer version.

Another Trilith enforces both rules itself, using the origin of the replica. Any other store gets the origin as user
metadata. The sender first reads the origin from the key's current object, and then writes on the condition that this
object is still current.
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from email.message import Message

from msgspec.structs import replace

from api.client.http import status_of
from api.client.s3 import S3Client
from api.client.s3_writes import (
    lock_in,
    put_document,
    raise_lock,
    tagging_document,
)
from api.core.access.call import Call
from api.core.operations.object_reads import Reads
from api.protocols.s3.formats.replication import REPLICA, origin_text
from api.runtime.http.version_ids import NULL
from api.steward.replication.abilities import (
    check_key,
    guards_new_keys,
    keeps,
    lack_of_lock,
    lack_of_tags,
    loss_refused,
)
from api.steward.replication.comparison import changed_headers, covers, differences, tags_of
from api.steward.replication.description import ORIGIN, plain_description
from api.steward.replication.replica import Replica, id_in, stated_revision
from api.steward.replication.target import Remote
from api.steward.replication.writer import Writer
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import KIB, MIB
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Inline, Parts
from metaraft.protocol.replication import Delivery, Route

_ASK_FIRST_BYTES = MIB
"""The size above which a version is sent to another Trilith only after a HEAD has shown that it is missing there."""

_NEW_KEYS_MIN = 32
_GUESS_BYTES_MAX = 128 * KIB
"""The maximum size of a version that is written without a preceding HEAD, after `_NEW_KEYS_MIN` consecutive new keys.

This applies only to stores other than Trilith.
"""

_CONFIRMED_MAX = 1000
"""The maximum number of metadata shapes that are remembered as preserved by a target."""


class Transfer:
    """One attempt to create or update the `replica` of a version at the target.

    `new_call` creates the context for a read. `note` records intermediate state, such as the id of a multipart upload.
    """

    def __init__(
        self,
        remote: Remote,
        reads: Reads,
        new_call: Callable[[], Call],
        note: Callable[[Delivery], Awaitable[None]],
        *,
        replica: Replica,
        route: Route,
    ) -> None:
        key, found, self.delivery = replica.key, replica.found, replica.delivery
        self._writer = Writer(remote, reads, new_call, self._note_upload, key, found, route, self.delivery.upload_id)
        self._remote = remote
        self._note = note
        self._replica = replica
        self._key = key
        self._version = found.version
        self._is_trilith = remote.is_trilith

    @property
    def has_written(self) -> bool:
        """Whether a request was sent that may have changed the key's current version at the target."""
        return self._writer.has_written

    @property
    def uploads(self) -> int:
        """The number of uploads of the content that were wasted, if this attempt has failed."""
        writer = self._writer
        return 0 if self._replica.is_marker else writer.aborted + (writer.has_written or writer.has_lost_parts)

    async def run(self) -> Delivery | None:
        """Replicate the version, and return its new delivery state, or None if it must be queued again.

        Raises the errors of the target and of reading the version.
        """
        if self._version.encryption is not None and self._version.encryption.mode == "customer":
            return Delivery(self.delivery.link, "failed")  # only the client has the SSE-C key
        await check_key(self._remote, self._key)
        if self.delivery.version_id or self.delivery.purpose == "change":
            return await self._follow_change()
        if (created := await self._maybe_create()) is not None:
            return created
        asks = not self._is_trilith or self._version.size > _ASK_FIRST_BYTES or self._replica.was_restored
        current = await self._replica.head() if asks else None
        self._remote.new_keys = self._remote.new_keys + 1 if current is None else 0
        if asks and (settled := await self._settled(current)) is not None:
            return settled
        try:
            written = await self._writer.write(self._replica, current)
        except Refused as error:
            if error.code == "ReplicaSuperseded":
                return await self._settled(await self._replica.head()) or await self._superseded()
            if status_of(error) == "412":
                raise Unavailable("TargetChanged", "the object at the target was changed concurrently") from error
            raise
        delivery = await self._written(written)
        if self._remote.guards_new_keys is None and self._is_likely_new:
            self._remote.guards_new_keys = False  # prevents concurrent transfers from repeating the trial
            self._remote.guards_new_keys = await guards_new_keys(self._remote, self._key)
        return delivery

    # ---- checking the target's existing objects

    async def _follow_change(self) -> Delivery | None:
        """Update the existing replica after a change to its version. Returns the new state, or None if a new replica is
        needed."""
        replica, version = self._replica, self._version
        if replica.is_marker:
            return replace(self.delivery, state="completed")
        if (shown := await replica.find()) is not None:
            may_be_newly_encrypted = (
                version.encryption and not version.origin.source and self.delivery.state == "pending"
            )
            if not may_be_newly_encrypted or "encryption" not in await differences(
                self._remote, self._key, version, id_in(shown), shown
            ):
                return await self._update(id_in(shown), shown)
        await self._remote.probe()  # a HEAD cannot distinguish a missing key from a missing bucket
        if await replica.is_kept() and not await replica.is_ahead(await replica.head()):
            return None
        return await (self._superseded() if shown is None else self._update(id_in(shown), shown))

    async def _settled(self, current: Message | None) -> Delivery | None:
        """Return the version's final state if the target's current object makes a write unnecessary, otherwise None."""
        if current is None:
            if self._replica.is_marker:
                await self._remote.probe()  # a HEAD cannot distinguish a missing key from a missing bucket
            return Delivery(self.delivery.link, "completed", NULL) if self._replica.is_marker else None
        if self._replica.has_origin(current):
            return await self._update(id_in(current), current)
        if self._replica.is_followed_by(current) or await self._replica.original() is not None:
            return await self._superseded()
        if await self._replica.would_destroy(current):
            message = "the target has the only copy of an object that is newer than this cluster's backup"
            raise Refused("NewerReplica", f"{message}; `trilith replication verify --repair --overwrite` replaces it")
        return None

    async def _superseded(self) -> Delivery:
        await self._writer.abort()
        return Delivery(self.delivery.link, "superseded")

    # ---- writing

    @property
    def _is_likely_new(self) -> bool:
        """Whether the key is probably new at the target, so that a HEAD before the write would cost more than it
        saves."""
        is_small = isinstance(self._version.body, Inline | Parts) and self._version.size <= _GUESS_BYTES_MAX
        is_plain = is_small and plain_description(self._key, self._version) is not None
        return is_plain and not self._is_trilith and self._remote.new_keys >= _NEW_KEYS_MIN

    async def _maybe_create(self) -> Delivery | None:
        """Write without a HEAD, on the condition that the key does not exist at the target. Returns None if nothing was
        written."""
        if not (self._remote.guards_new_keys and self._is_likely_new):
            return None
        try:
            written = await self._writer.write(self._replica, None)
        except Refused as error:
            if status_of(error) != "412":
                raise
            self._remote.new_keys = 0
            return None
        return await self._written(written)

    async def _note_upload(self, upload_id: str) -> None:
        self.delivery = replace(self.delivery, state="pending", upload_id=upload_id)
        await self._note(self.delivery)

    async def _written(self, which: str | None) -> Delivery:
        """Confirm a write, and return the version's new state.

        A store other than Trilith may have ignored part of the request. So the replica's headers are read back, unless
        that store has preserved metadata of the same shape before.
        """
        remote, kind = self._remote, plain_description(self._key, self._version)
        if which is not None and (self._is_trilith or self._replica.is_marker or kind in remote.confirmed):
            return Delivery(self.delivery.link, "completed", which, revision=self._writer.revision)
        shown = await self._replica.head(which or "")
        if self._is_trilith:
            return await self._settled(shown) or Delivery(self.delivery.link, "completed", NULL)
        if shown is None:
            raise Refused("TargetLacks", "the target accepted the object, but then reported that it does not exist")
        if ORIGIN in shown and not self._replica.has_origin(shown):
            raise Unavailable("TargetChanged", "the object at the target was changed concurrently")
        if which is None:
            return await self._update(id_in(shown), shown)
        completed = await self._compared(which, shown)
        if kind is not None and len(remote.confirmed) < _CONFIRMED_MAX:
            remote.confirmed.add(kind)
        return completed

    async def _update(self, which: str, shown: Message) -> Delivery:
        """Update the tags and the lock of an existing replica to match the version. `shown` contains the replica's
        headers."""
        remote, key, tags, lock = self._remote, self._key, self._version.tags, self._version.lock or Lock()
        self.delivery = replace(self.delivery, version_id=which, upload_id="")
        present, there = lock_in(shown), await tags_of(remote, key, which)
        if not covers(present, lock) and await keeps("lock", lack_of_lock, remote, key):
            await self._change(
                lambda client, marks: raise_lock(
                    client, self._replica.path, remote.version_query(which), present, lock, marks
                )
            )
        if there != tags and await keeps("tags", lack_of_tags, remote, key):
            query, document = {"tagging": "", **remote.version_query(which)}, tagging_document(tags)
            # An access key that may neither read nor write tags cannot have left any tags to remove.
            with nullcontext() if tags or there else suppress_refused("AccessDenied"):
                await self._change(
                    lambda client, marks: put_document(client, self._replica.path, query, document, marks)
                )
        return await self._compared(which, await self._replica.head(which) or shown)

    async def _change(self, request: Callable[[S3Client, dict[str, str]], object]) -> None:
        """Send a change of tags or lock, with the headers that stop another Trilith from replicating it back.

        A Trilith below level 4 refuses these headers. It replicates back only changes to versions that originated
        there, so only those changes must wait for its upgrade.
        """
        if self._is_trilith:
            marks = {REPLICA: origin_text(replace(self._replica.origin, revision=self._version.revision))}
            with suppress_refused("InvalidArgument", "NotImplemented"):
                await self._remote.run(lambda client: request(client, marks))
                return
            if self._version.origin.source:
                raise Refused(
                    "LevelTooLow",
                    "a change to a replica can be replicated only to a cluster at feature level 4 or higher",
                )
        await self._remote.run(lambda client: request(client, {}))

    async def _compared(self, which: str, shown: Message) -> Delivery:
        """Compare the replica with the version, and return the state `completed` if they match.

        Raises Refused (TargetLacks) if they differ. The replica's id is recorded even then, so a retry uploads nothing.
        """
        self.delivery = replace(self.delivery, version_id=which, upload_id="")
        match await differences(self._remote, self._key, self._version, which, shown):
            case ["size", *_]:
                sizes = f"{shown['content-length'][:20]} bytes instead of {self._version.size}"
                raise Refused("TargetLacks", f"the target does not keep the content: the replica has {sizes}")
            case [loss, *_]:
                what = ", ".join(changed_headers(self._version, shown))[:200] if loss == "headers" else f"its {loss}"
                raise loss_refused(self._remote.target, loss, f"the replica differs in {what}")
        return Delivery(self.delivery.link, "completed", which, revision=stated_revision(shown))
