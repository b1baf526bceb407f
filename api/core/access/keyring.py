"""Looks up access keys: root's key in its file, and users' keys in the replicated metadata.

A key that was found is cached with the access revision at which it was read. The cached key authenticates requests
until this process receives a change. The current rules decide whether the key still exists and what it may do
(`api.core.access.authorizer`). Misses are not cached, so a new key works immediately. Secrets never appear in a repr, a
log or an error.
"""

import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field, replace

from api.core.access.external import ExternalUser, decode_external_user
from api.core.access.identities import (
    principal_with_policies,
    role_session_principal,
    user_session_principal,
)
from api.core.access.key_uses import KeyUseReporter
from api.core.access.principal import Principal
from api.core.access.sessions import Session, check_session_not_expired, open_session
from api.runtime.admission.request_slots import credential_lookup_slot
from cluster.errors import Corrupt, Refused
from cluster.identity import ACCESS_KEY, Credentials, random_credentials
from cluster.log import get_logger
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.iam.queries import GetIdentity, GetRoleIdentity

CACHE_S = 5.0
"""How long an LDAP or OpenID Connect user is cached."""

CACHE_MAX = 1024
"""The maximum number of cached access keys. The oldest key is evicted first."""


_log = get_logger("access")


@dataclass(frozen=True, slots=True)
class CachedKey:
    """A cached access key, with its principal and its secret.

    `revision` is the access revision (version of the access rules) at which the key was read, and is used to tell
    whether the entry is stale. The key of an LDAP or OpenID Connect user is also stale from the time `until` on.
    `expires_at` is the key's expiry in Unix seconds.
    """

    principal: Principal
    secret: str = field(repr=False)
    revision: int = 0
    until: float = 0.0
    expires_at: float = float("inf")


type ResolveExternalUser = Callable[[ExternalUser, Session | None, str, float], Awaitable[Principal]]
"""A function that resolves an external user to a principal before a deadline, for a session or for an access key with
the given policy."""


