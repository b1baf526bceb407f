"""The operations with which an operator manages notification and replication targets."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio
from msgspec import UNSET
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.events.notifications.lag import delivery_states, subscriptions_by_target
from api.core.events.notifications.messages import send_test_event
from api.core.events.notifications.schema import (
    Moved,
    NewTarget,
    Skip,
    StoreProbeResult,
    TargetChange,
    TargetEntry,
    Tested,
)
from api.core.events.registry import read_targets
from api.core.events.senders import Destination
from api.core.events.targets import decrypt_target_destination, target_arn_of
from api.core.operations.commits import commit, read
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused, TrilithError
from cluster.sealing import Sealer
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.feeds import RemoveSubscription, ReplayChanges, SkipChanges
from metaraft.protocol.commands.targets import RemoveTarget, SetTarget
from metaraft.protocol.feed import Feed
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import ListAccessKeys
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.feeds import OLDEST_CURSOR, ReadChanges, SubscriptionState
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.queries.users import GetUser
from metaraft.protocol.targets import ALL_ACCOUNTS, Target
lazy from api.core.events.notifications import definitions
lazy from api.core.operations.dependents import check_no_backup_uses_target

ALLOWED_USERS_MAX = 100
"""The maximum number of users in a target's allow list."""

_ROOT = "root"


