"""Authorizes each request before its handler runs, using policies, ACLs and the owner of the bucket.

The rules of identities and buckets are cached with the access revision at which they were read;
`api.core.access.authorization_state` verifies that they are still in force. A denial is always based on rules that were
read after the request arrived.

Most policies treat all keys of a bucket alike. Such a decision is made once for a caller, an action and a bucket, and
is used again until any access rule changes.

As in S3, every caller gets NoSuchBucket for a missing bucket. A caller gets NoSuchKey for a missing object only if the
caller may request a listing that would show that key (S3: 'GetObject', 'Permissions'). In that case, the caller does
not need the permission to read the object.

The name of a bucket may be a snapshot alias: see `api.core.access.aliases`.

A write that was prepared under outdated rules, such
as for another owner, gets 503. Once a read or a commit has confirmed its bucket, a request never continues in a newer
bucket of the same name, except a PUT into an equal bucket of the same owner.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from functools import partial

import trio

from api.core.access.administrators import AdminAuthorizer
from api.core.access.aliases import SnapshotAliasResolver, check_alias_action_is_read_only
from api.core.access.authorization_state import AuthorizationState
from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.encryption import ENCRYPTION_KEYS, upload_condition_keys, with_key_arn
from api.core.access.identities import BUCKET_TAGS, bucket_rules, decode_bucket_tags
from api.core.access.keyring import Keyring
from api.core.access.policies.acl import DELETE_ACTIONS, owner_of_new_object
from api.core.access.policies.actions import READ_SNAPSHOTS
from api.core.access.policies.condition_keys import (
    condition_key_depends_on_client,
    key_applies_to_action,
    prefixed_tag_condition_keys,
)
from api.core.access.policies.decision import UPLOAD_INITIATOR_ACTIONS, Caller, Decision, StoredObject, decide
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.document import Policy
from api.core.access.policies.folders import LISTING_ACTIONS, decide_access_to_key_prefix, decide_for_all_keys
from api.core.access.policies.listings import OBJECT_READ_ACTIONS, decide_if_caller_may_list_key
from api.core.access.policies.statements import Statement
from api.core.access.principal import (
    ConditionValues,
    Context,
    Principal,
    access_denied_error,
    tag_condition_keys,
)
from api.runtime.admission.request_slots import current_ticket
from api.runtime.http.messages import RequestLogFields
from api.runtime.http.records import record
from api.runtime.http.version_ids import selector_version_id
from cluster.errors import Refused, TrilithError, Unavailable
from metaraft.protocol.bucket_snapshots import ALIAS_SUFFIX
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.buckets import STORABLE_BUCKET_NAME
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.changes import Subjects, bucket_subject
from metaraft.protocol.iam.model import ACCESS_SETTINGS, ALL_USERS, AUTHENTICATED_USERS, Acl, Grant
from metaraft.protocol.model import Bucket, DeleteMarker, Upload, Version, VersionSelector
from metaraft.protocol.queries.buckets import (
    BucketAccessFound,
    BucketsFound,
    GetBucket,
    GetBucketAccess,
    GetBucketSetting,
)
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.queries.uploads import GetUpload

_CACHE_MAX = 1024
"""The maximum number of buckets whose access rules are cached, and of cached decisions."""

_DECISIONS_PER_YIELD = 32
"""How many entries of a listing are authorized before yielding to other requests. A large policy makes each decision
slow."""

_EXISTING_TAG = "s3:existingobjecttag/"
_COPY_SOURCE = "s3:x-amz-copy-source"
_BUCKET_TAGS = ("aws:resourcetag/", "s3:buckettag/")

_DENIALS = ("AccessDenied", "Unauthorized")

_EXEMPT_FROM_RATE_LIMITS = ("rest:GET limits", "rest:PUT limits")
"""The operations that are exempt from a bucket's rate limits, so that the limits can be read and changed while clients
exhaust them."""

AUTHORIZATION_SETTINGS = (*ACCESS_SETTINGS, BUCKET_TAGS)
"""The bucket settings that an authorization decision may depend on."""

MISSING_OBJECT_CODES = ("NoSuchKey", "NoSuchVersion")
"""The error codes for an object or version that does not exist."""


@record
class _CachedBucket:
    """A bucket and its access rules, with the version of the access rules (`revision`) at which they were read."""

    row: Bucket
    rules: Rules
    revision: int


@record
class _BucketWideDecision:
    """The decision on an action for all keys of a bucket, by the rules of one access revision."""

    caller: Caller
    """Keeps the caller alive, so that no other caller gets its `id`."""
    revision: int
    bucket: _CachedBucket
    subjects: Subjects
    allowed: Decision | None
    """None if the action is denied, or if each request needs a decision of its own."""


class Authorizer:
    """Authorizes requests by the current policies and ACLs."""

    def __init__(
        self,
        meta: AccessMetadata,
        keyring: Keyring,
        may_exist: Callable[[str], bool],
        region_of: Callable[[Bucket | None], str] | None = None,
        key_arn: Callable[[str], str] = str,
    ) -> None:
        """Create an authorizer.

        `may_exist` returns whether a bucket can have a name; other names are looked up only for the root key.
        `region_of` returns the region that policies see for a bucket, or for a request without a bucket. `key_arn`
        returns the ARN for a KMS key id that a client has sent.
        """
        self.administrators = AdminAuthorizer(meta, keyring)
        self._key_arn = key_arn
        self._region_of = region_of
        self._meta = meta
        self._keyring = keyring
        self._may_exist = may_exist
        self._aliases = SnapshotAliasResolver(meta)
        self._buckets: dict[str, _CachedBucket] = {}
        self._bucket_wide: dict[tuple[int, str, str], _BucketWideDecision] = {}  # by the caller's `id`, action, bucket

    async def require(
        self,
        action: str,
        bucket: str,
        key: str,
        call: Call,
        context: Context,
        version: VersionSelector | None = None,
        *,
        new: bool = False,
        upload: bytes | None = None,
        is_folder: bool = False,
    ) -> None:
        """Check that the caller may perform an action, and record the decision in the call.

        Only an allowed request counts against the rate limits of its bucket. Raises Refused (Unauthorized,
        AccessDenied, InvalidCredentials, NoSuchBucket, or a code in `MISSING_OBJECT_CODES`), and Unavailable.
        """
        check = Check(action, bucket, key, context, version, new, upload, is_folder=is_folder)
        call.context = context
        decide_for, revision = partial(self._authorize_check, check), self._meta.access_revision
        may_be_wide = not is_folder and (key or (action in LISTING_ACTIONS and not new))
        if not (may_be_wide and self._allow_by_bucket_wide_decision(check, call, revision)):
            revision = await decide_for(call)
        call.authorization.add_decision(self._meta, decide_for, revision)
        for row in call.rows.values():
            if (
                row.rates
                and call.notes.operation not in _EXEMPT_FROM_RATE_LIMITS
                and (ticket := current_ticket.get()) is not None
            ):
                ticket.apply_rate_limit(("bucket", row.name), row.rates)

    def _allow_by_bucket_wide_decision(self, check: Check, call: Call, revision: int) -> bool:
        """If the cached rules allow an action on all keys of the bucket, record that in the call and return True."""
        principal, action, name = call.principal, check.action, check.bucket
        if not self._keyring.is_principal_current(principal):
            return False
        wide = self._bucket_wide.get(asked := (id(caller := principal.caller), action, name))
        if wide is None or wide.revision != revision or wide.bucket is not self._buckets.get(name):
            if name.endswith(ALIAS_SUFFIX) or (known := self._cached_bucket_rules(name, call)) is None:
                return False
            if len(self._bucket_wide) >= _CACHE_MAX:
                self._bucket_wide.clear()
            decision, subjects = decide_for_all_keys(caller, action, name, known.rules), (bucket_subject(name),)
            allowed = decision if decision is not None and decision.allowed else None
            wide = self._bucket_wide[asked] = _BucketWideDecision(caller, revision, known, subjects, allowed)
        if wide.allowed is None:
            return False
        call.authorization.subjects.update(principal.subjects, wide.subjects)
        arn = f"arn:aws:s3:::{name}" if action in LISTING_ACTIONS else f"arn:aws:s3:::{name}/{check.key}"
        call.notes.record_decision(action, arn, wide.allowed, allowed=True)
        self._record_bucket(check, call, wide.bucket)
        return True

    def _record_bucket(self, check: Check, call: Call, known: _CachedBucket) -> None:
        call.record_authorized_bucket(known.row, check.context.client)
        if check.action == "s3:PutObject" and call.principal.name != self._keyring.root:
            call.owners[check.bucket] = self._owner_of_new_object(call.principal.name, known.rules)

    async def allows(self, action: str, name: ObjectName, call: Call, context: Context) -> bool:
        """Return whether the caller has an optional permission, which the request can proceed without. A denial is not
        logged."""
        check = Check(action, name.bucket, name.key, context, name.which)

        async def decide_again(call: Call) -> int:
            try:
                return await self._authorize_check(check, call)
            except Refused as error:
                # The request was granted this permission only by stale cached rules, and has relied on it. So make the
                # client retry.
                if error.code in _DENIALS and not call.authorization.confirmed:
                    raise Unavailable(
                        "AccessChanged", f"the permission {action} has just been revoked; try again"
                    ) from None
                raise

        try:
            revision = await self._authorize_check(check, replace(call, notes=RequestLogFields()))
        except Refused as error:
            if error.code not in _DENIALS:
                raise
            return False
        call.authorization.add_decision(self._meta, decide_again, revision)
        return True

    async def allows_on_prefix(self, action: str, bucket: str, prefix: str, call: Call, context: Context) -> bool:
        """Return whether the caller is certainly allowed to perform an action on every key under a prefix.

        The access rules are as recent as the call's last metadata read. Later reads do not repeat the decision, even if
        the rules have changed.
        """
        check = await self._resolve_snapshot_alias(Check(action, bucket, prefix, context, is_folder=True), call)
        caller, known = await self._read_caller_and_bucket_rules(check.bucket, call)
        # If the decision depends on each object's owner and ACL, the answer is not certain, because another account may
        # own some of the objects.
        if known.rules.needs_object_owner_and_acl(action) and not caller.superuser:
            return False
        return (await self._evaluate_rules(caller, check, call, known)).allowed

    async def check_access_to_listed_versions(
        self, bucket: str, listed: Sequence[tuple[Check, Version]], call: Call
    ) -> list[bool]:
        """Return whether each authorization check on a listed object version of one bucket is allowed, using the tags
        and ACLs from the call's last metadata read."""
        name = await self._aliases.bucket_of_alias(bucket, call)
        caller, known = await self._read_caller_and_bucket_rules(name, call)
        aside, verdicts = replace(call, authorization=AuthorizationState()), []
        for check, version in listed:
            aside.authorization.record_version(ObjectName(bucket, check.key, check.version), version)
            resolved = check if name == bucket else replace(check, bucket=name, alias=bucket)
            verdicts.append((await self._evaluate_rules(caller, resolved, aside, known)).allowed)
            if len(verdicts) % _DECISIONS_PER_YIELD == 0:
                await trio.lowlevel.checkpoint()
        call.is_conditional |= aside.is_conditional
        return verdicts

    async def check_access_to_listed_buckets(
        self, listed: BucketsFound, requested: Sequence[tuple[str, str]], call: Call, context: Context
    ) -> list[list[bool]]:
        """Return, for each listed bucket, whether the caller may perform each (action, key) pair in `requested`.

        The call's last reads must have returned the buckets with their `AUTHORIZATION_SETTINGS`, so that no bucket
        needs another query.
        """
        caller = (await self._current_principal(call, fresh=False)).caller
        aside, verdicts = replace(call, authorization=AuthorizationState(), bucket_tags={}), []
        policies = [attached.policy for attached in caller.identity_policies]
        allowing = [
            [one for policy in policies for one in policy.statements_allowing(action)] for action, _ in requested
        ]
        plain: dict[tuple[str, str], tuple[Rules, list[ConditionValues]]] = {}
        for row, settings in zip(listed.buckets, listed.settings, strict=True):
            if settings:
                known = _CachedBucket(row, bucket_rules(BucketAccessFound(row, settings, 0)), 0)
                aside.bucket_tags[row.name] = decode_bucket_tags(settings.get(BUCKET_TAGS))
                checks = [Check(action, row.name, key, context) for action, key in requested]
                verdicts.append([(await self._evaluate_rules(caller, check, aside, known)).allowed for check in checks])
            else:  # without a policy, ACLs and tags, the buckets of one owner and region differ only in their names
                if (row.owner, row.region) not in plain:
                    facts: list[ConditionValues] = [
                        self._request_condition_keys(Check(action, row.name, key, context), row)
                        if caller.condition_keys
                        else {}
                        for action, key in requested
                    ]
                    plain[row.owner, row.region] = bucket_rules(BucketAccessFound(row, {}, 0)), facts
                (rules, facts), arn = plain[row.owner, row.region], f"arn:aws:s3:::{row.name}"
                verdicts.append(verdict := [False] * len(requested))
                for at, (action, key) in enumerate(requested):
                    resource = f"{arn}/{key}" if key else arn
                    if caller.kind == "root" or _any_statement_may_match(allowing[at], resource):
                        verdict[at] = decide(caller, action, resource, facts[at], rules).allowed
            if len(verdicts) % _DECISIONS_PER_YIELD == 0:
                await trio.lowlevel.checkpoint()
        return verdicts

    async def _read_caller_and_bucket_rules(self, bucket: str, call: Call) -> tuple[Caller, _CachedBucket]:
        """Return the caller and the rules of a bucket, as they were in force at the same moment. The call must already
        be authorized for the bucket."""
        while True:
            revision = self._meta.access_revision
            principal, known = (
                await self._current_principal(call, fresh=False),
                await self._get_bucket_rules(bucket, call, fresh=False),
            )
            if call.authorization.are_rules_unchanged_since(self._meta, revision):
                call.check_bucket_not_recreated(known.row)
                return principal.caller, known

    async def authorize_read(self, name: ObjectName, call: Call, context: Context) -> None:
        """Check that the caller may read an object, whether or not it exists. Raises the errors of `require`
        otherwise."""
        action = "s3:GetObject" if name.which is None else "s3:GetObjectVersion"
        try:
            await self.require(action, name.bucket, name.key, call, context, name.which)
        except Refused as error:
            raise (
                access_denied_error(call.principal, "do GetObject") if error.code in MISSING_OBJECT_CODES else error
            ) from None

    async def hide_missing_object(self, error: Refused, bucket: str, key: str, call: Call, context: Context) -> None:
        """If `error` reports a missing object, check that the caller may list its key. Otherwise raise an access error,
        which hides that the object is missing."""
        if error.code == "NoSuchVersion":
            with suppress(Refused):
                await self._authorize_check(Check("s3:ListBucketVersions", bucket, "", context, listed=key), call)
                return
        if error.code in MISSING_OBJECT_CODES:
            check = Check("s3:ListBucket", bucket, "", context, listed=key)
            if not self._allow_by_bucket_wide_decision(check, call, self._meta.access_revision):
                await self._authorize_check(check, call)

    async def authorize_any_of_actions(self, actions: tuple[str, ...], bucket: str, call: Call) -> None:
        """Check that the caller may perform at least one of the actions on some object of the bucket, or on anything if
        `bucket` is empty.

        Use it for requests whose body lists the resources, so that the body of a hopeless request is not read. A call
        to `require` must follow. Raises Refused like `require`.
        """
        if bucket.endswith(ALIAS_SUFFIX) and await self._aliases.bucket_of_alias(bucket, call) != bucket:
            check_alias_action_is_read_only(actions[0], bucket, call)
        fresh = False
        while True:
            revision = self._meta.access_revision
            rules = (await self._get_bucket_rules(bucket, call, fresh=fresh)).rules if bucket else None
            principal = await self._current_principal(call, fresh=fresh and not bucket)
            if _may_perform_any_action(actions, principal.caller, rules):
                return
            if fresh and call.authorization.are_rules_unchanged_since(self._meta, revision):
                call.notes.record_denial(f"not allowed on any {'object of the bucket' if bucket else 'bucket'}")
                raise access_denied_error(call.principal, f"do {actions[0].removeprefix('s3:')}")
            fresh = True

    async def authorize_tag_copy(
        self, source: ObjectName, target: ObjectName, call: Call, context: Context, tags: Mapping[str, str]
    ) -> None:
        """Check that the caller may copy these tags from one object to another. Raises the errors of `require`
        otherwise."""
        if tags:
            reading = "s3:GetObjectTagging" if source.which is None else "s3:GetObjectVersionTagging"
            await self.require(reading, source.bucket, source.key, call, context, source.which)
            await self.require(
                "s3:PutObjectTagging",
                target.bucket,
                target.key,
                call,
                context.with_condition_keys(tag_condition_keys(tags)),
            )

    @property
    def revision(self) -> int:
        """The newest access revision (the version number of the cluster's access rules) that this process has seen."""
        return self._meta.access_revision

    def are_bucket_rules_unchanged(self, bucket: str, since: int) -> bool:
        """Return whether the access rules of a bucket have certainly not changed between `since` and the newest known
        access revision (the version number of the cluster's access rules)."""
        return self._meta.access_changes.are_rules_unchanged_since_revision((bucket_subject(bucket),), since)

    async def check_bucket_rules(self, bucket: str, call: Call, accept: Callable[[Rules], object]) -> Rules:
        """Validate the access rules of a bucket with `accept`, which refuses by raising an error, and return the rules.

        `accept` is called again if the rules change before the call's next metadata read or commit. Raises Refused
        (NoSuchBucket), Unavailable.
        """
        if bucket.endswith(ALIAS_SUFFIX):
            # Read the snapshot alias from the metadata to check that it still exists, because the cache may still list
            # a removed alias.
            await call.read(self._meta, GetBucket(bucket))
            bucket = await self._aliases.bucket_of_alias(bucket, call)

        async def accept_again(call: Call) -> int:
            revision = self._meta.access_revision
            return max(revision, (await self._validate_bucket_rules(bucket, call, accept)).revision)

        revision = self._meta.access_revision
        known = await self._validate_bucket_rules(bucket, call, accept)
        call.authorization.add_decision(self._meta, accept_again, max(revision, known.revision))
        return known.rules

    async def _validate_bucket_rules(self, bucket: str, call: Call, accept: Callable[[Rules], object]) -> _CachedBucket:
        if (known := self._cached_bucket_rules(bucket, call)) is not None:
            try:
                accept(known.rules)
            except TrilithError:
                pass  # the cached rules may be stale, so read them again before refusing
            else:
                return known
        known = await self._read_and_cache_bucket(bucket, call)
        try:
            accept(known.rules)
        except Refused as error:
            if error.code == "AccessDenied":
                call.notes.record_denial(error.message)
            raise
        return known

    async def _authorize_check(self, check: Check, call: Call) -> int:
        """Decide one authorization question, and return the access revision (version of the access rules) at which it
        was allowed. Raises Refused if it is denied."""
        if check.bucket.endswith(ALIAS_SUFFIX):
            check = await self._resolve_snapshot_alias(check, call)
        fresh, arn = False, check.arn
        call.notes.record_action(check.action, arn)
        if check.alias:
            check_alias_action_is_read_only(check.action, check.alias, call)
        while True:
            revision = self._meta.access_revision
            try:
                decision = await self._decide(check, call, fresh=fresh)
                missing = await self._missing_object_error(check, call) if fresh and decision.by == "nothing" else None
            except Refused as error:
                if error.code == "NoSuchBucket" and call.principal.kind == "root":
                    return revision  # a missing bucket needs no protection, and the operation itself reports the error
                raise
            if not call.authorization.are_rules_unchanged_since(self._meta, revision):
                continue  # the rules changed during the decision and may be inconsistent, so decide again
            if decision.allowed or fresh:
                call.notes.record_decision(check.action, arn, decision, allowed=decision.allowed)
            if decision.allowed:
                return revision
            if fresh:
                hint = _denial_hint(check, call.principal.caller, decision)
                raise missing or access_denied_error(call.principal, f"do {check.action.removeprefix('s3:')}", hint)
            fresh = True

    async def _resolve_snapshot_alias(self, check: Check, call: Call) -> Check:
        """Return the authorization check with a snapshot alias (a bucket name that addresses a snapshot) replaced by
        the name of the snapshot's bucket. Raises Refused (NoSuchBucket), Unavailable."""
        name = await self._aliases.bucket_of_alias(check.bucket, call)
        return check if name == check.bucket else replace(check, bucket=name, alias=check.bucket)

    async def _missing_object_error(self, check: Check, call: Call) -> Refused | None:
        """Return NoSuchKey or NoSuchVersion for a read that no policy or ACL allows, if the object is missing and the
        caller may list its key. Otherwise return None."""
        if check.action not in OBJECT_READ_ACTIONS:
            return None
        action = "s3:ListBucket" if check.version is None else "s3:ListBucketVersions"
        listing = Check(action, check.bucket, "", check.context, listed=check.key, alias=check.alias)
        if not (await self._decide(listing, call, fresh=False)).allowed:
            return None
        found = await self._read_version(ObjectName(check.alias or check.bucket, check.key, check.version), call)
        if found is not None and (check.version is not None or not isinstance(found.body, DeleteMarker)):
            return None
        code = "NoSuchKey" if check.version is None else "NoSuchVersion"
        return Refused(code, f"there is no object {check.key[:200]!r}", detail={"key": check.key})

    async def explain(self, caller: Caller, check: Check, call: Call, policy: Policy | None = None) -> Decision:
        """Return the decision that a request by `caller` would get under the current rules, or with `policy` as the
        bucket's policy.

        `call` belongs to the operator who asks. Raises Refused (NoSuchBucket), Unavailable.
        """
        check = await self._resolve_snapshot_alias(check, call)
        if check.alias:
            check_alias_action_is_read_only(check.action, check.alias, call)
        known = await self._read_and_cache_bucket(check.bucket, call) if check.needs_bucket_rules else None
        if known is not None and policy is not None:
            known = replace(known, rules=replace(known.rules, policy=policy))
        return await self._evaluate_rules(caller, check, call, known)

    async def _decide(self, check: Check, call: Call, *, fresh: bool) -> Decision:
        on_bucket, known = check.needs_bucket_rules, None
        principal = await self._current_principal(call, fresh=fresh and not on_bucket)
        if on_bucket:
            known = await self._get_bucket_rules(check.bucket, call, fresh=fresh)
            self._record_bucket(check, call, known)
        return await self._evaluate_rules(principal.caller, check, call, known)

    async def _evaluate_rules(self, caller: Caller, check: Check, call: Call, known: _CachedBucket | None) -> Decision:
        if check.alias:
            past = await self._evaluate_rules(
                caller, Check(READ_SNAPSHOTS, check.bucket, "", check.context), call, known
            )
            if not past.allowed:
                return past
        keys = caller.condition_keys
        row, rules = (None, None) if known is None else (known.row, known.rules)
        if rules is not None and rules.policy is not None:
            keys |= rules.policy.condition_keys
            if keys and caller.kind == "anonymous":
                used = rules.policy.relevant_condition_keys(check.action, check.arn, caller.principal_names)
                call.is_conditional |= any(map(condition_key_depends_on_client, used))
        facts = await self._load_condition_keys(keys, check, row, call) if keys else {}
        if check.listed:
            return decide_if_caller_may_list_key(caller, check.action, check.arn, facts, rules, check.listed)
        if check.is_folder and rules is not None:
            return decide_access_to_key_prefix(caller, check.action, check.arn, facts, rules)
        stored = None
        if known is not None and check.key:
            needs_tags = bool(keys) and any(key.startswith(_EXISTING_TAG) for key in keys)
            if check.new:
                stored = StoredObject(
                    self._owner_of_new_object(caller.account, known.rules), _acl_of_new_object(caller, known.rules)
                )
            elif check.alias and (needs_tags or known.rules.needs_object_owner_and_acl(check.action)):
                return await self._decide_for_snapshot_object(caller, check, call, known, facts, needs_tags=needs_tags)
            elif needs_tags or known.rules.needs_object_owner_and_acl(check.action):
                named = ObjectName(check.bucket, check.key, check.version)
                version = await call.authorization.record_dependency_on_object(
                    named, partial(self._read_version, named, call)
                )
                if version is not None:
                    stored = StoredObject(self.object_owner_account(version, known.row), version.acl or ())
                    facts |= prefixed_tag_condition_keys("s3:existingobjecttag", version.tags)
        decision = decide(caller, check.action, check.arn, facts, rules, stored)
        if (
            decision.by == "nothing"
            and check.upload is not None
            and check.action in UPLOAD_INITIATOR_ACTIONS
            and caller.account
        ):
            upload = await self._read_upload(GetUpload(check.bucket, check.key, check.upload), call)
            initiator = "" if upload is None else upload.initiator
            return decide(caller, check.action, check.arn, facts, rules, stored, initiator)
        return decision

    async def _load_condition_keys(
        self, keys: frozenset[str], check: Check, row: Bucket | None, call: Call
    ) -> dict[str, str | tuple[str, ...]]:
        """Return the values of the request's condition keys (`_request_condition_keys`), plus the values of any `keys`
        that need a lookup."""
        facts = self._request_condition_keys(check, row)
        if row is not None and any(key.startswith(_BUCKET_TAGS) for key in keys):
            tags = await self._bucket_tags(row.name, call)
            facts |= prefixed_tag_condition_keys("aws:resourcetag", tags) | prefixed_tag_condition_keys(
                "s3:buckettag", tags
            )
        if not ENCRYPTION_KEYS.isdisjoint(keys):
            if check.upload is not None and check.action == "s3:PutObject":
                upload = await self._read_upload(GetUpload(check.bucket, check.key, check.upload), call)
                facts = facts if upload is None else upload_condition_keys(facts, upload.encryption)
            facts = with_key_arn(facts, self._key_arn)
        if _COPY_SOURCE in keys and isinstance(source := facts.get(_COPY_SOURCE), str):
            name, slash, key = source.partition("/")
            facts[_COPY_SOURCE] = await self._aliases.bucket_of_alias(name, call) + slash + key
        return facts

    async def _decide_for_snapshot_object(
        self,
        caller: Caller,
        check: Check,
        call: Call,
        known: _CachedBucket,
        facts: ConditionValues,
        *,
        needs_tags: bool,
    ) -> Decision:
        """Decide a request for an object in a snapshot alias (a bucket name that addresses a snapshot).

        Nobody can change the ACL of a version that a snapshot preserves, so only its grants to the bucket's owner
        count. A Deny applies if it matches either the version's tags in the snapshot or its latest tags.
        """
        name = ObjectName(check.alias, check.key, check.version)
        version = call.authorization.last_read_version(name) or await self._read_version(name, call)
        if version is None:
            return decide(caller, check.action, check.arn, facts, known.rules)
        acl = tuple(grant for grant in version.acl or () if grant.grantee == known.row.owner)
        stored = StoredObject(self.object_owner_account(version, known.row), acl)

        def decide_with_tags(tags: Mapping[str, str]) -> Decision:
            tagged = {**facts, **prefixed_tag_condition_keys("s3:existingobjecttag", tags)}
            return decide(caller, check.action, check.arn, tagged, known.rules, stored)

        if needs_tags:
            today = decide_with_tags(await self._latest_version_tags(check, version, call))
            if not today.allowed and today.by == "statement":
                return today
        return decide_with_tags(version.tags)

    async def _latest_version_tags(self, check: Check, version: Version, call: Call) -> Mapping[str, str]:
        """Return the latest tags of a version in a snapshot alias: its current tags, or its tags when it was renamed,
        replaced or deleted."""
        which = VersionSelector(None if version.null else version.revision)
        now = await self._read_version(ObjectName(check.bucket, check.key, which), call)
        if now is not None and now.revision == version.revision:
            return now.tags
        query = GetObject(check.alias, check.key, with_holders=False, which=check.version)
        last = (await self._meta.read(query, deadline=call.deadline, trace_id=call.trace_id)).last_tags
        return version.tags if last is None else last

    def _request_condition_keys(self, check: Check, bucket: Bucket | None) -> dict[str, str | tuple[str, ...]]:
        """Return the condition keys that come from the request, its object version and its bucket.

        Only the keys that belong to the action are included. Otherwise a client could satisfy the condition of an Allow
        with a parameter or header that has no effect, such as `prefix` on a read of an object.
        """
        facts = {key: value for key, value in check.context.facts().items() if key_applies_to_action(check.action, key)}
        if self._region_of is not None:
            facts.setdefault("aws:requestedregion", self._region_of(bucket))
        if check.version is not None:
            facts["s3:versionid"] = selector_version_id(check.version)
        return facts

    def writer_account(self, account: str, rules: Rules) -> str:
        """Return the canonical id of the account that counts as the writer of an object.

        The superuser acts as the owner of the bucket. So does an anonymous caller, whom nobody could identify later.
        """
        return rules.owner if account in ("", self._keyring.root) else account

    def _owner_of_new_object(self, account: str, rules: Rules) -> str:
        return owner_of_new_object(rules.ownership, rules.owner, self.writer_account(account, rules), ())

    async def _current_principal(self, call: Call, *, fresh: bool) -> Principal:
        principal = await self._keyring.refresh_principal(
            call.principal, deadline=call.deadline, trace_id=call.trace_id, fresh=fresh
        )
        call.update_principal(principal)
        return principal

    async def _get_bucket_rules(self, name: str, call: Call, *, fresh: bool) -> _CachedBucket:
        known = self._cached_bucket_rules(name, call)
        return await self._read_and_cache_bucket(name, call) if fresh or known is None else known

    def _cached_bucket_rules(self, name: str, call: Call) -> _CachedBucket | None:
        """Return the cached rules of a bucket, or None if they are missing or stale. In both cases, record that the
        call depends on this bucket's rules."""
        subject = bucket_subject(name)
        call.authorization.subjects.add(subject)
        known = self._buckets.get(name)
        if known is None or not known.revision:
            return None
        return (
            known if self._meta.access_changes.are_rules_unchanged_since_revision((subject,), known.revision) else None
        )

    async def _read_and_cache_bucket(self, name: str, call: Call) -> _CachedBucket:
        try:
            known = await self._read_bucket(name, call)
        except Refused:
            self._buckets.pop(name, None)
            raise
        if len(self._buckets) >= _CACHE_MAX:
            self._buckets.clear()
        if self._may_exist(name):
            self._buckets[name] = known
        return known

    async def _read_bucket(self, name: str, call: Call) -> _CachedBucket:
        """Read a bucket and its access rules."""
        # Only the root key reaches a bucket with an invalid name, to empty and delete it. A policy for the objects of
        # `photos` would also match a bucket named `photos/restored`.
        if not (self._may_exist(name) or (call.principal.kind == "root" and STORABLE_BUCKET_NAME.fullmatch(name))):
            raise Refused("NoSuchBucket", f"there is no bucket {name[:80]!r}")
        found = await self._meta.read(GetBucketAccess(name), deadline=call.deadline, trace_id=call.trace_id)
        return _CachedBucket(found.bucket, bucket_rules(found), found.access_revision)

    async def _bucket_tags(self, name: str, call: Call) -> Mapping[str, str]:
        """Return the tags of a bucket. Changing them does not raise the access revision (the version number that
        invalidates cached rules), so each call reads them once instead of using a cache."""
        if name not in call.bucket_tags:
            call.bucket_tags[name] = decode_bucket_tags(
                (await call.read(self._meta, GetBucketSetting(name, BUCKET_TAGS))).value
            )
        return call.bucket_tags[name]

    async def _read_version(self, name: ObjectName, call: Call) -> Version | None:
        query = GetObject(name.bucket, name.key, with_holders=False, which=name.which)
        try:
            return (await self._meta.read(query, deadline=call.deadline, trace_id=call.trace_id)).version
        except Refused:
            return None

    async def _read_upload(self, query: GetUpload, call: Call) -> Upload | None:
        """Read an upload, or return None if it is missing. Decisions only use its initiator and its encryption, which
        never change."""
        try:
            return (await self._meta.read(query, deadline=call.deadline, trace_id=call.trace_id)).upload
        except Refused:
            return None

    def object_owner_account(self, version: Version, bucket: Bucket) -> str:
        """Return the canonical id of the account that owns an object, assuming that the bucket does not enforce
        BucketOwnerEnforced."""
        return bucket.owner if version.owner in ("", self._keyring.root) else version.owner


