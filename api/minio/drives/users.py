"""Reads MinIO's users, groups, policies and keys from its drives, into the form of MinIO's own export."""

import hmac
import re
from base64 import urlsafe_b64decode
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec

from api.minio.drives.files import SYSTEM
from api.minio.drives.volume import DEFAULT_ROOT, Volume
from api.minio.users.export import Export, ExportedGroup, ExportedKey, ExportedUser, PolicyMapping
from api.minio.users.plan import UserPlan
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB

_FOLDER = "config/iam"
_ALL_BYTES_MAX = 256 * MIB


class _Credentials(msgspec.Struct, rename="camel"):
    secret_key: str
    status: str = ""
    session_token: str = ""
    parent_user: str = ""
    expiration: str | None = None
    name: str = ""
    description: str = ""
    comment: str = ""


class _Identity(msgspec.Struct):
    credentials: _Credentials


class _Versioned(msgspec.Struct):
    version: int = 0


def plan_users(volume: Volume, default_root: str) -> UserPlan:
    """The plan for the users of a volume. `default_root` is the root user if MinIO's variables name none."""
    return UserPlan(read_users(volume), volume.root_user or default_root, datetime.now(UTC))


def user_files(volume: Volume) -> Iterator[str]:
    """The paths of the files about users, without temporary keys. The path of an unreadable folder ends in a slash."""
    for key in volume.drives.keys(f"{SYSTEM}/{_FOLDER}"):
        is_folder = key.name.endswith("/") and not any(version.damage for version in key.versions)
        if key.versions and not is_folder and not key.name.startswith("sts/"):
            yield f"{_FOLDER}/{key.name}"


def read_users(volume: Volume) -> Export:
    """Everything that can be read. A file of an unknown kind may deny anything, so it makes all users unreadable."""
    found: defaultdict[str, dict[str, Any]] = defaultdict(dict)
    total = 0
    for path in user_files(volume):
        matches = ((kind, match) for kind in _KINDS if (match := re.fullmatch(f"{_FOLDER}/{kind.path}", path)))
        if (matched := next(matches, None)) is None:
            return _nobody(f"{SYSTEM}/{path} is unknown, or cannot be listed")
        kind, name = matched[0], matched[1][1]
        try:
            raw = volume.secret_file(path) or b""
            if (total := total + len(raw)) > _ALL_BYTES_MAX:
                return _nobody(f"their files have more than {_ALL_BYTES_MAX} bytes")
            if (version := msgspec.json.decode(raw, type=_Versioned).version) > 1:
                return _nobody(f"{SYSTEM}/{path} has the unknown format {version}")
            found[kind.field][name] = kind.parse(raw, volume)
        except (Corrupt, *UNDECODABLE, ValueError) as error:
            if kind.field:
                found["unreadable"][f"{kind.title} {name}"] = str(error)[:500]
    return Export(**{field: values for field, values in found.items() if field})


def _nobody(reason: str) -> Export:
    return Export(unreadable={"all users": reason})


def _user(raw: bytes, _: Volume) -> ExportedUser:
    found = msgspec.json.decode(raw, type=_Identity).credentials
    return ExportedUser(found.secret_key, "enabled" if found.status in ("", "on", "enabled") else "disabled")


def _key(raw: bytes, volume: Volume) -> ExportedKey:
    """The key's policy is in its token. The key's own secret signs the token; in old releases, root's password."""
    found = msgspec.json.decode(raw, type=_Identity).credentials
    signed, _, signature = found.session_token.rpartition(".")
    secrets = (found.secret_key, volume.root_password or DEFAULT_ROOT)
    if urlsafe_b64decode(f"{signature}==") not in (
        hmac.digest(one.encode(), signed.encode(), "sha512") for one in secrets
    ):
        raise ValueError("its token is signed neither with its secret key nor with MINIO_ROOT_PASSWORD")
    return ExportedKey(
        found.parent_user,
        found.secret_key,
        claims=msgspec.json.decode(urlsafe_b64decode(f"{signed.partition('.')[2]}=="), type=dict[str, Any]),
        status=found.status or "on",
        name=found.name,
        description=found.description or found.comment,
        expiration=found.expiration,
    )


def _policy(raw: bytes, _: Volume) -> dict[str, Any]:
    """Old releases store the bare document."""
    found = msgspec.json.decode(raw, type=dict[str, Any])
    return msgspec.convert(found.get("Policy", found), dict[str, Any])


def _group(raw: bytes, _: Volume) -> ExportedGroup:
    return msgspec.json.decode(raw, type=ExportedGroup)


def _mapping(raw: bytes, _: Volume) -> tuple[str, ...]:
    return msgspec.json.decode(raw, type=PolicyMapping).names


class _Kind(NamedTuple):
    """A kind of file. `field` is its place in `Export`, and empty for a file that gives and takes no rights."""

    path: str
    field: str = ""
    title: str = ""
    parse: Callable[[bytes, Volume], object] = _mapping


_KINDS = (
    _Kind(r"users/(.+)/identity\.json", "users", "user", _user),
    _Kind(r"service-accounts/(.+)/identity\.json", "keys", "key", _key),
    _Kind(r"groups/(.+)/members\.json", "groups", "group", _group),
    _Kind(r"policies/(.+)/policy\.json", "policies", "policy", _policy),
    _Kind(r"policydb/users/(.+)\.json", "user_policies", "policies of user"),
    _Kind(r"policydb/groups/(.+)\.json", "group_policies", "policies of group"),
    _Kind(r"policydb/sts-users/(.+)\.json", "external", "policies of external user"),
    _Kind(r"(format\.json|policydb/service-accounts/.+|.*\.DS_Store)"),
)
