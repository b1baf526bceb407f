"""The ZIP file that `mc admin cluster iam export` writes: JSON files in the folder `iam-assets`. Pure.

| file | an object by name of |
|---|---|
| policies.json | policy documents |
| users.json | `secretKey`, `status`; the name is the access key |
| groups.json | `members`, `status` |
| svcaccts.json | access keys that belong to a `parent`, perhaps with a `sessionPolicy` |
| user_mappings.json, group_mappings.json | `policy`: names of policies, with commas |
| stsuser_mappings.json | the same for users of LDAP and OpenID Connect |
"""

import re
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import IO, Any

import msgspec

from cluster.errors import Refused
from cluster.limits import MIB
from cluster.text import decode_json

_FILE_BYTES_MAX = 256 * MIB
"""The size limit of one JSON file after decompression. The ZIP file can be far smaller than its content."""


class ExportedUser(msgspec.Struct, frozen=True):
    """A user. Its name is its access key."""

    secret: str = msgspec.field(name="secretKey")
    status: str = "enabled"

    def __repr__(self) -> str:
        return f"ExportedUser(status={self.status!r})"


class ExportedGroup(msgspec.Struct, frozen=True):
    """A group. Only Silo writes `revoked_before`, and `grants` with the time at which each member was added."""

    members: tuple[str, ...] | None = None
    status: str = "enabled"
    revoked_before: str = msgspec.field(name="revokedBefore", default="")
    grants: dict[str, str] | None = msgspec.field(name="memberGrants", default=None)

    def since_revocation(self) -> "ExportedGroup":
        """The group without the members of an earlier group of its name. Raises ValueError for an invalid time."""
        if not (revoked_ns := nanoseconds(self.revoked_before)):
            return self
        members = (one for one in self.members or () if nanoseconds((self.grants or {}).get(one)) > revoked_ns)
        return msgspec.structs.replace(self, members=tuple(members))


class ExportedKey(msgspec.Struct, frozen=True):
    """An additional access key (service account) of `parent`."""

    parent: str
    secret: str = msgspec.field(name="secretKey")
    session_policy: Any = msgspec.field(name="sessionPolicy", default=None)
    claims: dict[str, Any] | None = None
    status: str = "on"
    name: str = ""
    description: str = ""
    expiration: str | None = None

    def __repr__(self) -> str:
        return f"ExportedKey(parent={self.parent!r}, status={self.status!r})"

    @property
    def is_external(self) -> bool:
        """Whether the parent is a user of LDAP, OpenID Connect or an identity plugin."""
        is_named_so = "=" in self.parent or self.parent.startswith("custom:")
        return is_named_so or not (self.claims or {}).keys().isdisjoint({"ldapUser", "iss", "roleArn", "sub"})


class PolicyMapping(msgspec.Struct, frozen=True):
    """The policies of a user or group."""

    policy: str = ""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(name.strip() for name in self.policy.split(",") if name.strip())


@dataclass(frozen=True, slots=True)
class Export:
    """The content of the file. `external` has the policies of users of LDAP and OpenID Connect. Only MinIO's drives
    give `unreadable`, with reasons for entries such as `user NAME`, `policy NAME` and `policies of group NAME`.
    `is_of_silo` means that Silo, a fork of MinIO, has written some of the records."""

    policies: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    users: Mapping[str, ExportedUser] = field(default_factory=dict)
    groups: Mapping[str, ExportedGroup] = field(default_factory=dict)
    keys: Mapping[str, ExportedKey] = field(default_factory=dict)
    user_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    group_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    external: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    unreadable: Mapping[str, str] = field(default_factory=dict)
    is_of_silo: bool = False


def nanoseconds(text: str | None) -> int:
    """A time in Unix nanoseconds; 0 for none, and for the years 1 and 1970, which mean never. Silo orders some changes
    by one nanosecond. Raises ValueError for an invalid time."""
    if not text:
        return 0
    digits = re.search(r"\.([0-9]+)", text)
    seconds = int(datetime.fromisoformat(text).replace(microsecond=0).timestamp())
    return max(0, seconds * 10**9 + int(f"{digits[1] if digits else '':0<9.9}"))


def read_export(path: Path | IO[bytes]) -> Export:
    """Read the file. Raises Refused (NotAnExport), without quoting its content."""
    try:
        with zipfile.ZipFile(path) as archive:
            entries = {PurePosixPath(entry.filename).name: entry for entry in archive.infolist()}
            if "users.json" not in entries:
                raise Refused(
                    "NotAnExport", f"{path} has no users.json; `mc admin cluster iam export` writes such files"
                )

            def load[T](name: str, shape: type[T]) -> dict[str, T]:
                entry = entries.get(name)
                if entry is None:
                    return {}
                if entry.file_size > _FILE_BYTES_MAX:
                    raise Refused("NotAnExport", f"{name} in {path} has {entry.file_size} bytes")
                return decode_json(archive.read(entry), dict[str, shape] | None) or {}  # type: ignore[valid-type, arg-type]

            mappings = [
                load(f"{kind}_mappings.json", PolicyMapping) for kind in ("user", "group", "stsuser", "stsgroup")
            ]
            policies = [{name: each.names for name, each in found.items()} for found in mappings]
            groups = load("groups.json", ExportedGroup)
            return Export(
                load("policies.json", dict[str, Any]),
                load("users.json", ExportedUser),
                {name: group.since_revocation() for name, group in groups.items()},
                load("svcaccts.json", ExportedKey),
                policies[0],
                policies[1],
                policies[2] | policies[3],
                is_of_silo=any(group.revoked_before for group in groups.values()),
            )
    except (zipfile.BadZipFile, NotImplementedError, RuntimeError) as error:
        raise Refused("NotAnExport", f"{path} is not a readable ZIP file: {error}") from error
    except ValueError as error:
        raise Refused("NotAnExport", f"a file in {path} does not have the expected form: {error}") from None
