"""The context of one operation: principal, deadline, idempotency key, and the buckets that it was authorized for."""

from collections.abc import Mapping

import msgspec
import trio
from blake3 import blake3

from api.core.access.authorization_state import AuthorizationState
from api.core.access.principal import Context, Principal
from api.runtime.http.messages import RequestLogFields
from cluster.errors import Refused, Unavailable
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.model import Bucket
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.replication import VersionOrigin

DEADLINE_EXTENSION_S_MAX = 45.0
"""The maximum total time by which the metadata reads and commits of one request may extend its deadline. S3 clients
wait a minute for a response."""

_KEY_CONTEXT = "trilith 2026 idempotency key v1"


_INVOCATION_ID_CHARS_MAX = 255


def sdk_invocation_id(headers: Mapping[str, str]) -> str | None:
    """Return the invocation id that the AWS SDKs send with a call, or None. Retries have the same id, so they get the
    result of the first attempt."""
    value = headers.get("amz-sdk-invocation-id")
    return value if value and len(value) <= _INVOCATION_ID_CHARS_MAX else None


def bucket_replaced_error(bucket: str) -> Unavailable:
    """Return the error for a request that was prepared for a previous bucket with the same name."""
    return Unavailable("BucketReplaced", f"the bucket {bucket!r} has just been deleted and recreated; try again")


