"""Operator API routes that manage users and access keys.

* `GET /users?after=&limit=&details=` lists users by name, with their access keys. `details=true` adds permissions,
  expiry and last use (see `read_user_details`).
* `POST /users` adds a user (201). The body is `{name, id?, display_name?, email?, own_account?}` plus the fields of a
  key.
* `PUT /users/{name}` replaces the user's permissions (204). The body is `{buckets, rights}`, or `{own_account: false}`.
* `DELETE /users/{name}` deletes the user and its keys, but not its buckets (204).
* `POST /users/{name}/keys` adds a key (201). The body is `{access_key?, secret_key?, expires?, description?}` plus
  `{buckets?, rights?, policy?}`.
* `PUT /keys/{access_key}` changes a key (204). The body is `{active?, expires?}`; a null `expires` means never.
* `DELETE /keys/{access_key}` deletes a key (204).

Keys and ids that are not specified are generated. A generated secret is returned only once, in the response to that
request. A user with `buckets` and `rights` has those permissions and no others. A key with `buckets` and `rights`, or
with the policy document `policy`, is restricted to that part of its user's permissions. `grants`, a list of
`{buckets, rights}`, sets different permissions on different buckets. A prefix in `buckets` must end with a slash,
unless `partial_name` is true. After a change of permissions, the header `x-warning` lists
the policies that remain in effect.
"""

import time

import msgspec
from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.access.call import Call
from api.core.access.external import LDAP_PATH, external_name_from_iam_path, is_external_iam_name
from api.core.access.identities import user_arn
from api.core.access.permissions import (
    DISABLING_POLICY,
    POLICY_NAME,
    Grant,
    Permissions,
    merge_grants,
    parse_permissions_policy,
    refuse_partial_names,
)
from api.core.operations.commits import read
from api.core.operations.quotas import all_quotas
from api.core.operations.users import NewAccessKeyParameters, NewUser, Users
from api.operator.request import NO_STORE, request
from api.operator.schema import (
    DetailedUserEntry,
    KeyAdded,
    KeyBody,
    KeyChange,
    KeyDetails,
    UserBody,
    UserChange,
    UserEntry,
    UserPage,
)
from api.operator.user_identity import read_identity_without_key
from api.protocols.rest.bodies import read_small_body
from api.protocols.rest.descriptions import quota_entry, rate_limits
from api.protocols.rest.headers import idempotency_key, parse_page_limit
from api.runtime.http.messages import parse_query
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from api.runtime.openapi.operations import described
from cluster.errors import Refused, TrilithError
from cluster.identity import Credentials
from cluster.limits import LIST_LIMIT_MAX, Limits
from cluster.text import decode_json
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import AccessKey, User
from metaraft.protocol.iam.queries import AppliedPolicy, GetIdentity

KEYS_MAX = 200
"""The maximum number of access keys in one page of users, because each key costs a read. A user without keys
counts as one.

A page that contains a single user may have more keys.
"""


def users_blueprint(users: Users, meta: AccessMetadata, limits: Limits) -> Blueprint:
    """Return the routes that manage users and their access keys."""
    blueprint = Blueprint("users", __name__)

    @blueprint.get("/users")
    @described(action="trilith:ReadUsers", returns=UserPage[DetailedUserEntry], query=("limit", "after", "details"))
    async def list_users() -> ResponseReturnValue:
        """List one page of users, sorted by name."""
        call = begin_request("iam:ListUsers", "limit", "after", "details")
        return jsonify(await _read_user_page(users, meta, parse_query(request.query_string), call)), NO_STORE

    @blueprint.post("/users")
    @described(action="trilith:ManageUsers", body=UserBody, returns=KeyAdded, status=201)
    async def add_user() -> ResponseReturnValue:
        """Add a user with its first key."""
        call, body = begin_request("iam:CreateUser"), await read_body(UserBody, limits)
        call.notes.resource = f"/users/{body.name}"
        permissions = _requested_permissions(body)
        new = NewUser(
            body.name, _new_key(body, None), body.id, body.display_name, body.email, permissions, body.own_account
        )
        user, key = await users.add(new, call)
        added = {"name": user.name, "id": user.canonical_id, "display_name": user.display_name, "email": user.email}
        return _key_added_response(key, new.key, permissions, **added, arn=user_arn(user))

    @blueprint.put("/users/<name:name>")
    @described(action="trilith:ManageUsers", body=UserChange)
    async def change_user(name: str) -> ResponseReturnValue:
        """Replace the permissions of a user on buckets."""
        call, body = begin_request("iam:PutUserPolicy"), await read_body(UserChange, limits)
        only_moves = body.own_account is False and not _requested_grants(body)
        warning = await users.set_permissions(
            name, None if only_moves else merge_grants(*_requested_grants(body)), call
        )
        return "", 204, {"x-warning": warning} if warning else {}

    @blueprint.delete("/users/<name:name>")
    @described(action="trilith:ManageUsers")
    async def remove_user(name: str) -> ResponseReturnValue:
        """Remove a user and its access keys. The user's buckets are not deleted."""
        await users.remove(name, begin_request("iam:DeleteUser"))
        return "", 204

    @blueprint.post("/users/<name:name>/keys")
    @described(action="trilith:ManageUsers", body=KeyBody | None, returns=KeyAdded, status=201)
    async def add_key(name: str) -> ResponseReturnValue:
        """Add an access key to a user."""
        call, body = begin_request("iam:CreateAccessKey"), await read_body(KeyBody, limits)
        permissions = _requested_permissions(body)
        new = _new_key(body, permissions)
        key = await users.add_key(name, new, call)
        call.notes.resource = f"/users/{name}/keys/{key.access_key}"
        warning = (
            None
            if permissions is None
            else await _missing_permissions_warning(users, name, key.access_key, permissions, call)
        )
        return _key_added_response(key, new, permissions, user=name, warning=warning)

    @blueprint.put("/keys/<name:access_key>")
    @described(action="trilith:ManageUsers", body=KeyChange)
    async def change_key(access_key: str) -> ResponseReturnValue:
        """Activate or deactivate an access key, or change its expiry."""
        call, change = begin_request("iam:UpdateAccessKey"), await read_body(KeyChange, limits)
        expires_ms = None if change.expires is msgspec.UNSET else _parse_expiry_ms(change.expires)
        await users.change_key(access_key, call, active=change.active, expires_ms=expires_ms)
        return "", 204

    @blueprint.delete("/keys/<name:access_key>")
    @described(action="trilith:ManageUsers")
    async def remove_key(access_key: str) -> ResponseReturnValue:
        """Remove an access key."""
        await users.remove_key(access_key, begin_request("iam:DeleteAccessKey"))
        return "", 204

    return blueprint


