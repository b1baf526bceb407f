"""Commands on users, access keys, groups, roles, policies and instance profiles.

One command serves several IAM calls. The state machine sets every `created_ms`. These commands use the following
refusals:

| code | meaning |
|---|---|
| NoSuchEntity | the user, group, role or policy does not exist in that account |
| EntityAlreadyExists | its name or id is taken; for users also the email address |
| DeleteConflict | it is still in use: the message says by what |
| LimitExceeded | one of the quotas in `metaraft.protocol.iam.model` |
| BadEntity | a value is too long, is empty or contains a NUL, or does not apply to this kind of entity |
"""

from typing import ClassVar

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.iam.model import AccessKey, Entity, Group, InstanceProfile, KeyUse, ManagedPolicy, Role, User


class AddUser(Command[Done], frozen=True, tag="add_user"):
    """Create a user with its first access key. An empty email address means that the user has none.

    In this and the other commands that create something, `attached`, `groups`, `boundary` and `used` must be empty.
    Refused: UserExists (the name, email address or canonical id is taken; the id of a removed root user stays taken),
    KeyExists, BadUser, TooManyUsers.
    """

    user: User
    key: AccessKey

    level_min, heavy, grows = 1, False, False


class RemoveUser(Command[Done], frozen=True, tag="remove_user"):
    """Delete a user with its keys and policies. The user's buckets and objects stay, and root can manage them. The name
    and the email address may be reused, but the canonical id of a root user may not. Refused: NoSuchUser;
    DeleteConflict for a root user whose account has IAM users, groups, roles or policies."""

    name: str

    level_min, heavy, grows = 1, False, False


class JoinAccount(Command[Done], frozen=True, tag="join_account"):
    """Turn a root user into an IAM user of `account`, with the id `canonical_id` and the same name and access keys. The
    user's previous account is removed as by `RemoveUser`. Refused: NoSuchUser, BadUser (the user is already an IAM
    user), UserExists, DeleteConflict."""

    name: str
    account: str
    canonical_id: str

    level_min, heavy, grows = 3, False, False


class AddAccessKey(Command[Done], frozen=True, tag="add_access_key"):
    """Add a key to a user, who must belong to `account` if that is not empty. Refused: NoSuchUser, KeyExists, BadUser,
    TooManyKeys."""

    key: AccessKey
    account: str = ""

    added: ClassVar = {"account": 2}
    level_min, heavy, grows = 1, False, False


class RemoveAccessKey(Command[Done], frozen=True, tag="remove_access_key"):
    """Delete an access key. Refused: NoSuchAccessKey."""

    access_key: str

    level_min, heavy, grows = 1, False, False


class CreateUser(Command[Done], frozen=True, tag="create_user"):
    """Create a user without access keys (IAM: CreateUser). Refused:
    EntityAlreadyExists, BadEntity, LimitExceeded."""

    user: User

    level_min, heavy, grows = 2, False, False


class CreateGroup(Command[Done], frozen=True, tag="create_group"):
    """Create a group. Refused: EntityAlreadyExists, BadEntity, LimitExceeded."""

    group: Group

    level_min, heavy, grows = 2, False, False


class CreateRole(Command[Done], frozen=True, tag="create_role"):
    """Create a role. Refused: EntityAlreadyExists, BadEntity, LimitExceeded."""

    role: Role

    level_min, heavy, grows = 2, False, False


class CreatePolicy(Command[Done], frozen=True, tag="create_policy"):
    """Create a managed policy whose first version has this document. The command uses only the ids, name, path,
    description and tags of `policy`. Refused: EntityAlreadyExists, BadEntity, LimitExceeded."""

    policy: ManagedPolicy
    document: str

    level_min, heavy, grows = 2, False, False


class CreateProfile(Command[Done], frozen=True, tag="create_profile"):
    """Create an instance profile without a role. Refused: EntityAlreadyExists, BadEntity, LimitExceeded."""

    profile: InstanceProfile

    level_min, heavy, grows = 3, False, False


class SetProfileRole(Command[Done], frozen=True, tag="set_profile_role"):
    """Add a role to an instance profile of its account, or remove it if `member` is False (IAM:
    AddRoleToInstanceProfile, ...). Refused: NoSuchEntity, also if the role to remove is not in the profile;
    LimitExceeded if the profile already has a role."""

    profile: Entity
    role: str
    member: bool = True

    level_min, heavy, grows = 3, False, False


class DeleteEntity(Command[Done], frozen=True, tag="delete_entity"):
    """Delete an entity that is not in use (IAM: DeleteUser, DeleteGroup, DeleteRole, DeletePolicy).

    Refused: NoSuchEntity, or DeleteConflict for:

    * a user with access keys or groups,
    * a group with users,
    * a role in an instance profile, and that profile,
    * a user, group or role with attached or inline policies,
    * a policy that is attached, is a permissions boundary, or has more than one version,
    * a root user whose account has IAM users, groups, roles or policies.
    """

    entity: Entity

    level_min, heavy, grows = 2, False, False


class RenameEntity(Command[Done], frozen=True, tag="rename_entity"):
    """Change the name or path of a user or group (IAM: UpdateUser, UpdateGroup). A field that is None stays as it is.
    Access keys, groups and policies stay. Refused: NoSuchEntity, EntityAlreadyExists, BadEntity."""

    entity: Entity
    name: str | None = None
    path: str | None = None

    level_min, heavy, grows = 2, False, False


