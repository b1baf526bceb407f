"""`mc admin accesskey` and `mc admin user svcacct`. A MinIO service account is an additional access key of a user.

The root user cannot have additional keys. So each of its service accounts belongs to a separate administrator user, who
is named after the access key and has the path `ROOT_KEYS_PATH`. The name of a service account is stored in brackets
before its description.
"""

import hmac
import re
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from api.core.access.external import (
    ExternalUser,
    external_name_from_iam_path,
    iam_name_for_external_identity,
    is_external_iam_name,
)
from api.core.access.permissions import DISABLING_POLICY
from api.core.access.policies.document import parse
from api.core.access.policies.minio import (
    ADMINISTRATOR_POLICY_ARN,
    ROOT_KEYS_PATH,
    merged_policy,
    strip_dialect_element,
    validate_minio_policy,
)
from api.operator.minio.admin.policies import to_minio_policy_document
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.access_keys import add_key, change_key, delete_access_key
from api.protocols.iam.entities.identity_policies import attach_policy
from api.protocols.iam.entities.users import create_user, delete_user_with_keys
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused, suppress_refused
from cluster.identity import Credentials, random_credentials, why_credentials_invalid
from metaraft.protocol.iam.commands import ChangeAccessKey
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.iam.queries import GetIdentity, IdentityFound, ListAccessKeys

_NAME_AND_DESCRIPTION = re.compile(r"\[([^\]]+)\] ?(.*)", re.DOTALL)


class NewKey(msgspec.Struct, rename="camel"):
    target_user: str = ""
    access_key: str = ""
    secret_key: str = ""
    name: str = ""
    description: str = ""
    policy: dict[str, Any] | None = None
    expiration: str | None = None
    status: Literal["", "on", "off", "enabled", "disabled"] = ""


class _KeyChange(msgspec.Struct, rename="camel"):
    new_secret_key: str = ""
    new_status: Literal["", "on", "off", "enabled", "disabled"] = ""
    new_name: str = ""
    new_description: str = ""
    new_policy: dict[str, Any] | None = None
    new_expiration: str | None = None


async def find_access_key(admin: AdminRequest, access_key: str) -> IdentityFound | None:
    """Look up an access key in any account, without an authorization check. Returns None if it does not exist."""
    with suppress_refused("NoSuchAccessKey"):
        return await admin.read(GetIdentity(access_key))
    return None


async def prepare_new_access_key(admin: AdminRequest, user: str, chosen: Credentials) -> AccessKey:
    """Validate and authorize credentials that the client has chosen, and return the AccessKey to store.

    Raises Refused (InvalidArgument, AccessDenied, KeyExists).
    """
    sealed = _validate_and_encrypt_secret(admin, chosen)
    await admin.iam_request("CreateAccessKey").authorize(admin.entity("user", user))
    if chosen.access_key in (admin.root_account, admin.root_key) or await find_access_key(admin, chosen.access_key):
        raise Refused("KeyExists", f"the access key {chosen.access_key!r} is already taken")
    return AccessKey(chosen.access_key, user, sealed)


def encrypt_secret_if_changed(admin: AdminRequest, key: AccessKey, secret: str) -> bytes | None:
    """Validate and encrypt a new secret for a key. Returns None if it is unchanged. Raises Refused
    (InvalidArgument)."""
    sealed = _validate_and_encrypt_secret(admin, Credentials(key.access_key, secret))
    current = admin.parts.iam.sealer.unseal(key.sealed_secret, key.access_key)
    return None if hmac.compare_digest(secret.encode(), current.encode()) else sealed


async def add_service_account(admin: AdminRequest, external: ExternalUser | None = None) -> object:
    """Create a service account for the external user if one is given, otherwise for the user that the call
    specifies."""
    new, generated = admin.decode_body(NewKey), random_credentials()
    chosen = Credentials(new.access_key or generated.access_key, new.secret_key or generated.secret_key)
    parent = iam_name_for_external_identity(external) if external else new.target_user or _caller_user_name(admin)
    user = chosen.access_key if parent == admin.root_key else parent
    expires_ms = _parse_expiry_ms(admin, new.expiration) or 0
    _set_duration_condition_key(admin, expires_ms)
    key = msgspec.structs.replace(
        await prepare_new_access_key(admin, user, chosen),
        active=new.status not in ("off", "disabled"),
        expires_ms=expires_ms,
        description=_join_name_and_description(new.name, new.description),
        policy=_translate_key_policy(new.policy, if_no_statements=DISABLING_POLICY) or "",
    )
    if parent == admin.root_key:
        if (new.target_user or admin.call.principal.kind != "root") and await admin.find_entity("user", parent):
            advice = "Use `trilith key add` for the user, or rename one of them"
            raise Refused("InvalidArgument", f"{parent!r} is the name of both the root user and another user. {advice}")
        found = await admin.find_entity("user", user)
        # An existing user with this IAM path was left behind by an earlier call that failed.
        is_left_over = found is not None and found.entity.path == ROOT_KEYS_PATH
        if not is_left_over or (await admin.read(ListAccessKeys(admin.entity("user", user)))).keys:
            await create_user(admin.iam_request("CreateUser", UserName=user, Path=ROOT_KEYS_PATH))
        await attach_policy(
            "user", admin.iam_request("AttachUserPolicy", UserName=user, PolicyArn=ADMINISTRATOR_POLICY_ARN)
        )
    if not is_external_iam_name(user):
        await admin.require_entity("user", user)
    key = await add_key(admin.iam_request("CreateAccessKey"), admin.entity("user", user), key, external)
    expiration = iso_time(key.expires_ms)
    return {"credentials": {"accessKey": key.access_key, "secretKey": chosen.secret_key, "expiration": expiration}}


