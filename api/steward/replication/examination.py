"""Runs all feature trials on a target, for `trilith target test` and for new replication rules."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial

import trio

from api.client.http import status_of
from api.client.s3 import path_of, reason_of
from api.core.events.notifications.schema import WITHOUT_VERSIONING, Ability, Examined
from api.core.events.senders import Destination
from api.core.events.targets import destination_of
from api.steward.replication import abilities
from api.steward.replication.abilities import NAME, ODD_KEYS
from api.steward.replication.target import Remote
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import Route
from metaraft.protocol.targets import Target

EXAMINATION_S = 60.0
"""The time limit for all trials of a target. It is shorter than the command's timeout for the response."""

RULE_S = 10.0
"""The time limit for the trials when a replication rule is added, since the request waits for them."""

_LOSS_OF = {"tags": "tags", "SSE-S3": "encryption", "SSE-KMS": "encryption", "lock": "lock"}


async def examine(
    target: Target, destination: Destination, route: Route | None = None, limit_s: float = EXAMINATION_S
) -> Examined:
    """Test which features a target supports for the object keys of a route.

    Raises Refused or Unavailable if the target cannot be written to.
    """
    route = route or Route(target.name)
    key, found, warnings = abilities.key_near(route.prefix), dict[str, Ability](), list[str]()
    with closing(Remote(target, destination)) as remote, trio.move_on_after(limit_s):
        await remote.probe()
        warnings += filter(None, [await _versioning_warning(remote)])
        if remote.is_trilith and not remote.keeps_originals:
            warnings.append(f"replicas get new version ids and dates at the target, because {remote.why_no_originals}")
        try:
            async with abilities.trial_upload(remote, key, {}):
                found["write"] = Ability("write", True)
        except Refused as error:
            raise Refused("BadTarget", f"the target refuses an upload of {key!r}: {reason_of(error)}") from error
        if not remote.has_litter:
            await _try_all(remote, key, route.kms_key, found)
    if not found:
        raise Unavailable("TargetFailed", f"the target did not respond within {limit_s:.0f} s")
    if remote.has_litter:
        warnings.insert(
            0,
            f"a test upload of {key!r} remains at the target; its access key may lack the permission "
            "s3:AbortMultipartUpload",
        )
    return Examined([*found.values()], "; ".join(warnings))


async def check_route(sealer: Sealer, bucket: Bucket, target: Target, route: Route) -> list[str]:
    """Test the target of a new replication rule, and return warnings about it.

    Raises Refused (TargetLacks) if the target does not support the bucket's default encryption or its Object Lock,
    unless the operator allows that loss.
    """
    try:
        found = await examine(target, destination_of(target, sealer), route, RULE_S)
    except TrilithError as error:
        return [f"the target {target.name} cannot be used: {error.message}"]
    mode = bucket.encryption and bucket.encryption.mode
    is_needed = {"SSE-S3": mode == "s3", "SSE-KMS": mode == "kms" and route.kms, "lock": bucket.lock is not None}
    lacking = [one for one in found.abilities if one.works is False and _LOSS_OF.get(one.name) not in target.losses]
    for one in lacking:
        if is_needed.get(one.name):
            raise abilities.loss_refused(target, _LOSS_OF[one.name], one.note)
    names = ", ".join(one.name for one in lacking if one.name not in ("lock", "conditions"))
    lacks = (
        f"the target {target.name} does not support {names}, so versions that need these fail to replicate; "
        "see `trilith target test`"
    )
    return [*filter(None, (names and lacks, found.warning))]


async def _try_all(remote: Remote, key: str, kms_key: str, found: dict[str, Ability]) -> None:
    """Run all trials concurrently. Each result goes into `found` immediately, so that a cancellation keeps the finished
    ones."""
    trials: dict[str, Callable[[Remote, str], Awaitable[str | None]]] = {
        "parts": abilities.lack_of_parts,
        "tags": abilities.lack_of_tags,
        "SSE-S3": partial(abilities.lack_of_encryption, mode="s3", kms_key=""),
        "SSE-KMS": partial(abilities.lack_of_encryption, mode="kms", kms_key=kms_key),
        "lock": abilities.lack_of_lock,
        "conditions": _lack_of_conditions,
        "odd keys": _lack_of_keys,
    }
    found |= {name: Ability(name, None, "the store did not respond in time") for name in trials}

    async def run(name: str) -> None:
        try:
            lack = await trials[name](remote, key)
        except TrilithError as error:
            found[name] = Ability(name, False if status_of(error) == "403" else None, reason_of(error))
        else:
            unseen = Ability(name, None, "the store accepts the conditions, but may ignore them")
            found[name] = unseen if lack is None else Ability(name, not lack, lack)

    async with trio.open_nursery() as nursery:
        for name in trials:
            nursery.start_soon(run, name)


async def _lack_of_conditions(remote: Remote, key: str) -> str | None:
    """Return why the target lacks conditional writes, an empty string if it has them, or None if the trial is
    inconclusive.

    MinIO, for example, enforces a condition only on an object that exists.
    """
    error = await abilities.refusal_of_put(remote, key, {"if-match": f'"{NAME}"'})
    if error is not None and abilities.is_unsupported(error):
        return f"the store refuses the request: {reason_of(error)}"
    return "" if remote.is_trilith or (error is not None and status_of(error) in ("404", "412")) else None


async def _lack_of_keys(remote: Remote, key: str) -> str:
    oddities = () if remote.is_trilith else ODD_KEYS
    lacking = [one for one in oddities if await abilities.remembered(abilities.lack_of_key, remote, key, one)]
    return f"the store changes or refuses a key with {', '.join(lacking)}" if lacking else ""


async def _versioning_warning(remote: Remote) -> str:
    try:
        found = await remote.run(lambda client: client.document(path_of(remote.target.bucket), {"versioning": ""}))
    except TrilithError as error:
        return f"the versioning of the target's bucket cannot be read ({error.message}). {WITHOUT_VERSIONING}"
    is_enabled = found.value("Status") == "Enabled"
    return "" if is_enabled else f"the target's bucket does not have versioning enabled. {WITHOUT_VERSIONING}"
