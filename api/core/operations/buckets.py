"""Buckets: create, find, list, configure, delete."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from copy import replace
from functools import partial
from itertools import compress
from typing import Literal, cast

import trio

from api.core.access.call import Call
from api.core.data.coding.placement import automatic, not_carried
from api.core.encryption.choice import Choice, chosen
from api.core.kms.names import key_name, no_such_key
from api.core.operations.bucket_pages import read_buckets
from api.core.operations.commits import commit, read
from api.core.operations.names import check_bucket, may_exist
from api.runtime.http.cache_control import check_cache_control
from cluster.config import CODING
from cluster.errors import Refused, TrilithError, Unavailable, suppress_refused
from cluster.limits import LIST_LIMIT_MAX
from cluster.text import plural
from metaraft.protocol.client import AccessMetadata, Metadata
from metaraft.protocol.commands.buckets import (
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
from metaraft.protocol.compression import COMPRESSION_LEVEL, Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock
from metaraft.protocol.model import COPIES_MAX, Bucket, Coded, Replicated, Scheme, Upload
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
from metaraft.protocol.queries.objects import ListVersions
from metaraft.protocol.queries.uploads import ListUploads

CACHE_S = 0.5
"""Maximum age of a cached row, from the start of its read. Only writes use the cache, because their commit
checks the bucket again. But when it refuses a plain write, the content has reached the disks or the log. So
`set_encryption` waits for this long. So do `set_scheme` and `set_compression`, because a commit accepts any chunks."""

EARLY_SHARE = 0.2
"""In this last share of `CACHE_S` one write reads the row again, so that the others need not wait for it."""

_CACHE_MAX = 1024

KEY_ID_CHARS_MAX = 2048
"""AWS KMS API reference, `KeyId`."""

ABORTS_S = 30.0
"""How long one request may abort uploads. Clients wait a minute, and their retry continues the work."""
_ABORTS_AT_ONCE = 16

_LISTING_ATTEMPTS = 10
"""How often a listing of buckets that takes several queries may begin."""


class Buckets:
    """Operations on buckets. Their rows are cached for writes; reads always query the metadata."""

    def __init__(
        self,
        meta: AccessMetadata,
        scheme: Scheme,
        clock: Callable[[], float],
        key: str = "",
        coded: str = "",
        *,
        compress: bool = False,
    ) -> None:
        """New buckets get the coding `coded` or else the `scheme`, and are encrypted with the named `key` if any.
        With `compress` they compress their plain objects."""
        self._meta = meta
        self._scheme = scheme
        self._coded = coded
        self._first_compression = Compression(plain=True) if compress else None
        self.first_encryption: BucketEncryption | None = None
        if key:
            self.first_encryption = BucketEncryption("s3") if key == DEFAULT_KEY else BucketEncryption("kms", key)
        self._clock = clock
        self._cache: dict[str, tuple[float, Bucket]] = {}
        self._being_read: set[str] = set()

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
        """Create a bucket. `scheme` None: the default of the cluster; `region`: the one that the client named, if any;
        `settings` and `lock`: those that it starts with.

        Raises Refused (InvalidBucketName, BucketAlreadyExists; LevelTooLow for a coding, a region, settings or a lock;
        InvalidArgument for a default coding that the disks cannot carry).
        """
        check_bucket(name)
        compression = await self.first_compression()

        async def create(scheme: Scheme) -> Bucket:
            command = CreateBucket(
                name, call.principal.name, scheme, region, settings or {}, lock, self.first_encryption, compression
            )
            content: object = (scheme, region) if region else scheme
            content = content if lock is None else (content, lock)
            return (await commit(self._meta, command, call, call.commit_key("CreateBucket", name, "", content))).bucket

        if scheme is None and self._coded:
            try:
                return await create(await self.coding(self._coded, call))
            except Refused as error:  # with `auto`, a cluster that is too small or too old gets replicas
                if self._coded != "auto" or error.code not in ("InvalidArgument", "LevelTooLow"):
                    raise
        return await create(scheme or self._scheme)

    async def first_coding(self, call: Call) -> str:
        """The coding of a new bucket, like `4+2`. Empty if a new bucket keeps replicas."""
        with suppress_refused("InvalidArgument"):
            scheme = await self.coding(self._coded, call)
            return f"{scheme.k}+{scheme.m}"
        return ""

    async def first_compression(self) -> Compression | None:
        """The compression of a new bucket. A cluster whose level is too low for it still creates buckets."""
        if self._first_compression is not None:
            with suppress_refused("LevelTooLow"):
                await self._meta.require_level(COMPRESSION_LEVEL, "compression")
                return self._first_compression
        return None

    async def check_new(self, name: str, scheme: Scheme | None, call: Call) -> None:
        """Raises as `create` for a bucket's name and scheme, and creates nothing."""
        check_bucket(name)
        if scheme is None and self._coded not in ("", "auto"):
            scheme = await self.coding(self._coded, call)
        if isinstance(scheme, Coded):
            await self._meta.require_level(3, "erasure coding")
        with suppress_refused("NoSuchBucket"):
            await self.find(name, call)
            raise Refused("BucketAlreadyExists", f"there is a bucket {name!r} already; use `trilith bucket set`")

    async def scheme(self, copies: int | None, coded: str | None, call: Call) -> Scheme | None:
        """The scheme with this number of copies or this coding, if one is given. Raises Refused (InvalidArgument) if
        no write could succeed with it: a write needs most of the replicas at once."""
        if copies is None:
            return None if coded is None else await self.coding(coded, call)
        if coded is not None:
            raise Refused("InvalidArgument", "a bucket has either copies or a coding")
        disks = await self.disks(call)
        copies_max = min(COPIES_MAX, max(1, 2 * disks - 1))
        if not 1 <= copies <= copies_max:
            message = f"copies is {copies}; with {plural(disks, 'disk')} it can be 1 to {copies_max}"
            raise Refused("InvalidArgument", message, limit={"copies_max": copies_max})
        return Replicated(copies)

    async def coding(self, text: str, call: Call) -> Coded:
        """The scheme that `4+2` or `auto` names. Raises Refused (InvalidArgument), which names the schemes that the
        disks can carry."""
        if (match := CODING.fullmatch(text)) is None:
            raise Refused("InvalidArgument", f"coded is {text[:20]!r}; it must be like 4+2, or auto")
        disks = (await read(self._meta, GetSpace(), call)).space.disks
        scheme = automatic(disks) if text == "auto" else Coded(int(match[1]), int(match[2]))
        if reason := not_carried(scheme, disks):
            raise Refused("InvalidArgument", reason)
        assert scheme is not None, "disks that carry a scheme carry an automatic one"
        return scheme

    async def delete(self, name: str, call: Call, *, with_uploads: bool = False) -> None:
        """Delete an empty bucket. Multipart uploads in progress make it non-empty, unless `with_uploads` aborts them.

        Raises Refused (NoSuchBucket, BucketNotEmpty: nothing is aborted then), Unavailable (TooManyUploads).
        """
        _check_may_exist(name)
        self._cache.pop(name, None)
        if with_uploads:
            await _Deletion(self._meta, self._clock, name, call).run()
            return
        await commit(self._meta, DeleteBucket(name=name), call, call.commit_key("DeleteBucket", name, "", None))

    async def find(self, name: str, call: Call) -> BucketFound:
        """The bucket and its usage. Raises Refused (NoSuchBucket), and as `read`."""
        _check_may_exist(name)
        return await read(self._meta, GetBucket(name=name), call)

    async def now(self, name: str, call: Call) -> BucketFound:
        """The bucket that has the name now, whichever the call was authorized for. Raises Refused (NoSuchBucket)."""
        _check_may_exist(name)
        return await self._meta.read(GetBucket(name=name), deadline=call.deadline, trace_id=call.trace_id)

    async def list(
        self, after: str, limit: int, call: Call, *, prefix: str = "", owner: str | None = None
    ) -> BucketsFound:
        """At most `limit` buckets after `after`, by name; only those of `owner`, unless it is None."""
        return await read(self._meta, ListBuckets(after=after, limit=limit, prefix=prefix, owner=owner), call)

    async def page(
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
        """As `list`, by as many queries as it takes, and only the buckets that `shows` accepts of each page, which has
        these `settings`. Also returns where the next page begins, which is no hidden bucket's name.

        Raises Unavailable (SlowDown) if buckets keep changing between the queries.
        """
        for _ in range(_LISTING_ATTEMPTS):
            revision, pages = self._meta.access_revision, []  # it rises when a bucket is created or deleted
            count, after = 0, cast("str | None", start)
            while after is not None and (shows or count < limit):
                most = LIST_LIMIT_MAX if shows else min(LIST_LIMIT_MAX, limit - count)
                query = ListBuckets(after, most, prefix, owner, settings=settings)
                pages.append(page := await read_buckets(partial(read, self._meta, call=call), query))
                after, count = page.next_after if page.more else None, count + len(page.buckets)
            if len(pages) == 1 or revision == self._meta.access_revision:
                found = [
                    one
                    for page in pages
                    for one in (compress(page.buckets, await shows(page)) if shows else page.buckets)
                ]
                return tuple(found[:limit]), found[limit - 1].name if len(found) > limit else after
        raise Unavailable("SlowDown", "buckets or access rules have changed during each attempt to list the buckets")

    async def set_versioning(self, name: str, versioning: Literal["enabled", "suspended"], call: Call) -> None:
        """Enable or suspend versioning. Raises Refused (NoSuchBucket, InvalidBucketState)."""
        _check_may_exist(name)
        command = SetVersioning(bucket=name, versioning=versioning)
        await commit(self._meta, command, call, call.commit_key("SetVersioning", name, "", versioning))

    async def set_scheme(self, name: str, scheme: Scheme, call: Call) -> None:
        """Change the replicas or the coding of each chunk: at once for new objects, in the background for the others.

        Raises Refused (NoSuchBucket, InvalidScheme, InvalidBucketState, LevelTooLow).
        """
        _check_may_exist(name)
        command = SetScheme(bucket=name, scheme=scheme)
        content = scheme.n if isinstance(scheme, Replicated) else scheme
        await commit(self._meta, command, call, call.commit_key("SetScheme", name, "", content))
        await trio.sleep(CACHE_S)

    async def set_compression(self, name: str, compression: Compression, call: Call) -> None:
        """Replace the compression. It applies to every write that begins after this returns.

        Raises Refused (NoSuchBucket, LevelTooLow).
        """
        _check_may_exist(name)
        commit_key = call.commit_key("SetCompression", name, "", compression)
        await commit(self._meta, SetCompression(name, compression), call, commit_key)
        await trio.sleep(CACHE_S)

    async def set_caching(self, command: SetCaching, call: Call) -> None:
        """Change what caches may keep. Raises Refused (NoSuchBucket, InvalidArgument, LevelTooLow)."""
        _check_may_exist(command.bucket)
        check_cache_control(command.cache_control or "")
        await commit(self._meta, command, call, call.commit_key("SetCaching", command.bucket, "", command))

    async def set_lock(self, name: str, lock: BucketLock, call: Call) -> None:
        """Enable object lock, and replace the default retention.

        Raises Refused (NoSuchBucket, InvalidBucketState, InvalidRetentionPeriod, LevelTooLow).
        """
        _check_may_exist(name)
        await commit(self._meta, SetBucketLock(name, lock), call, call.commit_key("SetBucketLock", name, "", lock))

    async def set_encryption(self, name: str, encryption: BucketEncryption | None, call: Call) -> None:
        """Replace or remove the encryption of new objects. It applies to every write that begins after this returns.

        As in S3, the key need not exist yet. Raises Refused (NoSuchBucket, NoSuchNamedKey for an invalid id,
        LevelTooLow).
        """
        _check_may_exist(name)
        if encryption is not None:
            if len(encryption.key) > KEY_ID_CHARS_MAX:
                raise Refused("InvalidArgument", f"the id of a key has at most {KEY_ID_CHARS_MAX} characters")
            key_name(encryption.key)
        if encryption is not None or (await self.find(name, call)).bucket.encryption is not None:  # also below level 3
            commit_key = call.commit_key("SetBucketEncryption", name, "", encryption)
            await commit(self._meta, SetBucketEncryption(name, encryption), call, commit_key)
        await trio.sleep(CACHE_S)  # also without a commit: an earlier attempt may just have made it

    async def require_key(self, key_id: str, call: Call) -> None:
        """Raises Refused (NoSuchNamedKey) unless writes could find this key."""
        name = key_name(key_id)
        if name != DEFAULT_KEY and (await read(self._meta, GetNamedKey(name), call)).key is None:
            raise no_such_key(name)

    async def has_lock(self, name: str, call: Call) -> bool:
        """Whether a bucket has object lock. It never loses that, so only a cached row without it is read again."""
        if (await self.for_writing(name, call)).lock is not None:
            return True
        self.forget(name)
        return (await self.for_writing(name, call)).lock is not None

    async def require_lock(self, name: str, call: Call) -> None:
        """Raises Refused (NoSuchBucket, NoObjectLock) unless a bucket has object lock."""
        if not await self.has_lock(name, call):
            raise Refused("NoObjectLock", f"the bucket {name!r} does not have object lock enabled")

    async def level(self, call: Call) -> int:
        """The feature level of the cluster, or 0 from the members of releases up to level 3."""
        return (await read(self._meta, GetSpace(), call)).space.level

    async def disks(self, call: Call) -> int:
        """The number of disks that new chunks can be stored on."""
        found = await read(self._meta, GetSpace(), call)
        return sum(disk.state == "active" and disk.weight > 0 for disk in found.space.disks)

    async def has_class(self, name: str, call: Call) -> bool:
        """Whether the cluster defines a storage class."""
        return name in (await read(self._meta, GetSpace(), call)).space.classes

    async def setting(self, name: str, setting: str, call: Call) -> BucketSettingFound:
        """A bucket with one of its settings, as the bytes that were set. Raises Refused (NoSuchBucket)."""
        _check_may_exist(name)
        return await read(self._meta, GetBucketSetting(bucket=name, name=setting), call)

    async def set_setting(self, name: str, setting: str, value: bytes | None, call: Call) -> None:
        """Set a setting, or remove it (None).

        `api.core.operations.settings` defines the format. Raises Refused (NoSuchBucket, BadSetting).
        """
        _check_may_exist(name)
        command = SetBucketSetting(bucket=name, name=setting, value=value)
        await commit(self._meta, command, call, call.commit_key("SetBucketSetting", name, "", (setting, value)))

    async def replace_setting(
        self, name: str, setting: str, before: bytes | None, after: bytes | None, call: Call, change: object
    ) -> None:
        """As `set_setting`, if the setting still has the value `before`. `change` identifies the request among retries.

        Also raises Refused (LevelTooLow), Unavailable (SettingChanged).
        """
        command = SetBucketSetting(bucket=name, name=setting, value=after, replaces=before or b"")
        await commit(self._meta, command, call, call.commit_key("ReplaceBucketSetting", name, "", (setting, change)))

    async def access(self, name: str, call: Call) -> BucketAccessFound:
        """A bucket's policy, ACL and other access settings. Raises Refused (NoSuchBucket)."""
        _check_may_exist(name)
        return await read(self._meta, GetBucketAccess(name), call)

    async def for_writing(self, name: str, call: Call, asked: Choice | None = None) -> Bucket:
        """A bucket's row, perhaps from the cache, but not if that row refuses the encryption that is `asked` for.

        Use it only to prepare a commit, which finds out whether the bucket was replaced (`Call.admit`).
        """
        cached, began = self._cache.get(name), self._clock()
        valid_at = began if name in self._being_read else began + EARLY_SHARE * CACHE_S
        if cached is not None and cached[0] > valid_at and call.admitted.get(name) in (None, cached[1].bucket_id):
            with suppress(Refused):
                chosen(asked, cached[1])
                call.written[name] = cached[1]
                return cached[1]
        self._being_read.add(name)
        try:
            bucket = call.written[name] = (await self.find(name, call)).bucket
        finally:
            self._being_read.discard(name)
        self.keep(bucket, began)
        return bucket

    def keep(self, bucket: Bucket, began: float) -> None:
        """Cache a row from a read that was sent at `began`."""
        if len(self._cache) >= _CACHE_MAX:
            self._cache.clear()
        self._cache[bucket.name] = (began + CACHE_S, bucket)

    def forget(self, name: str) -> None:
        """Remove a row that may be out of date from the cache."""
        self._cache.pop(name, None)

    def forget_all(self) -> None:
        """Empty the cache."""
        self._cache.clear()


class _Deletion:
    """Deletes a bucket and its multipart uploads in progress. As in S3, only versions and delete markers prevent that.

    Normally one command deletes both; if that command is refused, the uploads stay. In two cases the uploads are
    aborted first, with one command each. Either the bucket has more uploads than one command may abort, and the refusal
    shows that it has no versions. Or the cluster is at level 1 and lacks the combined command, and this class checks
    for versions itself.
    """

    def __init__(self, meta: Metadata, clock: Callable[[], float], name: str, call: Call) -> None:
        self._meta = meta
        self._clock = clock
        self._name = name
        self._call = call
        self._step_s = call.deadline - clock()
        self._until = clock() + ABORTS_S

    async def run(self) -> None:
        """Raises Refused (NoSuchBucket, BucketNotEmpty), Unavailable (TooManyUploads: another request continues)."""
        key = self._call.commit_key("DeleteBucket", self._name, "", None)
        command = DeleteBucket(name=self._name, with_uploads=True)
        while True:
            try:
                await commit(self._meta, command, self._step(), key)
            except Unavailable as error:
                if error.code != "TooManyUploads":
                    raise
                await self._abort_some()
            except Refused as error:
                if error.code != "LevelTooLow":
                    raise
                await self._abort_all_unless_kept()
                command = DeleteBucket(name=self._name)
            else:
                return

    def _step(self) -> Call:
        """The call with a new deadline, for one command or query."""
        return replace(self._call, deadline=self._clock() + self._step_s)

    async def _abort_all_unless_kept(self) -> None:
        """Abort all uploads if the bucket has no versions.

        If the bucket has versions or does not exist, the following `DeleteBucket` reports that.
        """
        with suppress_refused("NoSuchBucket"):
            found = await read(self._meta, ListVersions(bucket=self._name, limit=1), self._step())
            if not found.versions and found.next_after is None:
                while await self._abort_some():
                    pass

    async def _abort_some(self) -> bool:
        """Abort the first uploads; False if there are none. Raises Unavailable after ABORTS_S."""
        if self._clock() >= self._until:
            message = f"not all uploads of {self._name!r} could be aborted in {ABORTS_S:g} s; try again"
            raise Unavailable("TooManyUploads", message)
        found = await read(self._meta, ListUploads(bucket=self._name, limit=LIST_LIMIT_MAX), self._step())
        uploads, errors = iter(found.uploads), list[TrilithError]()
        async with trio.open_nursery() as nursery:
            for _ in range(min(_ABORTS_AT_ONCE, len(found.uploads))):
                nursery.start_soon(self._abort, uploads, errors)
        if errors:
            raise errors[0]
        return bool(found.uploads)

    async def _abort(self, uploads: Iterator[Upload], errors: list[TrilithError]) -> None:
        for upload in uploads:
            command = AbortUpload(bucket=self._name, key=upload.key, upload_id=upload.upload_id)
            try:
                await commit(self._meta, command, self._step())
            except TrilithError as error:
                if error.code != "NoSuchUpload":  # completed or aborted by another request
                    errors.append(error)
                    return


def _check_may_exist(name: str) -> None:
    """Raises Refused (NoSuchBucket) for a name that no bucket can have, without a query to the metadata."""
    if not may_exist(name):
        raise Refused("NoSuchBucket", f"there is no bucket {name[:80]!r}")