class Targets:
    """Operations on notification targets, for root and administrators. Each raises Refused (NoSuchTarget) for an
    unknown name."""

    def __init__(
        self,
        meta: AccessMetadata,
        sealer: Sealer,
        test_store: Callable[[Target, Destination], Awaitable[StoreProbeResult]],
    ) -> None:
        self._meta = meta
        self._test_store = test_store
        self._sealer = sealer

    async def add(self, new: NewTarget, call: Call) -> TargetEntry:
        """Add a target without connecting to it. By default the buckets of root's account may use it.

        Raises Refused (InvalidArgument, MissingExtra, NoSuchUser, TargetExists, TooManyTargets).
        """
        blank = Target(
            new.name, definitions.target_kind_from_url(new.url), "", accounts=(call.principal.name,), blocks=new.blocks
        )
        if new.blocks and blank.kind == "s3":
            raise Refused(
                "InvalidArgument",
                "a replication target cannot be set to block writes, because replication never misses a change",
            )
        return await self._apply_change_and_store_target(blank, new, call)

    async def change(self, name: str, change: TargetChange, call: Call) -> TargetEntry:
        """Change a target's settings. The target keeps its undelivered events. Raises the same errors as `add`."""
        return await self._apply_change_and_store_target(await self._read_target(name, call), change, call)

    async def remove(self, name: str, call: Call, *, force: bool) -> None:
        """Remove a target. With `force`, also remove its notification rules and discard their undelivered events.

        Raises Refused if a rule (TargetInUse) or a backup (TargetHasBackup) still uses the target.
        """
        await check_no_backup_uses_target(MetaCalls(self._meta, until=call.deadline), name)
        for _, state in (await subscriptions_by_target(self._meta, call.deadline)).get(name, ()) if force else ():
            await commit(self._meta, RemoveSubscription(state.subscription.id), call)
        await commit(self._meta, RemoveTarget(name), call, call.idempotency_key("RemoveTarget", "", name, None))

    async def list_target_entries(self, call: Call) -> list[TargetEntry]:
        """Return all targets, each with the delivery state of its notifications."""
        used = await subscriptions_by_target(self._meta, call.deadline)
        return [
            replace(await self._describe_target(target, call), buckets=delivery_states(used.get(target.name, ())))
            for target in await read_targets(MetaCalls(self._meta, until=call.deadline))
        ]

    async def test(self, name: str, call: Call) -> Tested:
        """Test a target from this process: send S3's test event, or for an S3 target probe the store's features."""
        target, began, error, found = await self._read_target(name, call), trio.current_time(), "", StoreProbeResult()
        try:
            if target.kind == "s3":
                found = await self._test_store(target, decrypt_target_destination(target, self._sealer))
            else:
                await send_test_event(target, self._sealer, "", call.trace_id)
        except TrilithError as failure:
            error = failure.message
        return Tested(
            not error, round(trio.current_time() - began, 3), error, found.warning or UNSET, found.abilities or UNSET
        )

    async def replay(self, name: str, since: str, bucket: str, call: Call) -> list[Moved]:
        """Send all events since a given time again, as far back as the change feeds reach.

        Raises Refused (InvalidArgument) if `since` is not a valid time.
        """
        since_ms = parse_iso_ms(since)
        if since_ms is None:
            raise Refused("InvalidArgument", f"since is {since[:40]!r}; it must be a time such as 2030-01-31T12:00Z")
        moved = []
        for feed, state in await self._read_subscriptions(name, bucket, call):
            is_fully_retained = since_ms >= feed.floor_ms
            start = ReadChanges(feed.bucket_id, None if is_fully_retained else OLDEST_CURSOR, since_ms, limit=1)
            after = (await read(self._meta, start, call)).after
            await commit(self._meta, ReplayChanges(state.subscription.id, after), call)
            moved.append(Moved(feed.bucket, begins="" if is_fully_retained else iso_time(feed.floor_ms)))
        return moved

    async def skip(self, name: str, skip: Skip, call: Call) -> list[Moved]:
        """Discard undelivered events, and return what was discarded in each bucket.

        Buckets without a failing event (or with `all`, without an undelivered event) are omitted.
        """
        newest = (await read(self._meta, GetSpace(), call)).space.revision
        moved = []
        for feed, state in await self._read_subscriptions(name, skip.bucket, call):
            subscription, oldest = state.subscription, state.backlog.oldest
            if skip.all and (oldest is not None or subscription.gap is not None):
                through, skipped = newest, Moved(feed.bucket, state.lag, "" if oldest is None else oldest.key)
            elif subscription.gap is not None:
                through, skipped = subscription.progress.cursor, Moved(feed.bucket)
            elif oldest is not None and subscription.progress.failing:
                through, skipped = oldest.revision, Moved(feed.bucket, 1, oldest.key)
            else:
                continue
            # Use an idempotency key, so that a retry of this request does not skip a second event.
            key = call.idempotency_key("SkipChanges", feed.bucket, name, feed.bucket_id)
            await commit(self._meta, SkipChanges(subscription.id, through), call, key)
            moved.append(skipped)
        return moved

    async def _read_target(self, name: str, call: Call) -> Target:
        return (await read(self._meta, GetTarget(name), call)).targets[0]

    async def _read_subscriptions(self, name: str, bucket: str, call: Call) -> list[tuple[Feed, SubscriptionState]]:
        """Return a target's subscriptions, in one bucket or in all. Raises Refused (NoSuchRule) if there are none."""
        await self._read_target(name, call)
        found = (await subscriptions_by_target(self._meta, call.deadline)).get(name, ())
        if chosen := [(feed, state) for feed, state in found if bucket in ("", feed.bucket)]:
            return chosen
        raise Refused("NoSuchRule", f"no {f'rule of {bucket[:80]!r}' if bucket else 'bucket'} sends events to {name!r}")

    async def _apply_change_and_store_target(self, before: Target, change: TargetChange, call: Call) -> TargetEntry:
        began = trio.current_time()
        target = await trio.to_thread.run_sync(definitions.apply_target_change, before, change, self._sealer)
        call.extend_deadline(began)
        if change.allow is not UNSET:
            if len(change.allow) > ALLOWED_USERS_MAX:
                raise Refused(
                    "InvalidArgument",
                    f"a target's allow list can have at most {ALLOWED_USERS_MAX} users; use `*` to allow all users",
                )
            accounts = {call.principal.name} | {await self._account_of_user(user, call) for user in change.allow}
            target = replace(target, accounts=tuple(sorted(accounts)))
        key = call.idempotency_key("SetTarget", "", target.name, (target.url, not before.revision))
        await commit(self._meta, SetTarget(target), call, key)
        # If this request is a retry, the stored target has the signing secret that the first attempt generated.
        stored = await self._read_target(target.name, call)
        entry = await self._describe_target(stored, call)
        is_generated = change.signing_secret == "" or (
            change.signing_secret is UNSET and not self._can_decrypt_credentials(before)
        )
        if stored.kind == "webhook" and is_generated:
            entry.signing_secret = decrypt_target_destination(stored, self._sealer).signing_secret
        return entry

    def _can_decrypt_credentials(self, target: Target) -> bool:
        with suppress(Refused):
            return bool(decrypt_target_destination(target, self._sealer))
        return False

    async def _account_of_user(self, user: str, call: Call) -> str:
        if user == ALL_ACCOUNTS:
            return ALL_ACCOUNTS
        try:
            return (await read(self._meta, ListAccessKeys(Entity("user", "", user)), call)).user.account_id
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            if user == _ROOT:
                return call.principal.name
            raise Refused("NoSuchUser", f"there is no user {user[:80]!r}") from None

    async def _describe_target(self, target: Target, call: Call) -> TargetEntry:
        allow = []
        for account in target.accounts:
            if account in (ALL_ACCOUNTS, call.principal.name):
                allow.append(ALL_ACCOUNTS if account == ALL_ACCOUNTS else _ROOT)
                continue
            with suppress(Refused):  # skips a user who has been removed
                allow.append((await read(self._meta, GetUser(account), call)).user.name)
        return TargetEntry(
            name=target.name,
            arn=target_arn_of(target),
            kind=target.kind,
            url=definitions.display_url(target),
            user=target.user,
            allow=sorted(allow),
            blocks=target.blocks,
            created=iso_time(target.created_ms),
            region=target.region if target.kind == "s3" else UNSET,
            bytes_per_s=target.bytes_per_s if target.kind == "s3" else UNSET,
            virtual_host=target.virtual_host or UNSET,
            losses=target.losses or UNSET,
            format=UNSET if target.format == "aws" else target.format,
        )
