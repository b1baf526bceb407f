"""External users: people whom the LDAP directory or an issuer vouches for, and who get policies without a role. Pure.

They belong to root's account. An IAM user or group **stands in** for such a person or a group of the directory, once
it needs policies or access keys. The name of a stand-in is derived from the DN or the subject, and is the only link.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import quote, unquote

import msgspec
from blake3 import blake3

from api.core.access.policies.condition_keys import Claim
from cluster.ldap import comparable
from metaraft.protocol.iam.model import PATH_CHARACTERS_MAX

LEVEL = 5
"""The feature level of stand-ins, and of policies from an issuer."""

LDAP_PATH = "/ldap/"

_KEPT_CLAIMS = """
    aud birthdate client_id email family_name gender given_name groups iss jti middle_name name nickname phone_number
    picture preferred_username profile scope sub upn website
"""
"""The claims that policies see as `jwt:CLAIM`."""


class LdapUser(msgspec.Struct, frozen=True, array_like=True):
    """A user of the LDAP directory at sign-in. `login` is what the user typed, and `name` what the directory has.
    `policies` are from `ldap.policies`, and `stand_ins` are the names of the stand-ins of the user's groups."""

    login: str
    dn: str
    name: str
    policies: tuple[str, ...]
    stand_ins: tuple[str, ...] = ()


class WebUser(msgspec.Struct, frozen=True, array_like=True):
    """The user of an issuer at sign-in. `policies` are from the token. `dropped` names claims that were too large."""

    issuer: str
    audience: str
    subject: str
    name: str
    policies: tuple[str, ...]
    claims: tuple[Claim, ...]
    dropped: tuple[str, ...] = ()


type ExternalUser = LdapUser | WebUser


def web_user(claims: Iterable[Claim], policies: Iterable[str]) -> WebUser:
    """The user with these verified claims. An empty claim is left out, because it would match as a prefix of all."""
    kept = {name: value for name, value in claims if value and name in _KEPT_CLAIMS.split()}
    name = str(kept.get("email") or kept.get("preferred_username") or kept["sub"])[:128]
    return WebUser(str(kept["iss"]), str(kept["aud"]), str(kept["sub"]), name, tuple(policies), tuple(kept.items()))


def encode_user(user: ExternalUser) -> str:
    """The field `external` of an access key. Part of the storage format."""
    return f"{'ldap' if isinstance(user, LdapUser) else 'oidc'} {msgspec.json.encode(user).decode()}"


def decode_user(stored: str) -> ExternalUser:
    """The inverse of `encode_user`. Raises ValueError."""
    kind, _, text = stored.partition(" ")
    return msgspec.json.decode(text, type=LdapUser) if kind == "ldap" else msgspec.json.decode(text, type=WebUser)


def stand_in_name(of: ExternalUser | str) -> str:
    """The name of the stand-in of a user, or of a DN in any spelling. Part of the storage format."""
    parts: tuple[str, ...]
    if isinstance(of, WebUser):
        kind, parts, label = "oidc", (of.issuer, of.audience, of.subject), of.subject
    else:
        parts = comparable(of if isinstance(of, str) else of.dn)
        kind, label = "ldap", "".join(parts[2:3])
    digest = blake3(msgspec.json.encode(parts), derive_key_context="trilith 2026 stand-in v1").hexdigest(10)
    return f"{kind}-{re.sub('[^a-z0-9]', '', label.lower())[:16]}-{digest}"


def is_stand_in(name: str) -> bool:
    """Whether a name has the form of `stand_in_name`."""
    return bool(re.fullmatch("(ldap|oidc)-[a-z0-9]{0,16}-[0-9a-f]{20}", name.lower()))


def stands_for(name: str, stored: str) -> bool:
    """Whether a text is an encoded user whose stand-in has this name."""
    with suppress(ValueError, RecursionError):
        return stand_in_name(decode_user(stored)) == name
    return False


def stand_in_path(of: ExternalUser | str) -> str:
    """The path of a stand-in, which shows people the DN or the name."""
    start, shown = ("/oidc/", of.name) if isinstance(of, WebUser) else (LDAP_PATH, of if isinstance(of, str) else of.dn)
    return (start + quote(shown, safe="=,@+()"))[: PATH_CHARACTERS_MAX - 1] + "/"


def shown_in(path: str) -> str:
    """The DN or the name in the path of a stand-in."""
    return unquote(path[1:-1].partition("/")[2])
