"""Adds, lists and removes users and their access keys.

This module checks the format of names and keys; the state machine checks their uniqueness. Keys and ids that are not
given are generated. A removed key is refused from the next request on.

A user with permissions on buckets is an IAM user in the account that owns those buckets, and has one inline policy. A
user without such permissions is a separate account, and loses that account if it gets permissions later.
"""

import json
import re
import secrets
from dataclasses import dataclass, field, replace

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.external import is_external_iam_name, is_iam_name_of_external_user
from api.core.access.identities import principal_with_policies, stored_policy_document
from api.core.access.keyring import Keyring
from api.core.access.permissions import POLICY_NAME, BucketPermission, Grant, Permissions, build_permissions_policy
from api.core.access.policies.actions import CREATE_SNAPSHOTS, IMPORT_VERSIONS, PAST_ACTIONS, READ_SNAPSHOTS
from api.core.access.policies.lint import parse_new_policy
from api.core.access.principal import Context, account_id
from api.core.operations.commits import commit, read
from api.core.operations.names import is_possible_bucket_name
from cluster.errors import Refused
from cluster.identity import ACCESS_KEY, Credentials, random_credentials, why_credentials_invalid
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.commands import (
    AddAccessKey,
    AddUser,
    ChangeAccessKey,
    JoinAccount,
    RemoveAccessKey,
    RemoveUser,
    SetInlinePolicy,
)
from metaraft.protocol.iam.model import (
    BUCKET_POLICY,
    INLINE_CHARACTERS_MAX,
    POLICY_CHARACTERS_MAX,
    AccessKey,
    Entity,
    User,
)
from metaraft.protocol.iam.queries import GetEntity, GetIdentity
from metaraft.protocol.queries.buckets import GetBucket, ListBuckets
from metaraft.protocol.queries.users import ListUsers, UsersFound

DISPLAY_NAME_CHARS_MAX = 64
EMAIL_CHARS_MAX = 254
"""The maximum length of an email address (RFC 5321 4.5.3.1.3, without the angle brackets)."""

_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{1,128}")
_CANONICAL_ID = re.compile(r"[A-Za-z0-9._-]{1,128}")
_EMAIL = re.compile(r"[!-?A-~]+@[!-?A-~]+")


_TYPICAL_ACTIONS: dict[BucketPermission, str] = {
    "read": "s3:GetObject",
    "write": "s3:PutObject",
    "delete": "s3:DeleteObject",
    "list": "s3:ListBucket",
    "past": READ_SNAPSHOTS,
    "snapshot": CREATE_SNAPSHOTS,
    "import": IMPORT_VERSIONS,
}


@dataclass(frozen=True, slots=True)
class NewAccessKeyParameters:
    """The parameters of an access key to add.

    If `access_key` or `secret_key` is None, it is generated. `permissions`, or the policy document `policy`, restrict
    the key to a subset of its user's permissions.
    """

    access_key: str | None = None
    secret_key: str | None = field(default=None, repr=False)
    expires_ms: int = 0
    description: str = ""
    permissions: Permissions | None = None
    policy: str = ""
    external: str = ""


@dataclass(frozen=True, slots=True)
class NewUser:
    """The parameters of a user to add.

    By default the canonical id is generated, the display name is the user name, and there is no email address.
    """

    name: str
    key: NewAccessKeyParameters = NewAccessKeyParameters()
    canonical_id: str | None = None
    display_name: str | None = None
    email: str | None = None
    permissions: Permissions | None = None
    own_account: bool = True
    """Whether a user without permissions on buckets gets a separate account. If False, the user is in the root key's
    account and may do nothing."""


