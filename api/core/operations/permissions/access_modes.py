"""Access modes: one-word presets for who may list and read a bucket. Does no I/O.

A mode is one statement of the bucket's policy, recognized by its exact content. All other statements of the policy are
preserved byte for byte. Those statements and ACLs can make the bucket public in any mode, so a report of the mode also
lists them. The two statements with which MinIO makes a bucket public count as the mode public-read.

A **public folder** is written as one statement, with a second statement if everybody may list the folder. Clients
such as `mc` respell and merge these statements. So the policy engine decides which folders are public, and closing a
folder removes it from every statement that grants it to everybody.

A published **website** is one statement, which lets everybody read the objects, but not list them. Turning the website
off removes that statement, and so does every access mode but public-read.
"""

import re
from collections.abc import Collection, Iterator
from shlex import quote
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from api.core.access.policies.acl import public_grants
from api.core.access.policies.actions import ACTIONS, expand_action_pattern
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.decision import Caller, decide
from api.core.access.policies.folders import find_statements_that_open_folder
from api.core.access.policies.public_access import is_open_to_some_network, is_public_statement
from api.core.access.policies.statements import Statement, resource_types
lazy from api.core.access.policies.minio import as_list

type AccessMode = Literal["private", "public-read", "authenticated-read"]

type Openness = Literal["readable", "listed"]

_SIDS: dict[AccessMode, str] = {"public-read": "PublicRead", "authenticated-read": "AuthenticatedRead"}

OBJECT_ACLS = "ACLs of its objects"
"""The name of the exposure that stands for all object ACLs that were not read."""

_WEBSITE_SID = "PublicWebsite"

_FOLDER_ACTIONS = ({"s3:GetObject"}, {"s3:ListBucket"})
"""The actions of the two statements of a public folder."""

_ANY_NAME = "\0"
"""An object name that a policy can match only with a wildcard."""

_MINIO_READ = (["s3:GetBucketLocation", "s3:ListBucket"], ["s3:GetObject"])
_MINIO_READ_WRITE = (
    ["s3:GetBucketLocation", "s3:ListBucket", "s3:ListBucketMultipartUploads"],
    ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:GetObject", "s3:ListMultipartUploadParts", "s3:PutObject"],
)
"""The sorted actions on the bucket and on its objects that `mc anonymous set download` and `set public` allow."""


class Exposure(msgspec.Struct, frozen=True):
    """A policy statement or ACL that makes a bucket public regardless of its access mode, and how to remove that
    access.

    `certain` is false if the exposure depends on the ACLs of objects that were not read, or on the network of the
    client.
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
    mode.

    Only the response to closing a folder has `was_public`, which says whether that changed the policy.
    `folder_still_public` is empty, because closing a folder fails if the folder stays public.
    """

    access: AccessMode
    other_statements: int
    still_public: tuple[Exposure, ...] = ()
    public_folders: tuple[PublicFolder, ...] = ()
    was_public: bool | None = None
    folder_still_public: tuple[Exposure, ...] = ()


def build_access_report(rules: Rules, bucket: str) -> AccessReport:
    """Return the access mode of a bucket, and everything else that opens the bucket to everybody or to every user."""
    mode, others = split_policy_into_mode_and_rest(None if rules.policy is None else rules.policy.text, bucket)
    if rules.is_restricted_to_owner:
        return AccessReport(mode, len(others))
    named = dict.fromkeys(folder for raw in others for folder in _folders_of_statement(raw, bucket))
    folders = tuple(filter(None, (_check_public_folder(rules, bucket, folder) for folder in named)))
    return AccessReport(mode, len(others), (*_policy_exposures(rules, bucket), *_acl_exposures(rules, bucket)), folders)


def find_folder_exposures(rules: Rules, bucket: str, folder: str) -> tuple[Exposure, ...]:
    """Return everything that may let the public access or list some key in a folder."""
    if rules.is_restricted_to_owner:
        return ()
    opening, written = find_statements_that_open_folder(rules, bucket, folder), _written_statements(rules)
    reading = _find_minio_statements(written, bucket, _MINIO_READ)
    found: list[Exposure] = []
    for statement in opening:
        raw = written[statement.number - 1]
        mode = "public-read" if raw in reading else _parse_mode_statement(raw, bucket)
        if mode is not None:
            found.append(Exposure(f"the access mode {mode}", f"`trilith bucket set {bucket} --access private`"))
        else:
            found += _statement_exposures(statement, raw, bucket, folder)
    return (*dict.fromkeys(found), *_acl_exposures(rules, bucket))


