"""Simulated clients that race against lifecycle expiration on a few keys. They write, import, tag, lock and delete
versions, and change the rules."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.configuration import parse
from api.runtime.http.version_ids import version_id_of
from chaos.sim.lifecycle.invariants import DAY_MS
from chaos.sim.lifecycle.metadata import SkewedClockWorld
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.lifecycle import SetLifecycle
from metaraft.protocol.commands.locks import SetBucketLock, SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import CopyObject, DeleteObject, DeleteObjects, Deletion, PutObject, SetTags
from metaraft.protocol.commands.uploads import CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.locks import BucketLock, DefaultRetention, Lock, Retention, RetentionMode
from metaraft.protocol.model import Inline, Part, Replicated, VersionSelector
from metaraft.protocol.originals import NULL_VERSION_ID, OriginalAttributes
from metaraft.protocol.queries.objects import ListVersions

BUCKETS = ("plain", "versioned", "locked")
KEYS = ("a/1", "a/b/1", "c/1") * 3 + ("a/2", "a/b/2", "c/2", "a/3", "a/b/3", "c/3")
"""The keys from which clients pick. Repeated keys change often and accumulate versions; the others stay unchanged long
enough to expire."""

PAUSE_S = 0.1
"""Mean time between two operations of a client."""


class Workload:
    """The simulated clients of one process in the lifecycle simulation."""

    def __init__(self, world: SkewedClockWorld, meta: MetaCalls) -> None:
        self._world = world
        self._random = world.random
        self._meta = meta
        self._ids: dict[str, int] = {}
        weights: dict[Callable[[str, str], Awaitable[object]], int] = {
            self._put: 30,
            self._import_version: 4 * (world.seed % 4),
            self._delete: 10,
            self._delete_version: 16,
            self._set_tags: 12,
            self._set_hold_or_retention: 20,
            self._write_to_object_lock_bucket: 6,
            self._set_default_retention: 1,
            self._create_upload: 2,
            self._set_lifecycle_rules: 3,
            self._switch_versioning: 1,
        }
        self._operations = [operation for operation, weight in weights.items() for _ in range(weight)]

    async def create_buckets(self) -> None:
        """Create the buckets with their first rules, before any fault."""
        for name in BUCKETS:
            command = CreateBucket(name, "", Replicated(3), lock=BucketLock() if name == "locked" else None)
            self._ids[name] = (await self._meta.commit(command)).bucket.bucket_id
            await self._set_lifecycle_rules(name, "")
        await self._meta.commit(SetVersioning("versioned", "enabled"))

    async def run_client(self) -> None:
        """Run one random operation after another, until the simulation has no operations left."""
        random = self._random
        while self._world.try_start_operation():
            await trio.sleep(2 * PAUSE_S * random.random())
            with suppress(TrilithError):
                await random.choice(self._operations)(random.choice(BUCKETS), random.choice(KEYS))

    async def _put(self, bucket: str, key: str) -> None:
        data = bytes(self._random.randrange(4))
        await self._meta.commit(
            PutObject(bucket, self._ids[bucket], key, len(data), "", "", Inline(data), tags=self._random_tags())
        )

    async def _import_version(self, bucket: str, key: str) -> None:
        """Import a version or a delete marker with an old date and one of a few version ids."""
        date_ms = (self._world.true_ms // DAY_MS - self._random.randrange(4)) * DAY_MS
        original = OriginalAttributes(
            self._random.choice((NULL_VERSION_ID, "a" * 16, "b" * 32, "of-another-store")), date_ms
        )
        if self._world.chance(0.2):
            await self._meta.commit(DeleteObject(bucket, key, original=original))
        else:
            await self._meta.commit(
                PutObject(bucket, self._ids[bucket], key, 0, "", "", Inline(b""), original=original)
            )
        self._world.counts["imported versions"] += 1

    async def _delete(self, bucket: str, key: str) -> None:
        await self._meta.commit(DeleteObject(bucket, key))

    async def _delete_version(self, bucket: str, key: str) -> None:
        which, bypass = await self._random_version(bucket, key), self._world.chance(0.3)
        if self._world.chance(0.5):
            await self._meta.commit(DeleteObject(bucket, key, which=which, bypass=bypass))
        else:
            await self._meta.commit(DeleteObjects(bucket, (Deletion(key, which=which, bypass=bypass),)))

    async def _set_tags(self, bucket: str, key: str) -> None:
        await self._meta.commit(SetTags(bucket, key, self._random_tags(), await self._random_version(bucket, key)))

    async def _set_hold_or_retention(self, bucket: str, key: str) -> None:
        which = await self._random_version(bucket, key)
        if self._world.chance(0.5):
            await self._meta.commit(SetLegalHold(bucket, key, self._world.chance(0.4), which))
        else:
            retention = self._random_retention() if self._world.chance(0.8) else None
            await self._meta.commit(SetRetention(bucket, key, retention, which, self._world.chance(0.3)))

    async def _write_to_object_lock_bucket(self, _bucket: str, key: str) -> None:
        """Put or copy an object, or complete a multipart upload, in the bucket with object lock. The request often
        specifies its own lock."""
        bucket, chance = "locked", self._world.chance
        lock = Lock(self._random_retention() if chance(0.6) else None, chance(0.1)) if chance(0.7) else None
        if chance(0.3):
            await self._meta.commit(PutObject(bucket, self._ids[bucket], key, 0, "", "", Inline(b""), lock=lock))
        elif chance(0.5):
            await self._meta.commit(CopyObject(bucket, self._random.choice(KEYS), bucket, key, lock=lock))
        else:
            upload = (
                await self._meta.commit(CreateUpload(bucket, key, self._random.randbytes(8), "", lock=lock))
            ).upload
            part = Part(0, bytes(16), (), Replicated(3))
            await self._meta.commit(PutPart(bucket, self._ids[bucket], key, upload.upload_id, 1, "", part))
            await self._meta.commit(CompleteUpload(bucket, key, upload.upload_id, 1, (1,), ""))

    async def _set_default_retention(self, _bucket: str, _key: str) -> None:
        """Set or clear the default retention of the bucket with object lock.

        A default retention is measured in real days, so its versions stay locked for the rest of the run. It is
        therefore set only rarely.
        """
        default = DefaultRetention(self._random_lock_mode(), 1) if self._world.chance(0.15) else None
        await self._meta.commit(SetBucketLock("locked", BucketLock(default)))

    def _random_retention(self) -> Retention:
        return Retention(self._random_lock_mode(), self._world.true_ms + self._random.randrange(4 * DAY_MS))

    def _random_lock_mode(self) -> RetentionMode:
        return "GOVERNANCE" if self._world.chance(0.5) else "COMPLIANCE"

    async def _create_upload(self, bucket: str, key: str) -> None:
        await self._meta.commit(CreateUpload(bucket, key, self._random.randbytes(8), ""))

    async def _switch_versioning(self, _bucket: str, _key: str) -> None:
        for bucket in ("versioned", "locked"):
            await self._meta.commit(SetVersioning(bucket, "enabled" if self._world.chance(0.7) else "suspended"))

    async def _set_lifecycle_rules(self, bucket: str, _key: str) -> None:
        rules = [self._random_rule() for _ in range(self._random.randrange(5))]
        await self._meta.commit(SetLifecycle(bucket, stored.encode(parse({"Rules": rules})) if rules else None))

    def _random_rule(self) -> dict[str, object]:
        choice, chance = self._random.choice, self._world.chance
        days, newer = {"NoncurrentDays": choice((1, 2))}, {"NewerNoncurrentVersions": choice((1, 2))}
        expirations: list[object] = [{"Days": choice((1, 1, 2, 3))}] * 3
        expirations.append({"Date": choice(("2020-01-01", "2035-01-01"))})
        scope: dict[str, object] = {"Prefix": choice(("", "", "a/", "a/b/", "c/"))}
        rule: dict[str, object] = {"Status": "Enabled" if chance(0.9) else "Disabled", "Filter": {"And": scope}}
        if chance(0.3):
            scope["Tags"] = [{"Key": "kind", "Value": "temp"}]
        elif chance(0.2):
            scope[choice(("ObjectSizeGreaterThan", "ObjectSizeLessThan"))] = 2
        else:
            expirations += [{"ExpiredObjectDeleteMarker": True}] * 3
            rule["AbortIncompleteMultipartUpload"] = {"DaysAfterInitiation": choice((1, 3))}
        actions = [
            ("Expiration", choice(expirations)),
            ("NoncurrentVersionExpiration", choice((days, newer, days | newer))),
        ]
        return rule | dict(self._random.sample(actions, choice((1, 2))))

    def _random_tags(self) -> dict[str, str]:
        return {"kind": self._random.choice(("temp", "kept"))}

    async def _random_version(self, bucket: str, key: str) -> VersionSelector | None:
        found = await self._meta.read(ListVersions(bucket, key))
        if not found.versions:
            return None
        version = self._random.choice(found.versions)
        return VersionSelector.from_version_id(version_id_of(version))
