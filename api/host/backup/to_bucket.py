"""Restores objects from a backup run into a running cluster, with their original version ids and dates.

* Without `overwrite`, a key that has a current object keeps that object. The exception is an older version that an
  interrupted attempt of the same command has written, so an interrupted command can be repeated.
* A write always becomes the newest version of its key. So `plan_key_restore` writes only versions that are newer than
  all existing versions of the key. The only exception is the backup's current version, with `overwrite`.
* Each write is conditional on the current object, so a client's concurrent write is never replaced by accident.
* A write with the version id `null` deletes the key's null version. So if the bucket has versioning enabled and the key
  has another null version, the write gets a new id.
* A key is not restored if the bucket would open it to more anonymous requests than the backed-up bucket did, unless
  `allow_public` is set. Nor is it restored if a lifecycle rule would delete it again within a day.
"""

import time
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import batched, takewhile
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from blake3 import blake3
from msgspec.structs import replace

from api.core.access.identities import bucket_rules
from api.core.access.policies.anonymous_reads import AnonymousReads
from api.core.access.policies.public_access import is_public
from api.core.data.chunk_rows import IDS_PER_QUERY_MAX
from api.core.data.coding.placement import unsupported_coding_reason
from api.core.data.readability import ReadabilityChecker
from api.core.operations.lifecycle.rules import Rules
from api.core.operations.lifecycle.stored import decode
from api.core.operations.names import check_bucket_name
from api.core.operations.permissions.links import LINK_SETTINGS
from api.host.backup.connection import BlockingClusterConnection, connect
from api.host.backup.fill import find_lost_chunk_ids, store_restored_chunks
from api.host.backup.objects import BackupRunReader, KeyRestoreOutcome
from api.host.backup.version_writer import VersionWriter
from api.operator.admin.schema import Extracted
from api.runtime.http.version_ids import version_id_of
from cluster.config import Config
from cluster.errors import Corrupt, Refused, suppress_refused
from cluster.outside_proxy import apply_outbound_config
from metaraft.protocol.classes import writable_disks
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.objects import Condition, DeleteObject
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Bucket, ErasureCoded, Replicated, VersionSelector
from metaraft.protocol.originals import OriginalAttributes
from metaraft.protocol.queries.buckets import GetBucket, GetBucketAccess
from metaraft.protocol.queries.lifecycle import GetLifecycle
from metaraft.protocol.queries.objects import GetObject, ListedVersion, ListVersions
from metaraft.protocol.results import ObjectDone
from metaraft.rows.lookups import rows_with_prefix
from metaraft.rows.schema import bucket_setting_key
from trilith._client.names import Name


class KeyRestorePlan(NamedTuple):
    """The steps that restore one key.

    `writes` are the versions to write, the oldest first. If there are none, `again` may specify that the backup's
    current version is written again under a new id and date, or `markers` may list the delete markers to remove so that
    this version becomes visible.
    """

    writes: list[ListedVersion]
    again: bool
    markers: list[ListedVersion]
    left_out: int


def plan_key_restore(
    saved: list[ListedVersion],
    live: list[ListedVersion],
    *,
    overwrite: bool,
    began: float = inf,
    versioned: bool = False,
) -> KeyRestorePlan | None:
    """Plan the restore of one key from its `saved` and `live` versions, both sorted newest first.

    `began` is the revision at which the first attempt of this restore began. `versioned` means that the bucket has
    versioning enabled. Returns None if the key has a different object that must be kept.
    """
    known, there, current = {*map(_version_identity, saved)}, {*map(_version_identity, live)}, saved[0]
    markers = [*takewhile(lambda one: one.delete_marker and _version_identity(one) not in known, live)]
    rest = live[len(markers) :]
    is_on_top = bool(rest) and _version_identity(rest[0]) == _version_identity(current)
    if rest and not (markers or rest[0].delete_marker or is_on_top or overwrite):
        is_unfinished = rest[0].revision > began and _version_identity(rest[0]) in known
        if not is_unfinished:
            return None
    writes = missing = [one for one in saved if _version_identity(one) not in there]
    if rest:
        after_ms = -1 if _version_identity(rest[0]) in known else rest[0].created_ms
        newer = takewhile(lambda one: _version_identity(one) not in there and one.created_ms > after_ms, saved)
        keeps_null = any(one.null and not one.delete_marker for one in rest) and (versioned or not overwrite)
        null_ms = inf if keeps_null else max((one.created_ms for one in rest if one.null), default=-1)
        writes = [one for one in newer if not one.null or one.created_ms > null_ms]
        if not is_on_top and writes[:1] != [current]:
            if not overwrite:
                return None
            writes = [current] if current in missing and not (current.null and keeps_null) else []
    again = not (writes or is_on_top)
    is_hidden = not (writes or again or current.delete_marker)
    return KeyRestorePlan(writes[::-1], again, markers if is_hidden else [], len(missing) - len(writes))