def _check_public_folder(rules: Rules, bucket: str, folder: str) -> PublicFolder | None:
    """Return the folder if the policy engine lets an anonymous caller read objects in it."""
    arn = f"arn:aws:s3:::{bucket}"
    if not decide(Caller(), "s3:GetObject", f"{arn}/{folder}{_ANY_NAME}", {}, rules).allowed:
        return None
    return PublicFolder(folder, decide(Caller(), "s3:ListBucket", arn, {"s3:prefix": folder}, rules).allowed)


def _policy_exposures(rules: Rules, bucket: str) -> Iterator[Exposure]:
    written = _written_statements(rules)
    # MinIO's two read-write statements grant more than the access mode public-read, so they are still reported as
    # public access beyond the mode (an `Exposure`).
    reading = _find_minio_statements(written, bucket, _MINIO_READ)
    for statement, raw in _statements_with_text(rules):
        is_open = is_open_to_some_network(statement) and statement.actions != {"s3:GetBucketLocation"}
        if is_open and _parse_mode_statement(raw, bucket) is None and raw not in reading:
            yield from _statement_exposures(statement, raw, bucket, "")


def _statement_exposures(statement: Statement, raw: msgspec.Raw, bucket: str, near: str) -> list[Exposure]:
    """Describe an open statement. If it has no Sid and only lets everybody read or list folders, name those folders
    that contain the folder `near` or are in it."""
    if _is_website_statement(raw, bucket):
        return [Exposure("its website", f"`trilith website {bucket} --off`")]
    if folders := [
        one for one in _plain_folders(statement, raw, bucket) if one.startswith(near) or near.startswith(one)
    ]:
        what = "public folder" if "s3:GetObject" in statement.actions else "public listing of"
        names = (f"{bucket}/{folder}" for folder in folders)
        return [Exposure(f"the {what} {name}", f"`trilith share {quote(name)} --private`") for name in names]
    sid, is_public = f" ({statement.sid})" if statement.sid else "", is_public_statement(statement)
    by = f"statement {statement.number}{sid} of its policy" + ", for some networks" * (not is_public)
    remedy = f"`trilith policy set {bucket} FILE` without that statement, or `trilith policy remove {bucket}`"
    return [Exposure(by, remedy, is_public)]


def _plain_folders(statement: Statement, raw: msgspec.Raw, bucket: str) -> list[str]:
    """Return the folders of a statement that has no Sid and only lets everybody read or list folders, as the statements
    of `trilith share --public` do. Return an empty list for any other statement."""
    folders, rest = _folders_of_statement(raw, bucket), raw
    for folder in folders:
        rest = _statement_without_folder(rest, bucket, folder) or msgspec.Raw(b"{}")
    return folders if rest == msgspec.Raw(b"{}") and statement.actions in _FOLDER_ACTIONS and not statement.sid else []


def find_public_folders(rules: Rules, bucket: str) -> tuple[list[str], list[str]]:
    """Return the folders that the policy opens in the way of `trilith share --public`, and the folders that its other
    statements open."""
    plain: dict[str, None] = {}
    others: dict[str, None] = {}
    for statement, raw in _statements_with_text(rules):
        folders = _plain_folders(statement, raw, bucket)
        (plain if folders else others).update(dict.fromkeys(folders or _folders_of_statement(raw, bucket)))
    return [*plain], [*others]


def policy_without_public_folders(rules: Rules, bucket: str, folders: Collection[str]) -> str | None:
    """Return the policy without what `trilith share --public` has written for these folders, or None if no statement is
    left."""
    kept = []
    for statement, raw in _statements_with_text(rules):
        rest: msgspec.Raw | None = raw
        for folder in _plain_folders(statement, raw, bucket):
            if rest is not None and folder in folders:
                rest = _statement_without_folder(rest, bucket, folder)
        kept += [] if rest is None else [rest]
    policy = None if rules.policy is None else rules.policy.text
    return policy if kept == _written_statements(rules) else _replace_statements(policy, kept)


