"""Accepts a policy that is to be stored, or put into a session token, only if all API processes can read it.

Until the feature level is raised, some of them may be of an older release. Those would refuse every request of a user,
or to a bucket, whose policy they cannot compile.
"""

from api.access.policies.document import Policy, parse
from api.access.policies.statements import Kind
from cluster.errors import Refused
from metaraft.protocol.client import AccessMetadata


async def parse_new(meta: AccessMetadata, document: bytes | str, kind: Kind, bucket: str = "") -> Policy:
    """As `parse`. Raises Refused (MalformedPolicy, LevelTooLow), Unavailable."""
    try:
        return parse(document, kind, bucket, level=2)
    except Refused as error:
        reason = error.message
    policy = parse(document, kind, bucket)
    await meta.require_level(3, f"This policy ({reason})")
    return policy
