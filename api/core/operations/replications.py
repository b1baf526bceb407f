"""Operations on the replication of a bucket: read its rules and its lag, and set its rules.

A rule can only use a target that an operator has defined. An account may use the targets that are open to it, and the
targets that the bucket already uses. Only an operator may use other targets. An administrator with
`trilith:ManageTargets` counts as an operator in the REST API, and so in the console and the `trilith` command, but not
in the S3 API.

The steward may use every named key, so only rules that an operator has set replicate SSE-KMS objects. Such rules
continue to do so as long as no other user changes what is sent to their target.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio
from blake3 import blake3
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.operations.buckets import Buckets
from api.core.operations.commits import commit, read
from api.core.operations.replication.configuration import Configuration, decode, encode
from api.core.operations.replication.states import LinkState, replication_link_states
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.replication import RequestLinkCheck, SetReplication, VerifyLinks
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.replication import GetReplication, LinksFound, ListBacklog, ListDifferences
from metaraft.protocol.queries.targets import ListTargets
from metaraft.protocol.replication import (
    BacklogEntry,
    Difference,
    ReplicationRoute,
    ReplicationRuleSet,
)
from metaraft.protocol.targets import ALL_ACCOUNTS, Target

FAILURES_MAX = 10
"""The maximum number of failed keys that are shown for each target. They are taken from the first page of the target's
backlog."""

_TARGET_TEST_TIMEOUT_S = 20.0
"""The total timeout for testing the targets of new rules."""

type CheckRoute = Callable[[Bucket, Target, ReplicationRoute], Awaitable[list[str]]]
"""A function that tests the target of a new rule. It returns warnings, or raises Refused (TargetLacks)."""


class Replication(NamedTuple):
    """The replication setup of a bucket.

    `tag` changes whenever the configuration changes. `links` has the state of each target, `sends_kms` is true if any
    rule replicates SSE-KMS objects, and `paused` is true if the cluster is paused.
    """

    configuration: Configuration
    tag: str
    links: list[LinkState]
    sends_kms: bool
    paused: bool


class Replications:
    """Operations on replication rules."""

    def __init__(self, meta: Metadata, buckets: Buckets, check_route: CheckRoute) -> None:
        self._check_route = check_route
        self._meta = meta
        self._buckets = buckets

    async def get(self, bucket: str, call: Call) -> Replication | None:
        """Return the replication setup of a bucket, or None if it has no rules. Raises Refused (NoSuchBucket)."""
        found = await read(self._meta, GetReplication(bucket), call)
        if (rules := found.rules) is None:
            return None
        return Replication(
            decode(rules),
            _rules_etag(rules),
            replication_link_states(found),
            any(route.kms for route in rules.routes),
            found.paused,
        )

    async def failures(self, bucket: str, call: Call) -> list[tuple[str, BacklogEntry]]:
        """Return a sample of the versions whose last replication attempt failed, each with its target."""
        failures = []
        for link, _ in (await read(self._meta, GetReplication(bucket), call)).links:
            page = await read(self._meta, ListBacklog(link.link_id, epoch=0), call)
            failures += [(link.target, one) for one in page.waiting if one.error][:FAILURES_MAX]
        return failures

    async def differences(self, bucket: str, call: Call) -> list[tuple[str, Difference]]:
        """Return the first differences of each kind that the latest comparisons of the bucket with its replication
        targets have found, each with its target.

        Only an operator gets the keys that exist only at the target, because they may belong to another account.
        """
        differences = []
        for link, _ in (await read(self._meta, GetReplication(bucket), call)).links:
            if link.verification is not None:
                found = await read(self._meta, ListDifferences(link.link_id), call)
                differences += [
                    (link.target, one) for one in found.differences if one.kind != "extra" or call.is_operator
                ]
        return differences

    async def request_target_check(self, bucket: str, call: Call) -> None:
        """Ask the steward to check the bucket's targets and to retry failed versions. Raises Refused (NoSuchBucket)."""
        await commit(self._meta, RequestLinkCheck(bucket), call)

    async def verify(self, command: VerifyLinks, call: Call) -> None:
        """Begin or cancel a comparison of a bucket with its replication targets. Raises Refused (NoSuchBucket,
        NoSuchRule, InvalidArgument)."""
        if command.overwrites and not command.repairs:
            raise Refused("InvalidArgument", "the overwrite option can only be used together with the repair option")
        await commit(self._meta, command, call, call.idempotency_key("VerifyLinks", command.bucket, "", command))

    async def put(self, bucket: str, new: Configuration | None, call: Call, replaces: str | None = None) -> list[str]:
        """Replace the replication rules of a bucket, or remove them if `new` is None. Return warnings about the targets
        of new rules.

        If `replaces` is not None, the current rules must have that version tag (`Replication.tag`); an empty tag means
        that there must be no rules.

        Raises Refused (NoSuchBucket, AccessDenied, InvalidRequest, NoSuchTarget, NoVersioning,
        RulesChanged, TargetLacks).
        """
        found = await read(self._meta, GetReplication(bucket), call)
        current, is_operator, rules = found.rules, call.is_operator, None if new is None else encode(new)
        # The replication configuration is unchanged, so keep the stored routes (the rules in the form that the steward
        # executes), which an operator may have set.
        if not is_operator and _rules_etag(rules) == _rules_etag(current):
            return []
        if not is_operator and new is not None:
            rules = _encode_non_operator_rules(new, found)
        if replaces not in (None, _rules_etag(current)) and rules != current:
            raise Refused(
                "RulesChanged", "another request has changed the replication rules of the bucket in the meantime"
            )
        if rules == current:  # nothing to change
            return []
        if rules is not None:
            await self._check_caller_may_use_targets(
                bucket, set(rules.targets).difference(current.targets if current else ()), call
            )
        document = None if replaces is None else b"" if current is None else current.document
        warnings = [] if rules is None else await self._test_targets_of_new_rules(bucket, rules, current, call)
        key = call.idempotency_key("SetReplication", bucket, "", (rules, replaces))
        await commit(self._meta, SetReplication(bucket, rules, document), call, key)
        return warnings

    async def _test_targets_of_new_rules(
        self, bucket: str, rules: ReplicationRuleSet, current: ReplicationRuleSet | None, call: Call
    ) -> list[str]:
        """Test the targets of new rules, and return warnings.

        A target that is down or slow does not prevent a rule, because the steward checks each version again.
        """
        known = {(one.target, one.prefix, one.kms_key) for one in (current.routes if current else ())}
        new = {one.target: one for one in rules.routes if (one.target, one.prefix, one.kms_key) not in known}
        source, began, warnings = (await self._buckets.find(bucket, call)).bucket, trio.current_time(), list[str]()
        targets = [one for one in (await read(self._meta, ListTargets(), call)).targets if one.name in new]
        with trio.move_on_after(_TARGET_TEST_TIMEOUT_S):
            for target in targets:
                warnings += await self._check_route(source, target, new[target.name])
        call.extend_deadline(began)
        return warnings

    async def _check_caller_may_use_targets(self, bucket: str, names: set[str], call: Call) -> None:
        """Check that the targets exist and that the caller may use them. The error does not reveal to an account
        whether a target exists."""
        accounts = {(await self._buckets.find(bucket, call)).bucket.owner, ALL_ACCOUNTS}
        found = await MetaCalls(self._meta, until=call.deadline).read(ListTargets())
        targets, is_operator = found.targets, call.is_operator
        usable = {one.name for one in targets if one.kind == "s3" and (is_operator or accounts & set(one.accounts))}
        for name in sorted(names - usable):
            message = f"Destination bucket must exist: there is no S3 target {name[:80]!r} that this bucket may use"
            raise Refused("NoSuchTarget", f"{message}; an operator defines one with `trilith target add`")


def _encode_non_operator_rules(new: Configuration, found: LinksFound) -> ReplicationRuleSet:
    """Encode the replication rules that a user other than an operator sets. If they change what is sent to a target,
    SSE-KMS objects are not replicated to that target, because only an operator may allow that.

    Raises Refused (AccessDenied) if such a rule explicitly enables SSE-KMS replication.
    """
    rules, current = encode(new), found.rules
    approved = {
        name for name in rules.targets if current and current.rules_for_target(name) == rules.rules_for_target(name)
    }
    if any(
        rule.enables_kms_objects and (rule.target not in approved or rule.status != "Enabled") for rule in new.rules
    ):
        message = "Only the root key may replicate SSE-KMS objects: leave out SseKmsEncryptedObjects"
        raise Refused("AccessDenied", f"{message}, or have an operator set the rules with the root key")
    routes = (one if one.target in approved else replace(one, kms=False, withholds=one.kms) for one in rules.routes)
    return replace(rules, routes=tuple(routes))


def _rules_etag(rules: ReplicationRuleSet | None) -> str:
    return "" if rules is None else blake3(rules.document).hexdigest(16)
