"""Plans the next batch of a job: reads the keys that differ between source and target, and authorizes the change of
each key.

A key needs the permissions of the equivalent S3 requests: a copy including its tags, ACL and named key, and a delete. A
job's dry run and the job itself both use this module, so they agree.
"""

from dataclasses import dataclass, field
from functools import partial
from itertools import compress

from api.core.access.authorizer import Authorizer
from api.core.access.encryption import upload_condition_keys
from api.core.access.policies.acl import acl_condition_keys, canned_acl
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.public_access import blocks_acl
from api.core.access.principal import ConditionValues, Context, access_denied_error, tag_condition_keys
from api.core.data.readability import CONTENT_LOST_MESSAGE, ReadabilityChecker
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import read
from api.core.operations.jobs.actors import CallWithContext
from api.core.operations.names import decode_key
from cluster.errors import Refused, Unavailable, suppress_refused
from metaraft.protocol.bucket_snapshots import Point
from metaraft.protocol.client import Metadata
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.jobs import JobScope, JobStep, QuotaReservations, Skip
from metaraft.protocol.model import Parts, Version
from metaraft.protocol.queries.jobs import JobPairsFound, ListJobPairs, SourceTargetPair
from metaraft.protocol.rewrites import target_storage_format

_PER_KEY_ERRORS = frozenset(
    {
        "AccessDenied",
        "InvalidKey",
        "KeyTooLong",
        "KeyExists",
        "NamedKeyDisabled",
        "NamedKeyUnusable",
        "NoSuchNamedKey",
        "NoSuchKey",
        "ContentLost",
        "NeedsCopy",
        "NotDurable",
        "QuotaExceeded",
    }
)
"""Error codes that concern only one key. A job skips that key and continues with the next key."""


@dataclass(slots=True)
class Batch:
    """The planned changes for one range of keys. The range ends at `until`, or at the last key if that is None.

    `allowed` has the authorized changes, `kept` the new keys that stay, and `skipped` the keys that cannot be changed.
    `unchanged` counts the keys that need no change. `plain` counts the restored objects that stay unencrypted in a
    bucket with default encryption, and `weaker` the objects whose encryption the job weakens. `reserved` is the quota
    that the batches so far would use, which is passed on to the next batch.
    """

    until: str | None
    unchanged: int
    plain: int = 0
    weaker: int = 0
    reserved: QuotaReservations = field(default_factory=dict)
    allowed: list[SourceTargetPair] = field(default_factory=list)
    kept: list[SourceTargetPair] = field(default_factory=list)
    skipped: list[Skip] = field(default_factory=list)

    @property
    def steps(self) -> tuple[JobStep, ...]:
        return tuple(pair.step for pair in self.allowed)


