"""`mc idp ldap policy` and `mc idp ldap accesskey`, and the use of DNs in `mc admin`.

Each call is delegated to the handler for IAM users and groups, after each DN is replaced by the name of its stand-in, a
placeholder IAM entity (`api.core.access.external`).
"""

from collections.abc import Awaitable, Callable, Iterable
from copy import replace
from functools import partial
from typing import Any

import msgspec
import trio

from api.core.access.external import (
    LDAP_PATH,
    LdapUser,
    external_name_from_iam_path,
    iam_name_for_external_identity,
    iam_path_for_external_identity,
    is_external_iam_name,
)
from api.operator.minio.admin import access_keys, groups, policies, users
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.users import create_group, create_user
from api.protocols.iam.ldap.directory import Directory, DirectoryEntry
from api.protocols.iam.protocol.arns import api_name_of_kind
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.iam.model import EntityKind

_IAM_ROUTES = access_keys.ROUTES | groups.ROUTES | policies.ROUTES | users.ROUTES
_KINDS: tuple[EntityKind, ...] = ("user", "group")


async def _call_ldap_directory[T](admin: AdminRequest, function: Callable[[Directory], T]) -> T:
    if not admin.parts.ldap.is_configured:
        raise Refused("InvalidArgument", "this server has no LDAP directory; configure one with `mc idp ldap add`")
    began = trio.current_time()
    answer = await admin.parts.ldap.call_directory_in_thread(function)
    admin.call.extend_deadline(began)
    return answer


async def _find_ldap_user(admin: AdminRequest, name: str) -> DirectoryEntry:
    """Look up an LDAP user by DN or login name. Raises Refused (NoSuchUser) if there is none."""
    person = await _call_ldap_directory(
        admin, lambda directory: (directory.find_user_by_dn if "=" in name else directory.find)(name)
    )
    if person is None:
        raise Refused("NoSuchUser", f"the LDAP directory has no user {name[:256]!r}")
    return person


async def _dns_by_placeholder_name(admin: AdminRequest, kind: EntityKind) -> dict[str, str]:
    """Return the LDAP DN that each placeholder IAM user or group represents, keyed by the placeholder's name."""
    found = await admin.list_entities(kind)
    return {
        one.name: external_name_from_iam_path(one.path)
        for one in found
        if is_external_iam_name(one.name) and one.path.startswith(LDAP_PATH)
    }


async def _is_dn(admin: AdminRequest, kind: EntityKind, name: str) -> bool:
    return admin.parts.ldap.is_configured and "=" in name and await admin.find_entity(kind, name) is None


# ---- policies


async def _ensure_placeholder_entity(admin: AdminRequest, kind: EntityKind, given: str, *, attaches: bool) -> str:
    """Resolve the DN whose policies are to change, create its placeholder IAM entity if necessary, and return the DN.

    Policies can also be detached from a DN that has been removed from the directory.
    """
    word = api_name_of_kind(kind)
    if not attaches and await admin.find_entity(kind, iam_name_for_external_identity(given)):
        return given
    # Only administrators may find out whether a DN exists in the LDAP directory.
    if await admin.find_entity(kind, iam_name_for_external_identity(given)) is None:
        await admin.authorize_on_all_entities(f"Create{word}")
    dn = (
        (await _find_ldap_user(admin, given)).dn
        if kind == "user"
        else await _call_ldap_directory(admin, lambda one: one.canonical_group_dn(given))
    )
    if not dn:
        raise Refused("NoSuchGroup", f"the LDAP directory has no group {given[:256]!r}")
    if await admin.find_entity(kind, name := iam_name_for_external_identity(dn)) is None:
        create = create_user if kind == "user" else create_group
        await create(
            admin.iam_request(f"Create{word}", Path=iam_path_for_external_identity(dn), **{f"{word}Name": name})
        )
    return dn


