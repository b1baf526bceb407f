"""Finds access keys: root's from its file, users' in the replicated metadata.

A key that was found is cached with the access revision that it was read at. It authenticates requests until this
process learns of a change. Whether it still exists, and what it may do, is decided by the rules in force
(`api.core.access.authorizer`). While the metadata has no access revision (feature level 1), a removed key works for up
to `CACHE_S`. Misses are not cached: a new key works at once. Secrets appear in no repr, log or error.
"""

import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field, replace

from api.core.access.external import ExternalUser, decode_user
from api.core.access.identities import identity_of, principal_of, role_session, user_session
from api.core.access.key_uses import KeyUses
from api.core.access.principal import Principal
from api.core.access.sessions import Session, check_expiry, open_session
from api.runtime.admission.request_slots import look_up_place
from cluster.errors import Corrupt, Refused
from cluster.identity import ACCESS_KEY, Credentials, random_credentials
from cluster.log import get_logger
from cluster.sealing import Sealer
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.iam.model import AccessKey
from metaraft.protocol.iam.queries import GetIdentity, GetRoleIdentity
from metaraft.protocol.queries.users import GetAccessKey

CACHE_S = 5.0
"""How long a removed key may still work at level 1, and how long an external user is cached."""

CACHE_MAX = 1024
"""Cached keys; the oldest is evicted first."""


_log = get_logger("access")


@dataclass(frozen=True, slots=True)
class KnownKey:
    """The principal of a key, and its secret. `revision`: the access revision that it was read at, 0 if there is none;
    then it is known until `until`. `expires_at`: when the key ends, in Unix seconds."""

    principal: Principal
    secret: str = field(repr=False)
    revision: int = 0
    until: float = 0.0
    expires_at: float = float("inf")


type OpenExternal = Callable[[ExternalUser, Session | None, str, float], Awaitable[Principal]]
"""Finds the principal of an external user's session, or of a key with this policy, before a deadline."""