def begin_request(action: str, *parameters: str) -> Call:
    """Record the request's action for the audit log, and return the request's `Call`.

    Raises Refused (InvalidArgument) if the request has a query parameter that is not in `parameters`.
    """
    request.message.notes.action = action
    call = request.call(idempotency_key(request.message.headers))
    request.parameters(*parameters)
    return call


async def read_body[T: msgspec.Struct](shape: type[T], limits: Limits) -> T:
    """Read the JSON body of the request and decode it as `shape`. Raises Refused (EntityTooLarge, MalformedJSON)."""
    raw = await read_small_body(request.message, limits.json_body_bytes_max)
    try:
        return decode_json(raw or b"{}", shape)
    except ValueError as error:
        fields = ", ".join(shape.__struct_fields__)
        raise Refused(
            "MalformedJSON", f"the request body is not valid ({error}); the allowed fields are {fields}"
        ) from None


async def _read_user_page(users: Users, meta: AccessMetadata, query: dict[str, str], call: Call) -> UserPage[UserEntry]:
    if query.get("details", "false") not in ("true", "false"):
        raise Refused("InvalidArgument", f"details is {query['details'][:40]!r}; it must be true or false")
    found = await users.list(query.get("after", ""), parse_page_limit(query, LIST_LIMIT_MAX), call)
    detailed, more, keys = query.get("details") == "true", found.more, 0
    entries: list[UserEntry] = []
    limits = await all_quotas(MetaCalls(meta, until=call.deadline)) if detailed else []
    quotas = {quota.name: quota_entry(quota) for quota in limits if quota.kind == "user"}
    for user, access_keys in found.users:
        created = iso_time(user.created_ms)
        facts = (user.name, user.canonical_id, user.display_name, user.email, created, access_keys, user_arn(user))
        if not detailed:
            entries.append(UserEntry(*facts))
            continue
        keys += len(access_keys) or 1
        if entries and keys > KEYS_MAX:
            more = True
            break
        details = await read_user_details(meta, user, access_keys, call)
        rates = rate_limits(user.rates) if user.rates else msgspec.UNSET
        entries.append(DetailedUserEntry(*facts, *details, quotas.get(user.name), rates))
    return UserPage(entries, entries[-1].name if more and entries else None)


async def _missing_permissions_warning(
    users: Users, name: str, access_key: str, permissions: Permissions, call: Call
) -> str | None:
    """Return a warning if a new key has permissions that its user lacks, or None if the key can use all of them."""
    try:
        lacking = await users.missing_permissions(access_key, permissions, call, request.context())
    except TrilithError as error:  # do not fail: the key already exists, and only this response has its secret
        return f"could not check that the user {name} has these permissions: {error.code}"
    if not lacking:
        return None
    return (
        f"a key cannot have more permissions than its user, and {name} lacks (at least in part) "
        f"{'; '.join(map(str, lacking))}. Grant the user these permissions with `trilith user set` or with a bucket "
        "policy"
    )


