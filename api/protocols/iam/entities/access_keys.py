"""Access keys (IAM: CreateAccessKey, UpdateAccessKey, GetAccessKeyLastUsed, ...).

Only the response to CreateAccessKey contains the secret key. If the client sent an idempotency key, the credentials are
derived from it, so that a retry whose first attempt succeeded returns the same access key. A caller whose own key
expires can neither create nor activate a key that expires later.
"""

import base64
import math
from collections.abc import Sequence
from dataclasses import replace

import msgspec

from api.core.access.external import (
    ExternalUser,
    encode_external_user,
    iam_path_for_external_identity,
    is_external_iam_name,
)
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import entity_xml
from api.protocols.iam.protocol.arns import build_arn, entity_arn, new_entity_id, validation_error
from api.protocols.iam.protocol.authorization import Resource, access_denied_error
from api.protocols.iam.protocol.permissions import ALL_PERMISSIONS
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.iam.protocol.responses import time_element, xml_member_list
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import Refused, suppress_refused
from cluster.identity import Credentials, random_credentials
from metaraft.protocol.iam.commands import AddAccessKey, ChangeAccessKey, CreateUser, RemoveAccessKey
from metaraft.protocol.iam.model import AccessKey, Entity, User
from metaraft.protocol.iam.queries import GetIdentity, ListAccessKeys


def _access_key_owner(request: IamRequest) -> Entity:
    """Return the user whose access keys the request refers to, which is the caller by default.

    For a root user, the returned entity has an empty account, because root users are stored without an account.
    """
    if "UserName" in request.parameters and request.parameters["UserName"] != request.caller.facts.get("aws:username"):
        return request.entity_parameter("user")
    return Entity("user", "" if request.caller.kind == "root" else request.account, request.caller_user_name)


async def _authorize_access_key_action(
    request: IamRequest, owner: Entity, access_key: str = "", *, grants_permissions: bool = False
) -> None:
    """Check that the caller may perform the request's action on the access keys of `owner`.

    `grants_permissions` means that the action grants somebody the owner's permissions. An unauthorized caller finds out
    neither whether the user exists nor whether the key exists.

    Raises Refused: AccessDenied, or NoSuchEntity if the access key belongs to another user.
    """
    is_other = False

    async def find_resource() -> Resource:
        nonlocal is_other
        granted = (
            await _permissions_granted_by_external_user_key(request, owner)
            if grants_permissions and is_external_iam_name(owner.name)
            else ()
        )
        try:
            found = await request.read_for_authorization(ListAccessKeys(owner))
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            is_other = bool(access_key) and await _access_key_exists(request, access_key)
            return Resource(build_arn("user", owner.account, "/", owner.name), {}, granted)
        is_own_key = access_key in {key.access_key for key in found.keys}
        is_other = bool(access_key) and not is_own_key and await _access_key_exists(request, access_key)
        if grants_permissions and not is_external_iam_name(owner.name):
            gate, call = request.services.authorizer, request.call
            caller = (await gate.current_principal(call)).caller
            is_own = found.user.name == caller.facts.get("aws:username")
            if not is_own or caller.key_policy is not None or caller.session_policies:
                granted = await gate.read_entity_policies(owner, call)
        return replace(await request.read_resource(owner), granted=granted)

    await request.authorize_resource(find_resource)
    if is_other:
        raise Refused("NoSuchEntity", f"The Access Key with id {access_key[:128]} cannot be found.")


async def _permissions_granted_by_external_user_key(request: IamRequest, stand_in: Entity) -> Sequence[Policy]:
    """Return the policies that an access key of an external (LDAP or OpenID Connect) user may grant beyond the caller's
    own permissions.

    The result is empty if the caller is that user and has no key policy or session policy. Otherwise it is all
    permissions, because the user's groups may have any policy.
    """
    principal = await request.services.authorizer.current_principal(request.call)
    is_limited = principal.caller.key_policy is not None or principal.caller.session_policies
    return () if principal.external and principal.user_name == stand_in.name and not is_limited else ALL_PERMISSIONS


