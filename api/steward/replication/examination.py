"""Tests which S3 features a replication target supports, for `trilith target test` and for new replication rules."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial

import trio

from api.client.s3 import s3_path, server_reason_of
from api.core.events.notifications.schema import UNVERSIONED_TARGET_WARNING, Ability, StoreProbeResult
from api.core.events.senders import Destination
from api.core.events.targets import decrypt_target_destination
from api.steward.replication import feature_trials
from api.steward.replication.feature_trials import TRIAL_NAME, UNUSUAL_KEY_PATTERNS
from api.steward.replication.target import RemoteTarget
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.sealing import Sealer
from metaraft.protocol.model import Bucket
from metaraft.protocol.replication import ReplicationRoute
from metaraft.protocol.targets import Target
from trilith._client.http import http_status_of

ALL_TRIALS_TIMEOUT_S = 60.0
"""The time limit for all feature tests of a replication target. It is shorter than the time for which
`trilith target test` waits for the response."""

NEW_RULE_TRIALS_TIMEOUT_S = 10.0
"""The time limit for testing a target's features when a replication rule is added. It is short because the request
waits for the tests."""

_LOSS_BY_FEATURE = {"tags": "tags", "SSE-S3": "encryption", "SSE-KMS": "encryption", "lock": "lock"}


async def probe_target_features(
    target: Target,
    destination: Destination,
    route: ReplicationRoute | None = None,
    limit_s: float = ALL_TRIALS_TIMEOUT_S,
) -> StoreProbeResult:
    """Test which features a replication target supports, using object keys that the replication rule `route` covers.

    Raises Refused or Unavailable if the target cannot be written to.
    """
    route = route or ReplicationRoute(target.name)
    key, found, warnings = feature_trials.feature_test_key_for(route.prefix), dict[str, Ability](), list[str]()
    with closing(RemoteTarget(target, destination)) as remote, trio.move_on_after(limit_s):
        await remote.probe()
        warnings += filter(None, [await _versioning_warning(remote)])
        if remote.is_trilith and not remote.keeps_source_ids_and_dates:
            warnings.append(f"replicas get new version ids and dates at the target, because {remote.why_no_originals}")
        try:
            async with feature_trials.feature_test_upload(remote, key, {}):
                found["write"] = Ability("write", True)
        except Refused as error:
            raise Refused("BadTarget", f"the target refuses an upload of {key!r}: {server_reason_of(error)}") from error
        if not remote.has_trial_leftovers:
            await _run_all_feature_tests(remote, key, route.kms_key, found)
    if not found:
        raise Unavailable("TargetFailed", f"the target did not respond within {limit_s:.0f} s")
    if remote.has_trial_leftovers:
        warnings.insert(
            0,
            f"a test upload of {key!r} remains at the target; its access key may lack the permission "
            "s3:AbortMultipartUpload",
        )
    return StoreProbeResult([*found.values()], "; ".join(warnings))


async def check_target_for_rule(sealer: Sealer, bucket: Bucket, target: Target, route: ReplicationRoute) -> list[str]:
    """Test the target of a new replication rule, and return warnings about it.

    Raises Refused (TargetLacks) if the target does not support the bucket's default encryption or its Object Lock,
    unless the operator allows that loss.
    """
    try:
        found = await probe_target_features(
            target, decrypt_target_destination(target, sealer), route, NEW_RULE_TRIALS_TIMEOUT_S
        )
    except TrilithError as error:
        return [f"the target {target.name} cannot be used: {error.message}"]
    mode = bucket.encryption and bucket.encryption.mode
    is_needed = {"SSE-S3": mode == "s3", "SSE-KMS": mode == "kms" and route.kms, "lock": bucket.lock is not None}
    lacking = [
        one for one in found.abilities if one.works is False and _LOSS_BY_FEATURE.get(one.name) not in target.losses
    ]
    for one in lacking:
        if is_needed.get(one.name):
            raise feature_trials.loss_not_allowed_error(target, _LOSS_BY_FEATURE[one.name], one.note)
    names = ", ".join(one.name for one in lacking if one.name not in ("lock", "conditions"))
    lacks = (
        f"the target {target.name} does not support {names}, so versions that need these fail to replicate; "
        "see `trilith target test`"
    )
    return [*filter(None, (names and lacks, found.warning))]


async def _run_all_feature_tests(remote: RemoteTarget, key: str, kms_key: str, found: dict[str, Ability]) -> None:
    """Run all feature tests on a target concurrently. Each result goes into `found` immediately, so that a cancellation
    keeps the results of the finished tests."""
    trials: dict[str, Callable[[RemoteTarget, str], Awaitable[str | None]]] = {
        "parts": feature_trials.why_multipart_unsupported,
        "tags": feature_trials.why_tags_unsupported,
        "SSE-S3": partial(feature_trials.why_encryption_unsupported, mode="s3", kms_key=""),
        "SSE-KMS": partial(feature_trials.why_encryption_unsupported, mode="kms", kms_key=kms_key),
        "lock": feature_trials.why_lock_unsupported,
        "conditions": _why_conditions_unsupported,
        "odd keys": _why_unusual_keys_unsupported,
    }
    found |= {name: Ability(name, None, "the store did not respond in time") for name in trials}

    async def run(name: str) -> None:
        try:
            lack = await trials[name](remote, key)
        except TrilithError as error:
            found[name] = Ability(name, False if http_status_of(error) == "403" else None, server_reason_of(error))
        else:
            unseen = Ability(name, None, "the store accepts the conditions, but may ignore them")
            found[name] = unseen if lack is None else Ability(name, not lack, lack)

    async with trio.open_nursery() as nursery:
        for name in trials:
            nursery.start_soon(run, name)


async def _why_conditions_unsupported(remote: RemoteTarget, key: str) -> str | None:
    """Return why the target lacks conditional writes, an empty string if it has them, or None if the trial is
    inconclusive.

    MinIO, for example, enforces a condition only on an object that exists.
    """
    error = await feature_trials.try_put_with_wrong_md5(remote, key, {"if-match": f'"{TRIAL_NAME}"'})
    if error is not None and feature_trials.is_unsupported_feature_error(error):
        return f"the store refuses the request: {server_reason_of(error)}"
    return "" if remote.is_trilith or (error is not None and http_status_of(error) in ("404", "412")) else None


async def _why_unusual_keys_unsupported(remote: RemoteTarget, key: str) -> str:
    oddities = () if remote.is_trilith else UNUSUAL_KEY_PATTERNS
    lacking = [
        one
        for one in oddities
        if await feature_trials.run_cached_feature_test(feature_trials.why_key_unsupported, remote, key, one)
    ]
    return f"the store changes or refuses a key with {', '.join(lacking)}" if lacking else ""


async def _versioning_warning(remote: RemoteTarget) -> str:
    try:
        found = await remote.run(lambda client: client.get_xml(s3_path(remote.target.bucket), {"versioning": ""}))
    except TrilithError as error:
        return f"the versioning of the target's bucket cannot be read ({error.message}). {UNVERSIONED_TARGET_WARNING}"
    is_enabled = found.value("Status") == "Enabled"
    return "" if is_enabled else f"the target's bucket does not have versioning enabled. {UNVERSIONED_TARGET_WARNING}"
