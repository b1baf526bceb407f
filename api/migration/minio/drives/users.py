"""Reads MinIO's users, groups, policies and access keys from its drives, into the same structure as MinIO's IAM export.

Silo, a fork of MinIO, never deletes these files. It marks a file as `deleted`, and records in `revokedBefore` when a
user or group of that name was last deleted. Memberships, policy attachments and keys from before that time are ignored.

Source: `cmd/iam-revision.go` of Silo, November 2026.
"""

import hmac
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec
from msgspec import field

from api.migration.minio.drives.fields import StrictStruct, decode_json_strictly
from api.migration.minio.drives.files import MINIO_SYSTEM_FOLDER
from api.migration.minio.drives.volume import DEFAULT_ROOT, Volume
from api.migration.minio.users.export import (
    ExportedGroup,
    ExportedKey,
    ExportedUser,
    IamExport,
    PolicyMapping,
    parse_time_ns,
)
from api.migration.minio.users.in_force import is_ldap_enabled_in_variables
from api.migration.minio.users.plan import UserPlan
from api.operator.minio.config.settings import ldap_settings
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import UNDECODABLE, Corrupt
from cluster.limits import MIB
from cluster.text import decode_base64url

_IAM_FOLDER = "config/iam"
_IAM_TOTAL_BYTES_MAX = 256 * MIB

_PARENT_REVOCATION_CLAIM = "siloParentRevocation"
"""The claim in an access key's token that contains the `revokedBefore` time of the key's user, as it was when the key
was created."""

_KNOWN_CLAIMS = {
    *("accessKey", "parent", "exp", "tokenRevokeType"),
    *("policy", "sa-policy", "sessionPolicy", "sessionPolicy-extracted"),
}
"""The known claims in the tokens of access keys that belong to MinIO's local users."""


class _IamRecord(StrictStruct, rename="camel", kw_only=True):
    """The fields that any of MinIO's IAM files may have. Only the files of users and groups have `revoked_before`."""

    version: int = 0
    deleted: bool = False
    updated_at: str = ""
    revoked_before: str = ""


class _Credentials(StrictStruct, rename="camel"):
    access_key: str = ""
    secret_key: str = ""
    status: str = ""
    session_token: str = ""
    parent_user: str = ""
    expiration: str | None = None
    groups: object = None  # ignored, because MinIO looks the groups up in LDAP again
    claims: object = None  # ignored, because MinIO reads the claims from the token
    name: str = ""
    description: str = ""
    comment: str = ""


class _Identity(_IamRecord):
    credentials: _Credentials = field(default_factory=_Credentials)


class _Group(_IamRecord):
    status: str = "enabled"
    members: tuple[str, ...] = ()
    member_grants: dict[str, str] = field(default_factory=dict)


class _PolicyAttachment(_IamRecord):
    policy: str = ""


class _Policy(_IamRecord):
    """The fields of a policy file. The policy document is decoded separately, because this class would drop its empty
    elements."""

    format: int = field(name="Version", default=0)
    policy: object = field(name="Policy", default=None)
    created: str = field(name="CreateDate", default="")
    updated: str = field(name="UpdateDate", default="")


class _UserAndGroupDeletions:
    """Tracks when each user and group was last deleted (in nanoseconds), and which of them have not been recreated."""

    def __init__(self) -> None:
        self._times: dict[str, int] = {}
        self._deleted: set[str] = set()

    def add(self, holder: str, record: _IamRecord) -> None:
        self._times[holder] = parse_time_ns(record.revoked_before)
        self._deleted |= {holder} if record.deleted else set()

    def is_grant_revoked(self, holder: str, granted_ns: int) -> bool:
        """Return whether a grant to a user or group, such as `user ann`, is invalid because that user or group was
        deleted after the grant."""
        revoked_ns = self._times.get(holder, 0)
        return holder in self._deleted or (revoked_ns != 0 and granted_ns <= revoked_ns)