def _version_identity(version: ListedVersion) -> tuple[str, int, str]:
    return version_id_of(version), version.created_ms, version.etag


def restore_into_bucket(
    config: Config,
    saved: BackupRunReader,
    name: Name,
    into: str,
    *,
    overwrite: bool = False,
    allow_public: bool = False,
) -> Extracted:
    """Restore the objects that `name` selects into the bucket `into`, which is created if it is missing.

    Raises Refused (InvalidBucketName) if that bucket cannot be created, and Unavailable (TooFewDisks) if a chunk cannot
    be stored. The errors of `BackupRunReader` and of the metadata client propagate.
    """
    source, keys = saved.query(GetBucket(name.bucket)).bucket, saved.matching_versions(name)
    apply_outbound_config(config.outbound)
    with connect(config) as cluster:
        messages = _ensure_bucket(cluster, saved, source, into)
        access = cluster.call(cluster.admin.meta.read, GetBucketAccess(into))
        bucket, reads = access.bucket, None
        if not allow_public:
            saved_rules = bucket_rules(saved.query(GetBucketAccess(name.bucket)))
            reads = AnonymousReads(name.bucket, saved_rules), AnonymousReads(into, bucket_rules(access))
        command = repr((saved.run.name, name, bucket.bucket_id)).encode()
        record = config.path(config.run) / f"get-{blake3(command).hexdigest(16)}"
        began = _restore_start_revision(record, cluster.call(cluster.admin.read_space).revision)
        rules = _read_lifecycle_rules(cluster, into) if bucket.lifecycle else None
        with closing(VersionWriter(cluster, saved, source, bucket)) as writer:
            restorer = _KeyRestorer(cluster, saved, writer, name.bucket, bucket, overwrite, began, reads, rules)
            done = saved.restore_keys(keys, restorer.restore_key)
    if not done.failed:
        with suppress(OSError):
            record.unlink()
    if lost := len(writer.lost_locks):
        messages.append(
            f"{into} has no object lock, so {lost:,} of the versions were restored without their retention or legal "
            "hold"
        )
    if done.left_out and bucket.versioning == "off":
        messages.append(f"{into} has no versioning, so only current versions were restored")
    elif done.left_out:
        messages.append(
            "an older version cannot be inserted below a newer one; restore into a new bucket to get all versions in "
            "order"
        )
    return replace(done, notes=messages)


def _read_lifecycle_rules(cluster: BlockingClusterConnection, bucket: str) -> Rules | None:
    found = decode(cluster.call(cluster.admin.meta.read, GetLifecycle(bucket)))
    return None if found is None else Rules(found, max(1, round(1000 * cluster.admin.config.timings.lifecycle_day_s)))


def _restore_start_revision(record: Path, current: int) -> int:
    """Return the metadata revision at which the first attempt of this restore began, which is kept in the file
    `record`.

    If the file is lost, the only effect is that `plan_key_restore` writes fewer versions.
    """
    with suppress(OSError, ValueError):
        return int(record.read_text())
    with suppress(OSError):
        record.write_text(str(current))
    return current


