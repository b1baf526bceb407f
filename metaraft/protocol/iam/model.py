"""Access control as the metadata stores it: IAM users, groups, roles and policies, access control lists (ACLs), and the
bucket settings for ACLs and public access.

Sources: AWS IAM User Guide, 'IAM and AWS STS quotas'; Amazon S3 User Guide, 'Access control list (ACL) overview',
'Controlling ownership of objects' and 'Blocking public access'. Policy documents are opaque text here.

These values are stored in rows, so the rules of `metaraft.protocol.model` apply. Accounts are identified by their
canonical ids. Groups, roles and managed policies are identified by unique ids that never change (IAM: GroupId, RoleId,
PolicyId), so a rename changes no reference.
"""

from collections.abc import Collection
from typing import ClassVar, Literal

import msgspec

from metaraft.protocol.iam.rates import Rates

# ---- ACLs and bucket settings

type Permission = Literal["FULL_CONTROL", "READ", "READ_ACP", "WRITE", "WRITE_ACP"]

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
AUTHENTICATED_USERS = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
LOG_DELIVERY = "http://acs.amazonaws.com/groups/s3/LogDelivery"

GRANTS_MAX = 100
"""The maximum number of grants in one ACL (S3: 'Access control list (ACL) overview')."""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """A permission of one grantee: the canonical id of an account, or the URI of a group."""

    grantee: str
    permission: Permission


type Acl = tuple[Grant, ...]

type Ownership = Literal["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"]


class PublicAccessBlock(msgspec.Struct, frozen=True, array_like=True):
    """Whether a bucket refuses or ignores public ACLs and public policies. The defaults apply to new buckets. They are
    S3's defaults, except that public policies are allowed until the owner blocks them."""

    block_acls: bool = True
    ignore_acls: bool = True
    block_policy: bool = False
    restrict_buckets: bool = False


BUCKET_POLICY = "policy"
BUCKET_ACL = "acl"
BUCKET_OWNERSHIP = "ownership"
BUCKET_PUBLIC_ACCESS_BLOCK = "public_access_block"

ACCESS_SETTINGS = (BUCKET_POLICY, BUCKET_ACL, BUCKET_OWNERSHIP, BUCKET_PUBLIC_ACCESS_BLOCK)
"""The names of the bucket settings that affect authorization. When one of them changes, `SetBucketSetting` raises the
access revision, which invalidates cached access rules. The API defines their content."""


# ---- IAM

POLICY_CHARACTERS_MAX = 6144
"""The maximum size of a managed policy document, or of an access key's policy. As in IAM, this quota and the following
quotas do not count white space."""

DIALECT, DIALECT_LEVEL, DIALECT_CHARACTERS_MAX = "Dialect", 5, 20 * 1024
"""The name of the JSON element that marks a policy as a MinIO policy, the feature level that introduced the element,
and the maximum policy size that MinIO allows."""

INLINE_CHARACTERS_MAX = {"user": 2048, "group": 5120, "role": 10_240}
"""The maximum total size of all inline policies of one user, group or role."""

TRUST_POLICY_CHARACTERS_MAX = 4096
"""The maximum size of a role's trust policy. This is IAM's largest quota; IAM's default is 2,048. The size includes the
unique id that is stored for each user and role in the policy."""

WHITE_SPACE_FACTOR = 4
"""The number of bytes that a policy document may have, including white space, for each character of its quota.
Indentation doubles the size of JSON."""

IDENTITY_BYTES_MAX, APPLIED_POLICY_OVERHEAD_BYTES = 7 << 20, 512
"""The maximum total size of the policies that apply to one user or role, which must fit into one RPC frame, and the
size that each policy counts in addition to its document."""

POLICY_VERSIONS_MAX = 5
ACCOUNT_ROLES_MAX = 1000
ACCOUNT_PROFILES_MAX = 1000
TAGS_MAX = 50
TAG_KEY_CHARACTERS_MAX = 128
TAG_VALUE_CHARACTERS_MAX = 256
NAME_CHARACTERS_MAX = {
    "user": 128,
    "group": 128,
    "role": 64,
    "policy": 128,
    "profile": 128,
}
PATH_CHARACTERS_MAX = 512
DESCRIPTION_CHARACTERS_MAX = 1000
SESSION_S_MIN = 3600
SESSION_S_MAX = 43_200

AWS_ACCOUNT = "aws"
"""The account that owns the built-in policies, which every account may attach (`arn:aws:iam::aws:policy/NAME`). The API
creates each of them from its own table when it is first attached."""

CASE_INSENSITIVE_LEVEL = 3
"""The feature level from which IAM names in an account, and the tag keys of users and roles, are case-insensitive."""

type EntityKind = Literal["user", "group", "role", "policy", "profile"]

ENTITY_KIND_LEVELS = {"profile": 3}
"""The feature level that introduced each entity kind that was added later than the IAM commands."""