class Users:
    """Operations on users and their access keys.

    A request that specifies all keys and ids can be retried under its idempotency key, and takes effect once. Generated
    keys and ids differ in each attempt, so the retry of any other request is refused because the user exists.
    """

    def __init__(self, meta: AccessMetadata, keyring: Keyring, authorizer: Authorizer, sealer: Sealer) -> None:
        self._meta = meta
        self._keyring = keyring
        self._sealer = sealer
        self._authorizer = authorizer
        self._root = keyring.root

    async def add(self, new: NewUser, call: Call) -> tuple[User, Credentials]:
        """Add a user with a first key. Raises Refused (InvalidArgument, UserExists, KeyExists, TooManyUsers,
        NoSuchBucket)."""
        document = "" if new.permissions is None else _policy_document(new.permissions, INLINE_CHARACTERS_MAX["user"])
        account = "" if new.own_account else self._root
        user = User(
            name=new.name,
            canonical_id=secrets.token_hex(32) if new.canonical_id is None else new.canonical_id,
            display_name=new.name if new.display_name is None else new.display_name,
            email=new.email or "",
            account=account
            if new.permissions is None
            else await self._common_owner_of_buckets(new.permissions.buckets, call),
        )
        reason = user_validation_error(user)
        if reason is not None:
            raise Refused("InvalidArgument", reason)
        if user.canonical_id == self._root:
            raise Refused("UserExists", f"the canonical id {user.canonical_id!r} belongs to another user")
        key, row = await self._build_access_key(new.key, new.name)
        commit_key = call.idempotency_key(
            "AddUser", "", new.name, (user, self._access_key_idempotency_fields(key, row))
        )
        await commit(self._meta, AddUser(user, row), call, commit_key)
        if document:  # the new user has no permissions until this policy is committed
            rule = SetInlinePolicy(Entity("user", user.account, user.name), POLICY_NAME, document)
            await commit(self._meta, rule, call, call.idempotency_key("SetInlinePolicy", "", new.name, document))
        return user, key

    async def set_permissions(self, name: str, permissions: Permissions | None, call: Call) -> str:
        """Replace the permissions of a user. Return a warning about side effects or other permissions that the user
        keeps, or an empty string.

        A user with a separate account moves into the account that owns the buckets. If `permissions` is None, the user
        only moves into the root key's account. Raises Refused (NoSuchUser, NoSuchBucket, InvalidArgument,
        DeleteConflict).
        """
        _check_user_name_possible(name)
        document = "" if permissions is None else _policy_document(permissions, INLINE_CHARACTERS_MAX["user"])
        try:
            found = await read(self._meta, GetEntity(Entity("user", "", name)), call)
        except Refused as error:
            raise (
                Refused("NoSuchUser", f"there is no user {name!r}") if error.code == "NoSuchEntity" else error
            ) from None
        assert found.user is not None
        account = self._root if permissions is None else await self._common_owner_of_buckets(permissions.buckets, call)
        if not found.user.account:
            await self._move_user_into_account(found.user, account, call)
        elif found.user.account != account:
            what = "the root key" if permissions is None else repr(permissions.buckets[0])
            message = (
                f"{what} belongs to a different account than the user {name!r}; add a separate user for that account"
            )
            raise Refused("InvalidArgument", message)
        if document:
            rule = SetInlinePolicy(Entity("user", account, name), POLICY_NAME, document)
            await commit(self._meta, rule, call, call.idempotency_key("SetInlinePolicy", "", name, document))
        if not found.user.account:
            return (
                f"{name} had an account of its own, in which it could create buckets; "
                "it loses that account and keeps only its keys"
            )
        others = [
            *(f"policy {inline}" for inline in found.inline if inline != POLICY_NAME),
            *(f"policy {policy.name}" for policy in found.attached),
            *(f"group {group.name}" for group in found.groups),
        ]
        return f"{name} keeps the permissions from {', '.join(others)}" if others else ""

    async def _move_user_into_account(self, user: User, account: str, call: Call) -> None:
        """Turn a user with a separate account into an IAM user of `account`, without permissions.

        Raises Refused (InvalidArgument) if the user's own account has a bucket, because the user would lose that
        bucket, or if a Deny names that account.
        """
        await self._refuse_if_account_is_denied(user, call)
        after: str | None = ""
        while after is not None:
            page = await read(self._meta, ListBuckets(after, owner=user.canonical_id), call)
            if page.buckets:
                raise Refused(
                    "InvalidArgument",
                    f"{user.name!r} has an account of its own with full access to its bucket "
                    f"{page.buckets[0].name!r}, which it would lose; add another user, "
                    "or grant more access with `trilith policy set BUCKET FILE`",
                )
            after = page.next_after if page.more else None
        await commit(self._meta, JoinAccount(user.name, account, secrets.token_hex(32)), call)

    async def _refuse_if_account_is_denied(self, user: User, call: Call) -> None:
        after: str | None = ""
        while after is not None:
            page = await read(self._meta, ListBuckets(after, settings=(BUCKET_POLICY,)), call)
            for bucket, settings in zip(page.buckets, page.settings, strict=True):
                if _denies_account(settings.get(BUCKET_POLICY), user):
                    raise Refused(
                        "InvalidArgument",
                        f"a Deny in the policy of the bucket {bucket.name!r} names the account of {user.name!r}, and "
                        "would no longer apply once the user has left that account; take the account out of that "
                        "policy, repeat this change, and deny the user by its new ARN",
                    )
            after = page.next_after if page.more else None
        self._keyring.clear_cache()

    async def add_key(self, name: str, new: NewAccessKeyParameters, call: Call) -> Credentials:
        """Add a key to a user. Raises Refused (InvalidArgument, NoSuchUser, KeyExists, TooManyKeys, NoSuchBucket,
        MalformedPolicy)."""
        _check_user_name_possible(name)
        key, row = await self._build_access_key(new, name)
        if new.permissions is not None:
            # Refuse a misspelt bucket name now, not at the access key's first use.
            await self._bucket_owners(new.permissions.buckets, call)
        commit_key = call.idempotency_key("AddAccessKey", "", name, self._access_key_idempotency_fields(key, row))
        await commit(self._meta, AddAccessKey(row), call, commit_key)
        return key

    async def missing_permissions(
        self, access_key: str, granted: Permissions, call: Call, context: Context
    ) -> list[Grant]:
        """Return the permissions in `granted` that the access key's user lacks, grouped by bucket or prefix.

        Each permission is tested by authorizing one typical request.
        """
        user = replace(
            principal_with_policies(await read(self._meta, GetIdentity(access_key), call)).caller, key_policy=None
        )
        found = []
        for resource, permissions in (
            (resource, grant.rights) for grant in granted.grants for resource in grant.places
        ):
            bucket, _, prefix = resource.partition("/")
            lacking: list[BucketPermission] = []
            implied = [
                right
                for right, action in _TYPICAL_ACTIONS.items()
                if action not in PAST_ACTIONS or right in permissions
            ]
            for right in implied if "all" in permissions else permissions:
                on_bucket = right in ("list", "past", "snapshot", "import")
                key, facts = ("", {"s3:prefix": prefix}) if on_bucket else (f"{prefix}*", {})
                check = Check(_TYPICAL_ACTIONS[right], bucket, key, context.with_condition_keys(facts))
                if not (await self._authorizer.explain(user, check, call)).allowed:
                    lacking.append(right)
            if lacking:
                found.append(Grant((resource,), tuple(lacking)))
        return found

    async def change_key(
        self, access_key: str, call: Call, *, active: bool | None = None, expires_ms: int | None = None
    ) -> None:
        """Activate or deactivate an access key, or change its expiry. Arguments that are None change nothing.

        An `expires_ms` of 0 means no expiry. Raises Refused (NoSuchAccessKey).
        """
        _check_access_key_possible(access_key)
        change = ChangeAccessKey(access_key, active, expires_ms)
        await commit(self._meta, change, call, call.idempotency_key("ChangeAccessKey", "", access_key, change))
        self._keyring.clear_cache()

    async def remove(self, name: str, call: Call) -> None:
        """Remove a user and its access keys. The user's buckets are kept. Raises Refused (NoSuchUser,
        DeleteConflict)."""
        _check_user_name_possible(name)
        try:
            await commit(self._meta, RemoveUser(name), call, call.idempotency_key("RemoveUser", "", name, None))
        except Refused as error:
            if error.code != "DeleteConflict":
                raise
            remedy = (
                "remove them first: remove users with `trilith user remove` (in `trilith user list` their ARNs have "
                f"the same account number), and everything else with `aws iam` and an access key of {name!r}"
            )
            raise Refused(error.code, f"{error.message}; {remedy}") from error
        self._keyring.clear_cache()

    async def remove_key(self, access_key: str, call: Call) -> None:
        """Remove a key. Raises Refused (NoSuchAccessKey)."""
        _check_access_key_possible(access_key)
        commit_key = call.idempotency_key("RemoveAccessKey", "", access_key, None)
        await commit(self._meta, RemoveAccessKey(access_key), call, commit_key)
        self._keyring.clear_cache()

    async def list(self, after: str, limit: int, call: Call) -> UsersFound:
        """List up to `limit` users whose names sort after `after`. Raises Refused (InvalidArgument) if `after` is not a
        valid name."""
        if after and not _NAME.fullmatch(after):
            raise Refused("InvalidArgument", f"the parameter after is {after[:80]!r}, which is not a valid user name")
        return await read(self._meta, ListUsers(after, limit), call)

    async def _common_owner_of_buckets(self, buckets: tuple[str, ...], call: Call) -> str:
        """Return the account that owns all these buckets. Raises Refused (InvalidArgument) if they belong to several
        accounts."""
        owners = await self._bucket_owners(buckets, call)
        if len(set(owners.values())) > 1:
            found = ", ".join(f"{bucket} to {owner[:16]}" for bucket, owner in owners.items())
            raise Refused(
                "InvalidArgument",
                f"the buckets belong to several accounts ({found}); add a separate user for each account",
            )
        return owners[buckets[0]]

    async def _bucket_owners(self, buckets: tuple[str, ...], call: Call) -> dict[str, str]:
        owners: dict[str, str] = {}
        for name in buckets:
            if not is_possible_bucket_name(name):
                raise Refused("NoSuchBucket", f"there is no bucket {name[:80]!r}")
            owners[name] = (await read(self._meta, GetBucket(name), call)).bucket.owner
        return owners

    async def _build_access_key(self, new: NewAccessKeyParameters, user: str) -> tuple[Credentials, AccessKey]:
        generated = random_credentials()
        key = Credentials(
            generated.access_key if new.access_key is None else new.access_key,
            generated.secret_key if new.secret_key is None else new.secret_key,
        )
        reason = why_credentials_invalid(key)
        if reason is not None:
            raise Refused("InvalidArgument", reason)
        if key.access_key in (self._root, self._keyring.root_key):
            raise Refused("KeyExists", f"the access key {key.access_key!r} already exists")
        if (new.external or is_external_iam_name(user)) and not is_iam_name_of_external_user(user, new.external):
            raise Refused(
                "InvalidArgument",
                "users from LDAP or an OpenID Connect provider must sign in and create their own access keys",
            )
        row = AccessKey(
            key.access_key,
            user,
            self._sealer.seal(key.secret_key, key.access_key),
            expires_ms=new.expires_ms,
            description=new.description,
            policy=_access_key_policy(new),
            external=new.external,
        )
        return key, row

    def _access_key_idempotency_fields(self, key: Credentials, row: AccessKey) -> tuple[object, ...]:
        """Return the values that identify a new access key in an idempotency key.

        They include a fingerprint of the secret, because the encrypted secret differs each time.
        """
        return key.access_key, self._sealer.keyed_hash(key.secret_key), row.expires_ms, row.description, row.policy


