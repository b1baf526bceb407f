"""Reads the access rules that authorize a request: the rules of an access key, a role or a bucket. Only reads rows.

The size of each result is bounded by `IDENTITY_BYTES_MAX`. An identity with more policies is denied all access, because
any omitted policy could contain a Deny.
"""

from collections.abc import Iterable, Iterator

from metaraft.protocol.iam.changes import Subjects, access_key_subject, entity_subject
from metaraft.protocol.iam.model import ACCESS_SETTINGS, APPLIED_POLICY_OVERHEAD_BYTES, IDENTITY_BYTES_MAX, Role, User
from metaraft.protocol.iam.queries import (
    AppliedPolicy,
    GetIdentity,
    GetRoleIdentity,
    IdentityFound,
    RoleIdentityFound,
)
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.buckets import BucketAccessFound, GetBucketAccess
from metaraft.protocol.results import Failed, refused
from metaraft.query.users import find_access_key
from metaraft.rows.access import (
    Identity,
    entity_by_id,
    entity_reference,
    group_by_id,
    inline_policies,
    policy_by_id,
    read_policy_document,
)
from metaraft.rows.lookups import access_revision
from metaraft.rows.schema import Reader, bucket_setting_key


def get_access_key_identity(rows: Reader, _space: int, query: GetIdentity, _rows_max: int) -> QueryResult:
    """Return an access key with its user and all policies that apply to it."""
    found = find_access_key(rows, query.access_key)
    if isinstance(found, Failed):
        return found
    key, user = found
    identities: list[Identity] = [user, *(group_by_id(rows, group_id) for group_id in user.groups)]
    if isinstance(policies := _collect_policies(rows, identities), Failed):
        return policies
    boundary = _permissions_boundary(rows, user)
    subjects = (access_key_subject(key.access_key), *_access_subjects(identities, (*policies, boundary)))
    return IdentityFound(key, user, policies, boundary, access_revision(rows), subjects)


def get_role_identity(rows: Reader, _space: int, query: GetRoleIdentity, _rows_max: int) -> QueryResult:
    """Return a role with all policies that apply to it."""
    role = entity_by_id(rows, "role", query.role_id)
    if not isinstance(role, Role):
        return refused("NoSuchEntity", f"there is no role with the id {query.role_id!r}")
    if isinstance(policies := _collect_policies(rows, [role]), Failed):
        return policies
    boundary = _permissions_boundary(rows, role)
    subjects = _access_subjects((role,), (*policies, boundary))
    return RoleIdentityFound(role, policies, boundary, access_revision(rows), subjects)


def get_bucket_access(rows: Reader, bucket: Bucket, _query: GetBucketAccess, _rows_max: int) -> QueryResult:
    """Return a bucket with the settings that affect authorization."""
    stored = {name: rows.get(bucket_setting_key(bucket.space, bucket.bucket_id, name)) for name in ACCESS_SETTINGS}
    settings = {name: value for name, value in stored.items() if value is not None}
    return BucketAccessFound(bucket, settings, access_revision(rows))


def _access_subjects(identities: Iterable[Identity], policies: Iterable[AppliedPolicy | None]) -> Subjects:
    managed = (policy.managed for policy in policies if policy is not None and policy.managed is not None)
    return tuple(map(entity_subject, dict.fromkeys((*map(entity_reference, identities), *managed))))


def _collect_policies(rows: Reader, identities: list[Identity]) -> tuple[AppliedPolicy, ...] | Failed:
    policies, size = [], 0
    for identity in identities:
        for policy in _policies_of_identity(rows, identity):
            policies.append(policy)
            size += len(policy.document.encode()) + APPLIED_POLICY_OVERHEAD_BYTES
            if size > IDENTITY_BYTES_MAX:
                message = f"the policies of this identity exceed {IDENTITY_BYTES_MAX} bytes in total; detach some"
                return refused("AccessDenied", message)
    return tuple(policies)


def _policies_of_identity(rows: Reader, identity: Identity) -> Iterator[AppliedPolicy]:
    source = entity_reference(identity)
    for name, document in inline_policies(rows, identity):
        yield AppliedPolicy(name, document, source)
    for policy_id in identity.attached:
        yield _applied_managed_policy(rows, identity, policy_id)


def _applied_managed_policy(rows: Reader, identity: Identity, policy_id: str) -> AppliedPolicy:
    policy = policy_by_id(rows, policy_id)
    document = read_policy_document(rows, policy_id, policy.default)
    return AppliedPolicy(policy.name, document, entity_reference(identity), entity_reference(policy))


def _permissions_boundary(rows: Reader, identity: User | Role) -> AppliedPolicy | None:
    return _applied_managed_policy(rows, identity, identity.boundary) if identity.boundary else None
