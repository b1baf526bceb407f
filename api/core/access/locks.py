"""The permissions and condition keys of object lock, for both the S3 API and the REST API.

Source: S3 User Guide, 'Object Lock considerations' and 'Required permissions for Amazon S3 API operations'.

As in S3, a request to bypass governance mode is ignored if the caller lacks the permission. GET and HEAD omit a
retention or a legal hold that the caller may not read. Creating a bucket with object lock also needs
`s3:PutBucketVersioning`. A default retention needs no permission of the writer, and a copy never inherits a lock.
"""

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.principal import ConditionValues, Context
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import DAY_MS, Lock


def lock_condition_keys(lock: Lock | None, now: float) -> ConditionValues:
    """Return the condition keys for the object lock that a request asks for. `now` is in Unix seconds; the remaining
    days are rounded up."""
    facts: dict[str, str | tuple[str, ...]] = {}
    if lock is not None and lock.retention is not None:
        until_ms = lock.retention.until_ms
        facts["s3:object-lock-mode"] = lock.retention.mode
        facts["s3:object-lock-retain-until-date"] = iso_time(until_ms)
        facts["s3:object-lock-remaining-retention-days"] = str(-((int(now * 1000) - until_ms) // DAY_MS))
    if lock is not None and lock.hold is not None:
        facts["s3:object-lock-legal-hold"] = "ON" if lock.hold else "OFF"
    return facts


async def may_bypass_governance(authorizer: Authorizer, name: ObjectName, call: Call, context: Context) -> bool:
    """Return whether the caller may bypass a retention in GOVERNANCE mode, and record an allowed bypass for the audit
    log.

    A caller without the permission is not refused here, because some clients request a bypass with every delete.
    """
    allowed = await authorizer.allows("s3:BypassGovernanceRetention", name, call, context)
    if allowed:
        call.notes.decision = f"{call.notes.decision}, with a bypass of governance retention"
    return allowed


async def object_lock_visible_to_caller(
    authorizer: Authorizer, name: ObjectName, lock: Lock | None, call: Call, context: Context
) -> Lock | None:
    """Return the parts of a version's object lock (retention and legal hold) that the caller may read."""
    if lock is None:
        return None
    retention = lock.retention is not None and await authorizer.allows("s3:GetObjectRetention", name, call, context)
    hold = lock.hold is not None and await authorizer.allows("s3:GetObjectLegalHold", name, call, context)
    return Lock(lock.retention if retention else None, lock.hold if hold else None)


async def may_read_entire_lock(authorizer: Authorizer, name: ObjectName, call: Call, context: Context) -> bool:
    """Return whether the caller may read both the retention and the legal hold of a version."""
    retention = await authorizer.allows("s3:GetObjectRetention", name, call, context)
    return retention and await authorizer.allows("s3:GetObjectLegalHold", name, call, context)
