"""Permissions on buckets in a few words, and the identity policy that grants them. Pure.

A place is a bucket, or the keys of one that begin with a prefix: `photos`, `photos/2026/`. The permissions:

| right | allows |
|---|---|
| read | to read objects, their versions and tags |
| write | to store objects, also in parts, and to set tags |
| delete | to delete objects; with versioning, previous versions stay |
| list | to list keys, versions and uploads |
| past | to do in snapshots and the history what `read` and `list` allow |
| snapshot | to take snapshots of a whole bucket, but not to remove them |
| import | to give new versions of a whole bucket their ids and dates, and to write without notifications |
| all | all of S3, also to delete versions and, for a whole bucket, to change its settings and to delete it |
"""

import re
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from api.core.access.policies.actions import CREATE_SNAPSHOTS, IMPORT_VERSIONS, READ_SNAPSHOTS
from cluster.errors import UNDECODABLE, Refused

type Right = Literal["read", "write", "delete", "list", "past", "snapshot", "import", "all"]

_ON_OBJECTS: dict[Right, tuple[str, ...]] = {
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
"""Some clients ask for it before anything else, so each right includes it."""
_LISTING = ("s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads")

_ARN = "arn:aws:s3:::"
_SPECIAL = re.compile(r"[*?$]")
_ESCAPED = re.compile(r"\$\{([*?$])\}")

POLICY_NAME = "rights"
"""The inline policy that has the permissions of a user or a group."""

DISABLED, DISABLED_GROUP = "DisabledUser", "DisabledGroup"
"""The names of the inline policy of a disabled user and of a disabled group."""
DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'


class Grant(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The same permissions on each of several places."""

    places: tuple[str, ...] = msgspec.field(name="buckets")
    rights: tuple[Right, ...]

    def __str__(self) -> str:
        return f"{', '.join(self.rights)} on {', '.join(self.places)}"


class Rights(msgspec.Struct, frozen=True):
    """The grants of one policy. No two of them have the same permissions."""

    grants: tuple[Grant, ...]

    def __str__(self) -> str:
        return "; ".join(map(str, self.grants))

    @property
    def places(self) -> tuple[str, ...]:
        """The places of all grants, each once."""
        return tuple(dict.fromkeys(place for grant in self.grants for place in grant.places))

    @property
    def buckets(self) -> tuple[str, ...]:
        """The names of the buckets, each once."""
        return tuple(dict.fromkeys(place.partition("/")[0] for place in self.places))


def rights_of(*grants: Grant) -> Rights:
    """Permissions without repetitions. Raises Refused (InvalidArgument) if something is missing."""
    if not grants or not all(grant.places and grant.rights for grant in grants):
        raise Refused(
            "InvalidArgument", "rights need buckets, and any of read, write, delete, list, past, snapshot, import, all"
        )
    if any(set(grant.rights) <= {"past", "snapshot", "import"} for grant in grants):
        raise Refused("InvalidArgument", "past, snapshot and import extend the other rights; give one of them too")
    for right in ("snapshot", "import"):
        if any(right in grant.rights and place.partition("/")[2] for grant in grants for place in grant.places):
            raise Refused("InvalidArgument", f"the right {right} is for whole buckets, not for a prefix")
    places: dict[tuple[Right, ...], dict[str, None]] = {}
    for grant in grants:
        named = (place[:-1] if place.find("/") == len(place) - 1 else place for place in grant.places)  # `photos/`
        places.setdefault(tuple(dict.fromkeys(grant.rights)), {}).update(dict.fromkeys(named))
    return Rights(tuple(Grant(tuple(named), rights) for rights, named in places.items()))


def policy_of(granted: Rights) -> str:
    """The identity policy that grants the permissions, and nothing else."""
    statements = [statement for grant in granted.grants for statement in _statements(grant)]
    return msgspec.json.encode({"Version": "2012-10-17", "Statement": statements}).decode()


def _statements(grant: Grant) -> list[dict[str, Any]]:
    rights, everything = grant.rights, "all" in grant.rights
    keys = [_escape(place if "/" in place else f"{place}/") + "*" for place in grant.places]
    on_objects = dict.fromkeys(action for right in rights for action in _ON_OBJECTS[right])
    # `rights_in` finds places and permissions in the statements that have a Sid.
    statements = [_allow(on_objects, keys) | {"Sid": "".join(map(str.title, rights))}]
    listing = _LISTING if everything or "list" in rights else ()
    whole = [place for place in grant.places if "/" not in place]
    if whole:
        statements.append(_allow(("s3:*",) if everything else (_LOCATION, *listing), whole))
    prefixes: dict[str, list[str]] = {}
    for bucket, _, prefix in (place.partition("/") for place in grant.places):
        if bucket not in whole:
            prefixes.setdefault(bucket, []).append(f"{_escape(prefix)}*")
    if prefixes:
        statements.append(_allow((_LOCATION,), prefixes))
    for bucket, patterns in prefixes.items() if listing else ():
        statements.append(_allow(listing, (bucket,)) | {"Condition": {"StringLike": {"s3:prefix": patterns}}})
    if "past" in rights:
        statements.append(_allow((READ_SNAPSHOTS,), dict.fromkeys([*whole, *prefixes])))
    if "snapshot" in rights:
        statements.append(_allow((CREATE_SNAPSHOTS,), whole))
    if "import" in rights:
        statements.append(_allow((IMPORT_VERSIONS,), whole))
    return statements


def rights_in(document: str) -> Rights | None:
    """The permissions that a policy grants, if `policy_of` made it; else None."""
    try:
        found = rights_of(*(_grant_in(each) for each in msgspec.json.decode(document)["Statement"] if "Sid" in each))
    except (*UNDECODABLE, LookupError, TypeError, AttributeError, Refused):
        return None
    return found if policy_of(found) == document else None


def _grant_in(statement: dict[str, Any]) -> Grant:
    places = [_ESCAPED.sub(r"\1", arn.removeprefix(_ARN).removesuffix("*")) for arn in statement["Resource"]]
    names = [name.lower() for name in re.findall("[A-Z][a-z]+", statement["Sid"])]
    return Grant(tuple(places), msgspec.convert(names, tuple[Right, ...]))


def _allow(actions: Iterable[str], resources: Iterable[str]) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": list(actions), "Resource": [_ARN + resource for resource in resources]}


def _escape(text: str) -> str:
    """Text in a pattern that matches only itself."""
    return _SPECIAL.sub(r"${\g<0>}", text)