async def _access_key_exists(request: IamRequest, access_key: str) -> bool:
    """Return whether any user has this access key.

    If no user has the key, the handler still commits its metadata command. That command then reports the missing key,
    unless it is a retry of the command that deleted the key.
    """
    with suppress_refused("NoSuchAccessKey"):
        await request.read_for_authorization(GetIdentity(access_key))
        return True
    return False


async def create_access_key(request: IamRequest) -> str:
    """Handle the IAM action CreateAccessKey."""
    owner = _access_key_owner(request)
    made, sealer = _generate_credentials(request, owner), request.services.sealer
    sealed = sealer.seal(made.secret_key, made.access_key)
    await add_key(request, owner, AccessKey(made.access_key, owner.name, sealed))
    found = await request.read(ListAccessKeys(owner))
    stored = next((key for key in found.keys if key.access_key == made.access_key), None)
    if stored is None:
        raise Refused(
            "NoSuchEntity", "the new access key was deleted by another request immediately after it was created"
        )
    return group("AccessKey", entity_xml.render_access_key(stored, made.secret_key))


async def add_key(
    request: IamRequest, owner: Entity, key: AccessKey, external: ExternalUser | None = None
) -> AccessKey:
    """Authorize the request and add an access key. Return the key, whose expiry is capped at the expiry of the caller's
    key.

    If `owner` is the stand-in (the placeholder IAM user) of an LDAP or OpenID Connect user other than the caller,
    `external` must be that user. The stand-in is created if it does not exist.
    """
    await _authorize_access_key_action(request, owner, grants_permissions=True)
    if owner.name == request.call.principal.user_name:
        external = external or request.call.principal.external
    if external is not None:
        user = User(
            owner.name,
            new_entity_id("user"),
            owner.name,
            "",
            account=owner.account,
            path=iam_path_for_external_identity(external),
        )
        with suppress_refused("EntityAlreadyExists"):
            await request.commit(CreateUser(user))
        key = msgspec.structs.replace(key, external=encode_external_user(external))
    # The access key would stay valid after the user is removed from the external identity provider.
    elif is_external_iam_name(owner.name):
        raise validation_error(
            "this IAM user is a placeholder for an LDAP or OpenID Connect user, who must sign in to create access keys"
        )
    expires_ms = min(filter(None, (key.expires_ms, await _latest_expiry_ms(request, owner.name))), default=0)
    key = msgspec.structs.replace(key, expires_ms=expires_ms)
    await request.commit(AddAccessKey(key, owner.account))
    return key


async def _latest_expiry_ms(request: IamRequest, user: str) -> int:
    """Return the time until which the caller may give `user` an access key. 0 means for ever.

    That is the end of the caller's access key, or of the key that created the caller's session. An OpenID Connect
    user's own keys end with the session, because nothing else shows that the issuer has blocked the user.
    """
    caller = request.call.principal
    if caller.session is not None and caller.session.web is not None and user.lower() == caller.user_name:
        return caller.session.expires_s * 1000
    key = await request.caller_long_term_key()
    return 0 if key is None or math.isinf(key.expires_at) else round(key.expires_at * 1000)


def _generate_credentials(request: IamRequest, owner: Entity) -> Credentials:
    """Generate a new access key and secret key. They are derived from the client's idempotency key, or random without
    one."""
    call = request.call
    seed = call.idempotency_key("iam:CreateAccessKey", "", owner.name, (request.caller.arn, "credentials"))
    if seed is None:
        return random_credentials()
    mark = request.services.sealer.keyed_hash
    first, second, third = (mark(f"CreateAccessKey {part} {seed.hex()}") for part in ("id", "secret 1", "secret 2"))
    access_key = "AKIA" + base64.b32encode(first).decode()[:16]
    secret = base64.urlsafe_b64encode(second + third[:14]).decode()
    # command-line tools would parse a leading hyphen as an option.
    return Credentials(access_key, secret[0].replace("-", "_") + secret[1:])