def plan_users(volume: Volume, default_root: str) -> UserPlan:
    """Read the users on MinIO's drives, and return the plan for importing them.

    `default_root` is the name of the root user if MinIO's variables do not specify one. Pass an empty string unless the
    variables are known to be MinIO's complete environment.
    """
    try:
        variables = MinioVariables(volume.variables, volume.read_config())
        uses_ldap = bool(ldap_settings(variables)) if default_root else is_ldap_enabled_in_variables(variables)
    except Corrupt:
        uses_ldap = is_ldap_enabled_in_variables(MinioVariables(volume.variables))
    return UserPlan(read_users(volume), volume.root_user or default_root, datetime.now(UTC), uses_ldap=uses_ldap)


def list_iam_files(volume: Volume) -> Iterator[str]:
    """Yield the paths of MinIO's IAM files, except those of temporary credentials. An unreadable folder is yielded with
    a trailing slash."""
    for key in volume.drives.walk_keys(f"{MINIO_SYSTEM_FOLDER}/{_IAM_FOLDER}"):
        is_folder = key.name.endswith("/") and not any(version.damage for version in key.versions)
        if key.versions and not is_folder and not key.name.startswith("sts/"):
            yield f"{_IAM_FOLDER}/{key.name}"


def read_users(volume: Volume) -> IamExport:
    """Read all readable users, groups, policies and access keys. A file of an unknown kind could deny anything, so it
    makes all users count as unreadable."""
    files: list[tuple[_IamFileKind, str, bytes]] = []
    found: defaultdict[str, dict[str, Any]] = defaultdict(dict)
    total, revocations = 0, _UserAndGroupDeletions()
    for path in list_iam_files(volume):
        matches = (
            (kind, match) for kind in _IAM_FILE_KINDS if (match := re.fullmatch(f"{_IAM_FOLDER}/{kind.path}", path))
        )
        if (matched := next(matches, None)) is None:
            return _export_with_all_users_unreadable(
                f"{MINIO_SYSTEM_FOLDER}/{path} is not a known kind of IAM file, or cannot be listed"
            )
        kind, name = matched[0], matched[1][1]
        try:
            raw = volume.read_encrypted_system_file(path) or b""
            if (total := total + len(raw)) > _IAM_TOTAL_BYTES_MAX:
                return _export_with_all_users_unreadable(
                    f"MinIO's IAM files are larger than {_IAM_TOTAL_BYTES_MAX} bytes in total"
                )
            if (version := msgspec.json.decode(raw, type=_FormatVersion).version) > 1:
                return _export_with_all_users_unreadable(
                    f"{MINIO_SYSTEM_FOLDER}/{path} has the unknown format {version}"
                )
            files += [(kind, name, raw)] if kind.field else []
        except (Corrupt, *UNDECODABLE) as error:
            if kind.field:
                found["unreadable"][f"{kind.title} {name}"] = str(error)[:500]
    for kind, name, raw in sorted(files, key=lambda file: _IAM_FILE_KINDS.index(file[0])):
        try:
            if (value := kind.parse(_IamFile(f"{kind.holder} {name}", raw, volume, revocations))) is not None:
                found[kind.field][name] = value
        except (*UNDECODABLE, ValueError) as error:
            found["unreadable"][f"{kind.title} {name}"] = str(error)[:500]
    is_of_silo = any(b'"revokedBefore"' in raw for _, _, raw in files)
    return IamExport(**found, is_of_silo=is_of_silo)


def _export_with_all_users_unreadable(reason: str) -> IamExport:
    also = (
        "OpenID Connect users therefore get the built-in policies, even if MinIO had redefined policies with those "
        "names"
    )
    return IamExport(unreadable={"all users": f"{reason}; {also}"})


class _FormatVersion(msgspec.Struct):
    version: int = 0


class _IamFile(NamedTuple):
    """An IAM file to parse. `holder` is the user or group that the file describes, such as `user ann`."""

    holder: str
    raw: bytes
    volume: Volume
    revocations: _UserAndGroupDeletions


def _parse_user(file: _IamFile) -> ExportedUser | None:
    file.revocations.add(file.holder, record := decode_json_strictly(file.raw, _Identity))
    found = record.credentials
    if record.deleted:
        return None
    if found.parent_user or found.session_token or parse_time_ns(found.expiration):
        raise ValueError("the user's record has a parent, a token or an expiry, which only access keys may have")
    return ExportedUser(found.secret_key, "enabled" if found.status in ("", "on", "enabled") else "disabled")