class BatchPlanner:
    """Plans and authorizes the batches of a job. Methods raise Unavailable, and Refused if the entire job cannot
    continue."""

    def __init__(
        self, meta: Metadata, authorizer: Authorizer, keys: ObjectKeys, readability: ReadabilityChecker
    ) -> None:
        self._readability = readability
        self._meta = meta
        self._authorizer = authorizer
        self._keys = keys

    async def authorize_listing(self, bucket: str, prefix: str, acting: CallWithContext) -> None:
        """Check that the caller may list the keys under a prefix, because a job reveals their names. Raises Refused
        otherwise."""
        context = acting.context.with_condition_keys({"s3:prefix": prefix})
        await self._authorizer.require("s3:ListBucket", bucket, "", acting.call, context)

    async def authorize_rename_prefixes(self, scope: JobScope, acting: CallWithContext) -> None:
        """Check that the caller may change every key under both prefixes of a rename, because the rename blocks other
        writers there. Raises Refused if a policy denies any part of them, even an empty one, or depends on tags."""
        await self._authorize_all_keys_under_prefix(("s3:DeleteObject",), scope.bucket, scope.prefix, acting)
        await self._authorize_all_keys_under_prefix(
            ("s3:DeleteObject", "s3:PutObject"), scope.to_bucket, scope.to_prefix, acting
        )

    async def _authorize_all_keys_under_prefix(
        self, actions: tuple[str, ...], bucket: str, prefix: str, acting: CallWithContext
    ) -> None:
        for action in actions:
            with suppress_refused("AccessDenied"):
                return await self._authorizer.require(action, bucket, prefix, *acting, is_folder=True)
        folder = f"{bucket}/{prefix}"[:200]
        raise access_denied_error(
            acting.call.principal, f"change every key under {folder!r} (a rename of this size locks all of these keys)"
        )

    async def plan_batch(
        self,
        scope: JobScope,
        base: Point | None,
        after: str,
        acting: CallWithContext,
        *,
        has_target: bool = True,
        reserved: QuotaReservations | None = None,
    ) -> Batch:
        """Plan and authorize a job's batch of keys that follows the key `after`.

        The plan cannot be applied once it is stale: a commit by the same call has no effect if the access rules have
        changed, and a step has no effect if its object versions have changed. Without `has_target`, only the source is
        authorized. With `reserved`, keys that would exceed a quota are skipped.
        """
        call = acting.call
        query = ListJobPairs(scope, base, after, reserved, call.principal.name)
        found = await read(self._meta, query, call)
        await self.authorize_listing(found.source, scope.prefix, acting)
        found, unreadable = await self._find_unreadable_sources(scope, found, acting)
        batch = Batch(
            found.until, found.unchanged, reserved=found.pairs[-1].reserved if found.pairs else reserved or {}
        )
        for pair in found.pairs:
            if pair.source is None and scope.keeps_new:
                batch.kept.append(pair)
                continue
            try:
                if pair.source is not None:
                    await self._authorize_source_object(scope, ObjectName(found.source, pair.key), pair.source, acting)
                if has_target:
                    await self._authorize_target_object(scope, pair, acting)
                self._check_step_possible(scope, found, pair, is_lost=pair.key in unreadable)
            except Refused as error:
                if error.code not in _PER_KEY_ERRORS:
                    raise
                batch.skipped.append(Skip(pair.key, error.code, error.message))
            else:
                batch.allowed.append(pair)
                batch.plain += scope.leaves_object_unencrypted(pair.source, found.target, found.level)
                batch.weaker += scope.weakens_encryption(pair.source, pair.target, found.target, found.level)
        call.authorization.forget_object_versions()
        return batch

    def _check_step_possible(
        self, scope: JobScope, found: JobPairsFound, pair: SourceTargetPair, *, is_lost: bool
    ) -> None:
        """Check that the job's change to one key would neither do harm nor be refused by its commit. Raises Refused
        otherwise."""
        if is_lost:
            raise Refused("ContentLost", CONTENT_LOST_MESSAGE)
        if pair.no_room:
            raise Refused("QuotaExceeded", pair.no_room)
        source, target = pair.source, found.target
        if source is None or scope.kind != "rename" or scope.bucket == scope.to_bucket:
            return
        if not _meets_default_encryption(source, target.encryption or BucketEncryption()):
            raise Refused(
                "NeedsCopy", f"the bucket {target.name!r} requires a different encryption; copy the object instead"
            )
        is_single = found.origin is not None and target_storage_format(found.origin, source).scheme.disks == 1
        if is_single and target.scheme.disks > 1 and isinstance(source.body, Parts):
            raise Refused(
                "NotDurable",
                f"the object has only one replica, but the bucket {target.name!r} requires redundancy; "
                "copy the object instead",
            )

    async def _find_unreadable_sources(
        self, scope: JobScope, found: JobPairsFound, acting: CallWithContext
    ) -> tuple[JobPairsFound, set[str]]:
        """Check which source objects of a page are readable. Return the part of the page that was checked in time, and
        the keys whose sources are unreadable.

        A clone, or a rename to an unused name, overwrites nothing and leaves each object as readable as it was, so
        these sources are not checked.
        """
        readability = self._readability

        def source_to_check(pair: SourceTargetPair) -> ObjectName | None:
            if pair.source is None or (pair.target is None and scope.kind != "restore"):
                return None
            return ObjectName(found.source, pair.key) if isinstance(pair.source.body, Parts) else None

        was_settled = readability.nodes.has_no_starting_daemons()
        verdicts = await readability.check_which_objects_unreadable(
            [*map(source_to_check, found.pairs)], acting.call.deadline
        )
        if any(verdicts) and not (was_settled and readability.nodes.has_no_starting_daemons()):
            raise Unavailable("NoCopyReached", "the disks that store some of the objects are not responding yet")
        unreadable = {pair.key for pair in compress(found.pairs, verdicts)}
        return found.truncated_to_count(len(verdicts)) if len(verdicts) < len(found.pairs) else found, unreadable

    async def _authorize_source_object(
        self, scope: JobScope, name: ObjectName, version: Version, acting: CallWithContext
    ) -> None:
        call, context = acting
        await _pin_version_for_authorization(name, version, acting)
        require = partial(self._authorizer.require, bucket=name.bucket, key=name.key, call=call, context=context)
        await require("s3:GetObject")
        if version.tags:
            await require("s3:GetObjectTagging")
        if scope.kind == "rename":
            await require("s3:DeleteObject")
        await self._keys.authorize_decrypt(version.encryption, (scope.bucket, name.key), call)

    async def _authorize_target_object(self, scope: JobScope, pair: SourceTargetPair, acting: CallWithContext) -> None:
        (call, context), version = acting, pair.source
        bucket, key = scope.to_bucket, decode_key(scope.target_key(pair.key).encode())
        await _pin_version_for_authorization(ObjectName(bucket, key), pair.target, acting)
        if version is None:
            await self._authorizer.require("s3:DeleteObject", bucket, key, call, context)
            return
        acl = version.acl if bucket == scope.bucket else None
        is_exclusive = scope.kind == "rename" and not scope.overwrites
        context = Context(
            context.client, partial(_copy_condition_keys, context, scope, pair, is_exclusive=is_exclusive)
        )
        await self._authorizer.require("s3:PutObject", bucket, key, call, context)
        if version.tags:
            await self._authorizer.require("s3:PutObjectTagging", bucket, key, call, context)
        if acl and acl != canned_acl("private", version.owner):
            await self._authorizer.check_bucket_rules(bucket, call, partial(_check_acl_not_blocked, acl, acting))
            await self._authorizer.require("s3:PutObjectAcl", bucket, key, call, context, new=True)
        await self._keys.authorize_encrypt(version.encryption, (bucket, key), call)
        if is_exclusive and pair.target is not None:
            raise Refused(
                "KeyExists", f"{key[:200]!r} already exists, and the rename does not have the overwrite option"
            )


