"""Applies the commands on targets, which are the destinations of replication and of event notifications. Does no
I/O."""

import re

from msgspec.structs import replace

from cluster.text import plural
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.targets import RemoveTarget, SetTarget
from metaraft.protocol.results import Failed, Result, refused
from metaraft.protocol.targets import TARGET_BYTES_MAX, TARGET_NAME_BYTES_MAX, TARGETS_MAX
from metaraft.rows.encoding import encode_row
from metaraft.rows.feeds import put_subscription, subscriptions_of_target
from metaraft.rows.replication import all_replication_links
from metaraft.rows.targets import all_targets, find_target, target_key
from metaraft.state.counters import Counters
from metaraft.state.feed.subscriptions import bump_subscriptions_revision, with_new_delivery_generation

_TARGET_NAME_PATTERN = re.compile(rf"[A-Za-z0-9][A-Za-z0-9_-]{{0,{TARGET_NAME_BYTES_MAX - 1}}}")
"""The valid names of a target. A name is the last part of an ARN, so it may contain only characters that SQS, SNS and
Lambda all allow."""


def set_target(counters: Counters, space: int, command: SetTarget) -> Result:
    """Create or replace a target for replication or event notifications."""
    target = command.target
    if not _TARGET_NAME_PATTERN.fullmatch(target.name):
        allowed = f"1 to {TARGET_NAME_BYTES_MAX} letters, digits, hyphens and underscores"
        return refused("InvalidArgument", f"a target's name has {allowed}, unlike {target.name[:100]!r}")
    if (size := len(encode_row(target))) > TARGET_BYTES_MAX:
        return refused("InvalidArgument", f"a target has at most {TARGET_BYTES_MAX} bytes, this one {size}")
    before = find_target(counters.rows, target.name)
    if isinstance(before, Failed):
        if target.revision:
            return before
        if len(all_targets(counters.rows)) >= TARGETS_MAX:
            return refused("TooManyTargets", f"a cluster has at most {TARGETS_MAX} targets")
    elif not target.revision:
        return refused("TargetExists", f"there is a target {target.name!r} already")
    elif (before.revision, before.kind, before.blocks) != (target.revision, target.kind, target.blocks):
        return refused("TargetChanged", f"the target {target.name!r} has just been changed; try again")
    created_ms = counters.state.date_ms if isinstance(before, Failed) else before.created_ms
    subscriptions = subscriptions_of_target(counters.rows, space, target.name)
    revision = bump_subscriptions_revision(counters, space) if subscriptions else counters.next_revision(space)
    for subscription in subscriptions:
        put_subscription(counters.rows, space, with_new_delivery_generation(subscription, revision))
    counters.rows.put(target_key(target.name), encode_row(replace(target, created_ms=created_ms, revision=revision)))
    return Done(revision)


def remove_target(counters: Counters, space: int, command: RemoveTarget) -> Result:
    """Remove a target, unless a bucket still replicates or sends events to it."""
    target = find_target(counters.rows, command.name)
    if isinstance(target, Failed):
        return target
    for link in all_replication_links(counters.rows, space):
        if link.target == target.name and not link.removed:
            return refused("TargetInUse", f"the bucket {link.bucket!r} is replicated to the target {target.name!r}")
    if buckets := len(subscriptions_of_target(counters.rows, space, target.name)):
        return refused("TargetInUse", f"the target {target.name!r} is used by {plural(buckets, 'bucket', 'buckets')}")
    counters.rows.delete(target_key(target.name))
    return Done(counters.next_revision(space))
