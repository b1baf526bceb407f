"""Operations on the replication of a bucket: read its rules and its lag, and set its rules.

A rule can name only a target that an operator has defined. An account may name the targets that are open to it, and
those that the bucket already uses. Only an operator may name others.

The steward may use every named key, so only rules that an operator has set send objects with SSE-KMS. They go on
as long as no other user changes what goes to their target.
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
from api.core.operations.replication.states import LinkState, link_states
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.replication import AskLinks, SetReplication, VerifyLinks
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.replication import GetReplication, LinksFound, ListBacklog, ListDifferences
from metaraft.protocol.queries.targets import ListTargets
from metaraft.protocol.replication import VERIFYING_LEVEL, Difference, Route, Rules, Waiting
from metaraft.protocol.targets import ALL_ACCOUNTS, Target

FAILURES_MAX = 10
"""Failed keys that are shown for each target. They are taken from the first page of its backlog."""

_TRIALS_S = 20.0
"""The time for trying out all targets of new rules."""

type CheckRoute = Callable[[Bucket, Target, Route], Awaitable[list[str]]]
"""Tries out the target of a new rule. Returns warnings, or raises Refused (TargetLacks)."""


class Replication(NamedTuple):
    """The configuration of a bucket, a `tag` that changes with it, the state of its links, whether any rule sends
    objects with SSE-KMS, and whether the cluster is paused."""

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
        """The replication of a bucket, if it has one. Raises Refused (NoSuchBucket)."""
        found = await self._find(bucket, call)
        if (rules := found.rules) is None:
            return None
        return Replication(
            decode(rules), _tag(rules), link_states(found), any(route.kms for route in rules.routes), found.paused
        )

    async def failures(self, bucket: str, call: Call) -> list[tuple[str, Waiting]]:
        """Some of the versions whose last attempt ended in an error, each with its target."""
        failures = []
        for link, _ in (await self._find(bucket, call)).links:
            page = await read(self._meta, ListBacklog(link.link_id, epoch=0), call)
            failures += [(link.target, one) for one in page.waiting if one.error][:FAILURES_MAX]
        return failures

    async def differences(self, bucket: str, call: Call) -> list[tuple[str, Difference]]:
        """The first findings of each kind of the latest verifications, each with its target. Only an operator gets the
        keys that the target alone has, because they may be those of another account."""
        differences = []
        for link, _ in (await self._find(bucket, call)).links:
            if link.verification is not None:
                found = await read(self._meta, ListDifferences(link.link_id), call)
                differences += [
                    (link.target, one) for one in found.differences if one.kind != "extra" or call.is_operator
                ]
        return differences

    async def check(self, bucket: str, call: Call) -> None:
        """Have the targets checked and the failures retried. Raises Refused (NoSuchBucket, LevelTooLow)."""
        await commit(self._meta, AskLinks(bucket), call)

    async def verify(self, command: VerifyLinks, call: Call) -> None:
        """Begin or cancel a verification. Raises Refused (NoSuchBucket, NoSuchRule, InvalidArgument, LevelTooLow)."""
        if command.overwrites and not command.repairs:
            raise Refused("InvalidArgument", "overwrite is an option of repair")
        await commit(self._meta, command, call, call.commit_key("VerifyLinks", command.bucket, "", command))

    async def put(self, bucket: str, new: Configuration | None, call: Call, replaces: str | None = None) -> list[str]:
        """Replace the rules, or remove them (None). Unless `replaces` is None, the present rules must have that tag,
        which is empty if there are none. Returns warnings about the targets of new rules.

        Raises Refused (NoSuchBucket, AccessDenied, InvalidRequest, NoSuchTarget, NoVersioning, LevelTooLow,
        RulesChanged, TargetLacks).
        """
        await self._buckets.find(bucket, call)
        found = await MetaCalls(self._meta, until=call.deadline).read_or(GetReplication(bucket), LinksFound(()))
        present, is_operator, rules = found.rules, call.is_operator, None if new is None else encode(new)
        if not is_operator and _tag(rules) == _tag(present):  # an operator's routes stay as they are
            return []
        if not is_operator and new is not None:
            rules = _of_user(new, found)
        if replaces not in (None, _tag(present)) and rules != present:
            raise Refused("RulesChanged", "the replication rules of the bucket have been changed meanwhile")
        if rules == present:  # also succeeds at a level that has no rules
            return []
        if rules is not None:
            _check_search(rules, found)
            await self._check_targets(bucket, set(rules.targets).difference(present.targets if present else ()), call)
        document = None if replaces is None else b"" if present is None else present.document
        warnings = [] if rules is None else await self._try_targets(bucket, rules, present, call)
        key = call.commit_key("SetReplication", bucket, "", (rules, replaces))
        await commit(self._meta, SetReplication(bucket, rules, document), call, key)
        return warnings

    async def _try_targets(self, bucket: str, rules: Rules, present: Rules | None, call: Call) -> list[str]:
        """The steward checks each version again, so a target that is down or slow does not prevent a rule."""
        known = {(one.target, one.prefix, one.kms_key) for one in (present.routes if present else ())}
        new = {one.target: one for one in rules.routes if (one.target, one.prefix, one.kms_key) not in known}
        source, began, warnings = (await self._buckets.find(bucket, call)).bucket, trio.current_time(), list[str]()
        targets = [one for one in (await read(self._meta, ListTargets(), call)).targets if one.name in new]
        with trio.move_on_after(_TRIALS_S):
            for target in targets:
                warnings += await self._check_route(source, target, new[target.name])
        call.note_answered(began)
        return warnings

    async def _find(self, bucket: str, call: Call) -> LinksFound:
        if not (await self._buckets.find(bucket, call)).bucket.replication:  # older members lack the next query
            return LinksFound(())
        return await read(self._meta, GetReplication(bucket), call)

    async def _check_targets(self, bucket: str, names: set[str], call: Call) -> None:
        """The refusal does not tell an account whether the target exists."""
        accounts = {(await self._buckets.find(bucket, call)).bucket.owner, ALL_ACCOUNTS}
        if (found := await MetaCalls(self._meta, until=call.deadline).read_or(ListTargets(), None)) is None:
            raise Refused("LevelTooLow", "replication needs feature level 3; see `trilith level`")
        targets, is_operator = found.targets, call.is_operator
        usable = {one.name for one in targets if one.kind == "s3" and (is_operator or accounts & set(one.accounts))}
        for name in sorted(names - usable):
            message = f"Destination bucket must exist: there is no S3 target {name[:80]!r} that this bucket may use"
            raise Refused("NoSuchTarget", f"{message}; an operator defines one with `trilith target add`")


def _of_user(new: Configuration, found: LinksFound) -> Rules:
    """The rules of a user who is no operator. Raises Refused (AccessDenied)."""
    rules, present = encode(new), found.rules
    approved = {name for name in rules.targets if present and present.routes_to(name) == rules.routes_to(name)}
    if any(rule.asks_for_kms and (rule.target not in approved or rule.status != "Enabled") for rule in new.rules):
        message = "Only the root key may replicate SSE-KMS objects: leave out SseKmsEncryptedObjects"
        raise Refused("AccessDenied", f"{message}, or have an operator set the rules with the root key")
    counts = found.level >= VERIFYING_LEVEL
    routes = (
        one if one.target in approved else replace(one, kms=False, withholds=one.kms and counts) for one in rules.routes
    )
    return replace(rules, routes=tuple(routes))


def _check_search(rules: Rules, found: LinksFound) -> None:
    """Below level 4, a second search for existing versions would send the markers of lifecycle, and so delete
    replicas."""
    if found.level >= VERIFYING_LEVEL or found.rules is None or found.bucket is None or not found.bucket.lifecycle:
        return
    for name in found.rules.targets:
        routes = rules.routes_to(name)
        if routes != found.rules.routes_to(name) and any(route.existing and route.markers for route in routes):
            message = f"this change would delete the replicas at {name!r} of objects that lifecycle has expired"
            raise Refused("LevelTooLow", f"{message}; it needs feature level 4, see `trilith level`")


def _tag(rules: Rules | None) -> str:
    return "" if rules is None else blake3(rules.document).hexdigest(16)