class Keyring:
    """Finds keys by name and verifies their secrets."""

    def __init__(
        self,
        meta: AccessMetadata,
        sealer: Sealer,
        root_key: Credentials,
        clock: Callable[[], float],
        now: Callable[[], float] = time.time,
        uses: KeyUses | None = None,
        external: OpenExternal | None = None,
    ) -> None:
        """`clock` is monotonic, `now` the wall clock. `uses` gets the uses of keys."""
        self._uses = uses
        self._external = external
        self._meta = meta
        self._sealer = sealer
        self._clock = clock
        self._now = now
        self._roots: tuple[KnownKey, ...] = (_root(root_key.account_id, root_key.secret_key),)
        self.root_key = root_key.access_key
        self.root = root_key.account_id
        """The canonical id of root's account."""
        self._decoy = random_credentials().secret_key
        self._cache: dict[str, KnownKey] = {}
        self._sessions: dict[Session, KnownKey] = {}
        self._generation = 0
        self.undecryptable = ""
        """The last access key whose secret the cluster key did not decrypt."""

    async def find(self, access_key: str, *, deadline: float, trace_id: str = "") -> KnownKey | None:
        """The key of that name, or None. Raises Unavailable, Corrupt (BadSeal)."""
        if (known := self._cached_key(access_key)) is not None:
            return known
        async with look_up_place():
            return await self._query(access_key, deadline, trace_id)

    def is_cached(self, access_key: str) -> bool:
        """Whether the key is known to exist, as it is after `match`. Makes no query, whose time would reveal that."""
        return self._cached_key(access_key) is not None

    async def match(
        self,
        access_key: str,
        matches: Callable[[str], bool],
        *,
        deadline: float,
        trace_id: str = "",
        service: str = "s3",
        region: str = "",
    ) -> KnownKey | None:
        """The key of that name if its secret `matches`, else None. It is then noted as used for a service and region.

        Each None costs a query and a comparison at least, so neither the response nor its time distinguishes an unknown
        key from a wrong secret; and a key that was recreated with another secret works at once. `matches` compares in
        constant time; it may be called twice. Raises Unavailable, Corrupt (BadSeal).
        """
        found: KnownKey | None
        current = self._current_key(access_key)
        for found in self._variants(current):
            if matches(found.secret):
                break
        else:
            # A user whose cached key is outdated does not wait behind the unknown keys from the same address.
            old = None if current else self._cache.get(access_key)
            async with look_up_place(f"user {old.principal.sender}" if old and matches(old.secret) else ""):
                found = await self._query(access_key, deadline, trace_id)
            if not matches(self._decoy if found is None else found.secret):
                return None
        if self._uses is not None and access_key != self.root_key:
            self._uses.note(access_key, service, region)
        return found

    async def in_force(
        self, principal: Principal, *, deadline: float, trace_id: str = "", fresh: bool = False
    ) -> Principal:
        """The principal with the policies of the newest access revision that is known; `fresh`: as they are now. Raises
        Refused (InvalidCredentials) if its key is gone, inactive or expired; Unavailable, Corrupt."""
        if principal.session is not None:
            check_expiry(principal.session, self._now())
            return (await self._session(principal.session, deadline, trace_id, fresh=fresh)).principal
        if not principal.access_key:
            return principal
        known = self._current_key(principal.access_key)
        if fresh or known is None:
            known = await self._query(principal.access_key, deadline, trace_id)
        if known is None or known.principal.secret != principal.secret:
            raise _gone()
        return known.principal

    async def open_session(self, access_key: str, token: str, *, deadline: float, trace_id: str = "") -> KnownKey:
        """Temporary credentials, whose secret the caller has yet to verify.

        Raises Refused: InvalidToken, ExpiredToken; InvalidCredentials if their user, access key or role is gone.
        Unavailable, Corrupt.
        """
        return await self._session(open_session(self._sealer, access_key, token, self._now()), deadline, trace_id)

    def mark(self, principal: Principal) -> tuple[str, bytes]:
        """The access key of a principal without a session, and the mark of its secret, for a session of it."""
        return principal.access_key or self.root_key, self._sealer.mark(principal.secret)

    async def key_behind(self, principal: Principal, *, deadline: float, trace_id: str = "") -> KnownKey | None:
        """The access key that a principal ends with: its own, or the one that its temporary credentials were made with.
        None if there is none, as for a web identity. Raises Refused (InvalidCredentials), Unavailable, Corrupt."""
        session = principal.session
        if principal.kind == "anonymous" or (session is not None and not session.parent):
            return None
        access_key, mark = self.mark(principal) if session is None else (session.parent, session.mark)
        return await self.marked(access_key, mark, deadline, trace_id)

    async def _session(self, session: Session, deadline: float, trace_id: str, *, fresh: bool = False) -> KnownKey:
        known = self._sessions.get(session)
        is_current = known is not None and known.revision != 0 and self._is_current(known)
        if not fresh and known is not None and is_current and self._now() < known.expires_at:
            return known
        async with look_up_place(f"sessions of {session.parent or session.role_id or session.name}"):
            if session.external is not None and self._external is not None:
                revision = self._meta.access_revision
                principal = await self._external(session.external, session, "", deadline)
                known = KnownKey(principal, session.secret, revision, expires_at=self._now() + CACHE_S)
            elif session.role_id:
                known = await self._role_session(session, deadline, trace_id)
            else:
                parent = await self.marked(session.parent, session.mark, deadline, trace_id, fresh=fresh)
                principal = user_session(parent.principal, session)
                known = KnownKey(principal, session.secret, parent.revision, expires_at=self._cached_until(parent))
        if len(self._sessions) >= CACHE_MAX:
            del self._sessions[next(iter(self._sessions))]
        self._sessions[session] = known
        return known

    async def _role_session(self, session: Session, deadline: float, trace_id: str) -> KnownKey:
        """The role is read first: that shows whether the cached parent is current, and the result has the older of the
        two revisions."""
        try:
            found = await self._meta.read(GetRoleIdentity(session.role_id), deadline=deadline, trace_id=trace_id)
        except Refused as error:
            raise _gone() if error.code == "NoSuchEntity" else error from None
        principal = replace(role_session(found, session), subjects=found.subjects)
        if not session.parent:
            return KnownKey(principal, session.secret, found.access_revision)
        parent = await self.marked(session.parent, session.mark, deadline, trace_id)
        user = parent.principal
        principal = replace(principal, subjects=found.subjects + user.subjects, sender=user.sender, rates=user.rates)
        return KnownKey(principal, session.secret, found.access_revision, expires_at=self._cached_until(parent))

    async def marked(
        self, access_key: str, mark: bytes, deadline: float, trace_id: str, *, fresh: bool = False
    ) -> KnownKey:
        """A key with the secret that has this mark. Raises Refused (InvalidCredentials)."""
        if access_key == self.root_key or not fresh:
            for known in self._variants(self._current_key(access_key)):
                if self._sealer.has_mark(known.secret, mark):
                    return known
        found = None if access_key == self.root_key else await self._query(access_key, deadline, trace_id)
        if found is None or not self._sealer.has_mark(found.secret, mark):
            raise _gone()
        return found

    def replace_root(self, key: Credentials, also: Iterable[str] = ()) -> bool:
        """Use another secret for root's key, and accept `also` others; False if nothing changes. Raises Refused
        (BadKeys) for another access key."""
        if key.access_key != self.root_key:
            message = f"the root key is {self.root_key!r}, not {key.access_key!r}: only its secret can change"
            raise Refused("BadKeys", message)
        secrets_now = dict.fromkeys((key.secret_key, *also))
        if [known.secret for known in self._roots] == [*secrets_now]:
            return False
        self._roots = tuple(_root(self.root, secret) for secret in secrets_now)
        self._sessions.clear()
        return True

    def forget(self) -> None:
        """Clear the cache after a key was removed, so that it stops working in this process."""
        self._cache.clear()
        self._sessions.clear()
        self._generation += 1  # the response of a query in progress may be older

    def _cached_until(self, parent: KnownKey) -> float:
        """When a session of this key is read again. No access revision shows a change in the directory."""
        return min(parent.expires_at, self._now() + CACHE_S) if parent.principal.external else parent.expires_at

    def _is_current(self, known: KnownKey) -> bool:
        """Whether nothing that the key was read from has changed, as far as this process knows."""
        return self._meta.access_changes.leave_valid(known.principal.subjects, known.revision)

    def _variants(self, known: KnownKey | None) -> tuple[KnownKey, ...]:
        """A key with each secret that it has: root's may have several."""
        return () if known is None else self._roots if known is self._roots[0] else (known,)

    def _current_key(self, access_key: str) -> KnownKey | None:
        """The cached key, unless it is known to have changed."""
        known = self._cached_key(access_key)
        return known if known is None or access_key == self.root_key or self._is_current(known) else None

    def _cached_key(self, access_key: str) -> KnownKey | None:
        if access_key == self.root_key:
            return self._roots[0]
        known = self._cache.get(access_key)
        if known is None or self._now() >= known.expires_at:
            return None
        return known if (known.revision and not known.principal.external) or self._clock() < known.until else None

    async def _query(self, access_key: str, deadline: float, trace_id: str) -> KnownKey | None:
        if not ACCESS_KEY.fullmatch(access_key):
            return None
        until, generation = self._clock() + CACHE_S, self._generation
        try:
            key, principal, revision = await self._read(access_key, deadline, trace_id)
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
        known = KnownKey(replace(principal, secret=secret), secret, revision, until, expires_at)
        if generation == self._generation:
            self._store(access_key, known)
        return known

    async def _read(self, access_key: str, deadline: float, trace_id: str) -> tuple[AccessKey, Principal, int]:
        """The key, its principal, and the access revision of the response. Members at level 1 may not know policies."""
        if not self._meta.access_revision:
            old = await self._meta.read(GetAccessKey(access_key), deadline=deadline, trace_id=trace_id)
            if not self._meta.access_revision:
                return old.key, principal_of(old.key, old.user), 0
        found = await self._meta.read(GetIdentity(access_key), deadline=deadline, trace_id=trace_id)
        if found.key.external:
            if self._external is None:
                raise _gone()
            own = await self._external(decode_user(found.key.external), None, found.key.policy, deadline)
            own = replace(own, access_key=access_key, subjects=found.subjects + own.subjects)
            return found.key, own, found.access_revision
        return found.key, replace(identity_of(found), subjects=found.subjects), found.access_revision

    def _store(self, access_key: str, known: KnownKey) -> None:
        self._cache.pop(access_key, None)
        if len(self._cache) >= CACHE_MAX:
            del self._cache[next(iter(self._cache))]
        self._cache[access_key] = known


def _root(account: str, secret: str) -> KnownKey:
    return KnownKey(Principal(account, "root", "root", secret=secret, sender="root key"), secret)


def _gone() -> Refused:
    return Refused("InvalidCredentials", "the access key has been removed or deactivated, or has expired")
