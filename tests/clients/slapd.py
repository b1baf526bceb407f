"""Debian's OpenLDAP server on loopback, with TLS, some people and their groups."""

import re
import socket
import subprocess
import tomllib
from base64 import b64encode
from pathlib import Path

import msgspec

from cluster.ldap import LdapConfig
from tests.clients.brokers.servers import Server
from tests.clients.environments import debian

SUFFIX = "dc=example,dc=com"
PASSWORD = " pä ss&word "
ODD = "Öz (*) \\ %d, jr"
PEOPLE = {"ann": "ann", "bob": "bob", "eve": "eve", "007": "007", ODD: "Öz (*) \\\\ %d\\, jr"}
GROUPS = {
    "admins": ["bob"],
    "staff": ["ann", "007", ODD],
    "homes": ["ann", "007"],
    "guests": ["eve"],
    "C# a=b": ["ann"],
}
MANUAL = re.search(
    r"^\[ldap\]\n[^`]*", (Path(__file__).parents[2] / "docs/access/single-sign-on.md").read_text(), re.MULTILINE
)[0]


def person(name):
    return f"uid={PEOPLE[name]},ou=people,{SUFFIX}"


def group(name):
    return f"cn={name},ou=groups,{SUFFIX}"


def _entry(dn, **attributes):
    pairs = [(name, one) for name, some in attributes.items() for one in ([some] if isinstance(some, str) else some)]
    return "".join(f"{name}:: {b64encode(value.encode()).decode()}\n" for name, value in [("dn", dn), *pairs]) + "\n"


class Slapd(Server):
    """Like Active Directory, it accepts a DN with an empty password. It requires TLS."""

    TLS = 1

    def config(self, **changes):
        """The section of the manual, for this server."""
        here = {"urls": [f"ldaps://127.0.0.1:{self.port}"], "ca_file": str(self.folder / "server.crt")}
        return msgspec.convert(tomllib.loads(MANUAL)["ldap"] | here | changes, LdapConfig)

    def prepare(self):
        lines = [f"include /etc/ldap/schema/{name}.schema" for name in ("core", "cosine", "inetorgperson")]
        lines += ["modulepath /usr/lib/ldap", "moduleload back_mdb", "moduleload memberof", "allow bind_anon_dn"]
        lines += ["TLSCertificateFile server.crt", "TLSCertificateKeyFile server.key", f"security tls={self.TLS}"]
        lines += ["database mdb", f"suffix {SUFFIX}", "directory ."]
        (self.folder / "slapd.conf").write_text("\n".join(lines) + "\n")
        ldap = self.config()
        text = _entry(SUFFIX, objectClass="domain")
        for unit in ("people", "groups", "services"):
            text += _entry(f"ou={unit},{SUFFIX}", objectClass="organizationalUnit")
        text += _entry(ldap.bind_dn, objectClass="person", sn="-", userPassword=ldap.bind_password)
        for name in PEOPLE:
            mail = ["all@example.com", f"{name}@example.com"] if name.isascii() else []
            own = [group(each) for each, members in GROUPS.items() if name in members]
            text += _entry(
                person(name),
                objectClass="inetOrgPerson",
                cn="-",
                sn="x",
                userPassword=PASSWORD,
                memberOf=own,
                mail=mail,
            )
        for name, members in (GROUPS | {f"team-{number}": ["bob"] for number in range(400)}).items():
            text += _entry(group(name), objectClass="groupOfNames", member=map(person, members))
        self._tool("add", text)
        urls = f"ldaps://127.0.0.1:{self.port} ldap://127.0.0.1:{self.plain_port}"
        return [debian("slapd", "/usr/sbin/slapd"), "-d", "0", "-f", "slapd.conf", "-h", urls]

    def declare(self):
        socket.create_connection(("127.0.0.1", self.plain_port)).close()

    def remove(self, dn):
        self._tool("modify", f"dn: {dn}\nchangetype: delete\n")

    def _tool(self, name, text):
        line = [debian("slapd", "/usr/sbin/slapd"), "-T", name, "-q", "-f", "slapd.conf"]
        subprocess.run(line, input=text.encode(), cwd=self.folder, check=True)
