"""`mc idp ldap` and `mc idp openid`, which edit the configuration sections `identity_ldap` and `identity_openid`."""

from functools import partial

import trio

from api.core.access.external import WebUser, decode_user, is_stand_in
from api.operator.minio.admin.access_keys import keys_by_user
from api.operator.minio.admin.config import APPLIED, body_text, change, sections
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.operator.minio.config.sections import Sections, parse_pairs, sections_of, variable_of
from api.operator.minio.config.stored import handed_over, read_stored
from api.operator.minio.config.variables import parse_switch
from cluster.errors import Refused, suppress_refused
from cluster.oidc import role_name
from metaraft.protocol.iam.queries import ListAccessKeys

_ADDRESS = {"ldap": "server_addr", "openid": "config_url"}
"""The key with the server's address for each kind of identity provider. A section without it defines no provider."""


async def _providers(kind: str, admin: AdminRequest) -> Sections:
    """Return the configuration of each identity provider of this kind, by name. The default provider is named `_`."""
    found = ((name.partition(":"), pairs) for name, pairs in (await sections(admin)).items())
    return {own or "_": pairs for (of, _, own), pairs in found if of == f"identity_{kind}" and _ADDRESS[kind] in pairs}


async def _named(kind: str, admin: AdminRequest) -> dict[str, str]:
    if (pairs := (await _providers(kind, admin)).get(name := admin.text("name"))) is None:
        raise Refused(
            "NoSuchProvider", f"there is no identity provider {name[:80]!r}; add one with `mc idp {kind} add`"
        )
    return pairs


def _section(kind: str, admin: AdminRequest) -> str:
    return f"identity_{kind}:{admin.text('name')}".removesuffix(":_")


def _is_variable(kind: str, admin: AdminRequest, key: str) -> bool:
    return variable_of(_section(kind, admin), key) in handed_over().variables


def _role(admin: AdminRequest, pairs: dict[str, str]) -> dict[str, str]:
    arn = f"arn:minio:iam:{admin.parts.config.s3.region or ''}::role/{role_name(pairs.get('client_id', ''))}"
    return {"roleARN": arn} if pairs.get("role_policy") else {}


async def _add(kind: str, admin: AdminRequest) -> None:
    if admin.text("name") in await _providers(kind, admin):
        raise Refused("ProviderExists", f"this identity provider already exists; change it with `mc idp {kind} update`")
    if not (pairs := parse_pairs(body_text(admin))).get(_ADDRESS[kind]):
        raise Refused("BadConfig", f"the required key {_ADDRESS[kind]} is missing")
    await change(admin, _section(kind, admin), pairs)


async def _update(kind: str, admin: AdminRequest) -> None:
    """Change the keys of an identity provider. A disabled provider stays disabled unless the call sets `enable`."""
    kept = {"enable": (await _named(kind, admin)).get("enable", "")}
    await change(admin, _section(kind, admin), kept | parse_pairs(body_text(admin)))


async def _remove(kind: str, admin: AdminRequest) -> None:
    await _named(kind, admin)
    if _is_variable(kind, admin, _ADDRESS[kind]):
        raise Refused(
            "BadConfig",
            "this identity provider is set by the server's environment variables; remove them and restart the server",
        )
    await change(admin, _section(kind, admin), None)


async def _info(kind: str, admin: AdminRequest) -> object:
    pairs = await _named(kind, admin)
    info = [
        {"key": key, "value": value, "isCfg": key in pairs, "isEnv": key in pairs and _is_variable(kind, admin, key)}
        for key, value in sorted((pairs | _role(admin, pairs)).items())
    ]
    return {"type": kind, "name": admin.text("name"), "info": info}


async def _list(kind: str, admin: AdminRequest) -> object:
    return [
        {"type": kind, "name": name, "enabled": parse_switch(pairs.get("enable", "")) is not False}
        | _role(admin, pairs)
        for name, pairs in ({"_": {"enable": "off"}} | await _providers(kind, admin)).items()
    ]


async def _keys_of_issuers(admin: AdminRequest) -> object:
    """Handle `mc idp openid accesskey list`: return the users who have access keys, grouped by provider."""
    wanted = admin.query.get("users", [])
    if wanted or admin.query.get("all") == ["true"]:
        await admin.require_for_all("ListUsers", "ListAccessKeys")
        names = [one.name for one in await admin.entities("user")]
    else:
        names = [admin.call.principal.user_name]
        await admin.iam("ListAccessKeys").authorize(admin.entity("user", names[0]))
    in_force = sections_of(await trio.to_thread.run_sync(read_stored, admin.parts.config) | handed_over().variables)
    providers = {pairs.get("client_id"): name.partition(":")[2] for name, pairs in in_force.items()}
    found: dict[str, list[object]] = {}
    for name, listed in (await keys_by_user(admin, filter(is_stand_in, names))).items():
        with suppress_refused("NoSuchEntity"):
            keys = (await admin.read(ListAccessKeys(admin.entity("user", name)))).keys
            user = next((decode_user(key.external) for key in keys if key.external), None)
            if isinstance(user, WebUser) and (not wanted or {name, user.subject, user.name} & {*wanted}):
                about = {"minioAccessKey": name, "ID": user.subject, "readableName": user.name}
                found.setdefault(providers.get(user.audience) or "_", []).append({**about, **listed})
    shown = found if admin.query.get("allConfigs") == ["true"] else admin.query.get("configName", ["_"])
    return [{"configName": name, "users": found.get(name, [])} for name in shown]


def _routes(kind: str) -> Routes:
    return {
        f"PUT idp-config/{kind}/NAME": Route(partial(_add, kind), decrypts=True, headers=APPLIED),
        f"POST idp-config/{kind}/NAME": Route(partial(_update, kind), decrypts=True, headers=APPLIED),
        f"DELETE idp-config/{kind}/NAME": Route(partial(_remove, kind), headers=APPLIED),
        f"GET idp-config/{kind}/NAME": Route(partial(_info, kind), encrypts=True),
        f"GET idp-config/{kind}": Route(partial(_list, kind), encrypts=True),
    }


ROUTES = _routes("ldap") | _routes("openid")
ROUTES["GET idp/openid/list-access-keys-bulk"] = Route(_keys_of_issuers, encrypts=True)
