"""Access control as the metadata stores it: users' groups, roles and policies (IAM), access control lists, and how a
bucket treats them and public access.

Sources: AWS IAM User Guide, 'IAM and AWS STS quotas'; Amazon S3 User Guide, 'Access control list (ACL) overview',
'Controlling ownership of objects' and 'Blocking public access'. Policy documents are opaque text here.

Stored in rows: the rules of `metaraft.protocol.model` apply. Accounts are identified by their
canonical ids, and groups, roles and managed policies by unique ids that never change (IAM: GroupId, RoleId, PolicyId),
so a rename changes no reference.
"""

from typing import ClassVar, Literal

import msgspec

# ---- ACLs and bucket settings

type Permission = Literal["FULL_CONTROL", "READ", "READ_ACP", "WRITE", "WRITE_ACP"]

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
AUTHENTICATED_USERS = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"
LOG_DELIVERY = "http://acs.amazonaws.com/groups/s3/LogDelivery"

GRANTS_MAX = 100
"""Grants of one ACL (S3: 'Access control list (ACL) overview')."""


class Grant(msgspec.Struct, frozen=True, array_like=True):
    """A permission of one grantee: the canonical id of an account, or the URI of a group."""

    grantee: str
    permission: Permission


type Acl = tuple[Grant, ...]

type Ownership = Literal["BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"]


class PublicAccessBlock(msgspec.Struct, frozen=True, array_like=True):
    """What is refused or ignored of public ACLs and policies. The default is that of new buckets: as S3's, except that
    public policies are allowed until the owner blocks them."""

    block_acls: bool = True
    ignore_acls: bool = True
    block_policy: bool = False
    restrict_buckets: bool = False


BUCKET_POLICY = "policy"
BUCKET_ACL = "acl"
BUCKET_OWNERSHIP = "ownership"
BUCKET_PUBLIC_ACCESS_BLOCK = "public_access_block"

ACCESS_SETTINGS = (BUCKET_POLICY, BUCKET_ACL, BUCKET_OWNERSHIP, BUCKET_PUBLIC_ACCESS_BLOCK)
"""Names of the bucket settings that decide about access: `SetBucketSetting` raises the access revision for them. The
API defines their content."""


# ---- IAM

POLICY_CHARACTERS_MAX = 6144
"""Document of a managed policy, and of an access key's policy. Here and below IAM does not count white space."""

INLINE_CHARACTERS_MAX = {"user": 2048, "group": 5120, "role": 10_240}
"""All inline policies of one user, group or role together."""

TRUST_POLICY_CHARACTERS_MAX = 4096
"""IAM's largest quota; its default is 2,048."""

WHITE_SPACE_FACTOR = 4
"""A document, with its white space, has at most this many times the bytes that its quota has characters (chosen:
indented JSON has twice as many)."""

POLICY_VERSIONS_MAX = 5
ATTACHED_POLICIES_MAX = 10
"""Managed policies attached to one user, group or role."""

USER_GROUPS_MAX = 10
ACCOUNT_GROUPS_MAX = 300
ACCOUNT_ROLES_MAX = 1000
ACCOUNT_POLICIES_MAX = 1500
TAGS_MAX = 50
TAG_KEY_CHARACTERS_MAX = 128
TAG_VALUE_CHARACTERS_MAX = 256
NAME_CHARACTERS_MAX = {"user": 64, "group": 128, "role": 64, "policy": 128}
PATH_CHARACTERS_MAX = 512
DESCRIPTION_CHARACTERS_MAX = 1000
SESSION_S_MIN = 3600
SESSION_S_MAX = 43_200

AWS_ACCOUNT = "aws"
"""The account of policies that every account may attach (`arn:aws:iam::aws:policy/NAME`). The API creates them from its
own table when one is attached for the first time."""

type EntityKind = Literal["user", "group", "role", "policy"]


class Entity(msgspec.Struct, frozen=True, array_like=True):
    """A user, group, role or managed policy, by its name in an account (a canonical id). Users' names are unique in the
    cluster, so for them an empty account means any; root users are found only by that, as in IAM they are not users."""

    kind: EntityKind
    account: str
    name: str


class KeyUse(msgspec.Struct, frozen=True, array_like=True):
    """When an access key was used, for which service (`s3`, `iam`, `sts`), and in which region."""

    used_ms: int
    service: str = "s3"
    region: str = ""


class User(msgspec.Struct, frozen=True, array_like=True):
    """A user, who may have access keys. `canonical_id` is unique, and that of a root user is never reused.

    `account` empty: the root user of an account of its own, which `canonical_id` identifies: the owner id that S3
    shows, and that buckets and versions refer to. Else an IAM user in the account with that canonical id; its own one
    is only the unique id that IAM shows (UserId). `attached` and `boundary` are ids of managed policies, `groups` of
    groups.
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

    added: ClassVar = {"account": 2, "path": 2, "attached": 2, "groups": 2, "boundary": 2, "tags": 2}

    @property
    def owner(self) -> str:
        """Canonical id of the user's account, which owns what the user creates."""
        return self.account or self.canonical_id


class AccessKey(msgspec.Struct, frozen=True, array_like=True):
    """One access key of a user. `sealed_secret` is the secret key, encrypted with the cluster key. The key is not valid
    while it is not `active`, or from `expires_ms` on (0: it does not expire): the API enforces that. `policy`: a policy
    document that must allow a request, too; empty: none. `used`: its last use that was reported."""

    access_key: str
    user: str
    sealed_secret: bytes
    created_ms: int = 0
    active: bool = True
    expires_ms: int = 0
    description: str = ""
    policy: str = ""
    used: KeyUse | None = None

    added: ClassVar = {"active": 2, "expires_ms": 2, "description": 2, "policy": 2, "used": 2}


class Group(msgspec.Struct, frozen=True, array_like=True):
    """A group of users. `attached`: ids of managed policies."""

    group_id: str
    account: str
    name: str
    path: str = "/"
    created_ms: int = 0
    attached: tuple[str, ...] = ()


class Role(msgspec.Struct, frozen=True, array_like=True):
    """A role. `trust_policy` says who may assume it; `session_s_max` is the longest session. `attached` and `boundary`
    are ids of managed policies."""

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


class PolicyVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version of a managed policy, without its document. IAM shows the number 1 as `v1`."""

    number: int
    created_ms: int


class ManagedPolicy(msgspec.Struct, frozen=True, array_like=True):
    """A managed policy, without its documents. `default` is the number of the version in force, `newest` the highest
    one that there ever was. `attachments` and `boundaries` count the users, groups and roles that it is attached to, or
    is the permissions boundary of. `changed_ms`: when its versions last changed."""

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
