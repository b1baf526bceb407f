"""Master keys for tests, and a search for secrets in files."""

import base64
from contextlib import suppress
from pathlib import Path

from cluster.identity import read_cluster_keys
from cluster.master_key import MasterKey, supplying

FIRST, SECOND = MasterKey(bytes(range(32))), MasterKey(bytes(range(100, 132)))

SIGN_IN = {
    "MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1:1",
    "MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN": "cn=reader",
    "MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD": "the-password-of-ldap",
    "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN": "dc=shop",
    "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER": "(uid=%s)",
}
"""Variables with a password that becomes a setting."""


def minio_variable(key):
    return {"MINIO_KMS_SECRET_KEY": f"own:{key.text}"}


def cluster_keys(folder, key):
    with supplying(key):
        return read_cluster_keys(Path(folder, "cluster.key")).all


def file_contents(*folders):
    found = {}
    for file in (one for folder in folders for one in Path(folder).rglob("*")):
        with suppress(FileNotFoundError):
            if file.is_file():
                found[file] = file.read_bytes()
    return found


def files_with(secrets, *folders):
    """The files below the folders that have one of the secrets: a text, or a key in any usual encoding."""
    forms = [one.encode() for one in secrets if isinstance(one, str)]
    for key in (one.secret if isinstance(one, MasterKey) else one for one in secrets if not isinstance(one, str)):
        forms += [key, key.hex().encode(), base64.b64encode(key)[:40]]
    return [str(file) for file, content in file_contents(*folders).items() if any(one in content for one in forms)]
