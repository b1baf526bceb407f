"""Access keys (IAM: CreateAccessKey, UpdateAccessKey, GetAccessKeyLastUsed, ...).

The secret is in the response to CreateAccessKey alone. It is derived from the idempotency key, if the client sent one,
so that a retry whose first attempt succeeded returns the same access key. A caller whose own key expires can neither
create nor activate a key that outlasts it.
"""

import base64
import math
from collections.abc import Sequence
from dataclasses import replace

import msgspec

from api.core.access.external import LEVEL, ExternalUser, encode_user, is_stand_in, stand_in_path
from api.core.access.policies.document import Policy
from api.protocols.iam.entities import shown
from api.protocols.iam.protocol.arns import arn, arn_of, invalid, new_id
from api.protocols.iam.protocol.authorization import Resource, refusal
from api.protocols.iam.protocol.permissions import ALL_RIGHTS
from api.protocols.iam.protocol.request import IamRequest, Operations, operation
from api.protocols.iam.protocol.responses import members, time
from api.protocols.s3.protocol.xml import element, group
from cluster.errors import Refused, suppress_refused
from cluster.identity import Credentials, random_credentials
from metaraft.protocol.iam.commands import AddAccessKey, ChangeAccessKey, CreateUser, RemoveAccessKey
from metaraft.protocol.iam.model import AccessKey, Entity, User
from metaraft.protocol.iam.queries import GetIdentity, ListAccessKeys


def _owner(request: IamRequest) -> Entity:
    """The user whose keys are meant: by default the one who asks. A root user is only found without an account."""
    if "UserName" in request.given and request.given["UserName"] != request.caller.facts.get("aws:username"):
        return request.entity("user")
    return Entity("user", "" if request.caller.kind == "root" else request.account, request.own_name)


async def _authorize(request: IamRequest, owner: Entity, access_key: str = "", *, gives: bool = False) -> None:
    """Raises Refused (AccessDenied); NoSuchEntity if the access key is another user's. `gives`: somebody gets the
    permissions of the user. Who may not do this learns neither whether the user exists nor whether the key does."""
    is_other = False

    async def find() -> Resource:
        nonlocal is_other
        given = await _rights_of_external(request, owner) if gives and is_stand_in(owner.name) else ()
        try:
            found = await request.peek(ListAccessKeys(owner))
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            is_other = bool(access_key) and await _exists(request, access_key)
            return Resource(arn("user", owner.account, "/", owner.name), {}, given)
        is_own_key = access_key in {key.access_key for key in found.keys}
        is_other = bool(access_key) and not is_own_key and await _exists(request, access_key)
        if gives and not is_stand_in(owner.name):
            gate, call = request.services.gate, request.call
            caller = (await gate.caller(call)).caller
            is_own = found.user.name == caller.facts.get("aws:username")
            if not is_own or caller.key_policy is not None or caller.session_policies:
                given = await gate.policies_of(owner, call)
        return replace(await request.resource(owner), given=given)

    await request.decide(find)
    if is_other:
        raise Refused("NoSuchEntity", f"The Access Key with id {access_key[:128]} cannot be found.")


async def _rights_of_external(request: IamRequest, stand_in: Entity) -> Sequence[Policy]:
    """What a key of an external user gives beyond the caller's permissions. Its groups may have any policy."""
    principal = await request.services.gate.caller(request.call)
    is_limited = principal.caller.key_policy is not None or principal.caller.session_policies
    return () if principal.external and principal.user_name == stand_in.name and not is_limited else ALL_RIGHTS


async def _exists(request: IamRequest, access_key: str) -> bool:
    """Whether anybody has the access key. If nobody has it, the command finds that out, unless it is a retry of the one
    that has deleted it."""
    with suppress_refused("NoSuchAccessKey"):
        await request.peek(GetIdentity(access_key))
        return True
    return False


async def create_access_key(request: IamRequest) -> str:
    """CreateAccessKey."""
    owner = _owner(request)
    made, sealer = _credentials(request, owner), request.services.sealer
    sealed = sealer.seal(made.secret_key, made.access_key)
    await add_key(request, owner, AccessKey(made.access_key, owner.name, sealed))
    found = await request.read(ListAccessKeys(owner))
    stored = next((key for key in found.keys if key.access_key == made.access_key), None)
    if stored is None:
        raise Refused("NoSuchEntity", "the access key was deleted meanwhile")
    return group("AccessKey", shown.access_key(stored, made.secret_key))


async def add_key(
    request: IamRequest, owner: Entity, key: AccessKey, external: ExternalUser | None = None
) -> AccessKey:
    """Authorize and add a key. Returns it with its expiry, which is no later than the caller's.

    `external` is the user for whom the `owner` stands in, unless that is the caller. A missing stand-in is created.
    """
    await _authorize(request, owner, gives=True)
    if owner.name == request.call.principal.user_name:
        external = external or request.call.principal.external
    if external is not None:
        await request.services.meta.require_level(LEVEL, "An access key for a user of LDAP or an issuer")
        user = User(owner.name, new_id("user"), owner.name, "", account=owner.account, path=stand_in_path(external))
        with suppress_refused("EntityAlreadyExists"):
            await request.commit(CreateUser(user))
        key = msgspec.structs.replace(key, external=encode_user(external))
    elif is_stand_in(owner.name):  # such a key would outlive the person's entry in the directory
        raise invalid("this user stands for a person of LDAP or an issuer, who creates keys after signing in")
    expires_ms = min(filter(None, (key.expires_ms, await _own_expiry_ms(request))), default=0)
    key = msgspec.structs.replace(key, expires_ms=expires_ms)
    await request.commit(AddAccessKey(key, owner.account))
    return key


