"""The context of one operation: principal, deadline, idempotency key, and the buckets that it was authorised for."""

from collections.abc import Mapping

import msgspec
import trio
from blake3 import blake3

from api.core.access.authorization_state import Authority
from api.core.access.principal import Context, Principal
from api.runtime.http.messages import Notes
from cluster.errors import Refused, Unavailable
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.feed import Origin
from metaraft.protocol.model import Bucket
from metaraft.protocol.originals import Original
from metaraft.protocol.replication import VersionOrigin

STEPS_S_MAX = 45.0
"""How long the steps of one request may take together (S3 clients wait a minute for a response)."""

_KEY_CONTEXT = "trilith 2026 idempotency key v1"


_INVOCATION_ID_CHARS_MAX = 255


def invocation_id(headers: Mapping[str, str]) -> str | None:
    """The ID that AWS's SDKs give a call. Retries have the same, and so get the result of the first attempt."""
    value = headers.get("amz-sdk-invocation-id")
    return value if value and len(value) <= _INVOCATION_ID_CHARS_MAX else None


def replaced(bucket: str) -> Unavailable:
    """The error for a request that was prepared for a previous bucket of this name."""
    return Unavailable("BucketReplaced", f"the bucket {bucket!r} has just been created again; try again")


class Call(msgspec.Struct):
    """The context of one operation. `deadline` is by trio's clock; `idempotency` is the client's key, if it sent one.

    `trace_id` goes with every message to other processes. `admitted` has the ids of the buckets that the call was
    authorised for, by name: if a name belongs to another bucket by then, reads and commands are refused as for a
    missing bucket. `owners` has the accounts that own what the call writes, by bucket. `authority` has the decisions
    themselves, and `notes` what the logs say of them.

    The deadline bounds the wait for one read or commit, and not their number. So each answered one postpones it by the
    time that it took, by `STEPS_S_MAX` in total.
    """

    principal: Principal
    deadline: float
    trace_id: str
    idempotency: str | None = None
    admitted: dict[str, int] = {}
    rows: dict[str, Bucket] = {}
    """The admitted buckets themselves."""
    seen: set[int] = set()
    """The ids of the admitted buckets that a read or commit has confirmed. The others only came from a cache."""
    written: dict[str, Bucket] = {}
    """The rows that its writes were prepared for, by name."""
    owners: dict[str, str] = {}
    acl_owner: str = ""
    """The owner of the new object if the request gives it an ACL. It takes the place of `owners`."""
    authority: "Authority[Call]" = msgspec.field(default_factory=Authority)
    notes: Notes = msgspec.field(default_factory=Notes)
    postponed_s: float = 0.0
    bucket_tags: dict[str, Mapping[str, str]] = {}
    """The tags of buckets that its decisions have read."""
    context: Context = msgspec.field(default_factory=Context)
    """What its last decision knew of the request, for the decisions about named keys."""
    guest_in: set[str] = set()
    """The admitted buckets that belong to another account than the principal's. Empty for root."""
    recorded_client: str | None = None
    """The client's address, if an admitted bucket has its change feed on."""
    post: bool = False
    """Whether the request is an upload by a browser form."""
    copy: bool = False
    """Whether the request is a copy that stores its bytes again."""
    replica: VersionOrigin | None = None
    """The origin of the version that it writes, if the request comes from the replication of another cluster."""
    original: Original | None = None
    """What the version that it writes keeps of a version in another store."""
    is_quiet: bool = False
    """Whether its changes send no notifications."""
    administers: bool = False
    """Whether `api.core.access.administrators` has allowed the call."""
    is_conditional: bool = False
    """Whether the permissions of an anonymous call depend on its address, its headers or the time."""

    def __post_init__(self) -> None:
        self.principal.note(self.notes)

    @property
    def is_operator(self) -> bool:
        """Whether the caller is root, or was allowed this call as an administrator."""
        return self.administers or self.principal.kind == "root"

    async def read[A](self, meta: Metadata, query: Query[A]) -> A:
        """Run a query without confirming the call's authorization. Raises the errors of the metadata client."""
        began = trio.current_time()
        try:
            found = await meta.read(query, deadline=self.deadline, trace_id=self.trace_id)
        except Refused:
            self.note_answered(began)
            raise
        self.note_answered(began)
        return found

    def note_answered(self, began: float) -> None:
        """Postpone the deadline after the metadata has answered a read or commit that was sent at `began`."""
        seconds = min(trio.current_time() - began, STEPS_S_MAX - self.postponed_s)
        self.deadline += seconds
        self.postponed_s += seconds

    async def confirm(self) -> None:
        """Call this after a read: authorize the call again if the rules have changed. The call then stays with its
        buckets. Raises Refused, Unavailable."""
        if self.authority.is_outdated():
            await self.authority.renew(self)
        self.authority.confirmed = True
        self.seen.update(self.admitted.values())

    def decide_for(self, principal: Principal) -> None:
        """Note the caller with its rules in force. Raises Unavailable if its key has passed to another user or account,
        because the request may have been prepared for the previous one."""
        self.authority.subjects.update(principal.subjects)
        if principal is not (former := self.principal):
            self.principal = principal
            is_same_user = former.identity is None or former.identity.incarnation == principal.caller.incarnation
            if principal.name != former.name or not is_same_user:
                raise Unavailable("AccessChanged", "the user of this access key has just been changed; try again")

    def admit(self, bucket: Bucket, client: str = "") -> None:
        """Record the id of the bucket that the call is authorised for.

        The name may have belonged to a deleted bucket. Raises Refused (NoSuchBucket) if a read or commit of this call
        has confirmed the deleted bucket. Raises Unavailable (BucketReplaced) if the call has prepared a write for the
        deleted bucket's encryption or object lock, and this bucket differs in that.
        """
        if self.admitted or self.written:
            self._leave_former(bucket)
        self.admitted[bucket.name], self.rows[bucket.name] = bucket.bucket_id, bucket
        if bucket.feed:
            self.recorded_client = self.recorded_client or client
        if self.principal.kind != "root" and bucket.owner != self.principal.name:
            self.guest_in.add(bucket.name)

    def _leave_former(self, bucket: Bucket) -> None:
        if self.admitted.get(bucket.name) in self.seen:
            self.check(bucket)
        old = self.written.get(bucket.name, bucket)
        if old.bucket_id != bucket.bucket_id and (
            old.encryption != bucket.encryption or (old.lock and not bucket.lock)
        ):
            raise replaced(bucket.name)
        if self.admitted.get(bucket.name, bucket.bucket_id) != bucket.bucket_id:
            self.bucket_tags.pop(bucket.name, None)
            self.guest_in.discard(bucket.name)

    def check(self, bucket: Bucket) -> None:
        """Raises Refused (NoSuchBucket) if the name belongs to another bucket than the one authorised."""
        if self.admitted.get(bucket.name, bucket.bucket_id) != bucket.bucket_id:
            raise Refused("NoSuchBucket", f"the bucket {bucket.name!r} was deleted and created again meanwhile")

    def origin(self) -> Origin | None:
        """What a change feed records of the call; None if no feed records it."""
        if self.recorded_client is None and not self.is_quiet:
            return None
        name = self.principal.display_name or self.principal.kind
        return Origin(name, self.recorded_client or "", self.trace_id, self.post, self.copy, self.is_quiet)

    def owner_in(self, bucket: str) -> str:
        """Canonical id of the account that owns an object written by this call."""
        return self.acl_owner or self.owners.get(bucket, self.principal.name)

    def commit_key(self, operation: str, bucket: str, key: str, content: object) -> bytes | None:
        """The idempotency key of the command, None if the client sent none (each request is then a new attempt).

        It covers the principal, the operation, its names and `content`, all else that defines the request: a client
        key that is used for another request does not return the wrong result. A commit that was unavailable is retried
        under the same key, so that a retry of the request finds its result.
        """
        if self.idempotency is None:
            return None
        if self.original is not None:
            content = (content, self.original)
        facts = (self.principal.name, operation, bucket, key, self.idempotency, content)
        return blake3(msgspec.msgpack.encode(facts), derive_key_context=_KEY_CONTEXT).digest(16)
