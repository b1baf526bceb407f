"""Converts the identities and bucket settings in the metadata into the values that authorization decisions use."""

from collections.abc import Mapping
from dataclasses import replace
from functools import lru_cache
from weakref import WeakValueDictionary

import msgspec
from blake3 import blake3

from api.core.access.policies.acl import canned_acl
from api.core.access.policies.condition_keys import claim_condition_keys, prefixed_tag_condition_keys
from api.core.access.policies.decision import AttachedPolicy, Bucket, Caller
from api.core.access.policies.document import ALLOW_ALL_POLICY, Policy, parse
from api.core.access.policies.statements import Kind
from api.core.access.principal import Principal, account_id
from api.core.access.sessions import Session
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Corrupt, Refused
from metaraft.protocol.iam.model import (
    BUCKET_ACL,
    BUCKET_OWNERSHIP,
    BUCKET_POLICY,
    BUCKET_PUBLIC_ACCESS_BLOCK,
    AccessKey,
    Acl,
    Ownership,
    PublicAccessBlock,
    Role,
    User,
)
from metaraft.protocol.iam.queries import AppliedPolicy, IdentityFound, RoleIdentityFound
from metaraft.protocol.queries.buckets import BucketAccessFound

DEFAULT_BLOCK = PublicAccessBlock()
NO_BLOCK = PublicAccessBlock(block_acls=False, ignore_acls=False)
"""The S3 Block Public Access setting of a bucket whose owner has deleted that setting."""

REMOVED_SETTING = b"\xc0"
"""The stored value (msgpack nil) of an ownership setting or public access block that was removed. This differs from a
setting that was never set."""

BUCKET_TAGS = "tagging"
"""The name of the bucket setting that stores the bucket's tags."""

_PRINCIPAL_TAG = "aws:principaltag"

_SEPARATOR = "\0"
"""The separator between a stored policy's document and the unique ids of its principals, which follow the document.
JSON cannot contain this character."""

encode_setting = msgspec.msgpack.Encoder().encode
_decode_acl = msgspec.msgpack.Decoder(Acl.__value__).decode
_decode_ownership = msgspec.msgpack.Decoder(Ownership.__value__).decode
_decode_tags = msgspec.msgpack.Decoder(dict[str, str]).decode
_decode_block = msgspec.msgpack.Decoder(PublicAccessBlock).decode


_in_use = WeakValueDictionary[tuple[str, Kind, str], Policy]()
"""The compiled policies that any caller or bucket still has, which can be many more than the cache holds."""


@lru_cache(maxsize=1024)
def compile_stored_policy(stored: str, kind: Kind, bucket: str = "") -> Policy:
    """Compile a stored policy, with a cache. Raises Corrupt if the policy is invalid, because it was valid when it was
    stored."""
    if (policy := _in_use.get((stored, kind, bucket))) is not None:
        return policy
    document, *incarnations = stored.split(_SEPARATOR)
    try:
        policy = parse(document, kind, bucket)
    except Refused as error:
        raise Corrupt("BadPolicy", f"a stored policy is not valid: {error.message}") from error
    policy = _in_use[stored, kind, bucket] = policy.bind(tuple(incarnations)) if incarnations else policy
    return policy


def encode_stored_policy(document: str, incarnations: tuple[str, ...]) -> str:
    """Encode a bucket or trust policy for storage. The document and the unique ids of the users and roles that it lists
    (`incarnations`) form one value, so that they change together."""
    return _SEPARATOR.join((document, *incarnations))


def stored_policy_document(stored: str) -> str:
    """Extract the JSON document from a stored bucket or trust policy."""
    return stored.partition(_SEPARATOR)[0]


# ---- identities


def unique_entity_id(entity: User | Role) -> str:
    """Return an id that distinguishes a user or role from others that had or will have the same name.

    It includes the creation time, because the operator can give the id of a removed user to a new user.
    """
    unique_id = entity.canonical_id if isinstance(entity, User) else entity.role_id
    text = f"{unique_id} {entity.created_ms}"
    return blake3(text.encode(), derive_key_context="trilith 2026 incarnation v1").hexdigest(8)


def user_arn(user: User) -> str:
    """Return the ARN with which policies refer to a user."""
    resource = f"user{user.path}{user.name}" if user.account else "root"
    return f"arn:aws:iam::{account_id(user.account_id)}:{resource}"


def access_key_principal(key: AccessKey, user: User, caller: Caller | None = None) -> Principal:
    """Build the principal of an access key. If `caller` is None, the user is a separate account without policies."""
    shown = user.display_name or user.name
    return Principal(
        user.account_id, "user", shown, key.access_key, identity=caller, sender=user.name, rates=user.rates
    )


def principal_with_policies(found: IdentityFound) -> Principal:
    """Build the principal of an access key, with all policies that apply to it."""
    key, user = found.key, found.user
    number = account_id(user.account_id)
    facts = {
        "aws:username": user.name,
        "aws:userid": user.canonical_id,
        **prefixed_tag_condition_keys(_PRINCIPAL_TAG, user.tags),
    }
    caller = Caller(
        "user" if user.account else "root",
        user.account_id,
        number,
        user_arn(user),
        identity_policies=tuple(map(_compile_attached_policy, found.policies)),
        boundary=None if found.boundary is None else compile_stored_policy(found.boundary.document, "identity"),
        key_policy=compile_stored_policy(key.policy, "identity") if key.policy else None,
        facts=facts,
        incarnation=unique_entity_id(user),
    )
    return access_key_principal(key, user, caller)


