"""The sessions of the directory's users (STS: AssumeRoleWithLDAPIdentity, as MinIO's clients send it).

Such a user belongs to root's account, has no row in the metadata, and has all policies that `ldap.policies` gives to
the user's DN and groups. A process looks each active user up again after `RECHECK_S`. While the directory fails, a
session keeps the policies that this process knew last, so an outage of the directory only stops new sign-ins.
"""

import time
from contextlib import suppress
from dataclasses import dataclass, field, replace

import trio

from api.access.identities import compiled, ldap_session
from api.access.keyring import CACHE_MAX, KnownKey
from api.access.policies.decision import Attached
from api.access.sessions import LdapUser, Session
from api.http.messages import Notes
from api.iam.entities.aws_policies import DOCUMENTS
from api.iam.ldap.directory import SILENCE_S, Directory, unavailable
from api.iam.protocol.request import IamRequest, Operations, operation
from api.iam.sts.credentials import DURATION_S_MIN, USER_SESSION_S_MAX, credentials
from api.iam.sts.session_policies import session_policies
from cluster.config import Config
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.log import get_logger
from metaraft.protocol.client import AccessMetadata, Metadata
from metaraft.protocol.iam.changes import entity_subject
from metaraft.protocol.iam.model import Entity
from metaraft.protocol.iam.queries import GetPolicyDocument

ACTION = "AssumeRoleWithLDAPIdentity"

RECHECK_S = 300.0
"""How long a user's groups are used before they are read again (chosen)."""

CALLS_MAX = 8
"""Sign-ins at a time, and as many look-ups (chosen). Anybody can cause sign-ins, so the two have separate limits."""

_SIGN_IN_S = 4 * SILENCE_S
_LOOK_UP_S = 2.0  # how long a request waits for a look-up; a later answer counts for later requests
_PRINCIPAL_S = 10.0  # how long the keyring keeps a principal
_DURATION_S = 3600

_log = get_logger("access")


@dataclass(slots=True)
class _Known:
    policies: tuple[str, ...]
    read_s: float
    lock: trio.Lock = field(default_factory=trio.Lock)


class LdapUsers:
    """Signs users in, and finds the rights of their sessions. `account` is root's."""

    def __init__(self, config: Config, meta: AccessMetadata, account: str) -> None:
        self.is_configured = bool(config.ldap.urls)
        self._directory = Directory(config)
        self._meta = meta
        self._account = account
        self._known: dict[LdapUser, _Known] = {}
        self._sign_ins, self._look_ups = trio.CapacityLimiter(CALLS_MAX), trio.CapacityLimiter(CALLS_MAX)

    def table(self) -> Operations:
        """The operation of STS."""
        parameters = "LDAPUsername LDAPPassword DurationSeconds Policy PolicyArns"
        return {ACTION: operation(self._assume, parameters, "sts", public=True)}

    async def sign_in(self, login: str, password: str, notes: Notes) -> LdapUser:
        """Check a password. Raises Refused (AccessDenied, LevelTooLow), Unavailable."""
        if not self.is_configured:
            raise Refused("AccessDenied", "this cluster has no LDAP directory: ldap.urls is not set")
        await self._meta.require_level(4, "Sign-in by LDAP")
        try:
            with trio.fail_after(_SIGN_IN_S):
                person = await trio.to_thread.run_sync(
                    self._directory.authenticate, login, password, abandon_on_cancel=True, limiter=self._sign_ins
                )
        except trio.TooSlowError:
            raise unavailable("the LDAP directory did not respond in time") from None
        except Unavailable as error:  # the reason names servers and files, and the caller may be anybody
            _log.warning("ldap_unavailable", reason=error.message)
            raise unavailable("the LDAP directory cannot be used; the log has the reason as ldap_unavailable") from None
        if person is None:  # the name is not logged, because people type passwords there
            raise Refused("AccessDenied", "the password is wrong, or the directory has no such user")
        notes.user = f"ldap:{person.name}"
        if not person.policies:
            groups = "; ".join(person.groups)[:1000] or "none"
            raise Refused("AccessDenied", f"ldap.policies has no policy for {person.dn} or its groups ({groups})")
        await self._attached(person.policies, trio.current_time() + SILENCE_S)
        return LdapUser(login, person.dn, person.name, person.policies)

    async def open(self, session: Session, user: LdapUser, deadline: float) -> KnownKey:
        """The principal of a session. Raises Refused (InvalidCredentials, AccessDenied), Unavailable."""
        if not self.is_configured or not (names := await self._present_policies(user, session.issued_s)):
            raise Refused("InvalidCredentials", f"{user.name} is not in the LDAP directory, or has no policy there")
        revision = self._meta.access_revision
        principal = ldap_session(self._account, session, user, await self._attached(names, deadline))
        subjects = tuple(entity_subject(Entity("policy", self._account, name)) for name in names)
        until = time.time() + _PRINCIPAL_S
        return KnownKey(replace(principal, subjects=subjects), session.secret, revision, expires_at=until)

    async def _assume(self, request: IamRequest) -> str:
        duration_s = request.number("DurationSeconds", _DURATION_S, DURATION_S_MIN, USER_SESSION_S_MAX)
        began = trio.current_time()
        user = await self.sign_in(request.text("LDAPUsername"), request.text("LDAPPassword"), request.call.notes)
        request.call.note_answered(began)
        policies = await session_policies(request, self._account)
        return await credentials(request, duration_s, name=user.name, policies=policies, ldap=user)

    async def _attached(self, names: tuple[str, ...], deadline: float) -> tuple[Attached, ...]:
        """A missing policy refuses the user, because it may be one that denies."""
        found = []
        for name in names:
            if (document := await policy_document(self._meta, self._account, name, deadline)) is None:
                raise Refused("AccessDenied", f"ldap.policies names the policy {name}, which does not exist")
            found.append(Attached(f"policy {name} of ldap.policies", compiled(document, "identity")))
        return tuple(found)

    async def _present_policies(self, user: LdapUser, issued_s: int) -> tuple[str, ...]:
        known = self._known.pop(user, None)
        if known is None or known.read_s < issued_s:
            known = _Known(user.policies, issued_s)
        if len(self._known) >= CACHE_MAX:
            del self._known[next(iter(self._known))]
        self._known[user] = known
        with trio.move_on_after(_LOOK_UP_S):
            async with known.lock:
                if time.time() >= known.read_s + RECHECK_S:
                    await trio.to_thread.run_sync(
                        self._look_up, user, known, abandon_on_cancel=True, limiter=self._look_ups
                    )
        return known.policies

    def _look_up(self, user: LdapUser, known: _Known) -> None:
        known.read_s = time.time()  # set by the thread, so that a look-up that got no thread stays due
        person = None
        try:
            with suppress(Refused):
                person = self._directory.find(user.login)
        except Unavailable as error:
            _log.warning("ldap_unavailable", reason=error.message)
        else:
            known.policies = person.policies if person is not None and person.dn == user.dn else ()


async def policy_document(meta: Metadata, account: str, name: str, deadline: float) -> str | None:
    """The document of an account's policy, or else of the built-in policy with this name."""
    with suppress_refused("NoSuchEntity"):
        return (await meta.read(GetPolicyDocument(Entity("policy", account, name)), deadline=deadline)).document
    return DOCUMENTS[name][1] if name in DOCUMENTS else None
