"""`mc idp ldap` and `mc idp openid`, which edit the configuration sections `identity_ldap` and `identity_openid`."""

from functools import partial

import trio

from api.core.access.external import WebUser, decode_external_user, is_external_iam_name
from api.operator.minio.admin.access_keys import service_accounts_by_user
from api.operator.minio.admin.config import (
    CONFIG_APPLIED_HEADERS,
    body_text,
    change_config_section,
    read_config_sections,
)
from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.operator.minio.config.sections import Sections, parse_key_value_pairs, variable_name, variables_to_sections
from api.operator.minio.config.stored import read_startup_variables, read_stored_variables
from api.operator.minio.config.variables import parse_on_off_value
from cluster.errors import Refused, suppress_refused
from cluster.oidc import minio_role_name
from metaraft.protocol.iam.queries import ListAccessKeys

_ADDRESS_KEY = {"ldap": "server_addr", "openid": "config_url"}
"""The key with the server's address for each kind of identity provider. A section without it defines no provider."""


async def _read_identity_providers(kind: str, admin: AdminRequest) -> Sections:
    """Return the configuration of each identity provider of this kind, by name. The default provider is named `_`."""
    found = ((name.partition(":"), pairs) for name, pairs in (await read_config_sections(admin)).items())
    return {
        own or "_": pairs for (of, _, own), pairs in found if of == f"identity_{kind}" and _ADDRESS_KEY[kind] in pairs
    }


async def _read_requested_provider(kind: str, admin: AdminRequest) -> dict[str, str]:
    if (pairs := (await _read_identity_providers(kind, admin)).get(name := admin.required_parameter("name"))) is None:
        raise Refused(
            "NoSuchProvider", f"there is no identity provider {name[:80]!r}; add one with `mc idp {kind} add`"
        )
    return pairs


def _section_name(kind: str, admin: AdminRequest) -> str:
    return f"identity_{kind}:{admin.required_parameter('name')}".removesuffix(":_")


def _is_set_by_environment(kind: str, admin: AdminRequest, key: str) -> bool:
    return variable_name(_section_name(kind, admin), key) in read_startup_variables().variables


def _role_arn_field(admin: AdminRequest, pairs: dict[str, str]) -> dict[str, str]:
    arn = f"arn:minio:iam:{admin.parts.config.s3.region or ''}::role/{minio_role_name(pairs.get('client_id', ''))}"
    return {"roleARN": arn} if pairs.get("role_policy") else {}


async def _add_provider(kind: str, admin: AdminRequest) -> None:
    if admin.required_parameter("name") in await _read_identity_providers(kind, admin):
        raise Refused("ProviderExists", f"this identity provider already exists; change it with `mc idp {kind} update`")
    if not (pairs := parse_key_value_pairs(body_text(admin))).get(_ADDRESS_KEY[kind]):
        raise Refused("BadConfig", f"the required key {_ADDRESS_KEY[kind]} is missing")
    await change_config_section(admin, _section_name(kind, admin), pairs)


async def _update_provider(kind: str, admin: AdminRequest) -> None:
    """Change the keys of an identity provider. A disabled provider stays disabled unless the call sets `enable`."""
    kept = {"enable": (await _read_requested_provider(kind, admin)).get("enable", "")}
    await change_config_section(admin, _section_name(kind, admin), kept | parse_key_value_pairs(body_text(admin)))


async def _remove_provider(kind: str, admin: AdminRequest) -> None:
    await _read_requested_provider(kind, admin)
    if _is_set_by_environment(kind, admin, _ADDRESS_KEY[kind]):
        raise Refused(
            "BadConfig",
            "this identity provider is set by the server's environment variables; remove them and restart the server",
        )
    await change_config_section(admin, _section_name(kind, admin), None)


async def _get_provider_info(kind: str, admin: AdminRequest) -> object:
    pairs = await _read_requested_provider(kind, admin)
    info = [
        {
            "key": key,
            "value": value,
            "isCfg": key in pairs,
            "isEnv": key in pairs and _is_set_by_environment(kind, admin, key),
        }
        for key, value in sorted((pairs | _role_arn_field(admin, pairs)).items())
    ]
    return {"type": kind, "name": admin.required_parameter("name"), "info": info}


async def _list_providers(kind: str, admin: AdminRequest) -> object:
    return [
        {"type": kind, "name": name, "enabled": parse_on_off_value(pairs.get("enable", "")) is not False}
        | _role_arn_field(admin, pairs)
        for name, pairs in ({"_": {"enable": "off"}} | await _read_identity_providers(kind, admin)).items()
    ]


async def _list_openid_access_keys(admin: AdminRequest) -> object:
    """Handle `mc idp openid accesskey list`: return the users who have access keys, grouped by provider."""
    wanted = admin.query.get("users", [])
    if wanted or admin.query.get("all") == ["true"]:
        await admin.authorize_on_all_entities("ListUsers", "ListAccessKeys")
        names = [one.name for one in await admin.list_entities("user")]
    else:
        names = [admin.call.principal.user_name]
        await admin.iam_request("ListAccessKeys").authorize(admin.entity("user", names[0]))
    in_force = variables_to_sections(
        await trio.to_thread.run_sync(read_stored_variables, admin.parts.config) | read_startup_variables().variables
    )
    providers = {pairs.get("client_id"): name.partition(":")[2] for name, pairs in in_force.items()}
    found: dict[str, list[object]] = {}
    for name, listed in (await service_accounts_by_user(admin, filter(is_external_iam_name, names))).items():
        with suppress_refused("NoSuchEntity"):
            keys = (await admin.read(ListAccessKeys(admin.entity("user", name)))).keys
            user = next((decode_external_user(key.external) for key in keys if key.external), None)
            if isinstance(user, WebUser) and (not wanted or {name, user.subject, user.name} & {*wanted}):
                about = {"minioAccessKey": name, "ID": user.subject, "readableName": user.name}
                found.setdefault(providers.get(user.audience) or "_", []).append({**about, **listed})
    shown = found if admin.query.get("allConfigs") == ["true"] else admin.query.get("configName", ["_"])
    return [{"configName": name, "users": found.get(name, [])} for name in shown]


def _provider_routes(kind: str) -> Routes:
    return {
        f"PUT idp-config/{kind}/NAME": Route(
            partial(_add_provider, kind), decrypts=True, headers=CONFIG_APPLIED_HEADERS
        ),
        f"POST idp-config/{kind}/NAME": Route(
            partial(_update_provider, kind), decrypts=True, headers=CONFIG_APPLIED_HEADERS
        ),
        f"DELETE idp-config/{kind}/NAME": Route(partial(_remove_provider, kind), headers=CONFIG_APPLIED_HEADERS),
        f"GET idp-config/{kind}/NAME": Route(partial(_get_provider_info, kind), encrypts=True),
        f"GET idp-config/{kind}": Route(partial(_list_providers, kind), encrypts=True),
    }


ROUTES = _provider_routes("ldap") | _provider_routes("openid")
ROUTES["GET idp/openid/list-access-keys-bulk"] = Route(_list_openid_access_keys, encrypts=True)