def _access_key_policy(new: NewAccessKeyParameters) -> str:
    """Return the policy document of a new access key, or an empty string if it has none. Raises Refused
    (MalformedPolicy, InvalidArgument)."""
    if new.permissions is not None:
        return _policy_document(new.permissions, POLICY_CHARACTERS_MAX)
    return parse_new_policy(new.policy, "identity").text if new.policy else ""


def _denies_account(stored_policy: bytes | None, user: User) -> bool:
    """Return whether a Deny of a bucket policy has a user's own account in its `Principal` or in a condition."""
    if stored_policy is None:
        return False
    found = json.loads(stored_policy_document(stored_policy.decode()))["Statement"]
    denials = [one for one in (found if isinstance(found, list) else [found]) if one.get("Effect") == "Deny"]
    text = json.dumps([(one.get("Principal"), one.get("Condition")) for one in denials])
    return account_id(user.canonical_id) in text or json.dumps(user.canonical_id) in text


def _policy_document(permissions: Permissions, characters_max: int) -> str:
    document = build_permissions_policy(permissions)
    if len(document) > characters_max:
        message = f"the policy for these buckets has {len(document)} characters, but at most {characters_max} are"
        raise Refused("InvalidArgument", f"{message} allowed; specify fewer buckets, or shorter prefixes")
    return document