class Call(msgspec.Struct):
    """The context of one operation.

    `deadline` is on trio's clock. `idempotency` is the client's idempotency key, if it sent one. `trace_id` accompanies
    every message to other processes.

    `admitted` maps the name of each bucket that the call was authorized for to its id. If a name later belongs to a
    different bucket, reads and commands are refused as if the bucket were missing. `owners` maps each bucket to the
    account that owns what the call writes there. `authorization` holds the authorization decisions, and `notes` holds
    the fields for the logs.

    The deadline limits the wait for one read or commit, not their number. So each completed read or commit extends the
    deadline by the time that it took, up to `DEADLINE_EXTENSION_S_MAX` in total.
    """

    principal: Principal
    deadline: float
    trace_id: str
    idempotency: str | None = None
    admitted: dict[str, int] = {}
    rows: dict[str, Bucket] = {}
    """The metadata rows of the buckets that the call was authorized for, keyed by bucket name."""
    seen: set[int] = set()
    """The ids of the authorized buckets that a metadata read or commit has confirmed. The ids of the other authorized
    buckets only came from a cache, and may be stale."""
    written: dict[str, Bucket] = {}
    """The metadata rows of the buckets that the call's writes were prepared for, keyed by bucket name."""
    owners: dict[str, str] = {}
    acl_owner: str = ""
    """The owner of the new object if the request specifies an ACL for that object. This field overrides `owners`."""
    authorization: AuthorizationState[Call] = msgspec.field(default_factory=AuthorizationState)
    notes: RequestLogFields = msgspec.field(default_factory=RequestLogFields)
    postponed_s: float = 0.0
    bucket_tags: dict[str, Mapping[str, str]] = {}
    """The bucket tags that the call's authorization decisions have read, keyed by bucket name."""
    context: Context = msgspec.field(default_factory=Context)
    """The request context of the call's last authorization decision. Authorization decisions about named encryption
    keys (KMS) reuse it."""
    guest_in: set[str] = set()
    """The names of the authorized buckets that belong to a different account than the principal. Empty for root."""
    recorded_client: str | None = None
    """The client's address, if one of the call's buckets has its change feed enabled."""
    post: bool = False
    """Whether the request is an upload by a browser form."""
    copy: bool = False
    """Whether the request is an object copy that stores the object's bytes again."""
    replica: VersionOrigin | None = None
    """The origin of the version that the call writes, if the request comes from another cluster's replication."""
    original: OriginalAttributes | None = None
    """The attributes that the written version keeps from its original in another store, if the request is an import."""
    is_quiet: bool = False
    """Whether event notifications are suppressed for the call's changes."""
    administers: bool = False
    """Whether the call was authorized as an administrative action by `api.core.access.administrators`."""
    is_conditional: bool = False
    """Whether the permissions of an anonymous call depend on its address, its headers or the time."""

    def __post_init__(self) -> None:
        self.principal.add_to_log_fields(self.notes)

    @property
    def is_operator(self) -> bool:
        """Whether the caller is root, or was authorized for this call as an administrator."""
        return self.administers or self.principal.kind == "root"

    async def read[A](self, meta: Metadata, query: Query[A]) -> A:
        """Run a metadata query without confirming that the call's authorization is still valid. Raises the errors of
        the metadata client."""
        began = trio.current_time()
        try:
            found = await meta.read(query, deadline=self.deadline, trace_id=self.trace_id)
        except Refused:
            self.extend_deadline(began)
            raise
        self.extend_deadline(began)
        return found

    def extend_deadline(self, began: float) -> None:
        """Extend the call's deadline by the time that a metadata read or commit took. `began` is the time at which that
        read or commit was sent."""
        seconds = min(trio.current_time() - began, DEADLINE_EXTENSION_S_MAX - self.postponed_s)
        self.deadline += seconds
        self.postponed_s += seconds

    async def confirm_authorization(self) -> None:
        """After a metadata read, confirm that the call's authorization is still valid, and authorize the call again if
        the access rules have changed.

        From then on, the call is tied to its current buckets, and cannot switch to a new bucket with the same name.
        Raises Refused if the call is not allowed any more, and Unavailable.
        """
        if self.authorization.has_outdated_decisions():
            await self.authorization.reauthorize(self)
        self.authorization.confirmed = True
        self.seen.update(self.admitted.values())

    def without_authorization(self) -> Call:
        """Return a call of the same caller that has no authorization decisions, no idempotency key and its own log
        fields. Its reads and commits continue even if they remove a permission of the caller."""
        return Call(self.principal, self.deadline, self.trace_id, postponed_s=self.postponed_s)

    def update_principal(self, principal: Principal) -> None:
        """Replace the call's principal with an up-to-date principal, and record the rules that it depends on.

        Raises Unavailable (AccessChanged) if the access key has passed to another user or account, because the request
        may have been prepared for the previous user.
        """
        self.authorization.subjects.update(principal.subjects)
        if principal is not (previous := self.principal):
            self.principal = principal
            is_same_user = previous.identity is None or previous.identity.incarnation == principal.caller.incarnation
            if principal.name != previous.name or not is_same_user:
                raise Unavailable("AccessChanged", "the user of this access key has just been changed; try again")

    def record_authorized_bucket(self, bucket: Bucket, client: str = "") -> None:
        """Record the id of a bucket that the call is authorized for.

        The bucket's name may have belonged to an earlier bucket that was deleted during the call. Raises Refused
        (NoSuchBucket) if a metadata read or commit of this call has already confirmed its authorization for the deleted
        bucket. Raises Unavailable (BucketReplaced) if the call has prepared a write for the deleted bucket's encryption
        or object lock, and the new bucket's settings differ.
        """
        if self.admitted or self.written:
            self._handle_recreated_bucket(bucket)
        self.admitted[bucket.name], self.rows[bucket.name] = bucket.bucket_id, bucket
        if bucket.feed:
            self.recorded_client = self.recorded_client or client
        if self.principal.kind != "root" and bucket.owner != self.principal.name:
            self.guest_in.add(bucket.name)

    def _handle_recreated_bucket(self, bucket: Bucket) -> None:
        if self.admitted.get(bucket.name) in self.seen:
            self.check_bucket_not_recreated(bucket)
        old = self.written.get(bucket.name, bucket)
        if old.bucket_id != bucket.bucket_id and (
            old.encryption != bucket.encryption or (old.lock and not bucket.lock)
        ):
            raise bucket_replaced_error(bucket.name)
        if self.admitted.get(bucket.name, bucket.bucket_id) != bucket.bucket_id:
            self.bucket_tags.pop(bucket.name, None)
            self.guest_in.discard(bucket.name)

    def check_bucket_not_recreated(self, bucket: Bucket) -> None:
        """Check that a bucket is the same bucket that the call was authorized for. Raises Refused (NoSuchBucket) if it
        was recreated."""
        if self.admitted.get(bucket.name, bucket.bucket_id) != bucket.bucket_id:
            raise Refused("NoSuchBucket", f"the bucket {bucket.name!r} was deleted and recreated during the request")

    def sender_for_change_feed(self) -> ChangeOrigin | None:
        """Return what a change feed records about the call's sender, or None if no feed records it."""
        if self.recorded_client is None and not self.is_quiet:
            return None
        name = self.principal.display_name or self.principal.kind
        return ChangeOrigin(name, self.recorded_client or "", self.trace_id, self.post, self.copy, self.is_quiet)

    def new_object_owner_in_bucket(self, bucket: str) -> str:
        """Return the canonical id of the account that owns an object that this call writes to the bucket."""
        return self.acl_owner or self.owners.get(bucket, self.principal.name)

    def idempotency_key(self, operation: str, bucket: str, key: str, content: object) -> bytes | None:
        """Derive the idempotency key for a metadata command from the client's idempotency key. Returns None if the
        client sent none; each request is then a new attempt.

        The result covers the principal, the operation, the bucket, the object key and `content`, which is everything
        else that defines the request. So a client key that is reused for a different request does not return the wrong
        result. A commit that failed with Unavailable is retried under the same idempotency key, so that a retry of the
        request finds its result.
        """
        if self.idempotency is None:
            return None
        if self.original is not None:
            content = (content, self.original)
        facts = (self.principal.name, operation, bucket, key, self.idempotency, content)
        return blake3(msgspec.msgpack.encode(facts), derive_key_context=_KEY_CONTEXT).digest(16)
