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

from api.core.access.external import LdapUser, iam_name_for_external_identity
from api.core.access.keyring import CACHE_MAX
from api.protocols.iam.external.permissions import PermissionCollector
from api.protocols.iam.ldap.directory import SERVER_TIMEOUT_S, Directory, DirectoryEntry, directory_unavailable_error
from api.protocols.iam.protocol.request import IamRequest, Operations, define_operation
from api.protocols.iam.sts.credentials import DURATION_S_MIN, USER_SESSION_S_MAX, issue_temporary_credentials
from api.runtime.http.messages import RequestLogFields
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.ldap import normalize_dn
from cluster.log import get_logger
from metaraft.protocol.client import AccessMetadata
lazy from api.protocols.iam.sts.without_role import max_session_duration_s, session_policies_without_role

ACTION = "AssumeRoleWithLDAPIdentity"

RECHECK_S = 300.0
"""How long an LDAP user's cached groups are used before they are read from the directory again."""

CONCURRENT_CALLS_MAX = 8
"""The maximum number of concurrent LDAP sign-ins, and also of concurrent user lookups in the directory.

The two have separate limiters because unauthenticated clients can cause sign-ins.
"""

_SIGN_IN_TIMEOUT_S = 4 * SERVER_TIMEOUT_S
_LOOKUP_TIMEOUT_S = 2.0  # how long a request waits for a lookup; a late result is used by later requests
_RETRY_S = 15.0  # interval between lookups of a user until the first lookup succeeds
# Groups per user whose placeholder IAM groups are watched for changes; changes to the rest apply after the key cache
# expires.
_WATCHED_GROUPS_MAX = 32
_UNAVAILABLE_MESSAGE = "the LDAP directory is unavailable; see the event ldap_unavailable in the log for the reason"
_DEFAULT_DURATION_S = 3600

_log = get_logger("access")