def _meets_default_encryption(version: Version, default: BucketEncryption) -> bool:
    """Return whether an object is encrypted as strongly as the bucket's default encryption requires for new objects."""
    if version.encryption is None:
        return default.mode is None
    if version.encryption.mode == "customer":
        return not default.blocks_customer_keys
    return default.protection_level < 2 or version.encryption.key.name == default.key_name


async def _pin_version_for_authorization(name: ObjectName, version: Version | None, acting: CallWithContext) -> None:
    """Make the authorization of an object key use the object version that the job's batch has already read."""

    async def known_version() -> Version | None:
        return version

    await acting.call.authorization.record_dependency_on_object(name, known_version)


def _check_acl_not_blocked(acl: Acl, acting: CallWithContext, rules: Rules) -> None:
    if rules.ownership != "BucketOwnerEnforced" and blocks_acl(rules.block, acl):
        raise access_denied_error(acting.call.principal, "give an object a public ACL")


def _copy_condition_keys(
    context: Context, scope: JobScope, pair: SourceTargetPair, *, is_exclusive: bool
) -> ConditionValues:
    """Return the condition keys of a CopyObject request that would create the same version."""
    version = pair.source
    assert version is not None, "a copy step always has a source version"
    facts = {**context.facts(), **tag_condition_keys(version.tags), "s3:objectcreationoperation": "true"}
    facts["s3:x-amz-copy-source"] = f"{scope.bucket}/{pair.key}"
    if is_exclusive:
        facts["s3:if-none-match"] = "*"
    if version.storage_class is not None:
        facts["s3:x-amz-storage-class"] = version.storage_class.name
    if version.acl and scope.bucket == scope.to_bucket:
        facts |= acl_condition_keys(version.acl)
    return upload_condition_keys(facts, version.encryption)
