"""Access modes: one-word presets for who may list and read a bucket. Does no I/O.

A mode is one statement of the bucket's policy, recognized by its exact content. All other statements of the policy are
preserved byte for byte. Those statements and ACLs can make the bucket public in any mode, so a report of the mode also
lists them. The two statements with which MinIO makes a bucket public count as the mode public-read.

A **public folder** is also one recognized statement, with a second statement if everybody may list the folder.
"""

import re
from collections.abc import Iterator
from shlex import quote
from typing import Literal

import msgspec
from msgspec.structs import replace

from api.core.access.policies.acl import public_grants
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.public_access import is_public_statement

type AccessMode = Literal["private", "public-read", "authenticated-read"]

type Openness = Literal["readable", "listed"]

_SIDS: dict[AccessMode, str] = {"public-read": "PublicRead", "authenticated-read": "AuthenticatedRead"}

_MINIO_READ = (["s3:GetBucketLocation", "s3:ListBucket"], ["s3:GetObject"])
_MINIO_READ_WRITE = (
    ["s3:GetBucketLocation", "s3:ListBucket", "s3:ListBucketMultipartUploads"],
    ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:GetObject", "s3:ListMultipartUploadParts", "s3:PutObject"],
)
"""The sorted actions on the bucket and on its objects that `mc anonymous set download` and `set public` allow."""


class Exposure(msgspec.Struct, frozen=True):
    """A policy statement or ACL that makes a bucket public regardless of its access mode, and how to remove that
    access.

    `certain` is false if the exposure depends on the ACLs of objects, which the report does not read.
    """

    by: str
    remedy: str
    certain: bool = True


class PublicFolder(msgspec.Struct, frozen=True):
    """A folder whose objects everybody may read. `folder` is empty if the entire bucket is public."""

    folder: str
    listing: bool


class AccessReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The access mode of a bucket. `other_statements` counts the statements of its policy that do not belong to the
    mode."""

    access: AccessMode
    other_statements: int
    still_public: tuple[Exposure, ...] = ()
    public_folders: tuple[PublicFolder, ...] = ()


def build_access_report(rules: Rules, bucket: str) -> AccessReport:
    """Return the access mode of a bucket, and everything else that opens the bucket to everybody or to every user."""
    mode, others = split_policy_into_mode_and_rest(None if rules.policy is None else rules.policy.text, bucket)
    exposures = (
        () if rules.is_restricted_to_owner else (*_policy_exposures(rules, bucket), *_acl_exposures(rules, bucket))
    )
    opened = (
        []
        if rules.is_restricted_to_owner
        else [found for raw in others if (found := _parse_folder_statement(raw, bucket))]
    )
    folders = (PublicFolder(folder, (folder, "listed") in opened) for folder, kind in opened if kind == "readable")
    return AccessReport(mode, len(others), exposures, tuple(folders))


def _policy_exposures(rules: Rules, bucket: str) -> Iterator[Exposure]:
    if rules.policy is None:
        return
    remedy = f"`trilith policy set {bucket} FILE` without that statement, or `trilith policy remove {bucket}`"
    written = _raw_statements(msgspec.json.decode(rules.policy.text, type=_RawPolicy))
    # MinIO's two read-write statements grant more than the access mode public-read, so they are still reported as
    # public access beyond the mode (an `Exposure`).
    reading = _find_minio_statements(written, bucket, _MINIO_READ)
    for statement, raw in zip(rules.policy.statements, written, strict=True):
        if (found := _parse_folder_statement(raw, bucket)) is not None:
            name = f"{bucket}/{found[0]}"
            what = "public folder" if found[1] == "readable" else "public listing of"
            yield Exposure(f"the {what} {name}", f"`trilith share {quote(name)} --private`")
        elif is_public_statement(statement) and _parse_mode_statement(raw, bucket) is None and raw not in reading:
            sid = f" ({statement.sid})" if statement.sid else ""
            yield Exposure(f"statement {statement.number}{sid} of its policy", remedy)


def _acl_exposures(rules: Rules, bucket: str) -> Iterator[Exposure]:
    if rules.ownership == "BucketOwnerEnforced" or rules.block.ignore_acls:
        return
    if grants := public_grants(rules.acl):
        granted = ", ".join(f"{grant.permission} for {grant.grantee.rpartition('/')[2]}" for grant in grants)
        yield Exposure(f"its ACL ({granted})", f"`aws s3api put-bucket-acl --bucket {bucket} --acl private`")
    flags = {  # put-public-access-block replaces all four flags, so the command must repeat the others
        "BlockPublicAcls": True,
        "IgnorePublicAcls": True,
        "BlockPublicPolicy": rules.block.block_policy,
        "RestrictPublicBuckets": rules.block.restrict_buckets,
    }
    block = ",".join(f"{name}=true" for name, value in flags.items() if value)
    remedy = f"`aws s3api put-public-access-block --bucket {bucket} --public-access-block-configuration {block}`"
    yield Exposure("ACLs of its objects", remedy, certain=False)


class _RawPolicy(msgspec.Struct, omit_defaults=True):
    """A policy document whose statements are kept as raw JSON."""

    version: str | None = msgspec.field(default=None, name="Version")
    id: str | None = msgspec.field(default=None, name="Id")
    statement: msgspec.Raw = msgspec.field(default=msgspec.Raw(b"[]"), name="Statement")
    dialect: str | None = msgspec.field(default=None, name="Dialect")


def _access_mode_statement(mode: AccessMode, bucket: str) -> dict[str, object]:
    """Return the policy statement that implements an access mode other than private."""
    statement: dict[str, object] = {
        "Sid": _SIDS[mode],
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:GetObject", "s3:ListBucket"],
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
    }
    if mode == "authenticated-read":
        statement["Condition"] = {"StringNotEquals": {"aws:PrincipalType": "Anonymous"}}
    return statement


def split_policy_into_mode_and_rest(policy: str | None, bucket: str) -> tuple[AccessMode, list[msgspec.Raw]]:
    """Split a valid policy into its access mode and its other statements."""
    if policy is None:
        return "private", []
    mode: AccessMode = "private"
    others = []
    written = _raw_statements(msgspec.json.decode(policy, type=_RawPolicy))
    of_minio = [
        *_find_minio_statements(written, bucket, _MINIO_READ),
        *_find_minio_statements(written, bucket, _MINIO_READ_WRITE),
    ]
    for raw in written:
        found = "public-read" if raw in of_minio else _parse_mode_statement(raw, bucket)
        if found is None:
            others.append(raw)
        elif mode != "public-read":  # if the policy has statements for both access modes, the more permissive mode wins
            mode = found
    return mode, others


def policy_with_access_mode(policy: str | None, bucket: str, mode: AccessMode) -> str | None:
    """Return the policy with its access mode replaced, or None if no statement is left."""
    _, statements = split_policy_into_mode_and_rest(policy, bucket)
    if mode != "private":
        statements.append(msgspec.Raw(msgspec.json.encode(_access_mode_statement(mode, bucket))))
    return _replace_statements(policy, statements)


def policy_with_public_folder(policy: str | None, bucket: str, folder: str, openness: Openness | None) -> str | None:
    """Return the policy with the public access to a folder replaced, or removed if `openness` is None. Returns None if
    no statement is left."""
    written = [] if policy is None else _raw_statements(msgspec.json.decode(policy, type=_RawPolicy))
    kept = [
        raw for raw in written if _parse_folder_statement(raw, bucket) not in ((folder, "readable"), (folder, "listed"))
    ]
    kinds: tuple[Openness, ...] = () if openness is None else tuple(dict.fromkeys(("readable", openness)))
    added = [msgspec.Raw(msgspec.json.encode(_public_folder_statement(bucket, folder, kind))) for kind in kinds]
    return _replace_statements(policy, kept + added)


def _public_folder_statement(bucket: str, folder: str, kind: Openness) -> dict[str, object]:
    pattern = re.sub(r"[*?$]", r"${\g<0>}", folder) + "*"
    everybody = {"Effect": "Allow", "Principal": "*"}
    if kind == "readable":
        return {**everybody, "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/{pattern}"}
    below = {"Condition": {"StringLike": {"s3:prefix": pattern}}} if folder else {}
    return {**everybody, "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{bucket}", **below}


def _parse_folder_statement(statement: msgspec.Raw, bucket: str) -> tuple[str, Openness] | None:
    """Return the folder that a statement makes public, and in which way. Returns None if `_public_folder_statement` did
    not generate the statement."""
    kind: Openness = "listed"
    match found := msgspec.json.decode(statement):
        case {"Condition": {"StringLike": {"s3:prefix": str(pattern)}}}:
            pass
        case {"Action": "s3:GetObject", "Resource": str(resource)}:
            pattern, kind = resource.partition("/")[2], "readable"
        case _:
            pattern = "*"
    folder = re.sub(r"\$\{([*?$])\}", r"\1", pattern[:-1])
    return (
        (folder, kind) if folder[-1:] in ("", "/") and found == _public_folder_statement(bucket, folder, kind) else None
    )


def _replace_statements(policy: str | None, statements: list[msgspec.Raw]) -> str | None:
    if not statements:
        return None
    old = _RawPolicy("2012-10-17") if policy is None else msgspec.json.decode(policy, type=_RawPolicy)
    return msgspec.json.encode(replace(old, statement=msgspec.Raw(msgspec.json.encode(statements)))).decode()


def _raw_statements(document: _RawPolicy) -> list[msgspec.Raw]:
    raw = document.statement
    return msgspec.json.decode(raw, type=list[msgspec.Raw]) if bytes(raw).lstrip()[:1] == b"[" else [raw]


def _parse_mode_statement(statement: msgspec.Raw, bucket: str) -> AccessMode | None:
    found = msgspec.json.decode(statement)
    return next((mode for mode in _SIDS if found == _access_mode_statement(mode, bucket)), None)


def _find_minio_statements(
    statements: list[msgspec.Raw], bucket: str, actions: tuple[list[str], list[str]]
) -> list[msgspec.Raw]:
    """Return the two statements in MinIO's format that allow everybody these actions, or an empty list unless the
    policy has both."""
    pair = [
        {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": allowed, "Resource": [f"arn:aws:s3:::{resource}"]}
        for allowed, resource in zip(actions, (bucket, f"{bucket}/*"), strict=True)
    ]
    decoded = [msgspec.json.decode(raw) for raw in statements]
    for statement in decoded:
        if statement.get("Sid") == "":
            del statement["Sid"]
        if isinstance(statement.get("Action"), list):
            statement["Action"].sort(key=str)  # MinIO writes the actions in any order
    if not all(each in decoded for each in pair):
        return []
    return [raw for raw, statement in zip(statements, decoded, strict=True) if statement in pair]
