"""Operations that create, find, list, configure and delete buckets."""

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from copy import replace
from itertools import compress
from typing import Literal, cast

import trio

from api.core.access.call import Call
from api.core.data.coding.placement import choose_automatic_erasure_coding, unsupported_coding_reason
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.kms.names import key_name, no_such_key
from api.core.operations.commits import commit, read
from api.core.operations.names import check_bucket_name
from api.runtime.http.cache_control import check_cache_control
from cluster.config import CODING_PATTERN
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused, suppress_unavailable
from cluster.limits import DRIVE_WAIT_S, LIST_LIMIT_MAX
from cluster.text import plural
from metaraft.protocol.client import AccessMetadata, Metadata
from metaraft.protocol.commands.buckets import (
    STORABLE_BUCKET_NAME,
    CreateBucket,
    DeleteBucket,
    SetBucketEncryption,
    SetBucketSetting,
    SetCompression,
    SetScheme,
    SetVersioning,
)
from metaraft.protocol.commands.edges import SetCaching
from metaraft.protocol.commands.locks import SetBucketLock
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import COPIES_MAX, Bucket, Disk, ErasureCoded, Replicated, Scheme, Upload
from metaraft.protocol.named_keys import DEFAULT_KEY
from metaraft.protocol.queries.buckets import (
    BucketAccessFound,
    BucketFound,
    BucketSettingFound,
    BucketsFound,
    GetBucket,
    GetBucketAccess,
    GetBucketSetting,
    ListBuckets,
)
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.named_keys import GetNamedKey
from metaraft.protocol.queries.objects import ListObjects
from metaraft.protocol.queries.uploads import ListUploads

CACHE_S = 0.5
"""The maximum age of a cached bucket row, measured from the start of its read.

Only writes use the cache, because their commit checks the bucket again. But by the time a commit refuses an unencrypted
write, the plaintext has already reached the disks or the log. So `set_encryption` waits this long for the caches to
expire. `set_scheme` and `set_compression` wait too, because a commit accepts chunks of any scheme and compression.
"""

EARLY_REFRESH_FRACTION = 0.2
"""The final fraction of `CACHE_S` in which one object write refreshes the cached bucket row, so that other writes need
not wait for a metadata read."""

_CACHE_MAX = 1024

KEY_ID_CHARS_MAX = 2048
"""The maximum length of a KMS key id (AWS KMS API reference, `KeyId`)."""

ABORT_UPLOADS_S = 30.0
"""How long one DeleteBucket request may spend on aborting multipart uploads. Clients wait for a minute, and their retry
continues the work."""
_CONCURRENT_ABORTS = 16
_REGISTRATION_POLL_S = 0.1

_LISTING_ATTEMPTS = 10
"""How many times a bucket listing that needs several queries is attempted while buckets keep changing."""


