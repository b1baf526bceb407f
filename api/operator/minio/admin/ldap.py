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

from api.core.access.external import LDAP_PATH, LEVEL, LdapUser, is_stand_in, shown_in, stand_in_name, stand_in_path
from api.operator.minio.admin import access_keys, groups, policies, users
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.protocols.iam.entities.users import create_group, create_user
from api.protocols.iam.ldap.directory import Directory, Person
from api.protocols.iam.protocol.arns import word_for
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.iam.model import EntityKind

_OF_IAM = access_keys.ROUTES | groups.ROUTES | policies.ROUTES | users.ROUTES
_KINDS: tuple[EntityKind, ...] = ("user", "group")


async def _ask[T](admin: AdminRequest, question: Callable[[Directory], T]) -> T:
    if not admin.parts.ldap.is_configured:
        raise Refused("InvalidArgument", "this server has no LDAP directory; configure one with `mc idp ldap add`")
    began = trio.current_time()
    answer = await admin.parts.ldap.ask(question)
    admin.call.note_answered(began)
    return answer


async def _person(admin: AdminRequest, name: str) -> Person:
    """Look up an LDAP user by DN or login name. Raises Refused (NoSuchUser) if there is none."""
    person = await _ask(admin, lambda directory: (directory.find_by_dn if "=" in name else directory.find)(name))
    if person is None:
        raise Refused("NoSuchUser", f"the LDAP directory has no user {name[:256]!r}")
    return person


async def _stand_ins(admin: AdminRequest, kind: EntityKind) -> dict[str, str]:
    """Return the DN of each stand-in (placeholder IAM user or group for LDAP), keyed by the stand-in's name."""
    found = await admin.entities(kind)
    return {one.name: shown_in(one.path) for one in found if is_stand_in(one.name) and one.path.startswith(LDAP_PATH)}


async def _is_dn(admin: AdminRequest, kind: EntityKind, name: str) -> bool:
    return admin.parts.ldap.is_configured and "=" in name and await admin.find(kind, name) is None


# ---- policies


async def _holder(admin: AdminRequest, kind: EntityKind, given: str, *, attaches: bool) -> str:
    """Resolve the DN whose policies are to change, create its placeholder IAM entity if necessary, and return the DN.

    Policies can also be detached from a DN that has been removed from the directory.
    """
    word = word_for(kind)
    if not attaches and await admin.find(kind, stand_in_name(given)):
        return given
    if await admin.find(kind, stand_in_name(given)) is None:  # only administrators may probe the directory
        await admin.require_for_all(f"Create{word}")
    await admin.parts.iam.meta.require_level(LEVEL, "Attaching a policy to an LDAP DN")
    dn = (await _person(admin, given)).dn if kind == "user" else await _ask(admin, lambda one: one.group_dn(given))
    if not dn:
        raise Refused("NoSuchGroup", f"the LDAP directory has no group {given[:256]!r}")
    if await admin.find(kind, name := stand_in_name(dn)) is None:
        create = create_user if kind == "user" else create_group
        await create(admin.iam(f"Create{word}", Path=stand_in_path(dn), **{f"{word}Name": name}))
    return dn


async def _associate(verb: str, admin: AdminRequest) -> object:
    given = admin.json(policies.Association)
    kind: EntityKind = "user" if given.user else "group"
    dn = await _holder(admin, kind, given.user or given.group, attaches=verb == "attach")
    if verb == "detach" and {*given.policies} & {*admin.parts.config.ldap.policies_of([dn])}:
        raise Refused(
            "InvalidArgument",
            "this policy is assigned by the setting ldap.policies; change it with `trilith settings set`",
        )
    given = msgspec.structs.replace(given, **{kind: stand_in_name(dn)})
    return await _OF_IAM[f"POST idp/builtin/policy/{verb}"].handler(replace(admin, body=msgspec.json.encode(given)))


async def _replace_all(route: Route, admin: AdminRequest) -> object:
    kind: EntityKind = "group" if admin.text("isGroup") == "true" else "user"
    if await _is_dn(admin, kind, given := admin.text("userOrGroup")):
        dn = await _holder(admin, kind, given, attaches="policyName" in admin.query)
        admin = replace(admin, query={**admin.query, "userOrGroup": [stand_in_name(dn)]})
    return await route.handler(admin)