@dataclass(slots=True)
class _CachedUserLookup:
    """The cached result of looking up a user in the directory.

    `has_answered` is false until a lookup succeeds. After that, `person` is None if the user is not in the directory.
    """

    looked_up_s: float = 0.0
    has_answered: bool = False
    person: DirectoryEntry | None = None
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
        self._lookups: dict[tuple[str, str], _CachedUserLookup] = {}
        self._sign_ins, self._look_ups = (
            trio.CapacityLimiter(CONCURRENT_CALLS_MAX),
            trio.CapacityLimiter(CONCURRENT_CALLS_MAX),
        )

    def operations(self) -> Operations:
        """Return the STS operation AssumeRoleWithLDAPIdentity, keyed by action name."""
        parameters = "LDAPUsername LDAPPassword DurationSeconds Policy PolicyArns"
        return {ACTION: define_operation(self._assume_with_ldap_identity, parameters, "sts", public=True)}

    async def call_directory_in_thread[T](self, function: Callable[[Directory], T]) -> T:
        """Call a blocking function with the directory in a thread, and return its result.

        Raises Refused (AccessDenied) if LDAP is not configured, and Unavailable if the directory fails or times out.
        """
        if not self.is_configured:
            raise Refused("AccessDenied", "this cluster has no LDAP directory: ldap.urls is not set")
        try:
            with trio.fail_after(_SIGN_IN_TIMEOUT_S):
                return await trio.to_thread.run_sync(
                    function, self._directory, abandon_on_cancel=True, limiter=self._sign_ins
                )
        except trio.TooSlowError:
            raise directory_unavailable_error("the LDAP directory did not respond in time") from None
        except Unavailable as error:  # keep LDAP server and file names from unauthenticated callers
            _log.warning("ldap_unavailable", reason=error.message)
            raise directory_unavailable_error(_UNAVAILABLE_MESSAGE) from None

    async def sign_in(self, login: str, password: str, notes: RequestLogFields) -> LdapUser:
        """Check a user's password, and return the user for a new session.

        Raises Refused (AccessDenied) if the name or password is wrong or the user has no policy, and the errors of
        `call_directory_in_thread`.
        """
        person = await self.call_directory_in_thread(lambda directory: directory.authenticate(login, password))
        if person is None:  # the login name is not logged, because people mistakenly type passwords as names
            raise Refused("AccessDenied", "the password is wrong, or the LDAP directory has no such user")
        notes.user = f"ldap:{person.name}"
        return await self.build_user_requiring_policy(person)

    async def build_user_requiring_policy(self, person: DirectoryEntry) -> LdapUser:
        """Check that a directory entry has at least one policy, and return its user for a new session or access key.

        Raises Refused (AccessDenied) if there is no policy, and Unavailable if the metadata cannot be read.
        """
        permissions = PermissionCollector(self._meta, self._account, trio.current_time() + SERVER_TIMEOUT_S)
        user = await _build_user_with_groups(permissions, person)
        await _add_user_and_group_policies(permissions, user)
        if not permissions.policies:
            groups = "; ".join(person.groups)[:1000] or "none"
            raise Refused("AccessDenied", f"there is no policy for {person.dn} or its groups ({groups})")
        self._cache_user_lookup(user, _CachedUserLookup(time.time(), has_answered=True, person=person))
        return user

    async def add_permissions(self, permissions: PermissionCollector, user: LdapUser, issued_s: int) -> None:
        """Add the current policies and `ldap:` condition keys of a user to the collector.

        `issued_s` is the time of the sign-in, or 0 for an access key. Raises Refused: InvalidCredentials if the user
        has left the directory, and AccessDenied if a configured policy is missing. Raises Unavailable if the user's
        groups cannot be determined.
        """
        lookup = (
            await self._get_or_refresh_user_lookup(user, issued_s)
            if self.is_configured
            else _CachedUserLookup(has_answered=True)
        )
        permissions.facts |= {"ldap:username": user.name, "ldap:user": user.dn}
        if (person := lookup.person) is not None:
            permissions.facts["ldap:groups"] = tuple(map(_lowercase_attribute_names, person.groups))
            user = await _build_user_with_groups(permissions, person)
        elif lookup.has_answered:
            raise Refused("InvalidCredentials", f"{user.name} is not in the LDAP directory")
        elif time.time() < issued_s + USER_SESSION_S_MAX:
            permissions.unknown.add("ldap:groups")
        else:
            raise directory_unavailable_error(_UNAVAILABLE_MESSAGE)
        await _add_user_and_group_policies(permissions, user)

    async def _assume_with_ldap_identity(self, request: IamRequest) -> str:
        most = max_session_duration_s(like_minio=self._like_minio)
        duration_s, began = (
            request.int_parameter("DurationSeconds", _DEFAULT_DURATION_S, DURATION_S_MIN, most),
            trio.current_time(),
        )
        user = await self.sign_in(
            request.required_parameter("LDAPUsername"), request.required_parameter("LDAPPassword"), request.call.notes
        )
        request.call.extend_deadline(began)
        policies = await session_policies_without_role(request, self._account, like_minio=self._like_minio)
        return await issue_temporary_credentials(request, duration_s, name=user.name, policies=policies, ldap=user)

    def _cache_user_lookup(self, user: LdapUser, lookup: _CachedUserLookup) -> None:
        self._lookups.pop((user.login, user.dn), None)
        if len(self._lookups) >= CACHE_MAX:
            del self._lookups[next(iter(self._lookups))]
        self._lookups[user.login, user.dn] = lookup

    async def _get_or_refresh_user_lookup(self, user: LdapUser, issued_s: int) -> _CachedUserLookup:
        lookup = self._lookups.get((user.login, user.dn))
        # Discard the cached directory lookup if the user has signed in at another API process after that lookup.
        if lookup is None or 0 < lookup.looked_up_s < issued_s - 1:
            lookup = _CachedUserLookup()
        self._cache_user_lookup(user, lookup)
        with trio.move_on_after(_LOOKUP_TIMEOUT_S):
            async with lookup.lock:
                age_s = time.time() - lookup.looked_up_s  # negative after the clock was set back
                if not 0 <= age_s < (RECHECK_S if lookup.has_answered else _RETRY_S):
                    await trio.to_thread.run_sync(
                        self._refresh_user_lookup, user, lookup, abandon_on_cancel=True, limiter=self._look_ups
                    )
        return lookup

    def _refresh_user_lookup(self, user: LdapUser, lookup: _CachedUserLookup) -> None:
        lookup.looked_up_s = time.time()  # set in the thread, so that a lookup that never started is retried
        person = None
        try:
            with suppress(Refused):
                person = self._directory.find(user.login)
        except Unavailable as error:
            _log.warning("ldap_unavailable", reason=error.message)
        else:
            lookup.person = person if person and normalize_dn(person.dn) == normalize_dn(user.dn) else None
            lookup.has_answered = True


async def _build_user_with_groups(permissions: PermissionCollector, person: DirectoryEntry) -> LdapUser:
    names = [*map(iam_name_for_external_identity, person.groups)]
    for name in names[:_WATCHED_GROUPS_MAX]:
        permissions.record_entity_dependency("group", name)
    stand_ins = tuple(sorted((await permissions.list_entity_names("group")).intersection(names)))
    return LdapUser(person.login, person.dn, person.name, person.policies, stand_ins)


async def _add_user_and_group_policies(permissions: PermissionCollector, user: LdapUser) -> None:
    await permissions.add_named_policies(user.policies, "ldap.policies")
    await permissions.add_user_or_group_policies("user", iam_name_for_external_identity(user))
    for name in user.stand_ins:
        await permissions.add_user_or_group_policies("group", name)


def _lowercase_attribute_names(dn: str) -> str:
    """Return a DN with lowercase attribute names. Active Directory writes `CN=`, but policies for MinIO use `cn=`."""
    return re.sub(r"(^|(?<!\\),)[A-Za-z]+=", lambda found: found[0].lower(), dn)
