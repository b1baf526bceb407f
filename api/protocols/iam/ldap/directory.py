"""Finds users in an LDAP directory and checks their passwords (RFC 4511, RFC 4513). All calls block; use a thread.

Each call opens its own connections, which use TLS according to `ldap.tls`. Referrals are not followed, so a password is
only ever sent to the configured servers.
"""

import re
import select
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from api.protocols.iam.ldap.tunnel import open_tunnel
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.input_files import read_secret
from cluster.ldap import normalize_dn
from cluster.outside_tls import outbound_tls_context

SERVER_TIMEOUT_S = 5.0
"""The timeout for connecting to an LDAP server, and for each request to it."""

NAME_CHARACTERS_MAX = 256
PASSWORD_CHARACTERS_MAX = 1024

_BASE, _SUBTREE = 0, 2
_NO_ATTRIBUTES = "1.1"
_POLL_INTERVAL_MS = 5  # poll interval: the first steps of connecting do not make the socket readable


@dataclass(frozen=True, slots=True)
class DirectoryEntry:
    """A user's entry in the directory.

    `login` is the name that the entry was found by, and `name` is the directory's spelling of the user name. `groups`
    contains DNs.
    """

    login: str
    name: str
    dn: str
    groups: tuple[str, ...]
    policies: tuple[str, ...]


