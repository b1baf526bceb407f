"""Validates a new policy, and accepts it for storage or for a session token only if all API processes can read it.

Until the feature level is raised, some API processes may run an older release. If they cannot compile the policy of a
user or a bucket, they refuse every request of that user or to that bucket. So below the required feature level, a MinIO
policy is stored as its translation to IAM.
"""

from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.core.access.policies.document import Policy, parse
from api.core.access.policies.statements import Kind
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import DIALECT_LEVEL


async def parse_new_policy(meta: AccessMetadata, document: bytes | str, kind: Kind, bucket: str = "") -> Policy:
    """Parse a new policy, and check that the cluster's feature level supports it. Raises Refused (MalformedPolicy,
    LevelTooLow), Unavailable."""
    policy = parse(document, kind, bucket)
    if policy.translation:
        try:
            await meta.require_level(DIALECT_LEVEL, "This MinIO policy")
        except Refused:
            if any(
                MINIO_ACTION_KEY in one.keys and not one.allows and len(one.actions) == 1 for one in policy.statements
            ):
                # Reject the policy: older releases would ignore a Deny that covers only some requests of an action.
                raise
            return await parse_new_policy(meta, policy.translation, kind, bucket)
        return policy
    try:
        return parse(document, kind, bucket, level=2)
    except Refused as error:
        reason = error.message
    await meta.require_level(3, f"This policy ({reason})")
    return policy