def _statements_with_text(rules: Rules) -> Iterator[tuple[Statement, msgspec.Raw]]:
    return zip(() if rules.policy is None else rules.policy.statements, _written_statements(rules), strict=True)


def _written_statements(rules: Rules) -> list[msgspec.Raw]:
    return _decode_statements(None if rules.policy is None else rules.policy.text)


def honours_public_acls(rules: Rules) -> bool:
    """Return whether an ACL can make the bucket or one of its objects public."""
    return not (rules.ownership == "BucketOwnerEnforced" or rules.block.ignore_acls or rules.is_restricted_to_owner)


def _acl_exposures(rules: Rules, bucket: str) -> Iterator[Exposure]:
    if not honours_public_acls(rules):
        return
    if grants := public_grants(rules.acl):
        granted = ", ".join(f"{grant.permission} for {grant.grantee.rpartition('/')[2]}" for grant in grants)
        yield Exposure(f"its ACL ({granted})", f"`aws s3api put-bucket-acl --bucket {bucket} --acl private`")
    yield Exposure(OBJECT_ACLS, remedy_for_object_acls(rules, bucket), certain=False)


def remedy_for_object_acls(rules: Rules, bucket: str) -> str:
    """Return the command that makes a bucket ignore the public ACLs of all its objects."""
    flags = {  # put-public-access-block replaces all four flags, so the command must repeat the others
        "BlockPublicAcls": True,
        "IgnorePublicAcls": True,
        "BlockPublicPolicy": rules.block.block_policy,
        "RestrictPublicBuckets": rules.block.restrict_buckets,
    }
    block = ",".join(f"{name}=true" for name, value in flags.items() if value)
    return f"`aws s3api put-public-access-block --bucket {bucket} --public-access-block-configuration {block}`"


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
    if mode != "public-read":
        statements = [raw for raw in statements if not _is_website_statement(raw, bucket)]
    if mode != "private":
        statements.append(msgspec.Raw(msgspec.json.encode(_access_mode_statement(mode, bucket))))
    return _replace_statements(policy, statements)


def policy_with_website(policy: str | None, bucket: str, *, is_published: bool) -> str | None:
    """Return the policy with or without the statement of a website, or None if no statement is left."""
    if publishes_website(policy, bucket) == is_published:
        return policy
    kept = [raw for raw in _decode_statements(policy) if not _is_website_statement(raw, bucket)]
    return _replace_statements(
        policy, kept + [msgspec.Raw(msgspec.json.encode(_website_statement(bucket)))] * is_published
    )


def publishes_website(policy: str | None, bucket: str) -> bool:
    """Return whether a policy has the statement of a website."""
    return any(_is_website_statement(raw, bucket) for raw in _decode_statements(policy))


def is_website_by_access_mode(policy: str | None, bucket: str) -> bool:
    """Return whether a website would be public only through the mode public-read, which also allows listing."""
    return split_policy_into_mode_and_rest(policy, bucket)[0] == "public-read" and not publishes_website(policy, bucket)


def _website_statement(bucket: str) -> dict[str, object]:
    return {"Sid": _WEBSITE_SID, **_public_folder_statement(bucket, "", "readable")}


def _is_website_statement(raw: msgspec.Raw, bucket: str) -> bool:
    found = msgspec.json.decode(raw)
    return (
        found.get("Sid") == _WEBSITE_SID
        and _folders_of_statement(raw, bucket) == [""]
        and as_list(found.get("Action")) == ["s3:GetObject"]
    )


def _decode_statements(policy: str | None) -> list[msgspec.Raw]:
    return [] if policy is None else _raw_statements(msgspec.json.decode(policy, type=_RawPolicy))