async def _entities(admin: AdminRequest) -> object:
    """List the policies of the requested users and groups, and the DNs that have the requested policies (by default
    all)."""
    await admin.require_for_all("ListEntitiesForPolicy", "ListGroupsForUser")

    async def of(kind: EntityKind, dns: Iterable[str]) -> list[dict[str, Any]]:
        found = [(dn, await admin.find(kind, stand_in_name(dn))) for dn in sorted({*dns})]
        return [{kind: dn, "policies": policies.policy_names(one)} for dn, one in found if one and one.attached]

    of_users = []
    for given in sorted({*admin.query.get("user", ())}):
        dn, inherited = given, []
        with suppress_refused("NoSuchUser"):
            person = await _person(admin, given)
            dn, inherited = person.dn, await of("group", person.groups)
        if (own := await of("user", [dn])) or inherited:
            of_users.append(
                {"user": dn, "policies": own[0]["policies"] if own else None, "memberOfMappings": inherited}
            )
    holders: dict[str, dict[str, list[str]]] = {}
    for kind in _KINDS if "policy" in admin.query or not admin.query else ():
        for name, dn in (await _stand_ins(admin, kind)).items():
            for policy in policies.policy_names(await admin.existing(kind, name)):
                holders.setdefault(policy, {}).setdefault(f"{kind}s", []).append(dn)
    wanted = sorted(holders.keys() & admin.query.get("policy", holders))
    return {
        "timestamp": iso_time(int(admin.parts.iam.now() * 1000)),
        "userMappings": of_users,
        "groupMappings": await of("group", admin.query.get("group", ())),
        "policyMappings": [{"policy": name, **holders[name]} for name in wanted],
    }


# ---- access keys


def _is_own(admin: AdminRequest, name: str) -> bool:
    own = admin.call.principal.external
    return isinstance(own, LdapUser) and (
        name in ("", own.login, own.name) or stand_in_name(name) == stand_in_name(own)
    )


async def _add_key(admin: AdminRequest) -> object:
    if _is_own(admin, name := admin.json(access_keys.NewKey).target_user):
        return await access_keys.add(admin, admin.call.principal.external)
    await admin.require_for_all("CreateAccessKey")
    return await access_keys.add(admin, await admin.parts.ldap.admit(await _person(admin, name)))


async def _add_any_key(route: Route, admin: AdminRequest) -> object:
    name = admin.json(access_keys.NewKey).target_user
    is_of_iam = not admin.parts.ldap.is_configured or name in ("", admin.root_key) or await admin.find("user", name)
    return await (route.handler if is_of_iam else _add_key)(admin)


async def _keys_by_dn(admin: AdminRequest) -> dict[str, object]:
    own, owners = admin.call.principal.external, {}
    if admin.query.get("all") == ["true"]:
        await admin.require_for_all("ListUsers")
        owners = await _stand_ins(admin, "user")
    else:
        for given in admin.query.get("userDNs") or admin.query.get("userDN") or [""]:
            if isinstance(own, LdapUser) and _is_own(admin, given):
                dn = own.dn
            else:
                await admin.require_for_all("ListAccessKeys")
                dn = given if "=" in given else (await _person(admin, given)).dn
            owners[stand_in_name(dn)] = dn
    return {owners[name]: keys for name, keys in (await access_keys.keys_by_user(admin, owners)).items()}


async def _keys_of_one(admin: AdminRequest) -> object:
    return next(iter((await _keys_by_dn(admin)).values()), {})


# ---- `mc admin user` and `mc admin group`


async def _by_dn(kind: EntityKind, parameter: str, route: Route, admin: AdminRequest) -> object:
    if parameter not in admin.query or not await _is_dn(admin, kind, dn := admin.text(parameter)):
        return await route.handler(admin)
    found = await route.handler(replace(admin, query={**admin.query, parameter: [stand_in_name(dn)]}))
    return found | {"name": dn} if kind == "group" and isinstance(found, dict) else found


async def _with_dns(kind: EntityKind, route: Route, admin: AdminRequest) -> object:
    found: Any = await route.handler(admin)
    dns = await _stand_ins(admin, kind) if admin.parts.ldap.is_configured else {}
    return {dns.get(one, one): found[one] for one in found} if kind == "user" else [dns.get(one, one) for one in found]


_AROUND: dict[str, Callable[[Route, AdminRequest], Awaitable[object]]] = {
    "PUT set-user-or-group-policy": _replace_all,
    "PUT add-service-account": _add_any_key,
    "GET list-service-accounts": partial(_by_dn, "user", "user"),
    **dict.fromkeys(
        ("GET user-info", "PUT set-user-status", "DELETE remove-user"), partial(_by_dn, "user", "accessKey")
    ),
    **dict.fromkeys(("GET group", "PUT set-group-status"), partial(_by_dn, "group", "group")),
    "GET list-users": partial(_with_dns, "user"),
    "GET groups": partial(_with_dns, "group"),
}
"""Wrappers for the calls on IAM users and groups that also accept or return DNs."""

ROUTES: Routes = {
    **{name: replace(_OF_IAM[name], handler=partial(around, _OF_IAM[name])) for name, around in _AROUND.items()},
    "POST idp/ldap/policy/attach": Route(partial(_associate, "attach"), decrypts=True, encrypts=True),
    "POST idp/ldap/policy/detach": Route(partial(_associate, "detach"), decrypts=True, encrypts=True),
    "GET idp/ldap/policy-entities": Route(_entities, encrypts=True),
    "PUT idp/ldap/add-service-account": Route(_add_key, decrypts=True, encrypts=True),
    "GET idp/ldap/list-access-keys": Route(_keys_of_one, encrypts=True),
    "GET idp/ldap/list-access-keys-bulk": Route(_keys_by_dn, encrypts=True),
}
