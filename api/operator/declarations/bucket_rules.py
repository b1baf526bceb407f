"""Converts a bucket table's lifecycle, notification and replication rules from and to their S3 form."""

from functools import partial

import msgspec

from api.core.events.notifications.buckets import BucketNotifications
from api.core.events.notifications.rules import Rule
from api.core.events.notifications.schema import EVENT_ALIASES, default_rule_id
from api.core.events.targets import queue_arn, target_name_from_arn
from api.core.operations.lifecycle import configuration as lifecycle
from api.core.operations.lifecycles import Lifecycles
from api.core.operations.replication import configuration as replication
from api.core.operations.replications import Replications
from api.operator.declarations.kinds import FieldGroup, Fields
from api.operator.declarations.schema import (
    BucketTable,
    LifecycleRule,
    NoncurrentTransition,
    NotificationRule,
    ReplicationRule,
    Transition,
)
from api.operator.declarations.site import TargetCluster
from api.operator.declarations.units import format_exact_size, parse_amount
from api.steward.replication.examination import check_target_for_rule
from metaraft.protocol.queries.replication import GetReplication

_BY_CLASS = "varies_by_storage_class"


def _s3_filter(prefix: str, tags: dict[str, str], **sizes: int) -> Fields:
    """Build the S3 `Filter` element for a prefix, tags and size limits."""
    pairs = [{"Key": key, "Value": value} for key, value in tags.items()]
    others: Fields = {"Prefix": prefix, **sizes} if prefix else {**sizes}
    if len(others) + len(pairs) > 1:
        return {"And": others | {"Tags": pairs}}
    return {"Tag": pairs[0]} if pairs else others


# ---- lifecycle


def _lifecycle_operations(site: TargetCluster) -> Lifecycles:
    # A file that was exported from any cluster must apply.
    return Lifecycles(site.meta, site.buckets, site.config.timings.lifecycle_day_s, cleans_up_by_tag=True)


async def _read_lifecycle(site: TargetCluster, name: str) -> Fields:
    found = await _lifecycle_operations(site).get(name, site.new_call())
    stored = lifecycle.Configuration(()) if found is None else found.configuration
    return {
        "lifecycle": [_lifecycle_rule_from_s3(rule) for rule in stored.rules],
        "archive_small": stored.transition_default_minimum_object_size == _BY_CLASS,
    }


def _lifecycle_rule_from_s3(rule: lifecycle.Rule) -> LifecycleRule:
    scope, expiration = rule.scope, rule.expiration or lifecycle.Expiration()
    noncurrent = rule.noncurrent_version_expiration or lifecycle.NoncurrentExpiration()
    above, below = scope.object_size_greater_than, scope.object_size_less_than
    uploads = rule.abort_incomplete_multipart_upload
    return LifecycleRule(
        id=rule.id,
        enabled=rule.status == "Enabled",
        prefix=scope.prefix or "",
        tags={tag.key: tag.value for tag in scope.tags},
        larger_than=above and format_exact_size(above),
        smaller_than=below and format_exact_size(below),
        expire_days=expiration.days,
        expire_date=expiration.date and expiration.date[:10],
        expire_markers=expiration.expired_object_delete_marker,
        noncurrent_days=noncurrent.noncurrent_days,
        keep_versions=noncurrent.newer_noncurrent_versions,
        abort_uploads_days=None if uploads is None else uploads.days_after_initiation,
        move=[Transition(one.storage_class, one.days, one.date and one.date[:10]) for one in rule.transitions],
        move_noncurrent=[
            NoncurrentTransition(one.storage_class, one.noncurrent_days, one.newer_noncurrent_versions)
            for one in rule.noncurrent_version_transitions
        ],
    )


def _lifecycle_rule_to_s3(rule: LifecycleRule) -> lifecycle.Rule:
    limits = {"ObjectSizeGreaterThan": rule.larger_than, "ObjectSizeLessThan": rule.smaller_than}
    sizes = {name: parse_amount(size) for name, size in limits.items() if size is not None}
    expiration = lifecycle.Expiration(_date_to_midnight_utc(rule.expire_date), rule.expire_days, rule.expire_markers)
    noncurrent, days = lifecycle.NoncurrentExpiration(rule.noncurrent_days, rule.keep_versions), rule.abort_uploads_days
    return lifecycle.Rule(
        id=rule.id,
        filter=msgspec.convert(_s3_filter(rule.prefix, rule.tags, **sizes), lifecycle.Filter),
        status="Enabled" if rule.enabled else "Disabled",
        expiration=None if expiration == lifecycle.Expiration() else expiration,
        noncurrent_version_expiration=None if noncurrent == lifecycle.NoncurrentExpiration() else noncurrent,
        abort_incomplete_multipart_upload=None if days is None else lifecycle.AbortUploads(days),
        transitions=tuple(
            lifecycle.Transition(date=_date_to_midnight_utc(one.date), days=one.days, storage_class=one.to)
            for one in rule.move
        ),
        noncurrent_version_transitions=tuple(
            lifecycle.NoncurrentTransition(
                noncurrent_days=one.days, newer_noncurrent_versions=one.keep_versions, storage_class=one.to
            )
            for one in rule.move_noncurrent
        ),
    )


