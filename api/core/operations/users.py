"""Users and their access keys: add, list, remove.

The format of names and keys is checked here, their uniqueness when the command is applied. Keys and ids that are not
given are generated. A removed key is refused from the next request on. At feature level 1, other processes may accept
the key for up to `api.core.access.keyring.CACHE_S` longer.

A user with `rights` on buckets is an IAM user in the account that owns those buckets, and has one inline policy. A user
without `rights` is an account of its own, which it loses if it gets permissions later.
"""

import re
import secrets
from dataclasses import dataclass, field, replace

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.external import is_stand_in, stands_for
from api.core.access.identities import identity_of
from api.core.access.keyring import Keyring
from api.core.access.new_policies import parse_new
from api.core.access.permissions import POLICY_NAME, Grant, Right, Rights, policy_of
from api.core.access.policies.actions import CREATE_SNAPSHOTS, IMPORT_VERSIONS, PAST_ACTIONS, READ_SNAPSHOTS
from api.core.access.principal import Context
from api.core.operations.commits import commit, read
from api.core.operations.names import may_exist
from cluster.errors import Refused, refused_as
from cluster.identity import ACCESS_KEY, Credentials, invalid_key, random_credentials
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
from metaraft.protocol.iam.model import INLINE_CHARACTERS_MAX, POLICY_CHARACTERS_MAX, AccessKey, Entity, User
from metaraft.protocol.iam.queries import GetEntity, GetIdentity
from metaraft.protocol.queries.buckets import GetBucket, ListBuckets
from metaraft.protocol.queries.users import ListUsers, UsersFound

DISPLAY_NAME_CHARS_MAX = 64
EMAIL_CHARS_MAX = 254
"""RFC 5321 4.5.3.1.3, without the angle brackets."""

_NAME = re.compile(r"[A-Za-z0-9_+=,.@-]{1,64}")
_CANONICAL_ID = re.compile(r"[A-Za-z0-9._-]{1,128}")
_EMAIL = re.compile(r"[!-?A-~]+@[!-?A-~]+")


_MAIN_ACTIONS: dict[Right, str] = {
    "read": "s3:GetObject",
    "write": "s3:PutObject",
    "delete": "s3:DeleteObject",
    "list": "s3:ListBucket",
    "past": READ_SNAPSHOTS,
    "snapshot": CREATE_SNAPSHOTS,
    "import": IMPORT_VERSIONS,
}


@dataclass(frozen=True, slots=True)
class NewKey:
    """An access key to add.

    An `access_key` or `secret_key` that is None is generated. `rights`, or the policy document `policy`, restrict the
    key to a part of its user's permissions.
    """

    access_key: str | None = None
    secret_key: str | None = field(default=None, repr=False)
    expires_ms: int = 0
    description: str = ""
    rights: Rights | None = None
    policy: str = ""
    external: str = ""


@dataclass(frozen=True, slots=True)
class NewUser:
    """A user to add.

    By default the canonical id is generated, the display name is the name, and there is no email address.
    """

    name: str
    key: NewKey = NewKey()
    canonical_id: str | None = None
    display_name: str | None = None
    email: str | None = None
    rights: Rights | None = None
    own_account: bool = True
    """If False, a user without `rights` is in the root key's account and may do nothing."""