def _requested_permissions(body: KeyBody) -> Permissions | None:
    """Return the permissions that the body specifies, or None if it sets no restriction.

    An empty list of grants is rejected, so that it is never mistaken for no restriction.
    """
    grants = _requested_grants(body)
    return merge_grants(*grants) if grants or body.grants is not msgspec.UNSET else None


def _requested_grants(body: KeyBody | UserChange) -> tuple[Grant, ...]:
    first = (Grant(body.buckets or (), body.rights or ()),) if body.buckets or body.rights else ()
    grants = (*first, *(body.grants or ()))
    if not body.partial_name:
        refuse_partial_names((resource for grant in grants for resource in grant.places), '"partial_name": true')
    return grants


def _new_key(body: KeyBody, permissions: Permissions | None) -> NewAccessKeyParameters:
    if body.policy is not None and permissions is not None:
        raise Refused(
            "InvalidArgument", "a key can be restricted either by buckets and permissions or by a policy, not both"
        )
    policy = "" if body.policy is None else msgspec.json.encode(body.policy).decode()
    return NewAccessKeyParameters(
        body.access_key,
        body.secret_key,
        _parse_expiry_ms(body.expires),
        body.description,
        permissions,
        policy,
        body.external,
    )


def _parse_expiry_ms(text: str | None) -> int:
    """Parse the expiry time of a key into Unix milliseconds. Return 0 (never) for None.

    Raises Refused (InvalidArgument) if the text is not an ISO 8601 time in the future.
    """
    if text is None:
        return 0
    expires_ms = parse_iso_ms(text)
    if expires_ms is None or expires_ms <= time.time() * 1000:
        raise Refused(
            "InvalidArgument", f"expires is {text[:40]!r}; it must be a time in the future, such as 2030-01-31T12:00Z"
        )
    return expires_ms


def _key_added_response(
    key: Credentials, new: NewAccessKeyParameters, permissions: Permissions | None, **fields: str | None
) -> ResponseReturnValue:
    """Build the 201 response for a new access key. It contains the secret only if the server generated it."""
    added = KeyAdded(
        access_key=key.access_key,
        secret_key=key.secret_key if new.secret_key is None else None,
        expires=iso_time(new.expires_ms) if new.expires_ms else None,
        rights=None if permissions is None else str(permissions),
        **fields,
    )
    return jsonify(added), 201, NO_STORE


async def read_user_details(
    meta: AccessMetadata, user: User, access_keys: tuple[str, ...], call: Call
) -> tuple[tuple[str, ...] | None, tuple[KeyDetails, ...], tuple[Grant, ...]]:
    """Read the `rights`, `keys` and `grants` for a `DetailedUserEntry`. Keys that were just removed are skipped."""
    identities = []
    for access_key in access_keys:
        try:
            identities.append(await read(meta, GetIdentity(access_key), call))
        except Refused as error:
            if error.code != "NoSuchAccessKey":
                raise
    keys = tuple(_key_details(found.key) for found in identities)
    if not user.account:
        return ("all in its own account",), keys, ()
    try:
        found = identities[-1] if identities else await read_identity_without_key(meta, user, call)
    except Refused as error:
        if error.code != "NoSuchEntity":
            raise
        return None, keys, ()
    limit = () if found.boundary is None else (f"only within policy {found.boundary.name}",)
    permissions = (*map(_describe_policy, found.policies), *limit)
    if is_external_iam_name(user.name):  # an LDAP or OpenID user also gets policies from the provider
        source = "directory" if user.path.startswith(LDAP_PATH) else "issuer"
        permissions = (f"what the {source} grants to {external_name_from_iam_path(user.path)}", *permissions)
    return permissions, keys, _grants_of_inline_policy(found.policies)


def _grants_of_inline_policy(policies: tuple[AppliedPolicy, ...]) -> tuple[Grant, ...]:
    own = (policy for policy in policies if (policy.name, policy.source.kind) == (POLICY_NAME, "user"))
    permissions = next((parse_permissions_policy(policy.document) for policy in own), None)
    return () if permissions is None else permissions.grants


def _describe_policy(policy: AppliedPolicy) -> str:
    permissions = parse_permissions_policy(policy.document)
    if permissions is not None:
        return str(permissions)
    source = f" of group {policy.source.name}" if policy.source.kind == "group" else ""
    return f"policy {policy.name}{source}"


def _key_details(key: AccessKey) -> KeyDetails:
    return KeyDetails(
        key.access_key,
        key.active,
        iso_time(key.created_ms),
        iso_time(key.expires_ms) if key.expires_ms else None,
        None if key.used is None else iso_time(key.used.used_ms),
        key.description,
        _describe_key_policy(key.policy) if key.policy else None,
    )


def _describe_key_policy(document: str) -> str:
    if document == DISABLING_POLICY:
        return "no permissions"
    return str(parse_permissions_policy(document) or "restricted by its own policy")
