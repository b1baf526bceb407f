"""Sends one version to a target: at most once, and never after a newer one.

Another Trilith enforces both itself, by the origin of the replica. Any other store gets the origin as user metadata.
The sender reads it from the key's current object first, and writes on the condition that this object is still current.
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from email.message import Message

from blake3 import blake3
from msgspec.structs import replace

from api.access.call import Call
from api.client.http import status_of
from api.client.s3 import path_of
from api.client.s3_writes import (
    lock_in,
    put_document,
    raise_lock,
    tagging_document,
)
from api.http.version_ids import NULL, version_id
from api.operations.object_reads import Reads
from api.replication.abilities import check_key, keeps, lack_of_lock, lack_of_tags, loss_refused
from api.replication.comparison import changed_headers, covers, differences, tags_of
from api.replication.description import ORIGIN, plain_description
from api.replication.target import Remote
from api.replication.writer import Writer
from api.s3.formats.replication import REPLICA, maybe_origin
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.limits import MIB
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import DeleteMarker
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.replication import Delivery, Route, VersionOrigin

_ASK_FIRST_BYTES = MIB
"""A larger version is not sent to another Trilith before a HEAD has shown that it is missing there."""

_CONFIRMED_MAX = 1000
"""Kinds of descriptions that are remembered for a target (chosen)."""


class Transfer:
    """One attempt to send the version `found` of `key`, whose state on the link is `delivery`.

    `new_call` gives the context of a read. `note` records a state before the end.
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
        self._writer = Writer(remote, reads, new_call, self._note_upload, key, found, route, delivery.upload_id)
        self._remote = remote
        self._note = note
        self._key = key
        self._version = found.version
        self._path = path_of(remote.target.bucket, key)
        self._is_marker = isinstance(found.version.body, DeleteMarker)
        self._is_trilith = remote.is_trilith
        self._origin = _origin_of(found, cluster_id, None if remote.is_trilith else key)
        self._origin_header = REPLICA if remote.is_trilith else ORIGIN

    @property
    def has_written(self) -> bool:
        """Whether a request was sent that may have changed the key's current version."""
        return self._writer.has_written

    async def run(self) -> Delivery:
        """The version's new state. Raises the errors of the target and of reading the version."""
        if self._version.encryption is not None and self._version.encryption.mode == "customer":
            return Delivery(self.delivery.link, "failed")  # only its client has the key
        await check_key(self._remote, self._key)
        if which := self.delivery.version_id:
            shown = None if self._is_marker else await self._head(which)
            if shown is not None and self._origin_in(shown) in (None, self._origin):
                return await self._update(which, shown)
            return Delivery(self.delivery.link, "completed", which)
        asks = not self._is_trilith or self._version.size > _ASK_FIRST_BYTES
        current = await self._head() if asks else None
        if asks and (settled := await self._settled(current)) is not None:
            return settled
        try:
            written = await self._writer.write(self._origin, current)
        except Refused as error:
            if error.code == "ReplicaSuperseded":
                return await self._settled(await self._head()) or await self._superseded()
            if status_of(error) == "412":
                raise Unavailable("TargetChanged", "the object at the target has changed meanwhile") from error
            raise
        return await self._written(written)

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
            return await self._update(current.get("x-amz-version-id", NULL), current)
        if origin is not None and origin.source == self._origin.source and origin.follows(self._origin):
            return await self._superseded()
        if self._is_trilith and self._version.origin.source:  # this replica may have come from the target
            original = await self._head(version_id(self._origin.revision, null=False))
            if original is not None and original.get("etag") == f'"{self._version.etag}"':
                return await self._superseded()
        return None

    async def _superseded(self) -> Delivery:
        await self._writer.abort()
        return Delivery(self.delivery.link, "superseded")

    # ---- writing

    async def _note_upload(self, upload_id: str) -> None:
        self.delivery = replace(self.delivery, state="pending", upload_id=upload_id)
        await self._note(self.delivery)

    async def _written(self, which: str | None) -> Delivery:
        """The state after a write. Another store may have ignored a part of the request, so the replica is read back,
        unless that store has kept an object with the same kind of description before."""
        remote, kind = self._remote, plain_description(self._key, self._version)
        if which is not None and (self._is_trilith or self._is_marker or kind in remote.confirmed):
            return Delivery(self.delivery.link, "completed", which)
        shown = await self._head(which or NULL)
        if self._is_trilith:
            return await self._settled(shown) or Delivery(self.delivery.link, "completed", NULL)
        if shown is None:
            raise Refused("TargetLacks", "the target has accepted the object, but does not show it")
        if self._origin_in(shown) not in (None, self._origin):
            raise Unavailable("TargetChanged", "the object at the target has changed meanwhile")
        if which is None:
            return await self._update(shown.get("x-amz-version-id", NULL), shown)
        completed = await self._compared(which, shown)
        if kind is not None and len(remote.confirmed) < _CONFIRMED_MAX:
            remote.confirmed.add(kind)
        return completed

    async def _update(self, which: str, shown: Message) -> Delivery:
        """Give the replica, whose headers are `shown`, the version's tags and lock."""
        remote, key, tags, lock = self._remote, self._key, self._version.tags, self._version.lock or Lock()
        self.delivery = replace(self.delivery, version_id=which, upload_id="")
        present, there = lock_in(shown), await tags_of(remote, key, which)
        if not covers(present, lock) and await keeps("lock", lack_of_lock, remote, key):
            await remote.run(lambda client: raise_lock(client, self._path, _query(which), present, lock))
        if there != tags and await keeps("tags", lack_of_tags, remote, key):
            query, document = {"tagging": "", **_query(which)}, tagging_document(tags)
            # A key that may neither read nor write tags has left none.
            with nullcontext() if tags or there else suppress_refused("AccessDenied"):
                await remote.run(lambda client: put_document(client, self._path, query, document))
        return await self._compared(which, await self._head(which) or shown)

    async def _compared(self, which: str, shown: Message) -> Delivery:
        """Raises Refused (TargetLacks) if the replica differs. Its id is then recorded, so a retry uploads nothing."""
        self.delivery = replace(self.delivery, version_id=which, upload_id="")
        match await differences(self._remote, self._key, self._version, which, shown):
            case ["size", *_]:
                sizes = f"{shown['content-length'][:20]} bytes instead of {self._version.size}"
                raise Refused("TargetLacks", f"the target does not keep the content: the replica has {sizes}")
            case [loss, *_]:
                what = ", ".join(changed_headers(self._version, shown))[:200] if loss == "headers" else f"its {loss}"
                raise loss_refused(self._remote.target, loss, f"the replica differs in {what}")
        return Delivery(self.delivery.link, "completed", which)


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