class Buckets:
    """Operations on buckets. Writes use a cache of bucket rows; reads always query the metadata."""

    def __init__(
        self,
        meta: AccessMetadata,
        scheme: Scheme,
        clock: Callable[[], float],
        key: str = "",
        coded: str = "",
        *,
        compress: bool = False,
        like_minio: bool = False,
    ) -> None:
        """Set the defaults for new buckets.

        New buckets use the erasure coding `coded` if it is set, and otherwise `scheme`. They are encrypted with the
        named key `key`, if given. With `compress`, they compress their unencrypted objects.
        """
        self._meta = meta
        self._scheme = scheme
        self._coded = coded
        self._like_minio = like_minio
        self.default_compression = Compression(plain=True) if compress else None
        self.default_encryption: BucketEncryption | None = None
        if key:
            self.default_encryption = BucketEncryption("s3") if key == DEFAULT_KEY else BucketEncryption("kms", key)
        self._clock = clock
        self._cache: dict[str, tuple[float, Bucket]] = {}
        self._being_read: set[str] = set()
        self.awaits_more_disks: Callable[[tuple[Disk, ...]], bool] = lambda _registered: False
        """Returns whether additional disks are about to be registered."""
        self.reserved_names: Mapping[str, str] = {}
        """Maps each name that only one account may give to a new bucket to that account."""

    @property
    def meta(self) -> AccessMetadata:
        """The metadata client of these operations."""
        return self._meta

    async def create(
        self,
        name: str,
        call: Call,
        scheme: Scheme | None = None,
        *,
        region: str = "",
        settings: dict[str, bytes] | None = None,
        lock: BucketLock | None = None,
    ) -> Bucket:
        """Create a bucket and return it.

        A `scheme` of None selects the cluster's default. `region` is the region that the client specified, if any.
        `settings` and `lock` are the bucket's initial settings and object lock.

        Raises Refused: InvalidBucketName; BucketAlreadyExists; InvalidArgument if the disks cannot support the default
        erasure coding.
        """
        check_bucket_name(name, like_minio=self._like_minio)
        self.check_name_not_reserved(name, call)

        async def create(scheme: Scheme) -> Bucket:
            command = CreateBucket(
                name,
                call.principal.name,
                scheme,
                region,
                settings or {},
                lock,
                self.default_encryption,
                self.default_compression,
            )
            content: object = (scheme, region) if region else scheme
            content = content if lock is None else (content, lock)
            return (
                await commit(self._meta, command, call, call.idempotency_key("CreateBucket", name, "", content))
            ).bucket

        if scheme is None and self._coded:
            try:
                return await create(await self.parse_erasure_coding(self._coded, call))
            # With the erasure coding `auto`, fall back to replicas if the cluster is too small.
            except Refused as error:
                if self._coded != "auto" or error.code != "InvalidArgument":
                    raise
        return await create(scheme or self._scheme)

    def check_name_not_reserved(self, name: str, call: Call) -> None:
        """Raise Refused (AccessDenied) if a new bucket would give another account a website's host name."""
        if self.reserved_names.get(name, call.principal.name) != call.principal.name:
            raise Refused(
                "AccessDenied",
                f"{name!r} is a host name in s3.websites, so only the account of the root key may create this bucket; "
                "another account must create it before the name is added to that setting",
            )

    async def default_erasure_coding(self, call: Call) -> str:
        """Return the erasure coding that a new bucket would get, such as `4+2`, or an empty string if it would use
        replicas."""
        with suppress_refused("InvalidArgument"):
            scheme = await self.parse_erasure_coding(self._coded, call)
            return f"{scheme.k}+{scheme.m}"
        return ""

    async def check_can_create(self, name: str, scheme: Scheme | None, call: Call) -> None:
        """Check that a bucket with this name and scheme could be created, without creating it. Raises the same errors
        as `create`."""
        check_bucket_name(name, like_minio=self._like_minio)
        self.check_name_not_reserved(name, call)
        if scheme is None and self._coded not in ("", "auto"):
            await self.parse_erasure_coding(self._coded, call)
        with suppress_refused("NoSuchBucket"):
            await self.find(name, call)
            raise Refused(
                "BucketAlreadyExists", f"the bucket {name!r} already exists; use `trilith bucket set` to change it"
            )

    async def choose_redundancy_scheme(self, copies: int | None, coded: str | None, call: Call) -> Scheme | None:
        """Return the storage scheme for a number of copies or an erasure coding, or None if neither is given.

        Raises Refused (InvalidArgument) if no write could succeed with the scheme, because a write must store a
        majority of the replicas.
        """
        if copies is None:
            return None if coded is None else await self.parse_erasure_coding(coded, call)
        if coded is not None:
            raise Refused(
                "InvalidArgument", "specify either a number of copies or erasure coding for a bucket, not both"
            )
        disks = await self.count_writable_disks(call)
        copies_max = min(COPIES_MAX, max(1, 2 * disks - 1))
        if not 1 <= copies <= copies_max:
            message = f"copies is {copies}, but with {plural(disks, 'disk')} it must be 1 to {copies_max}"
            raise Refused("InvalidArgument", message, limit={"copies_max": copies_max})
        return Replicated(copies)

    async def parse_erasure_coding(self, text: str, call: Call) -> ErasureCoded:
        """Parse an erasure coding such as `4+2` or `auto`, and return its scheme.

        Raises Refused (InvalidArgument) if the text is malformed or the disks cannot support the scheme. The message
        lists the schemes that the disks can support.
        """
        if (match := CODING_PATTERN.fullmatch(text)) is None:
            raise Refused(
                "InvalidArgument", f"the erasure coding {text[:20]!r} is not valid; write it like 4+2, or use auto"
            )
        disks = await self._read_disks(call)
        scheme = (
            choose_automatic_erasure_coding(disks) if text == "auto" else ErasureCoded(int(match[1]), int(match[2]))
        )
        if reason := unsupported_coding_reason(scheme, disks):
            raise Refused("InvalidArgument", reason)
        assert scheme is not None, "if the disks support any erasure coding, `auto` finds a scheme"
        return scheme

    async def delete(self, name: str, call: Call, *, with_uploads: bool = False) -> None:
        """Delete an empty bucket. Multipart uploads in progress make it non-empty, unless `with_uploads` is set, which
        aborts them.

        Raises Refused (NoSuchBucket, BucketNotEmpty) without aborting any upload, and Unavailable (TooManyUploads) if
        one request cannot abort all uploads.
        """
        _check_bucket_name_possible(name)
        self._cache.pop(name, None)
        try:
            if with_uploads:
                await _BucketDeletion(self._meta, self._clock, name, call).run()
            else:
                key = call.idempotency_key("DeleteBucket", name, "", None)
                await commit(self._meta, DeleteBucket(name=name), call, key)
        except Refused as error:
            # The state machine does not distinguish objects from previous versions, and its texts cannot change.
            if error.code == "BucketNotEmpty" and await self._is_known_to_have_objects(name, call):
                raise Refused(error.code, f"the bucket {name!r} has objects in it") from error
            raise

    async def _is_known_to_have_objects(self, name: str, call: Call) -> bool:
        with suppress(TrilithError):
            return bool((await read(self._meta, ListObjects(bucket=name, limit=1), call)).objects)
        return False

    async def find(self, name: str, call: Call) -> BucketFound:
        """Return the bucket and its usage. Raises Refused (NoSuchBucket), and the errors of `read`."""
        _check_bucket_name_possible(name)
        return await read(self._meta, GetBucket(name=name), call)

    async def find_row(self, name: str, call: Call) -> Bucket:
        """Return the bucket without its usage, which takes fewer lookups. Raises the same errors as `find`."""
        return (await self.get_setting(name, "", call)).bucket

    async def find_current_bucket_by_name(self, name: str, call: Call) -> BucketFound:
        """Return the bucket that currently has this name, even if the call was authorized for an earlier bucket of that
        name. Raises Refused (NoSuchBucket)."""
        _check_bucket_name_possible(name)
        return await self._meta.read(GetBucket(name=name), deadline=call.deadline, trace_id=call.trace_id)

    async def list(
        self, after: str, limit: int, call: Call, *, prefix: str = "", owner: str | None = None
    ) -> BucketsFound:
        """List up to `limit` buckets whose names sort after `after`. If `owner` is not None, list only that owner's
        buckets."""
        return await read(self._meta, ListBuckets(after=after, limit=limit, prefix=prefix, owner=owner), call)

    async def list_visible(
        self,
        start: str,
        limit: int,
        call: Call,
        *,
        prefix: str,
        owner: str | None,
        shows: Callable[[BucketsFound], Awaitable[Iterable[bool]]] | None,
        settings: tuple[str, ...] = (),
    ) -> tuple[tuple[Bucket, ...], str | None]:
        """Return up to `limit` visible buckets, and the position at which the next page begins. Sends as many queries
        as necessary.

        `shows` receives each queried page, including the requested `settings`, and decides which of its buckets are
        visible. The returned position never reveals the name of a hidden bucket.

        Raises Unavailable (SlowDown) if buckets keep changing between the queries.
        """
        for _ in range(_LISTING_ATTEMPTS):
            revision, pages = self._meta.access_revision, []  # the revision rises when a bucket is created or deleted
            count, after = 0, cast("str | None", start)
            while after is not None and (shows or count < limit):
                most = LIST_LIMIT_MAX if shows else min(LIST_LIMIT_MAX, limit - count)
                query = ListBuckets(after, most, prefix, owner, settings=settings)
                pages.append(page := await read(self._meta, query, call))
                after, count = page.next_after if page.more else None, count + len(page.buckets)
            if len(pages) == 1 or revision == self._meta.access_revision:
                found = [
                    one
                    for page in pages
                    for one in (compress(page.buckets, await shows(page)) if shows else page.buckets)
                ]
                return tuple(found[:limit]), found[limit - 1].name if len(found) > limit else after
        raise Unavailable(
            "SlowDown", "buckets or access rules changed during every attempt to list the buckets; try again"
        )

    async def set_versioning(self, name: str, versioning: Literal["enabled", "suspended"], call: Call) -> None:
        """Enable or suspend versioning. Raises Refused (NoSuchBucket, InvalidBucketState)."""
        _check_bucket_name_possible(name)
        command = SetVersioning(bucket=name, versioning=versioning)
        await commit(self._meta, command, call, call.idempotency_key("SetVersioning", name, "", versioning))

    async def set_scheme(self, name: str, scheme: Scheme, call: Call) -> None:
        """Change the number of replicas or the erasure coding of a bucket.

        New objects use the scheme immediately, and existing objects are converted in the background. Raises Refused
        (NoSuchBucket, InvalidScheme, InvalidBucketState).
        """
        _check_bucket_name_possible(name)
        command = SetScheme(bucket=name, scheme=scheme)
        content = scheme.n if isinstance(scheme, Replicated) else scheme
        await commit(self._meta, command, call, call.idempotency_key("SetScheme", name, "", content))
        await trio.sleep(CACHE_S)

    async def set_compression(self, name: str, compression: Compression, call: Call) -> None:
        """Replace the compression setting of a bucket. The setting applies to every write that begins after this method
        returns.

        Raises Refused (NoSuchBucket).
        """
        _check_bucket_name_possible(name)
        commit_key = call.idempotency_key("SetCompression", name, "", compression)
        await commit(self._meta, SetCompression(name, compression), call, commit_key)
        await trio.sleep(CACHE_S)

    async def set_caching(self, command: SetCaching, call: Call) -> None:
        """Change the settings that control how HTTP caches and edges may cache the bucket's objects. Raises Refused
        (NoSuchBucket, InvalidArgument)."""
        _check_bucket_name_possible(command.bucket)
        check_cache_control(command.cache_control or "")
        await commit(self._meta, command, call, call.idempotency_key("SetCaching", command.bucket, "", command))

    async def set_object_lock(self, name: str, lock: BucketLock, call: Call) -> None:
        """Enable object lock, and replace the default retention.

        Raises Refused (NoSuchBucket, InvalidBucketState, InvalidRetentionPeriod).
        """
        _check_bucket_name_possible(name)
        await commit(self._meta, SetBucketLock(name, lock), call, call.idempotency_key("SetBucketLock", name, "", lock))

    async def set_encryption(self, name: str, encryption: BucketEncryption | None, call: Call) -> None:
        """Replace or remove the default encryption of a bucket. The change applies to every write that begins after
        this method returns.

        As in S3, the key need not exist yet. Raises Refused (NoSuchBucket; NoSuchNamedKey for an invalid key id).
        """
        _check_bucket_name_possible(name)
        if encryption is not None:
            if len(encryption.key) > KEY_ID_CHARS_MAX:
                raise Refused("InvalidArgument", f"a KMS key id must have at most {KEY_ID_CHARS_MAX} characters")
            key_name(encryption.key)
        commit_key = call.idempotency_key("SetBucketEncryption", name, "", encryption)
        await commit(self._meta, SetBucketEncryption(name, encryption), call, commit_key)
        # Let cached bucket rows expire; an earlier attempt may have just committed the change.
        await trio.sleep(CACHE_S)

    async def require_named_key(self, key_id: str, call: Call) -> None:
        """Check that the named key exists or is the default key. Raises Refused (NoSuchNamedKey) otherwise."""
        name = key_name(key_id)
        if name != DEFAULT_KEY and (await read(self._meta, GetNamedKey(name), call)).key is None:
            raise no_such_key(name)

    async def has_object_lock(self, name: str, call: Call) -> bool:
        """Return whether a bucket has object lock enabled.

        Object lock can never be disabled, so the cached row is only read again if it shows no lock.
        """
        if (await self.find_for_write(name, call)).lock is not None:
            return True
        self.invalidate_cached_bucket(name)
        return (await self.find_for_write(name, call)).lock is not None

    async def require_object_lock(self, name: str, call: Call) -> None:
        """Check that a bucket has object lock enabled. Raises Refused (NoSuchBucket, NoObjectLock) otherwise."""
        if not await self.has_object_lock(name, call):
            raise Refused("NoObjectLock", f"the bucket {name!r} does not have object lock enabled")

    async def count_writable_disks(self, call: Call) -> int:
        """Return the number of disks that can accept new chunks."""
        return sum(disk.state == "active" and disk.weight > 0 for disk in await self._read_disks(call))

    async def _read_disks(self, call: Call) -> tuple[Disk, ...]:
        """Return the registered disks. During a first start, wait until all disks of the configuration are among them,
        because a scheme would otherwise be chosen or refused for too few disks."""
        until = trio.current_time() + DRIVE_WAIT_S
        while True:
            disks, now = (await read(self._meta, GetSpace(), call)).space.disks, trio.current_time()
            if now >= until or not self.awaits_more_disks(disks):
                return disks
            await trio.sleep(_REGISTRATION_POLL_S)
            call.extend_deadline(now)

    async def has_storage_class(self, name: str, call: Call) -> bool:
        """Return whether the cluster defines a storage class with this name."""
        return name in (await read(self._meta, GetSpace(), call)).space.classes

    async def get_setting(self, name: str, setting: str, call: Call) -> BucketSettingFound:
        """Return a bucket together with the raw bytes of one of its settings. Raises Refused (NoSuchBucket)."""
        _check_bucket_name_possible(name)
        return await read(self._meta, GetBucketSetting(bucket=name, name=setting), call)

    async def set_setting(
        self, name: str, setting: str, value: bytes | None, call: Call, if_match: tuple[str, ...] | None = None
    ) -> None:
        """Store a bucket setting, or remove it if `value` is None. With `if_match`, the `setting_etag` of the stored
        value must be among those tags.

        `api.core.operations.settings` defines the format. Raises Refused (NoSuchBucket, BadSetting,
        PreconditionFailed).
        """
        _check_bucket_name_possible(name)
        if if_match is None:
            command = SetBucketSetting(bucket=name, name=setting, value=value)
            key = call.idempotency_key("SetBucketSetting", name, "", (setting, value))
            await commit(self._meta, command, call, key)
            return None
        before = (await self.get_setting(name, setting, call)).value
        if setting_etag(before) in if_match or (if_match == ("*",) and before is not None):
            with suppress_unavailable("SettingChanged"):
                return await self.replace_setting(name, setting, before, value, call, value)
        raise Refused("PreconditionFailed", "the setting has changed since it was read; read it again")

    async def replace_setting(
        self, name: str, setting: str, before: bytes | None, after: bytes | None, call: Call, change: object
    ) -> None:
        """Change a bucket setting from `before` to `after` with compare-and-swap. `change` identifies the request
        across its retries.

        Raises Unavailable (SettingChanged) if the value is not `before`, and the errors of `set_setting`.
        """
        command = SetBucketSetting(bucket=name, name=setting, value=after, replaces=before or b"")
        await commit(
            self._meta, command, call, call.idempotency_key("ReplaceBucketSetting", name, "", (setting, change))
        )

    async def get_access_settings(self, name: str, call: Call) -> BucketAccessFound:
        """Return a bucket's policy, ACL and other access settings. Raises Refused (NoSuchBucket)."""
        _check_bucket_name_possible(name)
        return await read(self._meta, GetBucketAccess(name), call)

    async def find_for_write(self, name: str, call: Call, requested: EncryptionChoice | None = None) -> Bucket:
        """Return a bucket's row for preparing a write, from the cache if possible.

        The row is read again if the cached row would refuse the encryption `requested`. Use the result only to prepare
        a commit, because the commit detects whether the bucket was replaced (`Call.record_authorized_bucket`).
        """
        cached, began = self._cache.get(name), self._clock()
        valid_at = began if name in self._being_read else began + EARLY_REFRESH_FRACTION * CACHE_S
        if cached is not None and cached[0] > valid_at and call.admitted.get(name) in (None, cached[1].bucket_id):
            with suppress(Refused):
                resolve_encryption(requested, cached[1])
                call.written[name] = cached[1]
                return cached[1]
        self._being_read.add(name)
        try:
            bucket = call.written[name] = (await self.find(name, call)).bucket
        finally:
            self._being_read.discard(name)
        self.cache_bucket_row(bucket, began)
        return bucket

    def cache_bucket_row(self, bucket: Bucket, began: float) -> None:
        """Cache a bucket row. `began` is the time at which the read of the row was sent."""
        if len(self._cache) >= _CACHE_MAX:
            self._cache.clear()
        self._cache[bucket.name] = (began + CACHE_S, bucket)

    def invalidate_cached_bucket(self, name: str) -> None:
        """Remove a bucket's row from the cache, because it may be stale."""
        self._cache.pop(name, None)

    def clear_bucket_cache(self) -> None:
        """Empty the cache of bucket rows."""
        self._cache.clear()