def user_validation_error(user: User) -> str | None:
    """Return the reason why a user's name, id, display name or email address is invalid, or None if all are valid."""
    if not _NAME.fullmatch(user.name):
        return f"user name {user.name[:80]!r} is not valid: use 1 to 128 letters, digits and any of _+=,.@-"
    if not _CANONICAL_ID.fullmatch(user.canonical_id):
        return f"id {user.canonical_id[:140]!r} is not valid: use 1 to 128 letters, digits and any of ._-"
    if not user.display_name.isprintable() or not 1 <= len(user.display_name) <= DISPLAY_NAME_CHARS_MAX:
        allowed = f"use 1 to {DISPLAY_NAME_CHARS_MAX} printable characters"
        return f"display name {user.display_name[:80]!r} is not valid: {allowed}"
    if user.email and not (len(user.email) <= EMAIL_CHARS_MAX and _EMAIL.fullmatch(user.email)):
        allowed = f"use the form NAME@HOST, with at most {EMAIL_CHARS_MAX} printable characters"
        return f"email address {user.email[:80]!r} is not valid: {allowed}"
    return None


def _check_user_name_possible(name: str) -> None:
    """Check, without a query, that a user could have this name. Raises Refused (NoSuchUser) otherwise."""
    if not _NAME.fullmatch(name):
        raise Refused("NoSuchUser", f"there is no user {name[:80]!r}")


def _check_access_key_possible(access_key: str) -> None:
    if not ACCESS_KEY.fullmatch(access_key):
        raise Refused("NoSuchAccessKey", f"there is no access key {access_key[:128]!r}")
