"""Accepts a policy that is to be stored, or put into a session token, only if all API processes can read it.

Until the feature level is raised, some of them may be of an older release. Those would refuse every request of a user,
or to a bucket, whose policy they cannot compile. Until then, a policy of MinIO is stored as its translation.
"""

from api.core.access.policies.condition_keys import CALL
from api.core.access.policies.document import Policy, parse
from api.core.access.policies.statements import Kind
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import DIALECT_LEVEL


async def parse_new(meta: AccessMetadata, document: bytes | str, kind: Kind, bucket: str = "") -> Policy:
    """As `parse`. Raises Refused (MalformedPolicy, LevelTooLow), Unavailable."""
    policy = parse(document, kind, bucket)
    if policy.translation:
        try:
            await meta.require_level(DIALECT_LEVEL, "This policy of MinIO")
        except Refused:
            if any(CALL in one.keys and not one.allows and len(one.actions) == 1 for one in policy.statements):
                raise  # older processes would ignore this Deny of a part of an action
            return await parse_new(meta, policy.translation, kind, bucket)
        return policy
    try:
        return parse(document, kind, bucket, level=2)
    except Refused as error:
        reason = error.message
    await meta.require_level(3, f"This policy ({reason})")
    return policy