def _date_to_midnight_utc(date: str | None) -> str | None:
    return date if date is None or "T" in date else f"{date}T00:00:00Z"


async def _write_lifecycle(site: TargetCluster, name: str, table: BucketTable) -> None:
    before = (await _read_lifecycle(site, name))["lifecycle"]
    rules = msgspec.to_builtins([_lifecycle_rule_to_s3(rule) for rule in table.lifecycle or ()])
    small = {"TransitionDefaultMinimumObjectSize": _BY_CLASS} if table.archive_small else {}
    new = lifecycle.parse({"Rules": rules, **small}) if rules else None
    await _lifecycle_operations(site).put(name, new, site.new_call())
    added = [rule for rule in (() if new is None else new.rules) if _lifecycle_rule_from_s3(rule) not in before]
    deletes = any(one.status == "Enabled" and (one.expiration or one.noncurrent_version_expiration) for one in added)
    if deletes and (await site.buckets.find(name, site.new_call())).usage.objects:
        site.warnings.append(f"the new lifecycle rules of {name} also expire the objects that the bucket already has")


# ---- notifications


async def _read_notifications(site: TargetCluster, name: str) -> Fields:
    words = {event: word for word, event in EVENT_ALIASES.items()}
    rules = [
        NotificationRule(
            rule.arn if rule.is_for_minio else rule.target,  # keep a MinIO ARN: it selects MinIO's filter semantics
            "" if rule.id == default_rule_id(rule.target, rule.prefix, rule.suffix) else rule.id,
            tuple(words.get(event, event) for event in rule.events),
            rule.prefix,
            rule.suffix,
        )
        for rule in await BucketNotifications(site.meta, site.sealer).get(name, site.new_call())
    ]
    return {"notification": rules}


def _notification_rule_to_s3(rule: NotificationRule) -> Rule:
    target = target_name_from_arn(rule.target) or rule.target
    return Rule(
        rule.id or default_rule_id(target, rule.prefix, rule.suffix),
        target,
        queue_arn(target) if target == rule.target else rule.target,
        tuple(EVENT_ALIASES.get(word, word) for word in rule.events),
        tuple((part, value) for part, value in (("prefix", rule.prefix), ("suffix", rule.suffix)) if value),
    )


async def _write_notifications(site: TargetCluster, name: str, table: BucketTable) -> None:
    rules = [_notification_rule_to_s3(rule) for rule in table.notification or ()]
    await BucketNotifications(site.meta, site.sealer).put(name, rules, site.new_call(), test=False)


# ---- replication


async def _read_replication(site: TargetCluster, name: str) -> Fields:
    stored = (await site.read(GetReplication(name))).rules
    if stored is None:
        return {"replication": []}
    rules = [
        ReplicationRule(
            target=rule.target,
            id="" if rule.id == replication.default_replication_rule_id(rule.target, rule.route.prefix) else rule.id,
            enabled=rule.status == "Enabled",
            prefix=rule.route.prefix,
            tags=rule.route.tags,
            existing=rule.route.existing,
            deletes=rule.route.markers,
            # If a user who is not an administrator saved the rule, its stored form excludes SSE-KMS objects, whatever
            # the rule itself says.
            kms=rule.route.kms and (rule.status != "Enabled" or rule.route in stored.routes),
            storage_class=rule.route.storage_class,
            kms_key=rule.route.kms_key,
        )
        for rule in sorted(replication.decode(stored).rules, key=lambda rule: rule.priority or 0)
    ]
    return {"replication": rules}


def _replication_rule_to_s3(priority: int, rule: ReplicationRule) -> replication.Rule:
    return replication.Rule(
        id=rule.id or replication.default_replication_rule_id(rule.target, rule.prefix),
        priority=priority,
        filter=msgspec.convert(_s3_filter(rule.prefix, rule.tags), replication.Filter),
        status=replication.make_feature_switch(rule.enabled).status,
        source_selection_criteria=None if rule.kms else replication.Criteria(replication.make_feature_switch(False)),
        existing_object_replication=replication.make_feature_switch(rule.existing),
        delete_marker_replication=replication.make_feature_switch(rule.deletes),
        destination=replication.Destination(
            replication.ARN_PREFIX + rule.target,
            storage_class=rule.storage_class or None,
            encryption_configuration=replication.Encryption(rule.kms_key) if rule.kms_key else None,
        ),
    )


async def _write_replication(site: TargetCluster, name: str, table: BucketTable) -> None:
    rules = msgspec.to_builtins(
        [_replication_rule_to_s3(*numbered) for numbered in enumerate(table.replication or (), 1)]
    )
    replications = Replications(site.meta, site.buckets, partial(check_target_for_rule, site.sealer))
    site.warnings.extend(
        await replications.put(name, replication.parse({"Rules": rules}) if rules else None, site.new_call())
    )


PARTS = [
    FieldGroup(_read_lifecycle, _write_lifecycle),
    FieldGroup(_read_notifications, _write_notifications),
    FieldGroup(_read_replication, _write_replication),
]