class Entity(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a user, group, role, managed policy or instance profile in an account. `account` is a canonical id.

    User names are unique in the entire cluster, so for a user an empty `account` means any account. A root user is
    found only with an empty `account`, because IAM does not count root users among the users of an account.
    """

    kind: EntityKind
    account: str
    name: str


def name_sort_key(name: str) -> tuple[str, str]:
    """Return a sort key that orders names as IAM lists them: case-insensitively, with letter case only as a
    tie-breaker."""
    return name.lower(), name


def matching_tag_keys(tags: Collection[str], keys: Collection[str]) -> set[str]:
    """Return the existing tag keys of a user or role that `keys` refer to. Each key matches exactly if possible, and
    otherwise case-insensitively."""
    absent = {key.lower() for key in keys if key not in tags}
    return {tag for tag in tags if tag in keys or tag.lower() in absent}


class KeyUse(msgspec.Struct, frozen=True, array_like=True):
    """When an access key was used, for which service (`s3`, `iam`, `sts`), and in which region."""

    used_ms: int
    service: str = "s3"
    region: str = ""


class User(msgspec.Struct, frozen=True, array_like=True):
    """A user, who may have access keys. `canonical_id` is unique, and the id of a root user is never reused.

    If `account` is empty, the user is the root user of its own account, and `canonical_id` identifies that account. S3
    shows this id as the owner, and buckets and versions refer to it.

    Otherwise the user is an IAM user, and `account` is the canonical id of its account. The user's own `canonical_id`
    is then only the unique id that IAM shows (UserId).

    `attached` and `boundary` are ids of managed policies, and `groups` are ids of groups.
    """

    name: str
    canonical_id: str
    display_name: str
    email: str
    created_ms: int = 0
    account: str = ""
    path: str = "/"
    attached: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    boundary: str = ""
    tags: dict[str, str] = {}
    rates: Rates | None = None

    added: ClassVar = {"account": 2, "path": 2, "attached": 2, "groups": 2, "boundary": 2, "tags": 2, "rates": 4}

    @property
    def account_id(self) -> str:
        """Canonical id of the user's account, which owns what the user creates."""
        return self.account or self.canonical_id


class AccessKey(msgspec.Struct, frozen=True, array_like=True):
    """One access key of a user. `sealed_secret` is the secret key, encrypted with the cluster key.

    The API refuses the key while it is not `active`, and from `expires_ms` on (0: the key never expires). If `policy`
    is not empty, that policy document must allow each request too. `used` is the last reported use of the key. If
    `external` is set, it identifies a user of an external directory or identity provider, whose permissions the key
    has. The API defines the format of `external`.
    """

    access_key: str
    user: str
    sealed_secret: bytes
    created_ms: int = 0
    active: bool = True
    expires_ms: int = 0
    description: str = ""
    policy: str = ""
    used: KeyUse | None = None
    external: str = ""

    added: ClassVar = {"active": 2, "expires_ms": 2, "description": 2, "policy": 2, "used": 2, "external": 5}


class Group(msgspec.Struct, frozen=True, array_like=True):
    """An IAM group of users. `attached` lists the ids of its managed policies."""

    group_id: str
    account: str
    name: str
    path: str = "/"
    created_ms: int = 0
    attached: tuple[str, ...] = ()


class Role(msgspec.Struct, frozen=True, array_like=True):
    """An IAM role. `trust_policy` defines who may assume it, and `session_s_max` is the maximum session duration.
    `attached` and `boundary` are ids of managed policies."""

    role_id: str
    account: str
    name: str
    trust_policy: str
    path: str = "/"
    description: str = ""
    session_s_max: int = SESSION_S_MIN
    created_ms: int = 0
    attached: tuple[str, ...] = ()
    boundary: str = ""
    tags: dict[str, str] = {}


class InstanceProfile(msgspec.Struct, frozen=True, array_like=True):
    """An IAM instance profile. `role` is the name of its role, or empty. Storing the name is safe because roles cannot
    be renamed."""

    profile_id: str
    account: str
    name: str
    path: str = "/"
    created_ms: int = 0
    role: str = ""
    tags: dict[str, str] = {}


class PolicyVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version of a managed policy, without its document. IAM shows the number 1 as `v1`."""

    number: int
    created_ms: int


class ManagedPolicy(msgspec.Struct, frozen=True, array_like=True):
    """A managed policy, without its documents.

    `default` is the number of the version in force, and `newest` is the highest number that any version has had.
    `attachments` counts the users, groups and roles that the policy is attached to. `boundaries` counts the users and
    roles that have the policy as their permissions boundary. `changed_ms` is the time of the last change to the
    versions.
    """

    policy_id: str
    account: str
    name: str
    path: str = "/"
    description: str = ""
    created_ms: int = 0
    changed_ms: int = 0
    default: int = 1
    newest: int = 1
    versions: tuple[PolicyVersion, ...] = ()
    attachments: int = 0
    boundaries: int = 0
    tags: dict[str, str] = {}