def user_session_principal(parent: Principal, session: Session) -> Principal:
    """Build the principal of temporary credentials that a user or an account has requested.

    If the session has a `name`, it belongs to a federated user, who only has the permissions that the session's
    policies allow.
    """
    own = parent.caller
    facts = {**own.facts, **session_condition_keys(session)}
    policies = tuple(compile_stored_policy(document, "identity") for document in session.policies)
    caller = replace(own, session_policies=policies, facts=facts)
    if session.name:
        facts.pop("aws:username", None)
        caller = replace(
            caller,
            kind="session",
            arn=f"arn:aws:sts::{own.account_id}:federated-user/{session.name}",
            parent_arn=own.arn,
            superuser=False,
            identity_policies=(_ROOT_POLICY,) if own.kind == "root" else own.identity_policies,
            facts={**facts, "aws:userid": f"{own.account_id}:{session.name}"},
        )
    kind = parent.kind if caller.superuser else "user"
    return replace(parent, kind=kind, access_key="", secret="", identity=caller, session=session)


def role_session_principal(found: RoleIdentityFound, session: Session) -> Principal:
    """Build the principal of an assumed role."""
    role = found.role
    number = account_id(role.account)
    facts = {"aws:userid": f"{role.role_id}:{session.name}", **prefixed_tag_condition_keys(_PRINCIPAL_TAG, role.tags)}
    facts |= session_condition_keys(session)
    caller = Caller(
        "session",
        role.account,
        number,
        f"arn:aws:sts::{number}:assumed-role/{role.name}/{session.name}",
        f"arn:aws:iam::{number}:role{role.path}{role.name}",
        identity_policies=tuple(map(_compile_attached_policy, found.policies)),
        boundary=None if found.boundary is None else compile_stored_policy(found.boundary.document, "identity"),
        session_policies=tuple(compile_stored_policy(document, "identity") for document in session.policies),
        facts=facts,
        incarnation=unique_entity_id(role),
    )
    shown, sender = f"{role.name}/{session.name}", f"{session.provider} {dict(session.claims).get('sub', role.role_id)}"
    return Principal(role.account, "user", shown, identity=caller, session=session, sender=sender)


def session_condition_keys(session: Session) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys of temporary credentials. A session tag overrides a tag of the role or user."""
    facts = claim_condition_keys(session.provider.partition(":oidc-provider/")[2], session.claims)
    facts |= prefixed_tag_condition_keys(_PRINCIPAL_TAG, dict(session.tags))
    facts |= {"aws:tokenissuetime": iso_time_in_seconds(session.issued_s * 1000), "aws:multifactorauthpresent": "false"}
    optional = {"aws:federatedprovider": session.provider, "aws:sourceidentity": session.source_identity}
    return facts | {key: value for key, value in optional.items() if value}


_ROOT_POLICY = AttachedPolicy("the root of the account", ALLOW_ALL_POLICY)


def _compile_attached_policy(policy: AppliedPolicy) -> AttachedPolicy:
    name = f"policy {policy.name} of {policy.source.kind} {policy.source.name}"
    return AttachedPolicy(name, compile_stored_policy(policy.document, "identity"))


# ---- buckets


def bucket_rules(found: BucketAccessFound) -> Bucket:
    """Build the access rules of a bucket from its settings. Missing settings get their defaults."""
    row, settings = found.bucket, found.settings
    policy = settings.get(BUCKET_POLICY)
    return Bucket(
        owner=row.owner,
        account_id=account_id(row.owner),
        policy=None if policy is None else compile_stored_policy(policy.decode(), "bucket", row.name),
        acl=decode_bucket_acl(settings, row.owner),
        ownership=decode_ownership(settings),
        block=decode_public_access_block(settings),
    )


def decode_bucket_tags(setting: bytes | None) -> Mapping[str, str]:
    """Decode the tags of a bucket from the value of the setting `BUCKET_TAGS`."""
    return {} if setting is None else _decode_tags(setting)


def decode_bucket_acl(settings: Mapping[str, bytes], owner: str) -> Acl:
    """Decode the ACL of a bucket from its settings. The default is a private ACL."""
    stored = settings.get(BUCKET_ACL)
    return canned_acl("private", owner) if stored is None else _decode_acl(stored)


def decode_ownership(settings: Mapping[str, bytes]) -> Ownership:
    """Decode the object ownership of a bucket from its settings.

    By default the bucket's owner owns all objects. If the setting was removed, the writer owns each object (S3:
    'Controlling ownership of objects').
    """
    stored = settings.get(BUCKET_OWNERSHIP)
    if stored == REMOVED_SETTING:
        return "ObjectWriter"
    return "BucketOwnerEnforced" if stored is None else _decode_ownership(stored)


def decode_public_access_block(settings: Mapping[str, bytes]) -> PublicAccessBlock:
    """Decode the public access block of a bucket from its settings."""
    stored = settings.get(BUCKET_PUBLIC_ACCESS_BLOCK)
    if stored == REMOVED_SETTING:
        return NO_BLOCK
    return DEFAULT_BLOCK if stored is None else _decode_block(stored)