class Directory:
    """A client for the directory configured in `[ldap]`. Its methods raise Unavailable (DirectoryUnavailable) if it
    fails."""

    def __init__(self, config: Config) -> None:
        self._ldap = config.ldap
        self._base = config.base
        self._like_minio = config.s3.like_minio
        self._last_working_url = ""

    def find(self, login: str) -> DirectoryEntry | None:
        """Return the user who signs in with this name, or None. Raises Refused (AccessDenied) if several users
        match."""
        return self._try_each_server(partial(self._find_user, login))

    def find_user_by_dn(self, dn: str) -> DirectoryEntry | None:
        """Return the user with this DN, or None if no such user can sign in."""
        _, values = self._try_each_server(partial(self._read_entry, dn, self._ldap.user_bases))
        for value in values:
            with suppress(Refused):
                if (person := self.find(self._ldap.extract_login_name(value))) and normalize_dn(
                    person.dn
                ) == normalize_dn(dn):
                    return person
        return None

    def canonical_group_dn(self, dn: str) -> str:
        """Return the directory's spelling of a group's DN, or an empty string if the group is not below the search
        bases."""
        return self._try_each_server(partial(self._read_entry, dn, self._ldap.group_bases or (dn,)))[0]

    def authenticate(self, login: str, password: str) -> DirectoryEntry | None:
        """Return the user with this login name and password, or None if the user is unknown or the password is
        wrong."""
        # An empty password is an anonymous bind, which succeeds (RFC 4513, 5.1.2). libldap truncates a password at a
        # NUL.
        if not 0 < len(password) <= PASSWORD_CHARACTERS_MAX or "\0" in password:
            return None
        return self._try_each_server(partial(self._authenticate, login, password))

    def check_bind_and_search(self, url: str) -> None:
        """Check that `bind_dn` can sign in at the server `url`, and can search there for users and for groups."""
        with self._connect_for_search(url) as connection:
            # A wrong search base would only give empty results, not an error.
            for base in (*self._ldap.user_bases, *self._ldap.group_bases):
                if not connection.search(base, _BASE, attrlist=[_NO_ATTRIBUTES]):
                    raise directory_unavailable_error(
                        f"the LDAP server {url} has no entry {base}, or ldap.bind_dn is not allowed to read it"
                    )
            _search_subtrees(
                connection, self._ldap.user_bases, fill_filter_template(self._ldap.user_filter, "-"), _NO_ATTRIBUTES
            )
            self._search_groups(connection, "-", "cn=-")

    def _try_each_server[T](self, call: Callable[[str], T]) -> T:
        reasons = []
        for url in sorted(self._ldap.urls, key=lambda url: url != self._last_working_url):
            try:
                found = call(url)
            except Unavailable as error:
                reasons.append(error.message)
            else:
                self._last_working_url = url
                return found
        raise directory_unavailable_error("; ".join(dict.fromkeys(reasons)))

    def _find_user(self, login: str, url: str) -> DirectoryEntry | None:
        if not 0 < len(login) <= NAME_CHARACTERS_MAX or not login.isprintable():
            return None
        ldap = self._ldap
        with self._connect_for_search(url) as connection:
            found = _search_subtrees(
                connection,
                ldap.user_bases,
                fill_filter_template(ldap.user_filter, login),
                ldap.name_attribute,
                "memberOf",
            )
            if not found:
                return None
            if len(found) > 1:
                raise Refused("AccessDenied", "ldap.user_filter matches several users with this name")
            [(dn, entry)] = found.items()
            if not (names := _attribute_values(entry, ldap.name_attribute)):
                raise Refused(
                    "AccessDenied", f"ldap.bind_dn cannot read the attribute {ldap.name_attribute} of this user"
                )
            name = self._choose_unique_user_name(connection, login, dn, names)
            groups = (
                self._search_groups(connection, name, dn) if ldap.group_filter else _attribute_values(entry, "memberOf")
            )
        return DirectoryEntry(login, name, dn, tuple(groups), ldap.policies_of([dn, *groups]))

    def _choose_unique_user_name(self, connection: Any, login: str, dn: str, values: list[str]) -> str:
        """Return a name for this user that no other user can get, preferring the name that the user typed.

        The name must be unique because policies use it to grant access to per-user folders.
        """
        ldap = self._ldap
        for value in sorted(
            values, key=lambda one: ldap.extract_login_name(one).casefold() != login.strip().casefold()
        ):
            name = ldap.extract_login_name(value) if self._like_minio else value
            same = "".join(fill_filter_template(f"({ldap.name_attribute}=%s)", one) for one in (value, name))
            same += fill_filter_template(ldap.user_filter, name)
            is_typed = name.lower() == login.strip().lower()  # the search for the login name matched only this user
            if is_typed or _search_subtrees(connection, ldap.user_bases, f"(|{same})", _NO_ATTRIBUTES).keys() <= {dn}:
                return name
        raise Refused("AccessDenied", f"another user in the LDAP directory has the same value of {ldap.name_attribute}")

    def _read_entry(self, dn: str, bases: Iterable[str], url: str) -> tuple[str, list[str]]:
        """Return the DN of an LDAP entry and the values of its name attribute. Both are empty unless the entry exists
        below one of the search `bases`."""
        attribute = self._ldap.name_attribute
        if (
            "=" in dn
            and dn.isprintable()
            and any(normalize_dn(dn)[-len(one) :] == one for one in map(normalize_dn, bases))
        ):
            with self._connect_for_search(url) as connection:
                for entry in connection.search(dn, _BASE, attrlist=[attribute]):
                    return str(entry.dn), _attribute_values(entry, attribute)
        return "", []

    def _search_groups(self, connection: Any, name: str, dn: str) -> list[str]:
        ldap = self._ldap
        return sorted(
            _search_subtrees(
                connection, ldap.group_bases, fill_filter_template(ldap.group_filter, name, dn), _NO_ATTRIBUTES
            )
        )

    def _authenticate(self, login: str, password: str, url: str) -> DirectoryEntry | None:
        if (person := self._find_user(login, url)) is None:
            return None
        with self._connect_and_bind(url, person.dn, password) as connection:
            return None if connection is None else person

    @contextmanager
    def _connect_for_search(self, url: str) -> Iterator[Any]:
        ldap = self._ldap
        try:
            file = ldap.bind_password_file
            password = read_secret(Path(self._base, file)) if file else ldap.bind_password
        except OSError as error:
            raise directory_unavailable_error(
                f"this host cannot read the file in ldap.bind_password_file: {error.strerror}"
            ) from None
        if ldap.bind_dn and not password:
            raise directory_unavailable_error("the ldap.bind_password_file of this host is empty")
        with self._connect_and_bind(url, ldap.bind_dn, password) as connection:
            if connection is None:
                raise directory_unavailable_error(f"the LDAP server {url} refuses ldap.bind_dn or its password")
            yield connection

    @contextmanager
    def _connect_and_bind(self, url: str, dn: str, password: str) -> Iterator[Any]:
        """Yield a connection that is bound as `dn`, or None if the server refuses the password."""
        try:
            import bonsai  # noqa: PLC0415 - an optional library
        except ImportError:
            raise directory_unavailable_error(
                "the LDAP library is not installed on this host: install trilith[ldap]"
            ) from None
        bonsai.LDAPDN._dnregex = re.compile("")  # bonsai's own pattern rejects valid DNs, such as cn=C#
        polled = type("Polled", (bonsai.ldapconnection.BaseLDAPConnection,), {"_evaluate": _wait_for_result})
        try:
            context = outbound_tls_context(self._ldap.ca_file and str(Path(self._base, self._ldap.ca_file)))
        except OSError as error:
            raise directory_unavailable_error(f"this host cannot use its ldap.ca_file: {error}") from None
        if self._ldap.tls == "unverified":
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        try:
            with open_tunnel(url, None if self._ldap.tls == "off" else context, SERVER_TIMEOUT_S) as near_end:
                client = bonsai.LDAPClient(near_end)
                client.set_server_chase_referrals(False)
                client.set_raw_attributes([self._ldap.name_attribute])  # otherwise the name 007 becomes the number 7
                if dn:
                    client.set_credentials("SIMPLE", user=dn, password=password)
                with closing(polled(client, is_async=True)) as connection:
                    is_bound = False
                    with suppress(bonsai.AuthenticationError):
                        is_bound = connection.open() is not None
                    yield connection if is_bound else None
        except ssl.SSLCertVerificationError as error:
            reason = f"{error.verify_message}; to trust a private CA, set ldap.ca_file"
            raise directory_unavailable_error(
                f"the certificate of the LDAP server {url} is not valid: {reason}"
            ) from None
        except OSError as error:
            raise directory_unavailable_error(f"the LDAP server {url} cannot be reached: {error}") from None
        except (bonsai.LDAPError, ValueError) as error:
            raise directory_unavailable_error(f"the LDAP server {url} failed: {error}") from None


