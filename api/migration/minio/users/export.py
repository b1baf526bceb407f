"""Parses the ZIP file that `mc admin cluster iam export` writes. It contains JSON files in the folder `iam-assets`,
each of which maps names to values.

* policies.json: policy documents.
* users.json: `secretKey` and `status`. The user's name is also its access key.
* groups.json: `members` and `status`.
* svcaccts.json: access keys that belong to a `parent`, optionally with a `sessionPolicy`.
* user_mappings.json and group_mappings.json: `policy`, a comma-separated list of policy names.
* stsuser_mappings.json: `policy` for users from LDAP and OpenID Connect.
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
    """A user in MinIO's IAM export. The user's name is also its access key."""

    secret: str = msgspec.field(name="secretKey")
    status: str = "enabled"

    def __repr__(self) -> str:
        return f"ExportedUser(status={self.status!r})"


class ExportedGroup(msgspec.Struct, frozen=True):
    """A group in MinIO's IAM export. Only Silo, a fork of MinIO, writes `revoked_before`, and `grants` with the time at
    which each member was added."""

    members: tuple[str, ...] | None = None
    status: str = "enabled"
    revoked_before: str = msgspec.field(name="revokedBefore", default="")
    grants: dict[str, str] | None = msgspec.field(name="memberGrants", default=None)

    def without_revoked_members(self) -> ExportedGroup:
        """Return the group without the members that belonged to an earlier, deleted group of the same name. Raises
        ValueError if a time is invalid."""
        if not (revoked_ns := parse_time_ns(self.revoked_before)):
            return self
        members = (one for one in self.members or () if parse_time_ns((self.grants or {}).get(one)) > revoked_ns)
        return msgspec.structs.replace(self, members=tuple(members))


class ExportedKey(msgspec.Struct, frozen=True):
    """An additional access key (service account) of the user `parent`."""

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
        """Whether the key belongs to a user from LDAP, OpenID Connect or an identity plugin."""
        is_named_so = "=" in self.parent or self.parent.startswith("custom:")
        return is_named_so or not (self.claims or {}).keys().isdisjoint({"ldapUser", "iss", "roleArn", "sub"})


class PolicyMapping(msgspec.Struct, frozen=True):
    """The policies that are attached to a user or group, as a comma-separated list."""

    policy: str = ""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(name.strip() for name in self.policy.split(",") if name.strip())


@dataclass(frozen=True, slots=True)
class IamExport:
    """MinIO's users, groups, policies and access keys, from its IAM export or from its drives.

    `external` contains the policies of users from LDAP and OpenID Connect. `unreadable` is filled only when reading the
    drives. It maps entries such as `user NAME`, `policy NAME` and `policies of group NAME` to the reason. `is_of_silo`
    means that Silo, a fork of MinIO, has written some of the records.
    """

    policies: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    users: Mapping[str, ExportedUser] = field(default_factory=dict)
    groups: Mapping[str, ExportedGroup] = field(default_factory=dict)
    keys: Mapping[str, ExportedKey] = field(default_factory=dict)
    user_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    group_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    external: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    unreadable: Mapping[str, str] = field(default_factory=dict)
    is_of_silo: bool = False


def parse_time_ns(text: str | None) -> int:
    """Parse an ISO 8601 time into Unix nanoseconds. This precision is needed because Silo orders some changes by one
    nanosecond.

    The result is 0 for no time, and for the years 1 and 1970, which mean never. Raises ValueError if the time is
    invalid.
    """
    if not text:
        return 0
    digits = re.search(r"\.([0-9]+)", text)
    seconds = int(datetime.fromisoformat(text).replace(microsecond=0).timestamp())
    return max(0, seconds * 10**9 + int(f"{digits[1] if digits else '':0<9.9}"))


def read_iam_export(path: Path | IO[bytes]) -> IamExport:
    """Read the ZIP file of MinIO's IAM export. Raises Refused (NotAnExport) if the file is invalid. The message never
    quotes its content."""
    try:
        with zipfile.ZipFile(path) as archive:
            entries = {PurePosixPath(entry.filename).name: entry for entry in archive.infolist()}
            if "users.json" not in entries:
                raise Refused(
                    "NotAnExport",
                    f"{path} does not contain users.json; create the file with `mc admin cluster iam export`",
                )

            def load[T](name: str, shape: type[T]) -> dict[str, T]:
                entry = entries.get(name)
                if entry is None:
                    return {}
                if entry.file_size > _FILE_BYTES_MAX:
                    raise Refused("NotAnExport", f"{name} in {path} is too large: it has {entry.file_size} bytes")
                return decode_json(archive.read(entry), dict[str, shape] | None) or {}  # type: ignore[valid-type, arg-type]

            mappings = [
                load(f"{kind}_mappings.json", PolicyMapping) for kind in ("user", "group", "stsuser", "stsgroup")
            ]
            policies = [{name: each.names for name, each in found.items()} for found in mappings]
            groups = load("groups.json", ExportedGroup)
            return IamExport(
                load("policies.json", dict[str, Any]),
                load("users.json", ExportedUser),
                {name: group.without_revoked_members() for name, group in groups.items()},
                load("svcaccts.json", ExportedKey),
                policies[0],
                policies[1],
                policies[2] | policies[3],
                is_of_silo=any(group.revoked_before for group in groups.values()),
            )
    except (zipfile.BadZipFile, NotImplementedError, RuntimeError) as error:
        raise Refused("NotAnExport", f"{path} is not a readable ZIP file: {error}") from error
    except ValueError as error:
        raise Refused("NotAnExport", f"a file in {path} does not have the expected format: {error}") from None
