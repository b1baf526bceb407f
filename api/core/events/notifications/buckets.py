"""Operations on the notification rules of buckets."""

from collections.abc import Callable, Sequence

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.events.notifications.messages import send_test_event
from api.core.events.notifications.rules import Rule, build_subscribers, check_rules, decode_rules, invalid_rule_error
from api.core.events.registry import read_targets
from api.core.events.targets import target_allows_account
from api.core.operations.commits import commit, read
from cluster.errors import TrilithError, suppress_refused
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.feeds import SetSubscriptions
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.feeds import GetFeed
from metaraft.protocol.targets import Target

_INVALID_DESTINATION_MESSAGE = "Unable to validate the following destination configurations"


class BucketNotifications:
    """Reads and replaces the notification rules of buckets."""

    def __init__(self, meta: Metadata, sealer: Sealer) -> None:
        self._meta = meta
        self._sealer = sealer

    async def get(self, bucket: str, call: Call) -> list[Rule]:
        """Return the notification rules of a bucket. Raises Refused (NoSuchBucket)."""
        return decode_rules((await self._read_bucket_and_rules(bucket, call))[1])

    async def put(self, bucket: str, rules: Sequence[Rule], call: Call, *, test: bool) -> None:
        """Replace the notification rules of a bucket. A target that remains in use keeps its undelivered events.

        With `test`, each target whose rules are new or changed must first acknowledge S3's test event.

        Raises Refused (NoSuchBucket, InvalidArgument).
        """
        rules = await self._resolve_minio_targets(rules, call)
        check_rules(rules)
        found, stored = await self._read_bucket_and_rules(bucket, call)
        before = decode_rules(stored)
        if not rules and not before:
            return
        targets = await self._authorize_targets(found, rules, before, call)
        if test:
            changed = {
                name: target
                for name, target in targets.items()
                if _rules_for_target(name, rules) != _rules_for_target(name, before)
            }
            await self._send_test_events(bucket, rules, changed, call)
        command = SetSubscriptions(bucket, build_subscribers(rules, targets))
        await commit(self._meta, command, call, call.idempotency_key("SetNotifications", bucket, "", command))

    async def edit_rules(self, bucket: str, edit: Callable[[list[Rule]], list[Rule]], call: Call) -> list[Rule]:
        """Apply `edit` to a bucket's current rules, store the result and return it. No test event is sent.

        Retries if the rules change concurrently. Raises Refused (NoSuchBucket, InvalidArgument).
        """
        while True:
            found, stored = await self._read_bucket_and_rules(bucket, call)
            before = decode_rules(stored)
            rules = edit(before)
            check_rules(rules)
            targets = await self._authorize_targets(found, rules, before, call)
            command = SetSubscriptions(bucket, build_subscribers(rules, targets), stored)
            with suppress_refused("RulesChanged"):
                await commit(self._meta, command, call)
                return rules

    async def _resolve_minio_targets(self, rules: Sequence[Rule], call: Call) -> Sequence[Rule]:
        """Return the rules with each MinIO ARN `ID:KIND` pointed at the target named `ID-KIND`, if such a target
        exists.

        This is needed because MinIO allows the same id for targets of different kinds.
        """
        if not any(rule.is_for_minio for rule in rules):
            return rules
        known = {one.name for one in await read_targets(MetaCalls(self._meta, until=call.deadline))}
        named = ((rule, f"{rule.target}-{rule.arn.rpartition(':')[2]}") for rule in rules)
        return [replace(rule, target=name) if rule.is_for_minio and name in known else rule for rule, name in named]

    async def _read_bucket_and_rules(self, name: str, call: Call) -> tuple[Bucket, dict[str, bytes]]:
        """Return a bucket and its encoded rules, keyed by target name."""
        bucket = (await read(self._meta, GetBucket(name), call)).bucket
        state = (await read(self._meta, GetFeed(name), call)).state if bucket.feed else None
        subscribers = () if state is None else (one.subscription.subscriber for one in state.subscriptions)
        return bucket, {one.name: one.config for one in subscribers}

    async def _authorize_targets(
        self, bucket: Bucket, rules: Sequence[Rule], before: list[Rule], call: Call
    ) -> dict[str, Target]:
        """Check that the bucket may use the target of each rule, and return the targets by name.

        A forbidden target causes the same error as a missing target.
        """
        known = {
            one.name: one for one in await read_targets(MetaCalls(self._meta, until=call.deadline)) if one.kind != "s3"
        }
        for rule in rules:
            target = known.get(rule.target)
            is_granted = call.is_operator or any(old.target == rule.target for old in before)
            if target is None or not (is_granted or target_allows_account(target, bucket.owner)):
                reason = f"there is no target {rule.target!r} that this bucket may use; see `trilith target add`"
                raise invalid_rule_error(f"{_INVALID_DESTINATION_MESSAGE}: {rule.arn}: {reason}", rule.arn, reason)
        return {rule.target: known[rule.target] for rule in rules}

    async def _send_test_events(
        self, bucket: str, rules: Sequence[Rule], targets: dict[str, Target], call: Call
    ) -> None:
        """Send the test event to the targets, and raise Refused (InvalidArgument) if one of them fails.

        Targets that a rule specifies by a Lambda function ARN are skipped, as in S3. Targets with a MinIO ARN or
        message format are skipped, because MinIO sends no test events. Only root sees the cause of a failure, because
        the cause contains addresses.
        """
        tested = [rule for rule in rules if rule.service != "CloudFunction" and not rule.is_for_minio]
        arns = {one.target: one.arn for one in tested if one.target in targets and targets[one.target].format == "aws"}
        failed: dict[str, str] = {}

        async def test_target(name: str) -> None:
            try:
                await send_test_event(targets[name], self._sealer, bucket, call.trace_id)
            except TrilithError as error:
                failed[name] = (
                    error.message if call.principal.kind == "root" else "the target did not accept the test event"
                )

        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for name in arns:
                nursery.start_soon(test_target, name)
        call.extend_deadline(began)
        for name, reason in sorted(failed.items()):
            raise invalid_rule_error(f"{_INVALID_DESTINATION_MESSAGE}: {arns[name]}: {reason}", arns[name], reason)


def _rules_for_target(target: str, rules: Sequence[Rule]) -> list[object]:
    return [(rule.arn, rule.events, rule.filters) for rule in rules if rule.target == target]
