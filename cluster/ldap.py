"""The section `[ldap]` of `cluster.toml`."""

import re
from collections.abc import Iterable
from typing import Literal
from urllib.parse import unquote

import msgspec

_URL = r"ldaps?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?/?"
_COMPARISON = r"\(([A-Za-z][\w-]*)=([^()*]*)%s([^()*]*)\)"


class LdapConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """An LDAP directory whose users may sign in.

    Its users belong to the root key's account. Policies can use the condition keys `ldap:username`, `ldap:user` (the
    DN) and `ldap:groups`. `aws:userid` is `ldap:NAME`, which also names the user in the logs. `aws:username` is not
    set, so that no policy mistakes such a user for a Trilith user.

    While no LDAP server responds, people who are signed in keep their groups. If the API process restarts meanwhile,
    permanent keys and sessions older than 36 hours get 503.
    """

    urls: tuple[str, ...] = ()
    """LDAP servers that all hold the same directory: `ldaps://HOST[:PORT]`, or `ldap://HOST[:PORT]` for StartTLS."""
    ca_file: str = ""
    """A file on each host with the CA certificate of the servers; by default, the CAs trusted for all external
    services."""
    bind_dn: str = ""
    """The service account that searches the directory; by default, the search is anonymous."""
    bind_password: str = ""
    """The password of the service account. It is stored in `cluster.toml` on every host."""
    bind_password_file: str = ""
    """A file on each host with that password, which keeps it out of `cluster.toml` and its copies."""
    user_bases: tuple[str, ...] = ()
    """The base DNs under which to search for users."""
    user_filter: str = "(uid=%s)"
    """The filter that finds one user. `%s` is the name entered at sign-in, escaped."""
    group_bases: tuple[str, ...] = ()
    """The base DNs under which to search for groups."""
    group_filter: str = ""
    """The filter that finds a user's groups. `%d` is the user's DN and `%s` the name. By default, the groups come from
    the user's `memberOf` attribute."""
    policies: dict[str, tuple[str, ...]] = {}
    """A table that maps the DN of a group or a user to a list of your own or built-in policies."""
    tls: Literal["verified", "unverified", "off"] = "verified"
    """`verified`, `unverified` or `off`. The last two expose passwords to the network, and cause a warning at each
    start."""

    def __repr__(self) -> str:
        return f"LdapConfig(urls={self.urls!r})"

    @property
    def name_attribute(self) -> str:
        """The first attribute that `user_filter` compares with the login name, or the empty string if there is none."""
        found = re.search(_COMPARISON, self.user_filter)
        return found[1] if found else ""

    def extract_login_name(self, value: str) -> str:
        """Return the login name in a value of `name_attribute`.

        Removes the text that the filter adds around the name, such as the domain in `(mail=%s@example.com)`.
        """
        added = re.search(_COMPARISON, self.user_filter)
        found = added and re.fullmatch(f"{re.escape(added[2])}(.+){re.escape(added[3])}", value, re.IGNORECASE)
        return found[1] if found else value

    def policies_of(self, dns: Iterable[str]) -> tuple[str, ...]:
        """Return the names of the policies that are assigned to the groups and users with these DNs."""
        own = set(map(normalize_dn, dns))
        return tuple(sorted({name for dn, names in self.policies.items() if normalize_dn(dn) in own for name in names}))

    def invalid(self) -> str | None:
        """Return the reason why the section is invalid, or None. Without `urls`, sign-in is off and nothing is
        checked."""
        passwords = bool(self.bind_password) + bool(self.bind_password_file)
        no_dn = next((dn for dn in (*self.policies, *self.user_bases, *self.group_bases) if "=" not in dn), None)
        rules = {
            "ldap.urls must have the form ldaps://HOST:636, or ldap://HOST:389 for StartTLS": all(
                re.fullmatch(_URL, url) for url in self.urls
            ),
            "ldap.tls is off, but ldap.urls has ldaps://": self.tls != "off" or "ldaps:/" not in str(self.urls),
            'ldap.user_bases is missing; set it to a list such as ["ou=people,dc=example,dc=com"]': self.user_bases,
            "ldap.user_filter must compare an attribute with the login name, as in (uid=%s)": self.name_attribute,
            "ldap.bind_dn must be set together with exactly one of bind_password and bind_password_file": passwords
            == bool(self.bind_dn),
            "ldap.group_bases and group_filter must be set together": bool(self.group_bases) == bool(self.group_filter),
            "ldap.group_filter must have %d for the user's DN, or %s for the name": (
                not self.group_filter or re.search("%[ds]", self.group_filter)
            ),
            f"[ldap] has {no_dn!r}, which is not a DN such as cn=staff,dc=example,dc=com": no_dn is None,
        }
        return next((reason for reason, holds in rules.items() if self.urls and not holds), None)


def normalize_dn(dn: str) -> tuple[str, ...]:
    """Split a DN into parts, normalized for comparison: ignoring letter case, spaces and escapes (RFC 4514)."""
    encoded = re.sub(
        r"\\([0-9A-Fa-f]{2})|\\([ -~])", lambda found: "%" + (found[1] or f"{ord(found[2]):x}"), dn.replace("%", "%25")
    )
    return tuple(unquote(part.strip()).lower() for part in re.split("([,=+])", encoded))