async def _update_service_account(admin: AdminRequest) -> None:
    given = admin.decode_body(_KeyChange)
    is_like_new = given.new_secret_key or given.new_expiration or given.new_policy is not None
    action = "CreateAccessKey" if is_like_new else "UpdateAccessKey"
    if (expires_ms := _parse_expiry_ms(admin, given.new_expiration)) is not None:
        _set_duration_condition_key(admin, expires_ms)
    key = (await _authorize_requested_key(admin, action)).key
    name, description = split_name_and_description(key.description)
    change = ChangeAccessKey(
        key.access_key,
        given.new_status in ("on", "enabled") if given.new_status else None,
        expires_ms,
        _join_name_and_description(given.new_name or name, given.new_description or description),
        _translate_key_policy(given.new_policy),
        encrypt_secret_if_changed(admin, key, given.new_secret_key) if given.new_secret_key else None,
    )
    await change_key(admin.iam_request(action), admin.entity("user", key.user), change)


async def _delete_service_account(admin: AdminRequest) -> None:
    found = await _authorize_requested_key(admin, "DeleteAccessKey")
    user, access_key = found.user.name, found.key.access_key
    if user == access_key:
        await delete_user_with_keys(admin.iam_request("DeleteUser", UserName=user))
    else:
        await delete_access_key(admin.iam_request("DeleteAccessKey", UserName=user, AccessKeyId=access_key))


async def _get_service_account_info(admin: AdminRequest) -> object:
    found = await _authorize_requested_key(admin, "ListAccessKeys")
    if not found.key.policy and _parent_user_name(admin, found.user) != _caller_user_name(admin):
        await admin.authorize_on_all_entities("GetUserPolicy", "GetGroupPolicy", "GetPolicyVersion")
    own = found.key.policy
    documents = [one.document for one in found.policies]
    if found.key.external and not own:
        known = await admin.parts.iam.keyring.find(found.key.access_key, deadline=admin.call.deadline)
        documents = [one.policy.text for one in known.principal.caller.identity_policies] if known else []
    policy = strip_dialect_element(own) if own else merged_policy(map(to_minio_policy_document, documents))
    return _describe_service_account(admin, found) | {
        "policy": policy,
        "userType": "Service Account",
        "userProvider": "builtin",
    }


async def _list_service_accounts(admin: AdminRequest) -> object:
    return {
        "accounts": await _service_accounts_of(
            admin, admin.required_parameter("user") if "user" in admin.query else _caller_user_name(admin)
        )
    }


async def _list_access_keys_bulk(admin: AdminRequest) -> object:
    if admin.query.get("all") == ["true"]:
        await admin.authorize_on_all_entities("ListUsers")
        parents = [
            admin.root_key,
            *(user.name for user in await admin.list_entities("user") if user.path != ROOT_KEYS_PATH),
        ]
    else:
        parents = admin.query.get("users") or [_caller_user_name(admin)]
    return await service_accounts_by_user(admin, parents)


async def service_accounts_by_user(admin: AdminRequest, parents: Iterable[str]) -> dict[str, dict[str, object]]:
    """Return the service accounts of each of these users, filtered by the call's parameter `listType`."""
    if admin.query.get("listType") == ["sts-only"]:
        raise Refused("NotImplemented", "Temporary credentials are not stored, so they cannot be listed.")
    keys = {parent: await _service_accounts_of(admin, parent) for parent in dict.fromkeys(parents)}
    only_users = admin.query.get("listType") == ["users-only"]
    return {parent: {"serviceAccounts": None if only_users else own or None} for parent, own in keys.items()}


async def _service_accounts_of(admin: AdminRequest, parent: str) -> list[dict[str, object]]:
    if parent == admin.root_key:
        await admin.authorize_on_all_entities("ListAccessKeys")
        names = [user.name for user in await admin.list_entities("user") if user.path == ROOT_KEYS_PATH]
    else:
        await admin.iam_request("ListAccessKeys").authorize(owner := admin.entity("user", parent))
        if is_external_iam_name(parent) and await admin.find_entity("user", parent) is None:
            return []
        await admin.require_entity("user", parent)
        names = [key.access_key for key in (await admin.read(ListAccessKeys(owner))).keys]
    keys = [await find_access_key(admin, name) for name in names]
    return [_describe_service_account(admin, found) for found in keys if found and _is_service_account(admin, found)]


