"""Simple permissions on buckets, such as `read` and `write`, and the identity policy that grants them. Does no I/O.

A permission applies to a bucket or to a folder: `photos`, `photos/2026/`. It applies to a partial name, such as
`photos/20`, only if the owner asks for that (`trilith._protocol.folder_names`). The permissions:

| permission | allows |
|---|---|
| read | reading objects, their versions and tags |
| write | storing objects, also in parts, and setting tags |
| delete | deleting objects; with versioning, previous versions remain |
| list | listing keys, versions and uploads |
| past | using `read` and `list` in snapshots and the history |
| snapshot | taking snapshots of an entire bucket, but not removing them |
| import | setting the ids and dates of new versions in an entire bucket, and writing without notifications |
| all | all of S3, including deleting versions and, for an entire bucket, changing its settings and deleting it |
"""

import re
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from api.core.access.policies.actions import CREATE_SNAPSHOTS, IMPORT_VERSIONS, READ_SNAPSHOTS
from cluster.errors import UNDECODABLE, Refused
from trilith._protocol.folder_names import KeySelection

type BucketPermission = Literal["read", "write", "delete", "list", "past", "snapshot", "import", "all"]

_ON_OBJECTS: dict[BucketPermission, tuple[str, ...]] = {
    "read": ("s3:GetObject*",),
    "write": ("s3:PutObject", "s3:PutObject*Tagging", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"),
    "delete": ("s3:DeleteObject",),
    "list": ("s3:ListMultipartUploadParts",),
    "past": (),
    "snapshot": (),
    "import": (),
    "all": ("s3:*",),
}
_LOCATION = "s3:GetBucketLocation"
"""The action that every permission includes, because some clients request the bucket's location before anything
else."""
_LISTING = ("s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads")

_ARN = "arn:aws:s3:::"
_SPECIAL = re.compile(r"[*?$]")
_ESCAPED = re.compile(r"\$\{([*?$])\}")

POLICY_NAME = "rights"
"""The name of the inline policy that stores the simple permissions of a user or a group."""

DISABLED, DISABLED_GROUP = "DisabledUser", "DisabledGroup"
"""The names of the inline policies that mark a user and a group as disabled."""
DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'


class Grant(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A set of permissions that applies to each of several buckets or prefixes."""

    places: tuple[str, ...] = msgspec.field(name="buckets")
    """The buckets or prefixes that the permissions apply to, each as `BUCKET` or `BUCKET/PREFIX`."""
    rights: tuple[BucketPermission, ...]

    def __str__(self) -> str:
        return f"{', '.join(self.rights)} on {', '.join(self.places)}"


class Permissions(msgspec.Struct, frozen=True):
    """The simple permissions that one policy grants. Each grant gives a set of permissions on some buckets or prefixes,
    and no two grants have the same set."""

    grants: tuple[Grant, ...]

    def __str__(self) -> str:
        return "; ".join(map(str, self.grants))

    @property
    def resources(self) -> tuple[str, ...]:
        """The buckets and prefixes of all grants, without duplicates."""
        return tuple(dict.fromkeys(resource for grant in self.grants for resource in grant.places))

    @property
    def buckets(self) -> tuple[str, ...]:
        """The names of the buckets of all grants, without duplicates."""
        return tuple(dict.fromkeys(resource.partition("/")[0] for resource in self.resources))


def merge_grants(*grants: Grant) -> Permissions:
    """Validate grants, and merge them into a set of permissions without duplicates. Raises Refused (InvalidArgument) if
    a grant is incomplete or invalid."""
    if not grants or not all(grant.places and grant.rights for grant in grants):
        raise Refused(
            "InvalidArgument",
            "specify at least one bucket and at least one of the permissions read, write, delete, list, past, "
            "snapshot, import, all",
        )
    if any(set(grant.rights) <= {"past", "snapshot", "import"} for grant in grants):
        raise Refused(
            "InvalidArgument",
            "past, snapshot and import only extend the other permissions; also give read, write, delete, list or all",
        )
    for permission in ("snapshot", "import"):
        if any(
            permission in grant.rights and resource.partition("/")[2] for grant in grants for resource in grant.places
        ):
            raise Refused(
                "InvalidArgument", f"the permission {permission} applies only to entire buckets, not to a prefix"
            )
    resources: dict[tuple[BucketPermission, ...], dict[str, None]] = {}
    for grant in grants:
        # `photos/` means the same as `photos`.
        named = (resource[:-1] if resource.find("/") == len(resource) - 1 else resource for resource in grant.places)
        resources.setdefault(tuple(dict.fromkeys(grant.rights)), {}).update(dict.fromkeys(named))
    return Permissions(tuple(Grant(tuple(named), permissions) for permissions, named in resources.items()))


def is_partial_name(resource: str) -> bool:
    """Return whether permissions on `BUCKET[/PREFIX]` also cover the siblings of a folder."""
    return not KeySelection(resource.partition("/")[2]).is_prefix


def refuse_partial_names(resources: Iterable[str], option: str) -> None:
    """Raise Refused (PartialName) if new permissions would reach the siblings of a folder. The message names the
    `option` that asks for that."""
    for resource in filter(is_partial_name, resources):
        message = f"permissions on {resource!r} would also cover {resource + '-secret/'!r}"
        raise Refused("PartialName", f"{message}; {KeySelection(resource).advice(option)}")


def build_permissions_policy(granted: Permissions) -> str:
    """Return the identity policy that grants exactly these permissions."""
    statements = [statement for grant in granted.grants for statement in _grant_statements(grant)]
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()


def _grant_statements(grant: Grant) -> list[dict[str, Any]]:
    permissions, everything = grant.rights, "all" in grant.rights
    keys = [_escape_policy_pattern(resource if "/" in resource else f"{resource}/") + "*" for resource in grant.places]
    on_objects = dict.fromkeys(action for permission in permissions for action in _ON_OBJECTS[permission])
    # `parse_permissions_policy` recovers the buckets, prefixes and permissions from the statements that have a Sid.
    statements = [_allow_statement(on_objects, keys) | {"Sid": "".join(map(str.title, permissions))}]
    listing = _LISTING if everything or "list" in permissions else ()
    entire_buckets = [resource for resource in grant.places if "/" not in resource]
    if entire_buckets:
        statements.append(_allow_statement(("s3:*",) if everything else (_LOCATION, *listing), entire_buckets))
    prefixes: dict[str, list[str]] = {}
    for bucket, _, prefix in (resource.partition("/") for resource in grant.places):
        if bucket not in entire_buckets:
            prefixes.setdefault(bucket, []).append(f"{_escape_policy_pattern(prefix)}*")
    if prefixes:
        statements.append(_allow_statement((_LOCATION,), prefixes))
    for bucket, patterns in prefixes.items() if listing else ():
        statements.append(_allow_statement(listing, (bucket,)) | {"Condition": {"StringLike": {"s3:prefix": patterns}}})
    if "past" in permissions:
        statements.append(_allow_statement((READ_SNAPSHOTS,), dict.fromkeys([*entire_buckets, *prefixes])))
    if "snapshot" in permissions:
        statements.append(_allow_statement((CREATE_SNAPSHOTS,), entire_buckets))
    if "import" in permissions:
        statements.append(_allow_statement((IMPORT_VERSIONS,), entire_buckets))
    return statements


def parse_permissions_policy(document: str) -> Permissions | None:
    """Return the simple permissions that a policy grants, or None if `build_permissions_policy` did not generate the
    policy."""
    try:
        found = merge_grants(
            *(_parse_grant(each) for each in msgspec.json.decode(document)["Statement"] if "Sid" in each)
        )
    except (*UNDECODABLE, LookupError, TypeError, AttributeError, Refused):
        return None
    return found if build_permissions_policy(found) == document else None


def _parse_grant(statement: dict[str, Any]) -> Grant:
    resources = [_ESCAPED.sub(r"\1", arn.removeprefix(_ARN).removesuffix("*")) for arn in statement["Resource"]]
    names = [name.lower() for name in re.findall("[A-Z][a-z]+", statement["Sid"])]
    return Grant(tuple(resources), msgspec.convert(names, tuple[BucketPermission, ...]))


def _allow_statement(actions: Iterable[str], resources: Iterable[str]) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": list(actions), "Resource": [_ARN + resource for resource in resources]}


def _escape_policy_pattern(text: str) -> str:
    """Escape the wildcards and variables in a text, so that as a policy pattern it matches only itself."""
    return _SPECIAL.sub(r"${\g<0>}", text)