class Users:
    """Operations on users.

    A request that gives all keys and ids can be retried under its idempotency key, and takes effect once. Generated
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
        document = "" if new.rights is None else _document(new.rights, INLINE_CHARACTERS_MAX["user"])
        account = "" if new.own_account else self._root
        user = User(
            name=new.name,
            canonical_id=secrets.token_hex(32) if new.canonical_id is None else new.canonical_id,
            display_name=new.name if new.display_name is None else new.display_name,
            email=new.email or "",
            account=account if new.rights is None else await self._owner(new.rights.buckets, call),
        )
        reason = invalid_user(user)
        if reason is not None:
            raise Refused("InvalidArgument", reason)
        if user.canonical_id == self._root:
            raise Refused("UserExists", f"the canonical id {user.canonical_id!r} belongs to another user")
        key, row = await self._key(new.key, new.name)
        commit_key = call.commit_key("AddUser", "", new.name, (user, self._content(key, row)))
        await commit(self._meta, AddUser(user, row), call, commit_key)
        if document:  # the user has no permissions until this commit
            rule = SetInlinePolicy(Entity("user", user.account, user.name), POLICY_NAME, document)
            await commit(self._meta, rule, call, call.commit_key("SetInlinePolicy", "", new.name, document))
        return user, key

    async def set_rights(self, name: str, rights: Rights | None, call: Call) -> str:
        """Replace the permissions of a user. Returns a warning about what else holds, or an empty string.

        A user with an account of its own moves into the account that owns the buckets. Without `rights`, it only moves
        into the root key's account. Raises Refused (NoSuchUser, NoSuchBucket, InvalidArgument, DeleteConflict).
        """
        _check_may_exist(name)
        document = "" if rights is None else _document(rights, INLINE_CHARACTERS_MAX["user"])
        try:
            found = await read(self._meta, GetEntity(Entity("user", "", name)), call)
        except Refused as error:
            raise (
                Refused("NoSuchUser", f"there is no user {name!r}") if error.code == "NoSuchEntity" else error
            ) from None
        assert found.user is not None
        account = self._root if rights is None else await self._owner(rights.buckets, call)
        if not found.user.account:
            await self._join(found.user, account, call)
        elif found.user.account != account:
            what = "the root key" if rights is None else repr(rights.buckets[0])
            message = f"{what} belongs to another account than the user {name!r}; add another user for it"
            raise Refused("InvalidArgument", message)
        if document:
            rule = SetInlinePolicy(Entity("user", account, name), POLICY_NAME, document)
            await commit(self._meta, rule, call, call.commit_key("SetInlinePolicy", "", name, document))
        if not found.user.account:
            return f"{name} had an account of its own, in which it could create buckets; it keeps only its keys"
        others = [
            *(f"policy {inline}" for inline in found.inline if inline != POLICY_NAME),
            *(f"policy {policy.name}" for policy in found.attached),
            *(f"group {group.name}" for group in found.groups),
        ]
        return f"{name} keeps the rights of {', '.join(others)}" if others else ""

    async def _join(self, user: User, account: str, call: Call) -> None:
        """End the account of a root user, who becomes an IAM user without permissions. Raises Refused (InvalidArgument)
        if that account has a bucket, which the user would lose."""
        after: str | None = ""
        while after is not None:
            page = await read(self._meta, ListBuckets(after, owner=user.canonical_id), call)
            if page.buckets:
                raise Refused(
                    "InvalidArgument",
                    f"{user.name!r} may do everything in an account of its own, which has the bucket "
                    f"{page.buckets[0].name!r}; add another user, or allow more by `trilith policy set BUCKET FILE`",
                )
            after = page.next_after if page.more else None
        command = JoinAccount(user.name, account, secrets.token_hex(32))
        message = f"{user.name!r} has an account of its own, which it can leave from feature level 3 on"
        with refused_as("LevelTooLow", "InvalidArgument", f"{message}; add another user, with rights or --no-rights"):
            await commit(self._meta, command, call)
        self._keyring.forget()

    async def add_key(self, name: str, new: NewKey, call: Call) -> Credentials:
        """Add a key to a user. Raises Refused (InvalidArgument, NoSuchUser, KeyExists, TooManyKeys, NoSuchBucket,
        MalformedPolicy)."""
        _check_may_exist(name)
        key, row = await self._key(new, name)
        if new.rights is not None:
            await self._owners(new.rights.buckets, call)  # refuse a misspelt bucket now, not at the key's first use
        commit_key = call.commit_key("AddAccessKey", "", name, self._content(key, row))
        await commit(self._meta, AddAccessKey(row), call, commit_key)
        return key

    async def lacking_rights(self, access_key: str, granted: Rights, call: Call, context: Context) -> list[Grant]:
        """The permissions in `granted` that the key's user lacks, by bucket or prefix.

        Each right is tested by authorizing one typical request.
        """
        user = replace(identity_of(await read(self._meta, GetIdentity(access_key), call)).caller, key_policy=None)
        found = []
        for place, rights in ((place, grant.rights) for grant in granted.grants for place in grant.places):
            bucket, _, prefix = place.partition("/")
            lacking: list[Right] = []
            implied = [
                right for right, action in _MAIN_ACTIONS.items() if action not in PAST_ACTIONS or right in rights
            ]
            for right in implied if "all" in rights else rights:
                on_bucket = right in ("list", "past", "snapshot", "import")
                key, facts = ("", {"s3:prefix": prefix}) if on_bucket else (f"{prefix}*", {})
                check = Check(_MAIN_ACTIONS[right], bucket, key, context.with_facts(facts))
                if not (await self._authorizer.explain(user, check, call)).allowed:
                    lacking.append(right)
            if lacking:
                found.append(Grant((place,), tuple(lacking)))
        return found

    async def change_key(
        self, access_key: str, call: Call, *, active: bool | None = None, expires_ms: int | None = None
    ) -> None:
        """Change the attributes that are not None.

        An `expires_ms` of 0 means no expiry. Raises Refused (NoSuchAccessKey).
        """
        _check_key_may_exist(access_key)
        change = ChangeAccessKey(access_key, active, expires_ms)
        await commit(self._meta, change, call, call.commit_key("ChangeAccessKey", "", access_key, change))
        self._keyring.forget()

    async def remove(self, name: str, call: Call) -> None:
        """Remove a user with its keys; its buckets stay. Raises Refused (NoSuchUser, DeleteConflict)."""
        _check_may_exist(name)
        try:
            await commit(self._meta, RemoveUser(name), call, call.commit_key("RemoveUser", "", name, None))
        except Refused as error:
            if error.code != "DeleteConflict":
                raise
            remedy = (
                "remove them first: users with `trilith user remove` (in `trilith user list` their ARNs have the same"
                f" account number), the others with `aws iam` and a key of {name!r}"
            )
            raise Refused(error.code, f"{error.message}; {remedy}") from error
        self._keyring.forget()

    async def remove_key(self, access_key: str, call: Call) -> None:
        """Remove a key. Raises Refused (NoSuchAccessKey)."""
        _check_key_may_exist(access_key)
        commit_key = call.commit_key("RemoveAccessKey", "", access_key, None)
        await commit(self._meta, RemoveAccessKey(access_key), call, commit_key)
        self._keyring.forget()

    async def list(self, after: str, limit: int, call: Call) -> UsersFound:
        """At most `limit` users after `after`, by name. Raises Refused (InvalidArgument)."""
        if after and not _NAME.fullmatch(after):
            raise Refused("InvalidArgument", f"after is {after[:80]!r}, which is not a valid user name")
        return await read(self._meta, ListUsers(after, limit), call)

    async def _owner(self, buckets: tuple[str, ...], call: Call) -> str:
        """The account that the buckets belong to."""
        owners = await self._owners(buckets, call)
        if len(set(owners.values())) > 1:
            found = ", ".join(f"{bucket} to {owner[:16]}" for bucket, owner in owners.items())
            raise Refused("InvalidArgument", f"the buckets belong to several accounts ({found}): add a user for each")
        return owners[buckets[0]]

    async def _owners(self, buckets: tuple[str, ...], call: Call) -> dict[str, str]:
        owners: dict[str, str] = {}
        for name in buckets:
            if not may_exist(name):
                raise Refused("NoSuchBucket", f"there is no bucket {name[:80]!r}")
            owners[name] = (await read(self._meta, GetBucket(name), call)).bucket.owner
        return owners

    async def _key(self, new: NewKey, user: str) -> tuple[Credentials, AccessKey]:
        generated = random_credentials()
        key = Credentials(
            generated.access_key if new.access_key is None else new.access_key,
            generated.secret_key if new.secret_key is None else new.secret_key,
        )
        reason = invalid_key(key)
        if reason is not None:
            raise Refused("InvalidArgument", reason)
        if key.access_key in (self._root, self._keyring.root_key):
            raise Refused("KeyExists", f"there is an access key {key.access_key!r} already")
        if (new.external or is_stand_in(user)) and not stands_for(user, new.external):
            raise Refused("InvalidArgument", "a person of LDAP or an issuer creates keys after signing in")
        row = AccessKey(
            key.access_key,
            user,
            self._sealer.seal(key.secret_key, key.access_key),
            expires_ms=new.expires_ms,
            description=new.description,
            policy=await _policy(self._meta, new),
            external=new.external,
        )
        return key, row

    def _content(self, key: Credentials, row: AccessKey) -> tuple[object, ...]:
        """The content for the idempotency key.

        It has a mark of the secret, because the sealed form differs each time.
        """
        return key.access_key, self._sealer.mark(key.secret_key), row.expires_ms, row.description, row.policy


async def _policy(meta: AccessMetadata, new: NewKey) -> str:
    """The policy of a key, empty for none. Raises Refused (MalformedPolicy, InvalidArgument)."""
    if new.rights is not None:
        return _document(new.rights, POLICY_CHARACTERS_MAX)
    return (await parse_new(meta, new.policy, "identity")).text if new.policy else ""


def _document(rights: Rights, characters_max: int) -> str:
    document = policy_of(rights)
    if len(document) > characters_max:
        message = f"the policy for these buckets has {len(document)} characters, and at most {characters_max} are"
        raise Refused("InvalidArgument", f"{message} possible: name fewer buckets, or shorter prefixes")
    return document


def invalid_user(user: User) -> str | None:
    """Why the user is not valid, or None."""
    if not _NAME.fullmatch(user.name):
        return f"user name {user.name[:80]!r} is not valid: 1 to 64 letters, digits and any of _+=,.@-"
    if not _CANONICAL_ID.fullmatch(user.canonical_id):
        return f"id {user.canonical_id[:140]!r} is not valid: 1 to 128 letters, digits and any of ._-"
    if not user.display_name.isprintable() or not 1 <= len(user.display_name) <= DISPLAY_NAME_CHARS_MAX:
        allowed = f"1 to {DISPLAY_NAME_CHARS_MAX} printable characters"
        return f"display name {user.display_name[:80]!r} is not valid: {allowed}"
    if user.email and not (len(user.email) <= EMAIL_CHARS_MAX and _EMAIL.fullmatch(user.email)):
        allowed = f"NAME@HOST, at most {EMAIL_CHARS_MAX} printable characters"
        return f"email address {user.email[:80]!r} is not valid: {allowed}"
    return None


def _check_may_exist(name: str) -> None:
    """Raises Refused (NoSuchUser) for a name that no user can have, without a query to the metadata."""
    if not _NAME.fullmatch(name):
        raise Refused("NoSuchUser", f"there is no user {name[:80]!r}")


def _check_key_may_exist(access_key: str) -> None:
    if not ACCESS_KEY.fullmatch(access_key):
        raise Refused("NoSuchAccessKey", f"there is no access key {access_key[:128]!r}")
