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

import json
import re
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec

from api.access.policies.actions import matching_actions
from api.access.policies.document import parse
from api.access.policies.faults import PolicyFault
from cluster.errors import Refused
from cluster.limits import MIB
from cluster.text import decode_json

_FILE_BYTES_MAX = 256 * MIB
"""The size limit of one JSON file after decompression. The ZIP file can be far smaller than its content."""

BUILT_IN = frozenset({"consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"})
"""Policies that every MinIO cluster has."""

_ON_VERSIONS = {
    "s3:DeleteObject": "s3:DeleteObjectVersion",
    "s3:DeleteObjectTagging": "s3:DeleteObjectVersionTagging",
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:GetObjectTagging": "s3:GetObjectVersionTagging",
    "s3:ListBucket": "s3:ListBucketVersions",
    "s3:PutObjectTagging": "s3:PutObjectVersionTagging",
}
"""Maps each action that also covers versions in MinIO to the separate action that IAM has for versions."""

_ALL_OBJECTS = re.compile(r"(arn:aws:s3:::[^/]+)/\*+")
"""MinIO matches a request for a bucket as `BUCKET/`, so this resource also covers the bucket."""


class ExportedUser(msgspec.Struct, frozen=True):
    """A user. Its name is its access key."""

    secret: str = msgspec.field(name="secretKey")
    status: str = "enabled"

    def __repr__(self) -> str:
        return f"ExportedUser(status={self.status!r})"


class ExportedGroup(msgspec.Struct, frozen=True):
    """A group."""

    members: tuple[str, ...] | None = None
    status: str = "enabled"


class ExportedKey(msgspec.Struct, frozen=True):
    """A further access key (service account) of `parent`."""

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
        return is_named_so or not (self.claims or {}).keys().isdisjoint({"ldapUser", "iss", "roleArn"})


class _Mapping(msgspec.Struct, frozen=True):
    policy: str = ""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(name.strip() for name in self.policy.split(",") if name.strip())


@dataclass(frozen=True, slots=True)
class Export:
    """The content of the file."""

    policies: Mapping[str, dict[str, Any]]
    users: Mapping[str, ExportedUser]
    groups: Mapping[str, ExportedGroup]
    keys: Mapping[str, ExportedKey]
    user_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    group_policies: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    external: tuple[str, ...] = ()


def read_export(path: Path) -> Export:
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

            mappings = [load(f"{kind}_mappings.json", _Mapping) for kind in ("user", "group", "stsuser", "stsgroup")]
            policies = [{name: each.names for name, each in found.items()} for found in mappings[:2]]
            return Export(
                load("policies.json", dict[str, Any]),
                load("users.json", ExportedUser),
                load("groups.json", ExportedGroup),
                load("svcaccts.json", ExportedKey),
                policies[0],
                policies[1],
                (*mappings[2], *mappings[3]),
            )
    except (zipfile.BadZipFile, NotImplementedError, RuntimeError) as error:
        raise Refused("NotAnExport", f"{path} is not a readable ZIP file: {error}") from error
    except ValueError as error:
        raise Refused("NotAnExport", f"a file in {path} does not have the expected form: {error}") from None


def convert_policy(document: Mapping[str, Any]) -> tuple[str, tuple[str, ...]]:
    """Convert a MinIO policy to an IAM policy with the same meaning.

    Returns the policy and the dropped actions, which only MinIO has (`admin:*`). The policy is an empty string if no
    statement remains. Raises Refused (MalformedPolicy) if a part of it would have no effect here, such as a condition
    key that only MinIO has: IAM would store it, and a Deny would be lost unnoticed.
    """
    statements: list[dict[str, Any]] = []
    dropped = []
    for statement in _listed(document.get("Statement")):
        kept = {name: value for name, value in statement.items() if value}
        sid = re.sub(r"[^A-Za-z0-9]", "", str(kept.pop("Sid", "")))
        if sid and all(sid != each.get("Sid") for each in statements):
            kept = {"Sid": sid, **kept}
        for element in ("Action", "NotAction"):
            if element in kept:
                actions = _listed(kept[element])
                kept[element] = _with_versions([action for action in actions if _is_known(action)])
                dropped += [action for action in actions if action not in kept[element]]
        for element in ("Resource", "NotResource"):
            if element in kept:
                grants = (kept.get("Effect") == "Allow") == (element == "Resource")
                kept[element] = _with_buckets(_listed(kept[element]), grants=grants)
        if kept.get("Action") or "NotAction" in kept:
            statements.append(kept)
    version = document.get("Version") or "2012-10-17"
    text = json.dumps({"Version": version, "Statement": statements}) if statements else ""
    if text:
        parse(text, "identity", level=2)  # the rules of that level refuse such parts
    return text, tuple(dict.fromkeys(dropped))


def has_deny(document: Mapping[str, Any]) -> bool:
    """Whether the policy has a Deny statement. A user who loses such a policy may gain rights."""
    return any(statement.get("Effect") == "Deny" for statement in _listed(document.get("Statement")))


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value] if value else []


def _with_versions(actions: list[str]) -> list[str]:
    matched = frozenset[str]().union(*map(matching_actions, actions))
    return actions + [added for action, added in _ON_VERSIONS.items() if action in matched and added not in matched]


def _with_buckets(resources: list[str], *, grants: bool) -> list[str]:
    buckets = [found[1] for resource in resources if (found := _ALL_OBJECTS.fullmatch(str(resource)))]
    if grants:  # `*-logs` would also match the object `other/x-logs`
        buckets = [bucket for bucket in buckets if not re.search(r"[*?]", bucket.rstrip("*"))]
    return resources + [bucket for bucket in buckets if bucket not in resources]


def _is_known(action: object) -> bool:
    if not isinstance(action, str) or action.startswith(("admin:", "kms:")):
        return False
    try:
        matching_actions(action)
    except PolicyFault:
        return False
    return True