async def _attach_or_detach_policies(verb: str, admin: AdminRequest) -> object:
    given = admin.decode_body(policies.PolicyAssociation)
    kind: EntityKind = "user" if given.user else "group"
    dn = await _ensure_placeholder_entity(admin, kind, given.user or given.group, attaches=verb == "attach")
    if verb == "detach" and {*given.policies} & {*admin.parts.config.ldap.policies_of([dn])}:
        raise Refused(
            "InvalidArgument",
            "this policy is assigned by the setting ldap.policies; change it with `trilith settings set`",
        )
    given = msgspec.structs.replace(given, **{kind: iam_name_for_external_identity(dn)})
    return await _IAM_ROUTES[f"POST idp/builtin/policy/{verb}"].handler(replace(admin, body=msgspec.json.encode(given)))


async def _replace_policies(route: Route, admin: AdminRequest) -> object:
    kind: EntityKind = "group" if admin.required_parameter("isGroup") == "true" else "user"
    if await _is_dn(admin, kind, given := admin.required_parameter("userOrGroup")):
        dn = await _ensure_placeholder_entity(admin, kind, given, attaches="policyName" in admin.query)
        admin = replace(admin, query={**admin.query, "userOrGroup": [iam_name_for_external_identity(dn)]})
    return await route.handler(admin)


async def _list_policy_entities(admin: AdminRequest) -> object:
    """List the policies of the requested users and groups, and the DNs that have the requested policies (by default
    all)."""
    await admin.authorize_on_all_entities("ListEntitiesForPolicy", "ListGroupsForUser")

    async def policy_mappings(kind: EntityKind, dns: Iterable[str]) -> list[dict[str, Any]]:
        found = [(dn, await admin.find_entity(kind, iam_name_for_external_identity(dn))) for dn in sorted({*dns})]
        return [{kind: dn, "policies": policies.policy_names(one)} for dn, one in found if one and one.attached]

    of_users = []
    for given in sorted({*admin.query.get("user", ())}):
        dn, inherited = given, []
        with suppress_refused("NoSuchUser"):
            person = await _find_ldap_user(admin, given)
            dn, inherited = person.dn, await policy_mappings("group", person.groups)
        if (own := await policy_mappings("user", [dn])) or inherited:
            of_users.append(
                {"user": dn, "policies": own[0]["policies"] if own else None, "memberOfMappings": inherited}
            )
    holders: dict[str, dict[str, list[str]]] = {}
    for kind in _KINDS if "policy" in admin.query or not admin.query else ():
        for name, dn in (await _dns_by_placeholder_name(admin, kind)).items():
            for policy in policies.policy_names(await admin.require_entity(kind, name)):
                holders.setdefault(policy, {}).setdefault(f"{kind}s", []).append(dn)
    wanted = sorted(holders.keys() & admin.query.get("policy", holders))
    return {
        "timestamp": iso_time(int(admin.parts.iam.now() * 1000)),
        "userMappings": of_users,
        "groupMappings": await policy_mappings("group", admin.query.get("group", ())),
        "policyMappings": [{"policy": name, **holders[name]} for name in wanted],
    }


# ---- access keys


def _is_caller(admin: AdminRequest, name: str) -> bool:
    own = admin.call.principal.external
    return isinstance(own, LdapUser) and (
        name in ("", own.login, own.name) or iam_name_for_external_identity(name) == iam_name_for_external_identity(own)
    )


async def _add_ldap_access_key(admin: AdminRequest) -> object:
    if _is_caller(admin, name := admin.decode_body(access_keys.NewKey).target_user):
        return await access_keys.add_service_account(admin, admin.call.principal.external)
    await admin.authorize_on_all_entities("CreateAccessKey")
    return await access_keys.add_service_account(
        admin, await admin.parts.ldap.build_user_requiring_policy(await _find_ldap_user(admin, name))
    )