def _denial_hint(check: Check, caller: Caller, decision: Decision) -> str:
    """Return the likely cause of a denial, as the end of its message. It reveals nothing about the bucket."""
    if check.alias:
        return f"; reading a snapshot alias also needs {READ_SNAPSHOTS}, which the permission `past` grants"
    if check.action == "s3:ListBucket" and decision.by == "nothing" and "s3:prefix" in caller.condition_keys:
        return "; with a permission for one folder, name that folder with its final slash"
    return ""


def _acl_of_new_object(caller: Caller, rules: Rules) -> Acl:
    """Return the grants that a writer has on the object that it creates.

    In S3 an anonymous writer owns its object, and so may choose the object's ACL. In Trilith the bucket's owner owns
    that object. So an anonymous writer is granted only the permission to set the object's ACL, and only if the bucket's
    ACL lets everybody write.
    """
    is_open = any(grant.grantee == ALL_USERS and grant.permission in ("WRITE", "FULL_CONTROL") for grant in rules.acl)
    return (Grant(ALL_USERS, "WRITE_ACP"),) if is_open and caller.kind == "anonymous" else ()


def _any_statement_may_match(statements: list[Statement], arn: str) -> bool:
    """Return whether any statement could match this ARN. When a user's access to all buckets is checked, this quick
    test settles most buckets without building their condition keys."""
    for statement in statements:  # noqa: SIM110 - a generator would cost more than the check
        if statement.may_match_resource(arn):
            return True
    return False


def _may_perform_any_action(actions: tuple[str, ...], caller: Caller, rules: Rules | None) -> bool:
    """Return whether the caller may perform one of the actions on some resource, ignoring resources and conditions."""

    def allows(policy: Policy) -> bool:
        return any(policy.statements_allowing(action) for action in actions)

    if not all(
        allows(limit.policy) for limit in (caller.limiting_policies if rules is None else caller.key_policy_limit)
    ):
        return False
    if any(allows(attached.policy) for attached in caller.identity_policies):
        return True
    if rules is None:
        return caller.kind == "root"
    if caller.kind == "root" and (caller.superuser or caller.account == rules.owner):
        return True
    if (policy := rules.policy) is not None and any(
        statement.covers_principal(caller.principal_names)
        for action in actions
        for statement in policy.statements_allowing(action)
    ):
        return True
    by_acl = (
        bool(caller.account) and rules.ownership != "BucketOwnerEnforced" and not DELETE_ACTIONS.isdisjoint(actions)
    )
    return by_acl and any(grant.grantee in (caller.account, AUTHENTICATED_USERS, ALL_USERS) for grant in rules.acl)
