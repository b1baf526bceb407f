"""Maps MinIO's users from LDAP and OpenID Connect to identities in this cluster (`api.core.access.external`). Does no
I/O.

Their policies and keys work once the same LDAP directory, or the same OpenID Connect client, is configured here.
"""

from typing import Literal, NamedTuple

from api.core.access.external import (
    ExternalUser,
    LdapUser,
    iam_name_for_external_identity,
    iam_path_for_external_identity,
    web_user_from_claims,
)
from api.migration.minio.users.export import ExportedKey, IamExport
from cluster.errors import Refused
from cluster.oidc import minio_role_name


class ExternalIdentityPlaceholder(NamedTuple):
    """The local user or group that represents an LDAP DN or an OpenID Connect user. `policies` is None if MinIO's list
    of its policies cannot be read."""

    kind: Literal["User", "Group"]
    path: str
    policies: tuple[str, ...] | None = ()


def plan_ldap_identities(export: IamExport) -> dict[str, ExternalIdentityPlaceholder]:
    """Return the local user or group for each LDAP DN that has policies, by name. A DN is recognized by the `=` that it
    contains."""
    found: dict[str, ExternalIdentityPlaceholder] = {}
    mappings = {"user": export.user_policies, "external user": export.external, "group": export.group_policies}
    for title, mapping in mappings.items():
        prefix = f"policies of {title} "
        unreadable = dict.fromkeys(what.removeprefix(prefix) for what in export.unreadable if what.startswith(prefix))
        for dn, policies in {**mapping, **unreadable}.items():
            if "=" in dn and policies != () and dn not in export.users and dn not in export.groups:
                new = ExternalIdentityPlaceholder(
                    "Group" if title == "group" else "User", iam_path_for_external_identity(dn)
                )
                # Merge the policies with those of other spellings of the same LDAP DN.
                before = found.get(name := iam_name_for_external_identity(dn), new).policies
                found[name] = new._replace(policies=None if before is None or policies is None else before + policies)
    return found


def external_user_of_key(export: IamExport, key: ExportedKey) -> ExternalUser:
    """Return the LDAP or OpenID Connect user who owns an access key.

    MinIO stores the policies of a user's last token under the key's parent. Raises Refused (ExternalUser) if the user
    comes from an identity plugin, or if required claims are missing.
    """
    given = key.claims or {}
    claims = {name: tuple(map(str, one)) if isinstance(one, list) else str(one) for name, one in given.items() if one}
    if "=" in key.parent and isinstance(login := claims.get("ldapUsername"), str):
        return LdapUser(login, str(claims.get("ldapActualUser", key.parent)), login, ())
    audiences = named if isinstance(named := claims.get("aud", ()), tuple) else (named,)
    clients = [str(one) for one in (claims.get("azp"), *audiences) if one]
    if role := str(claims.get("roleArn", "")):
        clients = [one for one in clients if role.endswith(f"/{minio_role_name(one)}")]
    policies = export.external.get(key.parent, ())
    if not (clients and "iss" in claims and "sub" in claims and (role or policies)):
        raise Refused(
            "ExternalUser",
            f"its user {key.parent} comes from an identity plugin, or lacks the required OpenID Connect claims",
        )
    return web_user_from_claims((claims | {"aud": clients[0]}).items(), policies)