async def list_access_keys(request: IamRequest) -> str:
    """Handle the IAM action ListAccessKeys."""
    owner = _access_key_owner(request)
    await _authorize_access_key_action(request, owner)
    found: tuple[AccessKey, ...] = ()
    # An LDAP or OpenID Connect user has no placeholder IAM user until the user's first access key is created.
    with suppress_refused(*["NoSuchEntity"] if is_external_iam_name(owner.name) else []):
        found = (await request.read(ListAccessKeys(owner))).keys
    keys, end = request.paginate(found, lambda key: key.access_key)
    return xml_member_list("AccessKeyMetadata", [entity_xml.render_access_key(key) for key in keys]) + end


async def update_access_key(request: IamRequest) -> None:
    """Handle the IAM action UpdateAccessKey, which activates or deactivates a key."""
    access_key, status = request.required_parameter("AccessKeyId"), request.required_parameter("Status")
    if status not in ("Active", "Inactive"):
        raise validation_error(f"Status is {status[:40]!r}; it must be Active or Inactive")
    await change_key(request, _access_key_owner(request), ChangeAccessKey(access_key, active=status == "Active"))


async def change_key(request: IamRequest, owner: Entity, change: ChangeAccessKey) -> None:
    """Authorize and commit a change to an access key.

    Activating a key, or changing its secret, policy or expiry, counts as granting the permissions of the key's user.
    """
    renews = (change.sealed_secret, change.policy, change.expires_ms) != (None, None, None)
    grants_permissions = renews or bool(change.active)
    await _authorize_access_key_action(request, owner, change.access_key, grants_permissions=grants_permissions)
    if grants_permissions:
        await _check_key_expires_no_later_than_callers(request, owner.name, change, renews=renews)
    await request.commit(change)


async def _check_key_expires_no_later_than_callers(
    request: IamRequest, user: str, change: ChangeAccessKey, *, renews: bool
) -> None:
    """Check that a change does not renew or activate a key that expires later than the caller's own key.

    Raises Refused: AccessDenied if it does, or NoSuchAccessKey.
    """
    limit_ms = await _latest_expiry_ms(request, user)
    if not limit_ms:
        return
    found = await request.read(GetIdentity(change.access_key))
    expires_ms = found.key.expires_ms if change.expires_ms is None else change.expires_ms
    if (renews or not found.key.active) and not 0 < expires_ms <= limit_ms:
        reason = "the access key would expire later than the caller's own credentials"
        request.call.notes.record_denial(reason)
        raise access_denied_error(request.caller, f"iam:{request.action}", entity_arn(found.user), reason)


async def delete_access_key(request: IamRequest) -> None:
    """Handle the IAM action DeleteAccessKey."""
    access_key = request.required_parameter("AccessKeyId")
    await _authorize_access_key_action(request, _access_key_owner(request), access_key)
    await request.commit(RemoveAccessKey(access_key))


async def get_access_key_last_used(request: IamRequest) -> str:
    """Handle the IAM action GetAccessKeyLastUsed. A key of another account is treated like a key that does not
    exist."""
    access_key = request.required_parameter("AccessKeyId")

    async def find_resource() -> Resource:
        try:
            found = await request.read_for_authorization(GetIdentity(access_key))
        except Refused as error:
            if error.code != "NoSuchAccessKey":
                raise
            return Resource("arn:aws:iam::000000000000:user/unknown", {})
        return await request.read_resource(Entity("user", found.user.account, found.user.name))

    await request.authorize_resource(find_resource)
    key = (await request.read(GetIdentity(access_key))).key
    used = key.used
    region, service = ("N/A", "N/A") if used is None else (used.region or "N/A", used.service)
    last = element("Region", region) + element("ServiceName", service)
    if used is not None:
        last += time_element("LastUsedDate", used.used_ms)
    return element("UserName", key.user) + group("AccessKeyLastUsed", last)


OPERATIONS: Operations = {
    "CreateAccessKey": define_operation(create_access_key, "UserName"),
    "ListAccessKeys": define_operation(list_access_keys, "UserName Marker MaxItems"),
    "UpdateAccessKey": define_operation(update_access_key, "UserName AccessKeyId Status"),
    "DeleteAccessKey": define_operation(delete_access_key, "UserName AccessKeyId"),
    "GetAccessKeyLastUsed": define_operation(get_access_key_last_used, "AccessKeyId"),
}