async def _authorize_requested_key(admin: AdminRequest, action: str) -> IdentityFound:
    """Authorize an action on the service account in the parameter `accessKey`, and return that account.

    Raises Refused (AccessDenied, NoSuchAccessKey).
    """
    access_key = admin.required_parameter("accessKey")
    found = await find_access_key(admin, access_key)
    if found is None or not _is_service_account(admin, found):
        await admin.iam_request(action).authorize(admin.entity("user", _caller_user_name(admin)))
        raise Refused("NoSuchAccessKey", f"the service account {access_key[:128]!r} does not exist")
    await admin.iam_request(action).authorize(admin.entity("user", found.user.name))
    return found


def _is_service_account(admin: AdminRequest, found: IdentityFound) -> bool:
    return found.user.account == admin.root_account and found.key.access_key != _parent_user_name(admin, found.user)


def _parent_user_name(admin: AdminRequest, user: User) -> str:
    return admin.root_key if user.path == ROOT_KEYS_PATH else user.name


def _caller_user_name(admin: AdminRequest) -> str:
    """Return the caller's user name as MinIO's clients see it, or an empty string for a role."""
    caller = admin.call.principal.caller
    is_root = caller.kind == "root" or f":user{ROOT_KEYS_PATH}" in caller.arn
    return admin.root_key if is_root else admin.call.principal.user_name


def _describe_service_account(admin: AdminRequest, found: IdentityFound) -> dict[str, object]:
    key = found.key
    name, description = split_name_and_description(key.description)
    return {
        "accessKey": key.access_key,
        "parentUser": external_name_from_iam_path(found.user.path)
        if key.external
        else _parent_user_name(admin, found.user),
        "accountStatus": "on" if key.active else "off",
        "impliedPolicy": not key.policy,
        "name": name,
        "description": description,
        "expiration": iso_time(key.expires_ms),
    }


def _join_name_and_description(name: str, description: str) -> str:
    return f"[{name}] {description}".rstrip() if name else description


def split_name_and_description(stored: str) -> tuple[str, str]:
    """Split a key's stored description into the name and the description of a service account."""
    named = _NAME_AND_DESCRIPTION.fullmatch(stored)
    return (named[1], named[2]) if named else ("", stored)


def _validate_and_encrypt_secret(admin: AdminRequest, chosen: Credentials) -> bytes:
    if reason := why_credentials_invalid(chosen):
        raise Refused("InvalidArgument", reason)
    return admin.parts.iam.sealer.seal(chosen.secret_key, chosen.access_key)


def _parse_expiry_ms(admin: AdminRequest, text: str | None) -> int | None:
    """Parse an expiration time into milliseconds. Returns None if it is absent, and 0 if the key never expires.

    Clients send the year 1 or 1970 for a key that never expires.
    """
    if not text:
        return None
    time_ms = parse_iso_ms(text)
    if time_ms is None or 0 < time_ms <= admin.parts.iam.now() * 1000:
        raise Refused("InvalidArgument", f"the expiration {text[:40]!r} is not a time in the future")
    return max(time_ms, 0)


def _set_duration_condition_key(admin: AdminRequest, expires_ms: int) -> None:
    """Set the condition key `svc:DurationSeconds`, with which policies can limit the lifetime of a key.

    A key without an expiry exceeds every limit.
    """
    seconds = int(expires_ms / 1000 - admin.parts.iam.now()) if expires_ms else 1 << 63
    admin.facts = {**admin.facts, "svc:durationseconds": str(seconds)}


def _translate_key_policy(document: dict[str, Any] | None, if_no_statements: str | None = None) -> str | None:
    """Translate a service account's MinIO policy into the text to store. Returns None if there is no document.

    An empty document gives the key all permissions of its user. `if_no_statements` is the result for a document with a
    version but no statements: in MinIO, such a document gives a new key no permissions, and leaves an existing key
    unchanged.
    """
    if document is None:
        return None
    if not any(document.values()):
        return ""
    if {name for name, value in document.items() if value} == {"Version"}:
        return if_no_statements
    return parse(validate_minio_policy(msgspec.json.encode(document)), "identity").text


ROUTES: Routes = {
    "PUT add-service-account": Route(add_service_account, decrypts=True, encrypts=True),
    "POST update-service-account": Route(_update_service_account, decrypts=True, status=204),
    "DELETE delete-service-account": Route(_delete_service_account, status=204),
    "GET info-service-account": Route(_get_service_account_info, encrypts=True),
    "GET info-access-key": Route(_get_service_account_info, encrypts=True),
    "GET list-service-accounts": Route(_list_service_accounts, encrypts=True),
    "GET list-access-keys-bulk": Route(_list_access_keys_bulk, encrypts=True),
}