async def _add_iam_or_ldap_key(route: Route, admin: AdminRequest) -> object:
    name = admin.decode_body(access_keys.NewKey).target_user
    is_of_iam = (
        not admin.parts.ldap.is_configured or name in ("", admin.root_key) or await admin.find_entity("user", name)
    )
    return await (route.handler if is_of_iam else _add_ldap_access_key)(admin)


async def _list_keys_by_dn(admin: AdminRequest) -> dict[str, object]:
    own, owners = admin.call.principal.external, {}
    if admin.query.get("all") == ["true"]:
        await admin.authorize_on_all_entities("ListUsers")
        owners = await _dns_by_placeholder_name(admin, "user")
    else:
        for given in admin.query.get("userDNs") or admin.query.get("userDN") or [""]:
            if isinstance(own, LdapUser) and _is_caller(admin, given):
                dn = own.dn
            else:
                await admin.authorize_on_all_entities("ListAccessKeys")
                dn = given if "=" in given else (await _find_ldap_user(admin, given)).dn
            owners[iam_name_for_external_identity(dn)] = dn
    return {owners[name]: keys for name, keys in (await access_keys.service_accounts_by_user(admin, owners)).items()}


async def _list_keys_of_user(admin: AdminRequest) -> object:
    return next(iter((await _list_keys_by_dn(admin)).values()), {})


# ---- `mc admin user` and `mc admin group`


async def _handle_with_dn_parameter(kind: EntityKind, parameter: str, route: Route, admin: AdminRequest) -> object:
    if parameter not in admin.query or not await _is_dn(admin, kind, dn := admin.required_parameter(parameter)):
        return await route.handler(admin)
    found = await route.handler(replace(admin, query={**admin.query, parameter: [iam_name_for_external_identity(dn)]}))
    return found | {"name": dn} if kind == "group" and isinstance(found, dict) else found


async def _list_entities_with_ldap_dns(kind: EntityKind, route: Route, admin: AdminRequest) -> object:
    found: Any = await route.handler(admin)
    dns = await _dns_by_placeholder_name(admin, kind) if admin.parts.ldap.is_configured else {}
    return {dns.get(one, one): found[one] for one in found} if kind == "user" else [dns.get(one, one) for one in found]


_DN_WRAPPERS: dict[str, Callable[[Route, AdminRequest], Awaitable[object]]] = {
    "PUT set-user-or-group-policy": _replace_policies,
    "PUT add-service-account": _add_iam_or_ldap_key,
    "GET list-service-accounts": partial(_handle_with_dn_parameter, "user", "user"),
    **dict.fromkeys(
        ("GET user-info", "PUT set-user-status", "DELETE remove-user"),
        partial(_handle_with_dn_parameter, "user", "accessKey"),
    ),
    **dict.fromkeys(("GET group", "PUT set-group-status"), partial(_handle_with_dn_parameter, "group", "group")),
    "GET list-users": partial(_list_entities_with_ldap_dns, "user"),
    "GET groups": partial(_list_entities_with_ldap_dns, "group"),
}
"""Wrappers for the calls on IAM users and groups that also accept or return DNs."""

ROUTES: Routes = {
    **{
        name: replace(_IAM_ROUTES[name], handler=partial(around, _IAM_ROUTES[name]))
        for name, around in _DN_WRAPPERS.items()
    },
    "POST idp/ldap/policy/attach": Route(partial(_attach_or_detach_policies, "attach"), decrypts=True, encrypts=True),
    "POST idp/ldap/policy/detach": Route(partial(_attach_or_detach_policies, "detach"), decrypts=True, encrypts=True),
    "GET idp/ldap/policy-entities": Route(_list_policy_entities, encrypts=True),
    "PUT idp/ldap/add-service-account": Route(_add_ldap_access_key, decrypts=True, encrypts=True),
    "GET idp/ldap/list-access-keys": Route(_list_keys_of_user, encrypts=True),
    "GET idp/ldap/list-access-keys-bulk": Route(_list_keys_by_dn, encrypts=True),
}