class _BucketDeletion:
    """Deletes a bucket together with its multipart uploads in progress. As in S3, only versions and delete markers
    prevent the deletion.

    Normally one command deletes the bucket and the uploads; if that command is refused, the uploads remain. If the
    bucket has more uploads than one command may abort, they are aborted first, with one command each. That refusal also
    shows that the bucket has no versions.
    """

    def __init__(self, meta: Metadata, clock: Callable[[], float], name: str, call: Call) -> None:
        self._meta = meta
        self._clock = clock
        self._name = name
        self._call = call
        self._step_s = call.deadline - clock()
        self._until = clock() + ABORT_UPLOADS_S

    async def run(self) -> None:
        """Delete the bucket and abort its uploads.

        Raises Refused (NoSuchBucket, BucketNotEmpty), and Unavailable (TooManyUploads) if time runs out; a retry then
        continues the work.
        """
        key = self._call.idempotency_key("DeleteBucket", self._name, "", None)
        command = DeleteBucket(name=self._name, with_uploads=True)
        while True:
            try:
                await commit(self._meta, command, self._call_with_new_deadline(), key)
            except Unavailable as error:
                if error.code != "TooManyUploads":
                    raise
                await self._abort_page_of_uploads()
            else:
                return

    def _call_with_new_deadline(self) -> Call:
        """Return a copy of the request's `Call` with a new deadline, for one metadata command or query."""
        return replace(self._call, deadline=self._clock() + self._step_s)

    async def _abort_page_of_uploads(self) -> None:
        """Abort one page of uploads. Raises Unavailable once `ABORT_UPLOADS_S` have passed."""
        if self._clock() >= self._until:
            message = (
                f"could not abort all multipart uploads of the bucket {self._name!r} within {ABORT_UPLOADS_S:g} s; "
                "try again"
            )
            raise Unavailable("TooManyUploads", message)
        found = await read(
            self._meta, ListUploads(bucket=self._name, limit=LIST_LIMIT_MAX), self._call_with_new_deadline()
        )
        uploads, errors = iter(found.uploads), list[TrilithError]()
        async with trio.open_nursery() as nursery:
            for _ in range(min(_CONCURRENT_ABORTS, len(found.uploads))):
                nursery.start_soon(self._abort_uploads, uploads, errors)
        if errors:
            raise errors[0]

    async def _abort_uploads(self, uploads: Iterator[Upload], errors: list[TrilithError]) -> None:
        for upload in uploads:
            command = AbortUpload(bucket=self._name, key=upload.key, upload_id=upload.upload_id)
            try:
                await commit(self._meta, command, self._call_with_new_deadline())
            except TrilithError as error:
                # NoSuchUpload means that another request completed or aborted the upload.
                if error.code != "NoSuchUpload":
                    errors.append(error)
                    return


def setting_etag(stored: bytes | None) -> str:
    """Return the entity tag, without quotes, of a setting's stored value. An absent setting has the tag `none`."""
    return "none" if stored is None else hashlib.sha256(stored).hexdigest()[:32]


def _check_bucket_name_possible(name: str) -> None:
    """Check, without a query, that a bucket could have this name. Raises Refused (NoSuchBucket) otherwise."""
    if not STORABLE_BUCKET_NAME.fullmatch(name):
        raise Refused("NoSuchBucket", f"there is no bucket {name[:80]!r}")