async def _own_expiry_ms(request: IamRequest) -> int:
    """When the caller's access key expires, or the one that its session was made with; 0: never."""
    key = await request.key_behind()
    return 0 if key is None or math.isinf(key.expires_at) else round(key.expires_at * 1000)


def _credentials(request: IamRequest, owner: Entity) -> Credentials:
    """A new access key: random, or for a client's idempotency key always the same."""
    call = request.call
    seed = call.commit_key("iam:CreateAccessKey", "", owner.name, (request.caller.arn, "credentials"))
    if seed is None:
        return random_credentials()
    mark = request.services.sealer.mark
    first, second, third = (mark(f"CreateAccessKey {part} {seed.hex()}") for part in ("id", "secret 1", "secret 2"))
    access_key = "AKIA" + base64.b32encode(first).decode()[:16]
    secret = base64.urlsafe_b64encode(second + third[:14]).decode()
    return Credentials(access_key, secret[0].replace("-", "_") + secret[1:])  # or else commands take it for an option


async def list_access_keys(request: IamRequest) -> str:
    """ListAccessKeys."""
    owner = _owner(request)
    await _authorize(request, owner)
    found: tuple[AccessKey, ...] = ()
    with suppress_refused(*["NoSuchEntity"] if is_stand_in(owner.name) else []):  # the first key creates a stand-in
        found = (await request.read(ListAccessKeys(owner))).keys
    keys, end = request.page(found, lambda key: key.access_key)
    return members("AccessKeyMetadata", [shown.access_key(key) for key in keys]) + end


async def update_access_key(request: IamRequest) -> None:
    """UpdateAccessKey."""
    access_key, status = request.text("AccessKeyId"), request.text("Status")
    if status not in ("Active", "Inactive"):
        raise invalid(f"Status is {status[:40]!r}; it must be Active or Inactive")
    await change_key(request, _owner(request), ChangeAccessKey(access_key, active=status == "Active"))


async def change_key(request: IamRequest, owner: Entity, change: ChangeAccessKey) -> None:
    """Authorize and commit a change. Whoever activates a key, or changes its secret, policy or expiry, may give
    somebody the permissions of its user."""
    renews = (change.sealed_secret, change.policy, change.expires_ms) != (None, None, None)
    gives = renews or bool(change.active)
    await _authorize(request, owner, change.access_key, gives=gives)
    if gives:
        await _require_not_outlasting(request, change, renews=renews)
    await request.commit(change)


async def _require_not_outlasting(request: IamRequest, change: ChangeAccessKey, *, renews: bool) -> None:
    """Raises Refused (AccessDenied) if a renewed or inactive key expires later than the caller's; NoSuchAccessKey."""
    limit_ms = await _own_expiry_ms(request)
    if not limit_ms:
        return
    found = await request.read(GetIdentity(change.access_key))
    expires_ms = found.key.expires_ms if change.expires_ms is None else change.expires_ms
    if (renews or not found.key.active) and not 0 < expires_ms <= limit_ms:
        reason = "the access key would outlast that of the caller"
        request.call.notes.refuse(reason)
        raise refusal(request.caller, f"iam:{request.action}", arn_of(found.user), reason)


async def delete_access_key(request: IamRequest) -> None:
    """DeleteAccessKey."""
    access_key = request.text("AccessKeyId")
    await _authorize(request, _owner(request), access_key)
    await request.commit(RemoveAccessKey(access_key))


async def get_access_key_last_used(request: IamRequest) -> str:
    """GetAccessKeyLastUsed. Keys of other accounts are treated as those that do not exist."""
    access_key = request.text("AccessKeyId")

    async def find() -> Resource:
        try:
            found = await request.peek(GetIdentity(access_key))
        except Refused as error:
            if error.code != "NoSuchAccessKey":
                raise
            return Resource("arn:aws:iam::000000000000:user/unknown", {})
        return await request.resource(Entity("user", found.user.account, found.user.name))

    await request.decide(find)
    key = (await request.read(GetIdentity(access_key))).key
    used = key.used
    region, service = ("N/A", "N/A") if used is None else (used.region or "N/A", used.service)
    last = element("Region", region) + element("ServiceName", service)
    if used is not None:
        last += time("LastUsedDate", used.used_ms)
    return element("UserName", key.user) + group("AccessKeyLastUsed", last)


OPERATIONS: Operations = {
    "CreateAccessKey": operation(create_access_key, "UserName"),
    "ListAccessKeys": operation(list_access_keys, "UserName Marker MaxItems"),
    "UpdateAccessKey": operation(update_access_key, "UserName AccessKeyId Status"),
    "DeleteAccessKey": operation(delete_access_key, "UserName AccessKeyId"),
    "GetAccessKeyLastUsed": operation(get_access_key_last_used, "AccessKeyId"),
}
