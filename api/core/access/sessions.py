"""Temporary credentials. They are not stored: the session token has them, encrypted with the cluster key.

A token can only be decrypted for its own access key, which is the associated data. It names the access key that it was
made with and the role that it stands for, so it has the permissions that are in force at each request, and none after
one of the two is gone.
"""

import base64
import binascii

import msgspec

from api.core.access.external import ExternalUser, LdapUser, WebUser
from api.core.access.policies.condition_keys import Claim
from cluster.errors import Corrupt, Refused
from cluster.identity import Credentials, random_credentials
from cluster.sealing import Sealer

_PREFIX = "ASIA"
"""Of temporary access keys, as in AWS."""

_CONTEXT = "session "
"""Before the access key in the associated data. No access key has a space, so no stored secret is a token."""


class Session(msgspec.Struct, frozen=True, array_like=True):
    """What a token contains. Times are Unix seconds.

    `parent` is the access key that it was made with, directly or through other sessions, and `mark` that of its secret
    (`Sealer.mark`). It acts for the user of that key, unless `role_id` names a role that was assumed; only then may
    `parent` be empty, as for a web identity. `name`: of the role's session or the federated user. `policies`: documents
    that must allow each request, too. `provider`: who vouched for the user of a role, and `claims` what it said of
    that user. `tags`: session tags; those with a key in `transitive` pass to the sessions that this one requests, and
    so does `source_identity`. New fields go at the end: older programs ignore them, and older tokens lack them.
    A session with `ldap` or `web` has neither a parent nor a role, so older programs refuse it.
    """

    secret: str
    issued_s: int
    expires_s: int
    parent: str = ""
    mark: bytes = b""
    role_id: str = ""
    name: str = ""
    policies: tuple[str, ...] = ()
    provider: str = ""
    claims: tuple[Claim, ...] = ()
    tags: tuple[tuple[str, str], ...] = ()
    transitive: tuple[str, ...] = ()
    source_identity: str = ""
    ldap: LdapUser | None = None
    web: WebUser | None = None

    @property
    def external(self) -> ExternalUser | None:
        """The user of the directory or of an issuer who has signed in."""
        return self.ldap or self.web

    @property
    def has_own_rights(self) -> bool:
        """Whether it acts for a role or an external user, and not for the user of an access key."""
        return bool(self.role_id) or self.external is not None

    def __repr__(self) -> str:
        return f"Session(parent={self.parent!r}, role_id={self.role_id!r}, name={self.name!r})"


def new_credentials() -> Credentials:
    """A random temporary access key with its secret."""
    made = random_credentials()
    return Credentials(_PREFIX + made.access_key[len(_PREFIX) :], made.secret_key)


def seal_session(sealer: Sealer, access_key: str, session: Session) -> str:
    """The token of temporary credentials."""
    text = msgspec.json.encode(session).decode()
    return base64.b64encode(sealer.seal(text, _CONTEXT + access_key)).decode()


def open_session(sealer: Sealer, access_key: str, token: str, now: float) -> Session:
    """The content of a token. Raises Refused: InvalidToken, also if it belongs to another access key; ExpiredToken."""
    try:
        sealed = base64.b64decode(token, validate=True)
        session = _decode(sealer.unseal(sealed, _CONTEXT + access_key))
    except (binascii.Error, ValueError, Corrupt, msgspec.DecodeError):
        raise Refused("InvalidToken", "The provided token is malformed or otherwise invalid.") from None
    check_expiry(session, now)
    return session


def check_expiry(session: Session, now: float) -> None:
    """Raises Refused (ExpiredToken)."""
    if now >= session.expires_s:
        raise Refused("ExpiredToken", "The provided token has expired.")


_decode = msgspec.json.Decoder(Session).decode
