"""Converts between policies and the key `rights`, which lists the permissions on each bucket or prefix."""

from api.core.access.permissions import (
    BucketPermission,
    Grant,
    build_permissions_policy,
    merge_grants,
    parse_permissions_policy,
    refuse_partial_names,
)
from api.operator.declarations.schema import GroupTable, KeyTable
from api.operator.declarations.site import TargetCluster

type PermissionsByResource = dict[str, tuple[BucketPermission, ...]]


def permissions_from_policy(document: str) -> PermissionsByResource:
    """Return the permissions that a stored policy grants, as the value of the key `rights` in a declaration file.

    The result is empty unless converting it back yields exactly the same policy.
    """
    found = parse_permissions_policy(document)
    permissions = {
        resource: grant.rights for grant in (() if found is None else found.grants) for resource in grant.places
    }
    return permissions if permissions and policy_from_permissions(permissions) == document else {}


async def checked_policy_from_permissions(site: TargetCluster, table: GroupTable | KeyTable, stored: str) -> str:
    """Build the policy that grants the `rights` of a table, to replace the policy `stored`.

    Raises Refused if the permissions are empty or invalid (InvalidArgument), or a bucket is missing (NoSuchBucket). A
    partial name (PartialName) passes only if the table asks for it, or if the stored policy already has it.
    """
    permissions, before = table.rights or {}, parse_permissions_policy(stored)
    if not table.partial_name:
        in_force = () if before is None else before.resources
        refuse_partial_names((one for one in permissions if one not in in_force), "partial_name = true")
    for resource in permissions:
        await site.get_bucket(resource.partition("/")[0])
    return policy_from_permissions(permissions)


def policy_from_permissions(permissions: PermissionsByResource) -> str:
    """Build the policy that grants the permissions, without checking that their buckets exist."""
    return build_permissions_policy(
        merge_grants(*(Grant((resource,), granted) for resource, granted in permissions.items()))
    )
