"""Sessions for LDAP users (STS: AssumeRoleWithLDAPIdentity, in the form that MinIO's clients send).

An LDAP user has the policies that `ldap.policies` assigns to the user's DN and groups. The user also has the policies
of the stand-ins, which are placeholder IAM entities for the user and the groups (`api.core.access.external`).

Each process looks up an active user again after `RECHECK_S`. While the directory is unavailable, a user keeps the
groups that this process last read, or else the groups from a recent sign-in.
"""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from api.core.access.external import LdapUser, stand_in_name
from api.core.access.keyring import CACHE_MAX
from api.protocols.iam.external.permissions import Rights
from api.protocols.iam.ldap.directory import SILENCE_S, Directory, Person, unavailable
from api.protocols.iam.protocol.request import IamRequest, Operations, operation
from api.protocols.iam.sts.credentials import DURATION_S_MIN, USER_SESSION_S_MAX, credentials
from api.protocols.iam.sts.without_role import longest_session_s, own_session_policies
from api.runtime.http.messages import Notes
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.ldap import comparable
from cluster.log import get_logger
from metaraft.protocol.client import AccessMetadata

ACTION = "AssumeRoleWithLDAPIdentity"

RECHECK_S = 300.0
"""How long a user's groups are used before they are read again."""

CALLS_MAX = 8
"""The maximum number of concurrent sign-ins, and also of concurrent lookups.

The two have separate limiters because unauthenticated clients can cause sign-ins.
"""

_SIGN_IN_S = 4 * SILENCE_S
_LOOK_UP_S = 2.0  # how long a request waits for a lookup; a late result is used by later requests
_RETRY_S = 15.0  # interval between lookups of a user until the first lookup succeeds
_WATCHED_GROUPS_MAX = 32  # for groups beyond this limit, a new stand-in applies when the keyring's cache expires
_UNUSABLE = "the LDAP directory is unavailable; see the event ldap_unavailable in the log for the reason"
_DURATION_S = 3600

_log = get_logger("access")


@dataclass(slots=True)
class _Known:
    """The cached result of looking up a user in the directory.

    `has_answered` is false until a lookup succeeds. After that, `person` is None if the user is not in the directory.
    """

    asked_s: float = 0.0
    has_answered: bool = False
    person: Person | None = None
    lock: trio.Lock = field(default_factory=trio.Lock)