class Keyring:
    """Looks up access keys and verifies their secrets."""

    def __init__(
        self,
        meta: AccessMetadata,
        sealer: Sealer,
        root_key: Credentials,
        clock: Callable[[], float],
        now: Callable[[], float] = time.time,
        uses: KeyUseReporter | None = None,
        external: ResolveExternalUser | None = None,
    ) -> None:
        """`clock` is the monotonic clock, and `now` is the wall clock. Each use of an access key is recorded in
        `uses`."""
        self._uses = uses
        self._external = external
        self._meta = meta
        self._sealer = sealer
        self._clock = clock
        self._now = now
        self._roots: tuple[CachedKey, ...] = (_make_root_key(root_key.account_id, root_key.secret_key),)
        self.root_key = root_key.access_key
        self.root = root_key.account_id
        """The canonical id of root's account."""
        self._decoy = random_credentials().secret_key
        self._cache: dict[str, CachedKey] = {}
        self._sessions: dict[Session, CachedKey] = {}
        self._generation = 0
        self.undecryptable = ""
        """The most recent access key whose secret could not be decrypted with the cluster key."""

    async def find(self, access_key: str, *, deadline: float, trace_id: str = "") -> CachedKey | None:
        """Look up an access key, or return None if it does not exist. Raises Unavailable, Corrupt (BadSeal)."""
        if (known := self._cached_key(access_key)) is not None:
            return known
        async with credential_lookup_slot():
            return await self._fetch_and_cache_key(access_key, deadline, trace_id)

    def is_cached(self, access_key: str) -> bool:
        """Return whether an access key is in the cache, as it is after `verify_secret` if it exists. Sends no query,
        because its duration would reveal whether the key exists."""
        return self._cached_key(access_key) is not None

    async def verify_secret(
        self,
        access_key: str,
        matches: Callable[[str], bool],
        *,
        deadline: float,
        trace_id: str = "",
        service: str = "s3",
        region: str = "",
    ) -> CachedKey | None:
        """Look up an access key, and return it if `matches` accepts its secret; otherwise return None. A match is
        recorded as a use of the key.

        Every failure costs at least a query and a comparison, so neither the response nor its timing distinguishes an
        unknown key from a wrong secret. This also makes a key that was recreated with another secret work immediately.
        `matches` must compare in constant time, and may be called twice. Raises Unavailable, Corrupt (BadSeal).
        """
        found: CachedKey | None
        current = self._current_entries(access_key)
        for found in current:
            if matches(found.secret):
                break
        else:
            # A user whose cached key is merely outdated gets a separate lookup queue, and does not wait behind lookups
            # of unknown keys from the same address.
            old = None if current else self._cache.get(access_key)
            async with credential_lookup_slot(f"user {old.principal.sender}" if old and matches(old.secret) else ""):
                found = await self._fetch_and_cache_key(access_key, deadline, trace_id)
            if not matches(self._decoy if found is None else found.secret):
                return None
        if self._uses is not None and access_key != self.root_key:
            self._uses.record_use(access_key, service, region)
        return found

    def is_principal_current(self, principal: Principal) -> bool:
        """Return whether `refresh_principal` would certainly return this principal itself, without a query."""
        if principal.session is not None:
            return False
        if not principal.access_key:
            return True
        current = self._current_entries(principal.access_key)
        return bool(current) and current[0].principal is principal

    async def refresh_principal(
        self, principal: Principal, *, deadline: float, trace_id: str = "", fresh: bool = False
    ) -> Principal:
        """Return the principal with its policies as of the newest known access revision. With `fresh`, read the
        policies from the metadata.

        Raises Refused (InvalidCredentials) if its access key is removed, inactive or expired; also Unavailable and
        Corrupt.
        """
        if principal.session is not None:
            check_session_not_expired(principal.session, self._now())
            return (await self._load_session(principal.session, deadline, trace_id, fresh=fresh)).principal
        if not principal.access_key:
            return principal
        known = next(iter(self._current_entries(principal.access_key)), None)
        if fresh or known is None:
            known = await self._fetch_and_cache_key(principal.access_key, deadline, trace_id)
        if known is None or known.principal.secret != principal.secret:
            raise _key_invalid_error()
        return known.principal

    async def decrypt_session_token(
        self, access_key: str, token: str, *, deadline: float, trace_id: str = ""
    ) -> CachedKey:
        """Decrypt a session token, and return its temporary credentials. The caller must still verify the secret.

        Raises Refused (InvalidToken, ExpiredToken; InvalidCredentials if the session's user, access key or role is
        gone), Unavailable and Corrupt.
        """
        return await self._load_session(open_session(self._sealer, access_key, token, self._now()), deadline, trace_id)

    def secret_fingerprint(self, principal: Principal) -> tuple[str, bytes]:
        """Return the access key of a principal and a fingerprint of its secret, to be stored in a new session. The
        principal must not itself be a session."""
        return principal.access_key or self.root_key, self._sealer.keyed_hash(principal.secret)

    async def find_underlying_key(
        self, principal: Principal, *, deadline: float, trace_id: str = ""
    ) -> CachedKey | None:
        """Return the access key that a principal depends on: its own key, or the key that created its temporary
        credentials.

        Returns None if there is no such key, as for a web identity. Raises Refused (InvalidCredentials), Unavailable,
        Corrupt.
        """
        session = principal.session
        if principal.kind == "anonymous" or (session is not None and not session.parent):
            return None
        access_key, mark = self.secret_fingerprint(principal) if session is None else (session.parent, session.mark)
        return await self.find_key_by_secret_fingerprint(access_key, mark, deadline, trace_id)

    async def _load_session(
        self, session: Session, deadline: float, trace_id: str, *, fresh: bool = False
    ) -> CachedKey:
        known = self._sessions.get(session)
        is_current = known is not None and known.revision != 0 and self._is_cached_key_current(known)
        if not fresh and known is not None and is_current and self._now() < known.expires_at:
            return known
        async with credential_lookup_slot(f"sessions of {session.parent or session.role_id or session.name}"):
            if session.external is not None and self._external is not None:
                revision = self._meta.access_revision
                principal = await self._external(session.external, session, "", deadline)
                known = CachedKey(principal, session.secret, revision, expires_at=self._now() + CACHE_S)
            elif session.role_id:
                known = await self._load_role_session(session, deadline, trace_id)
            else:
                parent = await self.find_key_by_secret_fingerprint(
                    session.parent, session.mark, deadline, trace_id, fresh=fresh
                )
                principal = user_session_principal(parent.principal, session)
                known = CachedKey(
                    principal, session.secret, parent.revision, expires_at=self._session_cache_expiry(parent)
                )
        if len(self._sessions) >= CACHE_MAX:
            del self._sessions[next(iter(self._sessions))]
        self._sessions[session] = known
        return known

    async def _load_role_session(self, session: Session, deadline: float, trace_id: str) -> CachedKey:
        """Load the principal of a session with an assumed role.

        The role is read first, because that read shows whether the cached copy of the access key that created the
        session is current. The result has the older access revision (version of the access rules) of the role and that
        key.
        """
        try:
            found = await self._meta.read(GetRoleIdentity(session.role_id), deadline=deadline, trace_id=trace_id)
        except Refused as error:
            raise _key_invalid_error() if error.code == "NoSuchEntity" else error from None
        principal = replace(role_session_principal(found, session), subjects=found.subjects)
        if not session.parent:
            return CachedKey(principal, session.secret, found.access_revision)
        parent = await self.find_key_by_secret_fingerprint(session.parent, session.mark, deadline, trace_id)
        user = parent.principal
        principal = replace(principal, subjects=found.subjects + user.subjects, sender=user.sender, rates=user.rates)
        return CachedKey(
            principal, session.secret, found.access_revision, expires_at=self._session_cache_expiry(parent)
        )

    async def find_key_by_secret_fingerprint(
        self, access_key: str, mark: bytes, deadline: float, trace_id: str, *, fresh: bool = False
    ) -> CachedKey:
        """Look up an access key whose secret has the fingerprint `mark`. Raises Refused (InvalidCredentials) if the key
        is gone or its secret has changed."""
        if access_key == self.root_key or not fresh:
            for known in self._current_entries(access_key):
                if self._sealer.matches_keyed_hash(known.secret, mark):
                    return known
        found = None if access_key == self.root_key else await self._fetch_and_cache_key(access_key, deadline, trace_id)
        if found is None or not self._sealer.matches_keyed_hash(found.secret, mark):
            raise _key_invalid_error()
        return found

    def replace_root_secret(self, key: Credentials, also: Iterable[str] = ()) -> bool:
        """Replace the secret of the root key, and additionally accept the secrets in `also`. Return False if nothing
        changes.

        Raises Refused (BadKeys) if the access key differs from the current root key.
        """
        if key.access_key != self.root_key:
            message = (
                f"the root access key is {self.root_key!r} and cannot be changed to {key.access_key!r}; "
                "only its secret can change"
            )
            raise Refused("BadKeys", message)
        secrets_now = dict.fromkeys((key.secret_key, *also))
        if [known.secret for known in self._roots] == [*secrets_now]:
            return False
        self._roots = tuple(_make_root_key(self.root, secret) for secret in secrets_now)
        self._sessions.clear()
        return True

    def clear_cache(self) -> None:
        """Clear the cache after a key was removed, so that it stops working in this process."""
        self._cache.clear()
        self._sessions.clear()
        self._generation += 1  # keeps a query that is still in progress from caching its stale result

    def _session_cache_expiry(self, parent: CachedKey) -> float:
        """Return the time until which temporary credentials created with this access key may be cached.

        For an LDAP or OpenID Connect user the time is short, because changes in the directory do not invalidate the
        cache.
        """
        return min(parent.expires_at, self._now() + CACHE_S) if parent.principal.external else parent.expires_at

    def _is_cached_key_current(self, known: CachedKey) -> bool:
        """Return whether the access key and its policies are unchanged since they were read, as far as this process
        knows."""
        return self._meta.access_changes.are_rules_unchanged_since_revision(known.principal.subjects, known.revision)

    def _current_entries(self, access_key: str) -> tuple[CachedKey, ...]:
        """Return one cached entry for each valid secret of an access key, or none if the key is not cached or is known
        to have changed. Only the root key can have several secrets."""
        if access_key == self.root_key:
            return self._roots
        known = self._cached_key(access_key)
        return (known,) if known is not None and self._is_cached_key_current(known) else ()

    def _cached_key(self, access_key: str) -> CachedKey | None:
        if access_key == self.root_key:
            return self._roots[0]
        known = self._cache.get(access_key)
        if known is None or self._now() >= known.expires_at:
            return None
        return known if not known.principal.external or self._clock() < known.until else None

    async def _fetch_and_cache_key(self, access_key: str, deadline: float, trace_id: str) -> CachedKey | None:
        if not ACCESS_KEY.fullmatch(access_key):
            return None
        until, generation = self._clock() + CACHE_S, self._generation
        try:
            key, principal, revision = await self._read_key(access_key, deadline, trace_id)
        except Refused as error:
            if error.code not in ("NoSuchAccessKey", "InvalidCredentials", "AccessDenied"):
                raise
            self._cache.pop(access_key, None)
            return None
        expires_at = key.expires_ms / 1000 if key.expires_ms else float("inf")
        if not key.active or self._now() >= expires_at:
            self._cache.pop(access_key, None)
            return None
        try:
            secret = self._sealer.unseal(key.sealed_secret, access_key)
        except Corrupt as error:
            if self.undecryptable != access_key:
                _log.error("key_unusable", access_key=access_key, code=error.code, reason=error.message)
            self.undecryptable = access_key
            raise
        known = CachedKey(replace(principal, secret=secret), secret, revision, until, expires_at)
        if generation == self._generation:
            self._add_to_cache(access_key, known)
        return known

    async def _read_key(self, access_key: str, deadline: float, trace_id: str) -> tuple[AccessKey, Principal, int]:
        """Read an access key, and return it with its principal and the access revision (version of the access rules) of
        the response."""
        found = await self._meta.read(GetIdentity(access_key), deadline=deadline, trace_id=trace_id)
        if found.key.external:
            if self._external is None:
                raise _key_invalid_error()
            own = await self._external(decode_external_user(found.key.external), None, found.key.policy, deadline)
            own = replace(own, access_key=access_key, subjects=found.subjects + own.subjects)
            return found.key, own, found.access_revision
        return found.key, replace(principal_with_policies(found), subjects=found.subjects), found.access_revision

    def _add_to_cache(self, access_key: str, known: CachedKey) -> None:
        self._cache.pop(access_key, None)
        if len(self._cache) >= CACHE_MAX:
            del self._cache[next(iter(self._cache))]
        self._cache[access_key] = known


def _make_root_key(account: str, secret: str) -> CachedKey:
    return CachedKey(Principal(account, "root", "root", secret=secret, sender="root key"), secret)


def _key_invalid_error() -> Refused:
    return Refused("InvalidCredentials", "the access key has been removed or deactivated, or has expired")
