"""Runs metadata reads and commits on behalf of a client request (`Call`), and retries commits that reference already
stored chunks."""

from collections.abc import Callable

import trio
from msgspec.structs import replace

from api.core.access.call import Call, bucket_replaced_error
from api.core.data.writer import StoredBody
from api.runtime.http.conditions import add_failed_condition_header
from cluster.errors import Refused, Unavailable
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.envelope import AuthorizedObjects, ObjectName
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.objects import GetObject, ObjectFound
from metaraft.protocol.quotas import OWNER_QUOTA_MESSAGE_PREFIX


async def read[A](meta: Metadata, query: Query[A], call: Call) -> A:
    """Run a query, and confirm the call's authorization.

    Raises the errors of the metadata client. Raises Refused if the caller has lost the permission (AccessDenied), or if
    the bucket was deleted and created again since the call was authorized (NoSuchBucket).
    """
    try:
        found = await call.read(meta, query)
    except Refused as error:
        await call.confirm_authorization()  # only an authorized caller may find out that a bucket or object is missing
        _hide_bucket_owner_usage(error, call)
        raise
    if isinstance(query, GetObject) and isinstance(found, ObjectFound):
        call.authorization.record_version(ObjectName(query.bucket, query.key, query.which), found.version)
    await call.confirm_authorization()
    if isinstance(bucket := getattr(found, "bucket", None), Bucket):
        call.check_bucket_not_recreated(bucket)
    return found


async def commit[R](meta: Metadata, command: Command[R], call: Call, key: bytes | None = None) -> R:
    """Commit a command at most once under the idempotency key `key`, and return its result.

    The commit only takes effect if the caller is still authorized and the call's buckets were not replaced. Raises the
    errors of the metadata client.
    """
    while (done := await maybe_commit(meta, command, call, key, call.authorization.objects)) is None:
        rows, owners = dict(call.rows), dict(call.owners)
        call.authorization.forget_object_versions()
        await call.authorization.reauthorize(call)
        for name, old in rows.items():
            if call.rows[name].owner != old.owner:
                raise bucket_replaced_error(name)
        if call.owners != owners and not call.authorization.confirmed:
            raise Unavailable("AccessChanged", "the object ownership setting of the bucket has just changed; try again")
    return done


async def maybe_commit[R](
    meta: Metadata, command: Command[R], call: Call, key: bytes | None, objects: AuthorizedObjects = ()
) -> R | None:
    """Make one attempt to commit a command, and return its result.

    Returns None if the call must be authorized again, because its access rules or one of the `objects` have changed. In
    that case, this process has already fetched the change.
    """
    authorization, began = call.authorization, trio.current_time()
    try:
        done = await meta.commit(
            command,
            deadline=call.deadline,
            key=key,
            trace_id=call.trace_id,
            buckets=call.admitted,
            access_revision=authorization.revision,
            objects=objects,
            access_subjects=tuple(authorization.subjects),
            origin=call.sender_for_change_feed(),
        )
    except Refused as error:
        _hide_bucket_owner_usage(error, call)
        raise
    except Unavailable as error:
        if error.code != "AccessChanged":
            raise
        # This read only refreshes the cached access rules: its response carries their changes.
        await meta.read(GetSpace(), deadline=call.deadline, trace_id=call.trace_id)
        return None
    call.extend_deadline(began)
    authorization.confirmed = True
    call.seen.update(call.admitted.values())
    return done


def _hide_bucket_owner_usage(error: Refused, call: Call) -> None:
    """Replace a QuotaExceeded error with one that has no figures, if the figures would reveal the owner's total usage
    to another account."""
    if error.code == "QuotaExceeded" and call.guest_in and error.message.startswith(OWNER_QUOTA_MESSAGE_PREFIX):
        raise Refused(error.code, f"{OWNER_QUOTA_MESSAGE_PREFIX} would be exceeded by this request") from None


class Commits:
    """Runs metadata commits that follow a data transfer or a read in the same request. Each such commit gets a new
    deadline."""

    def __init__(self, meta: Metadata, clock: Callable[[], float], commit_s: float) -> None:
        self._meta = meta
        self._clock = clock
        self._commit_s = commit_s

    def extend_deadline(self, call: Call) -> None:
        """Extend the call's deadline to at least `commit_s` from now, however long the transfer of the body has
        taken."""
        call.deadline = max(call.deadline, self._clock() + self._commit_s)

    def with_new_deadline(self, call: Call) -> Call:
        """Return a copy of the call with an extended deadline, for one step of a request that has several steps."""
        self.extend_deadline(step := replace(call))
        return step

    def is_past_deadline(self, call: Call) -> bool:
        """Return whether the call's deadline has passed, so that no time is left for another attempt."""
        return self._clock() >= call.deadline

    async def commit[R](self, command: Command[R], call: Call, key: bytes | None) -> R:
        """Commit a command at most once under the idempotency key `key`. Raises the errors of the metadata client."""
        try:
            return await commit(self._meta, command, call, key)
        except Refused as error:
            if error.code != "PreconditionFailed":
                raise
            raise add_failed_condition_header(error) from None

    async def maybe_commit[R](self, command: Command[R], call: Call, key: bytes | None) -> R | None:
        """Make one attempt to commit a command. Return None if the call must be authorized again.

        Use it for a command that itself checks the objects that the authorization depended on.
        """
        return await maybe_commit(self._meta, command, call, key)

    async def commit_with_stored_chunks[R](
        self, stored: StoredBody, build: Callable[[], Command[R]], call: Call, key: bytes | None
    ) -> R:
        """Commit a command that references stored chunks. After Unavailable (PutAgain), renew the chunks and rebuild
        the command with the latest acknowledgements.

        The idempotency key stays the same, because a command that fails with Unavailable has no effect and no stored
        result. After NoSpace, the commit waits for the space of deleted objects.
        """
        refused_at = None
        while True:
            try:
                done = await self.commit(build(), call, key)
            except Unavailable as error:
                if error.code == "NoSpace":
                    refused_at = refused_at or trio.current_time()
                    await stored.pending.wait_for_space(error, refused_at)
                    self.extend_deadline(call)
                    continue
                if error.code != "PutAgain" or self.is_past_deadline(call):
                    raise
                await stored.renew_chunks_after_refused_commit()
            else:
                stored.mark_committed()
                return done