class LdapUsers:
    """Signs in LDAP users, and determines the permissions of their sessions. `account` is the root account's canonical
    id."""

    def __init__(self, config: Config, meta: AccessMetadata, account: str) -> None:
        self.is_configured = bool(config.ldap.urls)
        self._directory = Directory(config)
        self._meta = meta
        self._account = account
        self._like_minio = config.s3.like_minio
        self._known: dict[tuple[str, str], _Known] = {}
        self._sign_ins, self._look_ups = trio.CapacityLimiter(CALLS_MAX), trio.CapacityLimiter(CALLS_MAX)

    def table(self) -> Operations:
        """Return the STS operation AssumeRoleWithLDAPIdentity, keyed by action name."""
        parameters = "LDAPUsername LDAPPassword DurationSeconds Policy PolicyArns"
        return {ACTION: operation(self._assume, parameters, "sts", public=True)}

    async def ask[T](self, question: Callable[[Directory], T]) -> T:
        """Call a blocking function with the directory in a thread, and return its result.

        Raises Refused: AccessDenied if LDAP is not configured, and LevelTooLow. Raises Unavailable if the directory
        fails or times out.
        """
        if not self.is_configured:
            raise Refused("AccessDenied", "this cluster has no LDAP directory: ldap.urls is not set")
        await self._meta.require_level(4, "Sign-in by LDAP")
        try:
            with trio.fail_after(_SIGN_IN_S):
                return await trio.to_thread.run_sync(
                    question, self._directory, abandon_on_cancel=True, limiter=self._sign_ins
                )
        except trio.TooSlowError:
            raise unavailable("the LDAP directory did not respond in time") from None
        except Unavailable as error:  # hides server and file names from unauthenticated callers
            _log.warning("ldap_unavailable", reason=error.message)
            raise unavailable(_UNUSABLE) from None

    async def sign_in(self, login: str, password: str, notes: Notes) -> LdapUser:
        """Check a user's password, and return the user for a new session.

        Raises Refused (AccessDenied) if the name or password is wrong or the user has no policy, and the errors of
        `ask`.
        """
        person = await self.ask(lambda directory: directory.authenticate(login, password))
        if person is None:  # the login name is not logged, because people mistakenly type passwords as names
            raise Refused("AccessDenied", "the password is wrong, or the LDAP directory has no such user")
        notes.user = f"ldap:{person.name}"
        return await self.admit(person)

    async def admit(self, person: Person) -> LdapUser:
        """Check that a directory entry has at least one policy, and return its user for a new session or access key.

        Raises Refused (AccessDenied) if there is no policy, and Unavailable if the metadata cannot be read.
        """
        rights = Rights(self._meta, self._account, trio.current_time() + SILENCE_S)
        user = await _with_groups(rights, person)
        await _add_policies(rights, user)
        if not rights.policies:
            groups = "; ".join(person.groups)[:1000] or "none"
            raise Refused("AccessDenied", f"there is no policy for {person.dn} or its groups ({groups})")
        self._remember(user, _Known(time.time(), has_answered=True, person=person))
        return user

    async def add_rights(self, rights: Rights, user: LdapUser, issued_s: int) -> None:
        """Add the current policies and `ldap:` condition keys of a user to the collector.

        `issued_s` is the time of the sign-in, or 0 for an access key. Raises Refused: InvalidCredentials if the user
        has left the directory, and AccessDenied if a configured policy is missing. Raises Unavailable if the user's
        groups cannot be determined.
        """
        known = await self._present(user, issued_s) if self.is_configured else _Known(has_answered=True)
        rights.facts |= {"ldap:username": user.name, "ldap:user": user.dn}
        if (person := known.person) is not None:
            rights.facts["ldap:groups"] = tuple(map(_with_lower_attributes, person.groups))
            user = await _with_groups(rights, person)
        elif known.has_answered:
            raise Refused("InvalidCredentials", f"{user.name} is not in the LDAP directory")
        elif time.time() < issued_s + USER_SESSION_S_MAX:
            rights.unknown.add("ldap:groups")
        else:
            raise unavailable(_UNUSABLE)
        await _add_policies(rights, user)

    async def _assume(self, request: IamRequest) -> str:
        most = longest_session_s(like_minio=self._like_minio)
        duration_s, began = request.number("DurationSeconds", _DURATION_S, DURATION_S_MIN, most), trio.current_time()
        user = await self.sign_in(request.text("LDAPUsername"), request.text("LDAPPassword"), request.call.notes)
        request.call.note_answered(began)
        policies = await own_session_policies(request, self._account, like_minio=self._like_minio)
        return await credentials(request, duration_s, name=user.name, policies=policies, ldap=user)

    def _remember(self, user: LdapUser, known: _Known) -> None:
        self._known.pop((user.login, user.dn), None)
        if len(self._known) >= CACHE_MAX:
            del self._known[next(iter(self._known))]
        self._known[user.login, user.dn] = known

    async def _present(self, user: LdapUser, issued_s: int) -> _Known:
        known = self._known.get((user.login, user.dn))
        if known is None or 0 < known.asked_s < issued_s - 1:  # a sign-in at another process is newer than the cache
            known = _Known()
        self._remember(user, known)
        with trio.move_on_after(_LOOK_UP_S):
            async with known.lock:
                age_s = time.time() - known.asked_s  # negative after the clock was set back
                if not 0 <= age_s < (RECHECK_S if known.has_answered else _RETRY_S):
                    await trio.to_thread.run_sync(
                        self._look_up, user, known, abandon_on_cancel=True, limiter=self._look_ups
                    )
        return known

    def _look_up(self, user: LdapUser, known: _Known) -> None:
        known.asked_s = time.time()  # set in the thread, so that a lookup that never started is retried
        person = None
        try:
            with suppress(Refused):
                person = self._directory.find(user.login)
        except Unavailable as error:
            _log.warning("ldap_unavailable", reason=error.message)
        else:
            known.person = person if person and comparable(person.dn) == comparable(user.dn) else None
            known.has_answered = True


async def _with_groups(rights: Rights, person: Person) -> LdapUser:
    names = [*map(stand_in_name, person.groups)]
    for name in names[:_WATCHED_GROUPS_MAX]:
        rights.rest_on("group", name)
    stand_ins = tuple(sorted((await rights.names_of("group")).intersection(names)))
    return LdapUser(person.login, person.dn, person.name, person.policies, stand_ins)


async def _add_policies(rights: Rights, user: LdapUser) -> None:
    await rights.add_named(user.policies, "ldap.policies")
    await rights.add_entity("user", stand_in_name(user))
    for name in user.stand_ins:
        await rights.add_entity("group", name)


def _with_lower_attributes(dn: str) -> str:
    """Return a DN with lowercase attribute names. Active Directory writes `CN=`, but policies for MinIO use `cn=`."""
    return re.sub(r"(^|(?<!\\),)[A-Za-z]+=", lambda found: found[0].lower(), dn)