class ChangeRole(Command[Done], frozen=True, tag="change_role"):
    """Change a role (IAM: UpdateRole, UpdateAssumeRolePolicy). A field that is None stays as it is. Refused:
    NoSuchEntity, BadEntity, LimitExceeded."""

    account: str
    name: str
    trust_policy: str | None = None
    description: str | None = None
    session_s_max: int | None = None

    level_min, heavy, grows = 2, False, False


class TagEntity(Command[Done], frozen=True, tag="tag_entity"):
    """Change the tags of an entity other than a group (IAM: TagUser, UntagUser, ...). The command first removes the
    tags in `removed`, then adds or replaces `tags`. Refused: NoSuchEntity, BadEntity, LimitExceeded."""

    entity: Entity
    tags: dict[str, str] = {}
    removed: tuple[str, ...] = ()

    level_min, heavy, grows = 2, False, False


class SetMembership(Command[Done], frozen=True, tag="set_membership"):
    """Add a user to a group of its account, or remove the user if `member` is False (IAM: AddUserToGroup,
    RemoveUserFromGroup). Adding an existing member changes nothing. Refused: NoSuchEntity, also if the user to remove
    is not a member; LimitExceeded."""

    account: str
    group: str
    user: str
    member: bool = True

    level_min, heavy, grows = 2, False, False


class SetInlinePolicy(Command[Done], frozen=True, tag="set_inline_policy"):
    """Write an inline policy of a user, group or role, or delete it (None) (IAM: PutUserPolicy, DeleteUserPolicy, ...).
    Refused: NoSuchEntity, also if there is no such policy to delete; BadEntity, LimitExceeded."""

    entity: Entity
    name: str
    document: str | None

    level_min, heavy, grows = 2, False, False


class AttachPolicy(Command[Done], frozen=True, tag="attach_policy"):
    """Attach a managed policy to a user, group or role, or detach it (IAM: AttachUserPolicy, DetachUserPolicy, ...).
    The policy must be in the entity's account or in AWS_ACCOUNT. Attaching a policy again changes nothing. Refused:
    NoSuchEntity, also if the policy to be detached is not attached; LimitExceeded."""

    entity: Entity
    policy: Entity
    attached: bool = True

    level_min, heavy, grows = 2, False, False


class SetBoundary(Command[Done], frozen=True, tag="set_boundary"):
    """Make a managed policy the permissions boundary of a user or role, or remove the boundary if `policy` is None.
    Refused: NoSuchEntity, also if there is no boundary to remove; BadEntity."""

    entity: Entity
    policy: Entity | None

    level_min, heavy, grows = 2, False, False


class CreatePolicyVersion(Command[Done], frozen=True, tag="create_policy_version"):
    """Add a version to a managed policy; its number is one above the highest so far (`GetEntity` returns it as
    `newest`). Refused: NoSuchEntity; LimitExceeded, also if there are 5 versions."""

    policy: Entity
    document: str
    default: bool = False

    level_min, heavy, grows = 2, False, False


class ChangePolicyVersion(Command[Done], frozen=True, tag="change_policy_version"):
    """Make a version of a managed policy the default one, or `delete` it (IAM: SetDefaultPolicyVersion,
    DeletePolicyVersion). Refused: NoSuchEntity; DeleteConflict for the default version."""

    policy: Entity
    number: int
    delete: bool = False

    level_min, heavy, grows = 2, False, False


class ChangeAccessKey(Command[Done], frozen=True, tag="change_access_key"):
    """Change an access key (IAM: UpdateAccessKey). A field that is None stays as it is. `expires_ms=0` removes the
    expiry, and `policy=""` removes the policy. Refused: NoSuchAccessKey, BadUser."""

    access_key: str
    active: bool | None = None
    expires_ms: int | None = None
    description: str | None = None
    policy: str | None = None
    sealed_secret: bytes | None = None
    external: str | None = None

    added: ClassVar = {"sealed_secret": 4, "external": 5}
    level_min, heavy, grows = 2, False, False


class ReportKeyUse(Command[Done], frozen=True, tag="report_key_use"):
    """Record when up to 1,000 access keys were last used. A key is ignored if it does not exist, or if a later use is
    already stored. The command changes no permissions, so it does not raise the access revision. Refused: BadCommand.
    """

    uses: dict[str, KeyUse]

    level_min, heavy, grows = 2, True, True


class ReplaceSealedSecrets(Command[Done], frozen=True, tag="replace_sealed_secrets"):
    """Store up to 1,000 re-encrypted secret keys. `secrets` maps each access key to its current and its new encrypted
    secret.

    A key is ignored if it does not exist, or if its stored secret differs from the expected current value. The command
    changes no permissions, so it does not raise the access revision. Refused: BadCommand.
    """

    secrets: dict[str, tuple[bytes, bytes]]

    level_min, heavy, grows = 2, True, False


type AccessCommand = (
    AddUser
    | RemoveUser
    | JoinAccount
    | AddAccessKey
    | RemoveAccessKey
    | CreateUser
    | CreateGroup
    | CreateRole
    | CreatePolicy
    | CreateProfile
    | SetProfileRole
    | DeleteEntity
    | RenameEntity
    | ChangeRole
    | TagEntity
    | SetMembership
    | SetInlinePolicy
    | AttachPolicy
    | SetBoundary
    | CreatePolicyVersion
    | ChangePolicyVersion
    | ChangeAccessKey
    | ReportKeyUse
    | ReplaceSealedSecrets
)