def fill_filter_template(template: str, name: str, dn: str = "") -> str:
    """Fill in an LDAP filter template with a name for `%s` and a DN for `%d`. Both values are escaped (RFC 4515, 3)."""

    def escape_value(found: re.Match[str]) -> str:
        return re.sub(r"[\\*()\x00]", lambda special: f"\\{ord(special[0]):02x}", name if found[0] == "%s" else dn)

    return re.sub("%[sd]", escape_value, template)


def directory_unavailable_error(reason: str) -> Unavailable:
    """Return the error that reports that the LDAP directory cannot be used."""
    return Unavailable("DirectoryUnavailable", reason)


def _wait_for_result(connection: Any, message_id: int, _timeout_s: float | None = None) -> Any:
    """Poll for the response to an LDAP request, and return it.

    This replaces bonsai's own wait, which holds the GIL during a bind.
    """
    until = time.monotonic() + SERVER_TIMEOUT_S
    while (found := connection.get_result(message_id)) is None:
        if time.monotonic() >= until:
            raise TimeoutError("the request timed out")
        poll = select.poll()
        if (descriptor := connection.fileno()) >= 0:
            poll.register(descriptor, select.POLLIN)
        poll.poll(_POLL_INTERVAL_MS)
    return found


def _search_subtrees(connection: Any, bases: Iterable[str], condition: str, *attributes: str) -> dict[str, Any]:
    """Search the subtree of each LDAP search base, and return the matching entries keyed by DN."""
    searches = (connection.search(base, _SUBTREE, condition, [*attributes]) for base in bases)
    return {str(entry.dn): entry for entries in searches for entry in entries}


def _attribute_values(entry: Any, attribute: str) -> list[str]:
    return sorted(one.decode() if isinstance(one, bytes) else str(one) for one in entry.get(attribute, ()))
