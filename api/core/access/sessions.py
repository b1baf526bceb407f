"""Temporary credentials. The cluster does not store them; the session token contains them, encrypted with the cluster
key.

A token can only be decrypted together with its own access key, which is the associated data. It identifies the access
key that created it and the role that it has assumed. So each request gets the permissions that are in force at that
time, and none after that key or role is removed.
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
"""The prefix of temporary access keys, the same as in AWS."""

_CONTEXT = "session "
"""The prefix of the access key in the associated data with which a session token is encrypted. No access key contains a
space, so the encrypted secret of an access key can never be used as a session token."""


class Session(msgspec.Struct, frozen=True, array_like=True):
    """The content of a session token. Times are Unix seconds.

    * `parent` is the access key that created the session, directly or through other sessions, and `mark` is the
      fingerprint of that key's secret (`Sealer.keyed_hash`).
    * The session acts for the user of that key, unless `role_id` identifies an assumed role. Only then may `parent` be
      empty, as for a web identity.
    * `name` is the name of the role session or of the federated user.
    * `policies` are documents that must also allow each request.
    * `provider` is the identity provider that authenticated the user of a role, and `claims` are its claims about that
      user.
    * `tags` are the session tags. The tags with a key in `transitive`, and `source_identity`, pass on to sessions that
      this session requests.

    New fields go at the end, because tokens that were issued before lack them.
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
        """The LDAP or OpenID Connect user who has signed in, or None for other sessions."""
        return self.ldap or self.web

    @property
    def is_role_or_external_user(self) -> bool:
        """Whether the session acts for a role or an external user, instead of for the user of an access key."""
        return bool(self.role_id) or self.external is not None

    def __repr__(self) -> str:
        return f"Session(parent={self.parent!r}, role_id={self.role_id!r}, name={self.name!r})"


def new_temporary_credentials() -> Credentials:
    """Generate a random temporary access key and its secret."""
    made = random_credentials()
    return Credentials(_PREFIX + made.access_key[len(_PREFIX) :], made.secret_key)


def seal_session(sealer: Sealer, access_key: str, session: Session) -> str:
    """Encrypt a session, and return it as a session token."""
    text = msgspec.json.encode(session).decode()
    return base64.b64encode(sealer.seal(text, _CONTEXT + access_key)).decode()


def open_session(sealer: Sealer, access_key: str, token: str, now: float) -> Session:
    """Decrypt a session token, and return its session.

    Raises Refused: InvalidToken if the token is malformed or belongs to another access key; ExpiredToken if it has
    expired.
    """
    try:
        sealed = base64.b64decode(token, validate=True)
        session = _decode(sealer.unseal(sealed, _CONTEXT + access_key))
    except binascii.Error, ValueError, Corrupt, msgspec.DecodeError:
        raise Refused("InvalidToken", "The provided token is malformed or otherwise invalid.") from None
    check_session_not_expired(session, now)
    return session


def check_session_not_expired(session: Session, now: float) -> None:
    """Check that a session has not expired. Raises Refused (ExpiredToken) otherwise."""
    if now >= session.expires_s:
        raise Refused("ExpiredToken", "The provided token has expired.")


_decode = msgspec.json.Decoder(Session).decode