def _parse_access_key(file: _IamFile) -> ExportedKey | None:
    """Parse the file of an access key (service account), and return None if the key is deleted or revoked.

    The key's policy is stored in its token. The token is signed with the key's own secret, or in old releases with the
    root password.
    """
    if (record := decode_json_strictly(file.raw, _Identity)).deleted:
        return None
    found = record.credentials
    signed, _, signature = found.session_token.rpartition(".")
    secrets = (found.secret_key, file.volume.root_password or DEFAULT_ROOT)
    if decode_base64url(signature) not in (hmac.digest(one.encode(), signed.encode(), "sha512") for one in secrets):
        raise ValueError("the key's token is not signed with its secret key or with MINIO_ROOT_PASSWORD")
    claims = msgspec.json.decode(decode_base64url(signed.partition(".")[2]), type=dict[str, Any])
    if file.revocations.is_grant_revoked(
        f"user {found.parent_user}", parse_time_ns(str(claims.pop(_PARENT_REVOCATION_CLAIM, ""))) + 1
    ):
        return None
    key = ExportedKey(
        found.parent_user,
        found.secret_key,
        claims=claims,
        status=found.status or "on",
        name=found.name,
        description=found.description or found.comment,
        expiration=found.expiration,
    )
    if claims.get("parent") != key.parent:
        raise ValueError("the key's token belongs to a different user, so MinIO rejects the key too")
    if not key.is_external and (unknown := claims.keys() - _KNOWN_CLAIMS):
        raise ValueError(f"the key's token has the unknown claim {min(unknown)[:80]!r}")
    return key


def _parse_policy(file: _IamFile) -> dict[str, Any] | None:
    """Return the policy document in a file, or None if the policy is deleted. Old releases store the document without a
    wrapper."""
    found = msgspec.json.decode(file.raw, type=dict[str, Any])
    if "Policy" in found and decode_json_strictly(file.raw, _Policy).deleted:
        return None
    return msgspec.convert(found.get("Policy", found), dict[str, Any])


def _parse_group(file: _IamFile) -> ExportedGroup | None:
    file.revocations.add(file.holder, record := decode_json_strictly(file.raw, _Group))

    def is_current_member(member: str) -> bool:
        granted_ns = parse_time_ns(record.member_grants.get(member))
        return not any(
            file.revocations.is_grant_revoked(holder, granted_ns) for holder in (file.holder, f"user {member}")
        )

    return None if record.deleted else ExportedGroup(tuple(filter(is_current_member, record.members)), record.status)


def _parse_policy_attachment(file: _IamFile) -> tuple[str, ...] | None:
    record = decode_json_strictly(file.raw, _PolicyAttachment)
    is_void = record.deleted or file.revocations.is_grant_revoked(file.holder, parse_time_ns(record.updated_at))
    return None if is_void else PolicyMapping(record.policy).names


class _IamFileKind(NamedTuple):
    """A kind of IAM file, and how to parse it.

    `field` is the attribute of `IamExport` that receives the result. It is empty for a file that does not affect
    permissions. `parse` returns None for a deleted item, and raises ValueError or msgspec.DecodeError if the file is
    invalid.
    """

    path: str
    field: str = ""
    title: str = ""
    holder: str = "user"
    parse: Callable[[_IamFile], object] = _parse_policy_attachment


_IAM_FILE_KINDS = (
    _IamFileKind(r"users/(.+)/identity\.json", "users", "user", parse=_parse_user),
    _IamFileKind(r"service-accounts/(.+)/identity\.json", "keys", "key", parse=_parse_access_key),
    _IamFileKind(r"groups/(.+)/members\.json", "groups", "group", "group", _parse_group),
    _IamFileKind(r"policies/(.+)/policy\.json", "policies", "policy", parse=_parse_policy),
    _IamFileKind(r"policydb/users/(.+)\.json", "user_policies", "policies of user"),
    _IamFileKind(r"policydb/groups/(.+)\.json", "group_policies", "policies of group", "group"),
    _IamFileKind(r"policydb/sts-users/(.+)\.json", "external", "policies of external user"),
    _IamFileKind(r"(format\.json|policydb/service-accounts/.+|.*\.DS_Store)"),
)
"""The kinds of IAM files, in the order in which they are parsed. The deletions of users and groups must be known before
the files that they invalidate."""