def _ensure_bucket(cluster: BlockingClusterConnection, saved: BackupRunReader, source: Bucket, name: str) -> list[str]:
    """Create the bucket `name` if it is missing, and return messages for the user about that.

    Access rules and Object Lock are restored only if the bucket has its original name.
    """
    meta = cluster.admin.meta
    with suppress_refused("NoSuchBucket"):
        cluster.call(meta.read, GetBucket(name))
        return []
    check_bucket_name(name, like_minio=name == source.name)  # a bucket may have come from MinIO
    scheme, disks = source.scheme, cluster.call(cluster.admin.read_space).disks
    if (
        unsupported_coding_reason(scheme, disks)
        if isinstance(scheme, ErasureCoded)
        else scheme.disks > len(writable_disks(disks, 0))
    ):
        # The restored bucket cannot have its original storage scheme, because this cluster has too few disks for it.
        scheme = Replicated(cluster.admin.config.copies)
    command = CreateBucket(name, source.owner, scheme, source.region, {}, None, source.encryption)
    command, lacks = replace(command, compression=source.compression), "access rules and object lock"
    if name == source.name:
        start = bucket_setting_key(source.space, source.bucket_id, "")
        settings = {key.removeprefix(start).decode(): value for key, value in rows_with_prefix(saved.rows, start)}
        # Do not restore share links: they are invalid once their bucket is deleted, and some may have been revoked
        # after the backup.
        settings = {name: value for name, value in settings.items() if not name.startswith(LINK_SETTINGS)}
        command = replace(command, settings=settings, lock=source.lock)
        lacks = "lifecycle rules, replication, notifications, quotas and snapshots"
    cluster.call(meta.commit, command)
    if source.versioning != "off":
        cluster.call(meta.commit, SetVersioning(name, source.versioning))
    messages = [f"the bucket {name} was created, without {lacks}"]
    if scheme != source.scheme:
        messages.append(
            f"{name} uses this cluster's default number of copies, because its original protection needs more disks"
        )
    rules = bucket_rules(cluster.call(meta.read, GetBucketAccess(name)))
    if rules.policy is not None and is_public(rules.policy) and not rules.is_restricted_to_owner:
        messages.append(f"{name} has the public policy that it had in the backup; `trilith policy remove` removes it")
    return messages


