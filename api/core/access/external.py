"""External users: people who are authenticated by the LDAP directory or an OpenID Connect issuer, and who get policies
without a role. Does no I/O.

They belong to root's account. Once such a person or a directory group needs policies or access keys, an IAM user or
group represents it, which is called its **stand-in**. The name of a stand-in is derived from the DN or the subject, and
is the only link between the two.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote, unquote

import msgspec
from blake3 import blake3

from api.core.access.policies.condition_keys import Claim
from cluster.ldap import normalize_dn
from metaraft.protocol.iam.model import PATH_CHARACTERS_MAX

LDAP_PATH = "/ldap/"

_KEPT_CLAIMS = """
    aud birthdate client_id email family_name gender given_name groups iss jti middle_name name nickname phone_number
    picture preferred_username profile scope sub upn website
"""
"""The token claims that policies can use as the condition keys `jwt:CLAIM`."""


class LdapUser(msgspec.Struct, frozen=True, array_like=True):
    """A user of the LDAP directory, as of sign-in.

    `login` is the name that the user typed, and `name` is the name in the directory. `policies` come from
    `ldap.policies`. `stand_ins` are the names of the IAM groups that represent the user's LDAP groups.
    """

    login: str
    dn: str
    name: str
    policies: tuple[str, ...]
    stand_ins: tuple[str, ...] = ()


class WebUser(msgspec.Struct, frozen=True, array_like=True):
    """A user of an OpenID Connect issuer, as of sign-in. `policies` come from the token. `dropped` lists the claims
    that were too large to keep."""

    issuer: str
    audience: str
    subject: str
    name: str
    policies: tuple[str, ...]
    claims: tuple[Claim, ...]
    dropped: tuple[str, ...] = ()


type ExternalUser = LdapUser | WebUser


def web_user_from_claims(claims: Iterable[Claim], policies: Iterable[str]) -> WebUser:
    """Build a user from the verified claims of a token. Empty claims are left out, because an empty prefix in a policy
    would match every key."""
    kept = {name: value for name, value in claims if value and name in _KEPT_CLAIMS.split()}
    name = str(kept.get("email") or kept.get("preferred_username") or kept["sub"])[:128]
    return WebUser(str(kept["iss"]), str(kept["aud"]), str(kept["sub"]), name, tuple(policies), tuple(kept.items()))


def encode_external_user(user: ExternalUser) -> str:
    """Encode an external user for the field `external` of an access key. The encoding is part of the storage format."""
    return f"{'ldap' if isinstance(user, LdapUser) else 'oidc'} {msgspec.json.encode(user).decode()}"


def decode_external_user(stored: str) -> ExternalUser:
    """Decode the result of `encode_external_user`. Raises ValueError if it is malformed."""
    kind, _, text = stored.partition(" ")
    return msgspec.json.decode(text, type=LdapUser) if kind == "ldap" else msgspec.json.decode(text, type=WebUser)


def iam_name_for_external_identity(identity: ExternalUser | str) -> str:
    """Return the name of the IAM user or group that represents an external user or a DN. All spellings of a DN get the
    same name.

    The name is part of the storage format.
    """
    parts: tuple[str, ...]
    if isinstance(identity, WebUser):
        kind, parts, label = "oidc", (identity.issuer, identity.audience, identity.subject), identity.subject
    else:
        parts = normalize_dn(identity if isinstance(identity, str) else identity.dn)
        kind, label = "ldap", "".join(parts[2:3])
    digest = blake3(msgspec.json.encode(parts), derive_key_context="trilith 2026 stand-in v1").hexdigest(10)
    return f"{kind}-{re.sub('[^a-z0-9]', '', label.lower())[:16]}-{digest}"


def is_external_iam_name(name: str) -> bool:
    """Return whether a name has the form that `iam_name_for_external_identity` generates for external users and
    groups."""
    return bool(re.fullmatch("(ldap|oidc)-[a-z0-9]{0,16}-[0-9a-f]{20}", name.lower()))


def is_iam_name_of_external_user(name: str, stored: str) -> bool:
    """Return whether the IAM user `name` represents the LDAP or OpenID Connect user that `stored` encodes."""
    with suppress(ValueError, RecursionError):
        return iam_name_for_external_identity(decode_external_user(stored)) == name
    return False


def iam_path_for_external_identity(identity: ExternalUser | str) -> str:
    """Return the IAM path of the user or group that represents an external identity. The path shows the DN or the name
    to people."""
    start, shown = (
        ("/oidc/", identity.name)
        if isinstance(identity, WebUser)
        else (LDAP_PATH, identity if isinstance(identity, str) else identity.dn)
    )
    return (start + quote(shown, safe="=,@+()"))[: PATH_CHARACTERS_MAX - 1] + "/"


def external_name_from_iam_path(path: str) -> str:
    """Extract the DN or the user name from a path that `iam_path_for_external_identity` generated."""
    return unquote(path[1:-1].partition("/")[2])
