"""What MinIO's users of LDAP and OpenID Connect become in this cluster (`api.core.access.external`). Pure."""

from typing import Literal, NamedTuple

from api.core.access.external import ExternalUser, LdapUser, stand_in_name, stand_in_path, web_user
from api.migration.minio.users.export import Export, ExportedKey
from cluster.errors import Refused
from cluster.oidc import role_name


class StandIn(NamedTuple):
    """The user or group for a DN or a person. `policies` is None if MinIO's list of them cannot be read."""

    kind: Literal["User", "Group"]
    path: str
    policies: tuple[str, ...] | None = ()


def ldap_stand_ins(export: Export) -> dict[str, StandIn]:
    """The stand-ins for the DNs that have policies, by their names. Only a name of LDAP has a `=`."""
    found: dict[str, StandIn] = {}
    mappings = {"user": export.user_policies, "external user": export.external, "group": export.group_policies}
    for title, mapping in mappings.items():
        prefix = f"policies of {title} "
        unreadable = dict.fromkeys(what.removeprefix(prefix) for what in export.unreadable if what.startswith(prefix))
        for dn, policies in {**mapping, **unreadable}.items():
            if "=" in dn and policies != () and dn not in export.users and dn not in export.groups:
                new = StandIn("Group" if title == "group" else "User", stand_in_path(dn))
                before = found.get(name := stand_in_name(dn), new).policies  # of another spelling
                found[name] = new._replace(policies=None if before is None or policies is None else before + policies)
    return found


def external_user(export: Export, key: ExportedKey) -> ExternalUser:
    """The user of a key. MinIO keeps the policies of a user's last token by the key's parent. Raises Refused."""
    given = key.claims or {}
    claims = {name: tuple(map(str, one)) if isinstance(one, list) else str(one) for name, one in given.items() if one}
    if "=" in key.parent and isinstance(login := claims.get("ldapUsername"), str):
        return LdapUser(login, str(claims.get("ldapActualUser", key.parent)), login, ())
    audiences = named if isinstance(named := claims.get("aud", ()), tuple) else (named,)
    clients = [str(one) for one in (claims.get("azp"), *audiences) if one]
    if role := str(claims.get("roleArn", "")):
        clients = [one for one in clients if role.endswith(f"/{role_name(one)}")]
    policies = export.external.get(key.parent, ())
    if not (clients and "iss" in claims and "sub" in claims and (role or policies)):
        raise Refused("ExternalUser", f"its user {key.parent} is one of an identity plugin, or its claims are missing")
    return web_user((claims | {"aud": clients[0]}).items(), policies)
