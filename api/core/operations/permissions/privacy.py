"""Verifies that a bucket or a folder is private, before a request that has closed it may succeed.

The bucket's rules show what its policy and its own ACL open. If the bucket honours public ACLs, the ACLs of all object
versions are read too. What could not be verified counts as public.
"""

from collections.abc import Iterable

import trio

from api.core.access.call import Call
from api.core.access.policies.acl import public_grants
from api.core.access.policies.decision import Bucket as Rules
from api.core.operations.commits import read
from api.core.operations.permissions.access_modes import OBJECT_ACLS, Exposure, remedy_for_object_acls
from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.queries.objects import ListVersions

ACL_SCAN_S_MAX = 20.0
"""How long one request reads the ACLs of objects. Clients wait a minute for a response."""

_EXPOSURES_NAMED_MAX = 5


async def verify_exposures(
    meta: Metadata, rules: Rules, bucket: str, folder: str, exposures: Iterable[Exposure], call: Call
) -> list[Exposure]:
    """Return the exposures of a folder. Object ACLs are among them only if a version in the folder has a public ACL,
    or if there are too many versions to read."""
    found = [*exposures]
    others = [one for one in found if one.by != OBJECT_ACLS]
    if others or not found:
        return others
    query, until = ListVersions(bucket, folder, with_attributes=True), trio.current_time() + ACL_SCAN_S_MAX
    remedy = remedy_for_object_acls(rules, bucket)
    while True:
        page = await read(meta, query, call)
        for version in page.versions:
            if version.attributes is not None and public_grants(version.attributes.acl or ()):
                return [Exposure(f"the ACL of the object {version.key[:200]!r}", remedy)]
        if page.next_after is None:
            return []
        if trio.current_time() >= until:
            return [Exposure(f"{OBJECT_ACLS}, which are too many to read", remedy, certain=False)]
        query = ListVersions(bucket, folder, "", *page.next_after, with_attributes=True)


def refuse_if_public(subject: str, exposures: list[Exposure]) -> None:
    """Raise Refused (StillPublic) if there is an exposure. The message begins with `subject`, and has the remedies."""
    if exposures:
        state = "still public" if any(one.certain for one in exposures) else "possibly still public"
        causes = [f"{one.by}; to remove that access, run {one.remedy}" for one in exposures[:_EXPOSURES_NAMED_MAX]]
        raise Refused("StillPublic", f"{subject} is {state} through {'. It is also public through '.join(causes)}")