@dataclass(frozen=True)
class _KeyRestorer:
    cluster: BlockingClusterConnection
    saved: BackupRunReader
    writer: VersionWriter
    source: str
    bucket: Bucket
    overwrite: bool
    began: int
    reads: tuple[AnonymousReads, AnonymousReads] | None
    """The anonymous access in the backup and in the target bucket, or None if private objects may become public."""
    rules: Rules | None

    def restore_key(self, versions: list[ListedVersion]) -> KeyRestoreOutcome:
        key, by_revision = versions[0].key, {one.revision: one for one in versions}
        if self.bucket.versioning == "off":
            if versions[0].delete_marker:
                return KeyRestoreOutcome("deleted", left_out=len(versions))
            versions = [replace(versions[0], null=True)]
        live, current = self._list_live_versions(key), versions[0]
        there = {*map(_version_identity, live)}
        for one in live:
            self.writer.finish_interrupted_write(key, VersionSelector.from_version_id(version_id_of(one)))
        healed = sum(
            self._restore_lost_chunks(by_revision[one.revision], version_id_of(one))
            for one in versions
            if _version_identity(one) in there
        )
        versioned = self.bucket.versioning == "enabled"
        plan = plan_key_restore(versions, live, overwrite=self.overwrite, began=self.began, versioned=versioned)
        if plan is None:
            return KeyRestoreOutcome("newer")
        writes = [(one, OriginalAttributes(version_id_of(one), one.created_ms, one.etag)) for one in plan.writes]
        if plan.again and not self._is_already_restored(current, live[0]):
            writes.append((current, OriginalAttributes("", time.time_ns() // 1_000_000, current.etag)))
        for listed in [one for one, _ in writes] + [current] * bool(plan.markers):
            self._require_no_exposure(by_revision[listed.revision], is_current=listed == current)
        dates = [one.created_ms for listed, one in writes if listed == current] or [current.created_ms] * bool(
            plan.markers
        )
        self._require_no_expiry(by_revision[current.revision], dates)
        newest: ListedVersion | ObjectDone | None = live[0] if live else None
        damage: Corrupt | Refused | None = None
        for listed, original in writes:
            version = self.saved.version(self.source, by_revision[listed.revision])
            try:
                newest = self.writer.write(key, version, original, _unchanged_object_precondition(newest))
            except (Corrupt, Refused) as error:  # continue, so that the later versions are still restored
                if error.code == "PreconditionFailed":
                    return KeyRestoreOutcome("newer")
                is_left = listed == current and isinstance(newest, ObjectDone) and not newest.delete_marker
                left = "; an earlier version is the current object" * is_left
                damage = type(error)(error.code, f"version {version_id_of(listed)}: {error.message}{left}")
        if damage is not None:
            raise damage
        for marker in plan.markers:
            # The write precondition protects an object that has replaced a delete marker with the version id "null".
            with suppress_refused("PreconditionFailed"):
                self.writer.commit(
                    DeleteObject(
                        self.bucket.name,
                        key,
                        _unchanged_object_precondition(None),
                        VersionSelector.from_version_id(version_id_of(marker)),
                    )
                )
        size, left_out = sum(one.size for one, _ in writes), plan.left_out + len(by_revision) - len(versions)
        if current.delete_marker:
            return KeyRestoreOutcome("deleted", len(writes), size, left_out)
        return KeyRestoreOutcome(
            "restored" if writes or plan.markers or healed else "present", len(writes), size, left_out
        )

    def _require_no_exposure(self, listed: ListedVersion, *, is_current: bool) -> None:
        """Raise Refused (WouldBePublic) if a saved version would be open to more anonymous requests once restored."""
        if self.reads is None or listed.delete_marker:
            return
        (before, after), acl = self.reads, self.saved.version(self.source, listed).acl or ()
        restored_acl = acl if self.writer.is_original_bucket else ()
        if after.publicity(listed.key, restored_acl, is_current=is_current) > before.publicity(
            listed.key, acl, is_current=is_current
        ):
            raise Refused(
                "WouldBePublic",
                f"{self.bucket.name} would make this object public, which it was not in the backup; restore it into "
                "another bucket, or run `trilith backup get` with --allow-public",
            )

    def _require_no_expiry(self, listed: ListedVersion, dates: list[int]) -> None:
        """Raise Refused (WouldExpire) if a lifecycle rule would soon delete a saved version that becomes current with
        the last of these `dates`."""
        if self.rules is None or listed.delete_marker or not dates:
            return
        tags = self.saved.version(self.source, listed).tags
        due = self.rules.current_version_expiration(listed.key, dates[-1], listed.size, tags)
        if due is not None and due.due_ms < 1000 * time.time() + self.rules.day_ms:
            raise Refused(
                "WouldExpire",
                f"the lifecycle rule {due.rule_id!r} of {self.bucket.name} would delete this object again within a "
                "day; change that rule, or restore the object into another bucket",
            )

    def _list_live_versions(self, key: str) -> list[ListedVersion]:
        query, found = ListVersions(self.bucket.name, key, limit=8), list[ListedVersion]()
        while True:
            page = self.cluster.call(self.cluster.admin.meta.read, query)
            found += (one for one in page.versions if one.key == key)
            if page.next_after is None or page.next_after[0] != key:
                return found
            query = replace(query, after_key=key, after_revision=page.next_after[1], limit=1000)

    def _is_already_restored(self, listed: ListedVersion, newest: ListedVersion) -> bool:
        """Return whether the key's newest version is a copy of the saved version `listed`, written by an earlier
        command."""
        if (newest.etag, newest.delete_marker) != (listed.etag, listed.delete_marker):
            return False
        if listed.delete_marker:
            return True
        query = GetObject(self.bucket.name, listed.key, with_holders=False)
        live = self.cluster.call(self.cluster.admin.meta.read, query).version
        described = attrgetter("size", "content_type", "headers", "user_metadata", "tags")
        return described(live) == described(self.saved.version(self.source, listed))

    def _restore_lost_chunks(self, listed: ListedVersion, live_id: str) -> bool:
        """Restore the lost chunks of a version that still exists in the bucket. Returns whether any were lost."""
        cluster, name = self.cluster, ObjectName(self.bucket.name, listed.key, VersionSelector.from_version_id(live_id))
        if not listed.size or not cluster.call(self._is_object_unreadable, name):
            return False
        for _, part in self.saved.parts(self.saved.version(self.source, listed)):
            for ids in batched((ref.chunk_id for ref in part.chunks), IDS_PER_QUERY_MAX, strict=False):
                for chunk_id in cluster.call(find_lost_chunk_ids, cluster.admin, ids):
                    store_restored_chunks(cluster, [self.saved.read_chunk(chunk_id)])
        if cluster.call(self._is_object_unreadable, name):
            fault = (
                f"the version {live_id} cannot be read from any disk, and was rewritten after this backup, "
                "so the backup cannot repair it"
            )
            raise Corrupt(
                "NoGoodCopy", f"{fault}; delete that version and run the command again, or restore into another bucket"
            )
        return True

    async def _is_object_unreadable(self, name: ObjectName) -> bool:
        admin = self.cluster.admin
        readability = ReadabilityChecker(admin.nodes, self.cluster.client, admin.config.limits.inline_bytes)
        return all(await readability.check_which_objects_unreadable([name], admin.meta.deadline()))


def _unchanged_object_precondition(newest: ListedVersion | ObjectDone | None) -> Condition:
    if newest is None or newest.delete_marker:
        return Condition(if_none_match=("*",))
    return Condition(if_match=(newest.etag,), if_made_ms=newest.created_ms)
