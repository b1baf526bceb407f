"""Queries on users, groups, roles and policies, and their results.

`GetIdentity` and `metaraft.protocol.queries.buckets.GetBucketAccess` are used to authorize requests. Each returns all
access rules of the requester or of the bucket in one read.

`access_revision` in a result is the access revision at which the rules were read. 0 means unknown, and the rules must
not be cached then. `subjects` lists the users, groups, policies and so on that the rules were read from
(`metaraft.protocol.iam.changes`).
"""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subjects
from metaraft.protocol.iam.model import AccessKey, Entity, EntityKind, Group, InstanceProfile, ManagedPolicy, Role, User

# ---- results


class AppliedPolicy(msgspec.Struct, frozen=True, array_like=True):
    """A policy document that applies to an identity. `source` is the user, group or role that has the policy. `managed`
    identifies the managed policy, and is None for an inline policy. The `name` of an inline policy is unique only
    within its source."""

    name: str
    document: str
    source: Entity
    managed: Entity | None = None


class IdentityFound(msgspec.Struct, frozen=True, tag="identity_found"):
    """The result of `GetIdentity`: an access key, its user, and the policies of the user and its groups. `boundary` is
    the user's permissions boundary. The key's own policy is in `key`."""

    key: AccessKey
    user: User
    policies: tuple[AppliedPolicy, ...]
    boundary: AppliedPolicy | None
    access_revision: int
    subjects: Subjects = (EVERY_SUBJECT,)


class RoleIdentityFound(msgspec.Struct, frozen=True, tag="role_identity_found"):
    """A role with its policies and its permissions boundary."""

    role: Role
    policies: tuple[AppliedPolicy, ...]
    boundary: AppliedPolicy | None
    access_revision: int
    subjects: Subjects = (EVERY_SUBJECT,)


class EntityFound(msgspec.Struct, frozen=True, tag="entity_found"):
    """The result of `GetEntity`. The requested entity is in one of the fields `user`, `group`, `role`, `policy` and
    `profile`.

    The other fields have the `groups` of a user, the `attached` managed policies, the permissions `boundary`, the names
    of the `inline` policies, and the instance `profiles` of a role without their tags.
    """

    user: User | None = None
    group: Group | None = None
    role: Role | None = None
    policy: ManagedPolicy | None = None
    groups: tuple[Group, ...] = ()
    attached: tuple[ManagedPolicy, ...] = ()
    boundary: ManagedPolicy | None = None
    inline: tuple[str, ...] = ()
    profile: InstanceProfile | None = None
    profiles: tuple[InstanceProfile, ...] = ()

    @property
    def entity(self) -> User | Group | Role | ManagedPolicy | InstanceProfile:
        """The user, group, role, policy or instance profile that the query requested."""
        found = self.user or self.group or self.role or self.policy or self.profile
        assert found is not None, "the result of GetEntity must contain a user, group, role, policy or instance profile"
        return found


class EntitiesFound(msgspec.Struct, frozen=True, tag="entities_found"):
    """One page of entities, without their tags. `next_after` is the cursor of the next page, None at the end."""

    users: tuple[User, ...] = ()
    groups: tuple[Group, ...] = ()
    roles: tuple[Role, ...] = ()
    policies: tuple[ManagedPolicy, ...] = ()
    next_after: str | None = None
    profiles: tuple[InstanceProfile, ...] = ()


class PolicyDocumentFound(msgspec.Struct, frozen=True, tag="policy_document_found"):
    """The document of an inline policy, or of the version `number` of a managed policy."""

    document: str
    number: int = 0


class AccessKeysFound(msgspec.Struct, frozen=True, tag="access_keys_found"):
    """All access keys of a user, without their secrets and policies."""

    user: User
    keys: tuple[AccessKey, ...]


class HeldPolicy(msgspec.Struct, frozen=True, array_like=True):
    """An inline policy of the user, group or role `holder`, or the policy of that user's `access_key`."""

    holder: Entity
    access_key: str
    document: str


class HeldPoliciesFound(msgspec.Struct, frozen=True, tag="held_policies_found"):
    """One page of `FindHeldPolicies`. `cursor` is where the next page starts, or None on the last page."""

    policies: tuple[HeldPolicy, ...]
    access_revision: int
    cursor: bytes | None


type AccessQueryResult = (
    IdentityFound
    | RoleIdentityFound
    | EntityFound
    | EntitiesFound
    | PolicyDocumentFound
    | AccessKeysFound
    | HeldPoliciesFound
)


# ---- queries


class GetIdentity(Query[IdentityFound], frozen=True, tag="get_identity"):
    """Read an access key with its user and all policies that apply to it. Inactive and expired keys are returned too.
    Refused: NoSuchAccessKey."""

    access_key: str


class GetRoleIdentity(Query[RoleIdentityFound], frozen=True, tag="get_role_identity"):
    """Read a role with all policies that apply to it. The role is identified by its unique id, so that a session does
    not get the permissions of a later role with the same name. Refused: NoSuchEntity."""

    role_id: str


class GetEntity(Query[EntityFound], frozen=True, tag="get_entity"):
    """Read a user, group, role or managed policy, with its groups and policies (IAM: GetUser, ListGroupsForUser,
    ListAttachedUserPolicies, ListUserPolicies, ListPolicyVersions, ...). Refused: NoSuchEntity."""

    entity: Entity


class ListEntities(Query[EntitiesFound], frozen=True, tag="list_entities"):
    """List the IAM entities of one kind in an account, sorted by `name_sort_key` and starting after the name `after`.

    Only entities whose path starts with `path` are listed, and root users are omitted. A page may have fewer than
    `limit` (at most 1,000) entries without being the last page.
    """

    kind: EntityKind
    account: str
    path: str = "/"
    after: str = ""
    limit: int = 100


class ListEntityMembers(Query[EntitiesFound], frozen=True, tag="list_members"):
    """List the users of a group (IAM: GetGroup), or the entities that use a managed policy (IAM:
    ListEntitiesForPolicy).

    For a policy the query lists the users, groups and roles that the policy is attached to. With `boundaries` it lists
    the entities that have the policy as their permissions boundary. Entries are sorted by unique id, and `after` is the
    cursor of the previous page. Refused: NoSuchEntity; BadQuery for a user or role.
    """

    entity: Entity
    boundaries: bool = False
    after: str = ""
    limit: int = 100


class GetPolicyDocument(Query[PolicyDocumentFound], frozen=True, tag="get_policy_document"):
    """Read a policy document. For a user, group or role, `inline` is the name of one of its inline policies. For a
    managed policy, `number` selects a version, and 0 means the default version. Refused: NoSuchEntity."""

    entity: Entity
    inline: str = ""
    number: int = 0


class ListAccessKeys(Query[AccessKeysFound], frozen=True, tag="list_access_keys"):
    """List the access keys of a user. Refused: NoSuchEntity."""

    user: Entity


class FindHeldPolicies(Query[HeldPoliciesFound], frozen=True, tag="find_held_policies"):
    """Find the policies of access keys, and the inline policies with the name `inline`, whose documents contain the
    text `containing`. The query covers all accounts. A page may be empty without being the last page."""

    inline: str
    containing: str
    cursor: bytes = b""


type AccessQuery = (
    FindHeldPolicies
    | GetIdentity
    | GetRoleIdentity
    | GetEntity
    | ListEntities
    | ListEntityMembers
    | GetPolicyDocument
    | ListAccessKeys
)
