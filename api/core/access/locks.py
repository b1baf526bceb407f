"""The permissions and condition keys of object lock, for both dialects.

Source: S3 User Guide, 'Object Lock considerations' and 'Required permissions for Amazon S3 API operations'.
"""

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.principal import Context, Facts
from api.runtime.http.timestamps import iso_time
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.locks import DAY_MS, Lock


def lock_facts(lock: Lock | None, now: float) -> Facts:
    """The condition keys of the lock that a request asks for. `now` is in Unix seconds; a begun day counts whole."""
    facts: dict[str, str | tuple[str, ...]] = {}
    if lock is not None and lock.retention is not None:
        until_ms = lock.retention.until_ms
        facts["s3:object-lock-mode"] = lock.retention.mode
        facts["s3:object-lock-retain-until-date"] = iso_time(until_ms)
        facts["s3:object-lock-remaining-retention-days"] = str(-((int(now * 1000) - until_ms) // DAY_MS))
    if lock is not None and lock.hold is not None:
        facts["s3:object-lock-legal-hold"] = "ON" if lock.hold else "OFF"
    return facts


async def may_bypass(authorizer: Authorizer, name: ObjectName, call: Call, context: Context) -> bool:
    """Whether a caller who asks for it may bypass the mode GOVERNANCE. The audit log names the bypass.

    A caller without the right is not refused here, because some clients ask for a bypass with every delete.
    """
    allowed = await authorizer.allows("s3:BypassGovernanceRetention", name, call, context)
    if allowed:
        call.notes.decision = f"{call.notes.decision}, with a bypass of governance retention"
    return allowed


async def visible_lock(
    authorizer: Authorizer, name: ObjectName, lock: Lock | None, call: Call, context: Context
) -> Lock | None:
    """The parts of a version's lock that the caller may read."""
    if lock is None:
        return None
    retention = lock.retention is not None and await authorizer.allows("s3:GetObjectRetention", name, call, context)
    hold = lock.hold is not None and await authorizer.allows("s3:GetObjectLegalHold", name, call, context)
    return Lock(lock.retention if retention else None, lock.hold if hold else None)


async def sees_whole_lock(authorizer: Authorizer, name: ObjectName, call: Call, context: Context) -> bool:
    """Whether `visible_lock` would leave out nothing, whichever lock the version has."""
    retention = await authorizer.allows("s3:GetObjectRetention", name, call, context)
    return retention and await authorizer.allows("s3:GetObjectLegalHold", name, call, context)