def policy_with_public_folder(policy: str | None, bucket: str, folder: str, openness: Openness | None) -> str | None:
    """Return the policy with the public access to a folder replaced, or removed if `openness` is None. Returns None if
    no statement is left."""
    written = _decode_statements(policy)
    others = split_policy_into_mode_and_rest(policy, bucket)[1]

    def is_replaced(raw: msgspec.Raw) -> bool:
        actions = {*as_list(msgspec.json.decode(raw).get("Action"))}
        return raw in others and (
            openness is None or (actions in _FOLDER_ACTIONS and not _is_website_statement(raw, bucket))
        )

    kept = [
        *filter(None, (_statement_without_folder(raw, bucket, folder) if is_replaced(raw) else raw for raw in written))
    ]
    if openness is None and kept == written:
        return policy
    kinds: tuple[Openness, ...] = () if openness is None else tuple(dict.fromkeys(("readable", openness)))
    added = [msgspec.Raw(msgspec.json.encode(_public_folder_statement(bucket, folder, kind))) for kind in kinds]
    return _replace_statements(policy, kept + added)


def _public_folder_statement(bucket: str, folder: str, kind: Openness) -> dict[str, object]:
    pattern = _folder_pattern(folder)
    everybody = {"Effect": "Allow", "Principal": "*"}
    if kind == "readable":
        return {**everybody, "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/{pattern}"}
    below = {"Condition": {"StringLike": {"s3:prefix": pattern}}} if folder else {}
    return {**everybody, "Action": "s3:ListBucket", "Resource": f"arn:aws:s3:::{bucket}", **below}


def _folder_pattern(folder: str) -> str:
    return re.sub(r"[*?$]", r"${\g<0>}", folder) + "*"


def _folder_entries(statement: dict[str, Any], bucket: str) -> tuple[dict[str, Any], str, dict[str, str]]:
    """Find the list in which a statement grants folders to everybody: its resources, or the prefixes of its only
    condition. Return the JSON object that has this list, the list's key, and the folder that each entry stands for."""
    arn, condition = f"arn:aws:s3:::{bucket}", statement.get("Condition", {})
    principal = statement.get("Principal")
    if statement.get("Effect") != "Allow" or "*" not in as_list(
        principal.get("AWS") if isinstance(principal, dict) else principal
    ):
        return statement, "", {}
    match [*condition.items()]:
        case []:
            holder, key = statement, "Resource"
            patterns = {
                one: one.removeprefix(f"{arn}/") for one in as_list(holder.get(key)) if one.startswith(f"{arn}/")
            }
            if as_list(statement.get("Action")) == ["s3:ListBucket"]:
                patterns = {arn: "*"} if arn in as_list(holder.get(key)) else {}
        case [("StringLike" | "StringEquals", {"s3:prefix": prefixes} as holder)] if len(holder) == 1:
            key, patterns = (
                "s3:prefix",
                {one: one.removesuffix("*") + "*" for one in as_list(prefixes) if isinstance(one, str)},
            )
        case _:
            return statement, "", {}
    folders = {entry: re.sub(r"\$\{([*?$])\}", r"\1", pattern[:-1]) for entry, pattern in patterns.items()}
    return (
        holder,
        key,
        {
            entry: folder
            for entry, folder in folders.items()
            if folder[-1:] in ("", "/") and _folder_pattern(folder) == patterns[entry]
        },
    )


def _folders_of_statement(statement: msgspec.Raw, bucket: str) -> list[str]:
    """Return the folders on which a statement grants some action to everybody."""
    return [*dict.fromkeys(_folder_entries(msgspec.json.decode(statement), bucket)[2].values())]


def _statement_without_folder(raw: msgspec.Raw, bucket: str, folder: str) -> msgspec.Raw | None:
    """Return a statement without its grant of a folder to everybody, or None if it grants nothing else."""
    holder, key, folders = _folder_entries(statement := msgspec.json.decode(raw), bucket)
    if folder not in folders.values():
        return raw
    holder[key] = [one for one in as_list(holder[key]) if folders.get(one) != folder]
    # A policy is invalid if a statement has an action that applies to none of its resources.
    if key == "Resource" and "Action" in statement:
        statement["Action"] = [one for one in as_list(statement["Action"]) if _fits_resources(one, holder[key])]
    return msgspec.Raw(msgspec.json.encode(statement)) if holder[key] and statement.get("Action") != [] else None


def _fits_resources(action: str, resources: list[str]) -> bool:
    types = frozenset[str]().union(*map(resource_types, resources))
    return any(ACTIONS[one] in types for one in expand_action_pattern(action))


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
