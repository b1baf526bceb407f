"""Converts policies that were written for MinIO to IAM policies with the same meaning. Pure."""

import json
import re
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any

import msgspec

from api.access.policies.actions import matching_actions
from api.access.policies.document import parse
from api.access.policies.faults import PolicyFault
from cluster.errors import Refused
from cluster.text import decode_json

OF_ROOT = "/keys-of-root/"
"""The path of the users that stand for further keys of the root user. They have the policy `ADMINISTRATOR`."""
ADMINISTRATOR = "arn:aws:iam::aws:policy/ClusterAdministrator"

DISABLED = "DisabledUser"
"""The name of the inline policy of a disabled user."""
DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'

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

_VERSION = "2012-10-17"

_ADMIN = {
    "AddUserToGroup": "AddUserToGroup CreateGroup",
    "AttachUserOrGroupPolicy": "AttachGroupPolicy AttachUserPolicy DetachGroupPolicy DetachUserPolicy",
    "CreatePolicy": "CreatePolicy CreatePolicyVersion DeletePolicyVersion",
    "CreateServiceAccount": "CreateAccessKey",
    "CreateUser": "CreateAccessKey CreateUser",
    "DataUsageInfo": "trilith:ReadStatus",
    "DeletePolicy": "DeletePolicy DeletePolicyVersion",
    "DeleteUser": "DeleteAccessKey DeleteUser",
    "DisableUser": "PutUserPolicy UpdateAccessKey",
    "EnableUser": "DeleteUserPolicy UpdateAccessKey",
    "GetBucketQuota": "trilith:ReadStatus",
    "GetGroup": "GetGroup ListAttachedGroupPolicies",
    "GetPolicy": "GetGroupPolicy GetPolicy GetPolicyVersion GetUserPolicy",
    "GetUser": "GetUser ListAttachedUserPolicies ListGroupsForUser",
    "ListGroups": "ListGroups",
    "ListServiceAccounts": "ListAccessKeys",
    "ListUserPolicies": "GetPolicyVersion ListEntitiesForPolicy ListPolicies",
    "ListUsers": "ListAttachedUserPolicies ListGroupsForUser ListUsers",
    "RemoveServiceAccount": "DeleteAccessKey",
    "RemoveUserFromGroup": "DeleteGroup RemoveUserFromGroup",
    "ServerInfo": "trilith:ReadStatus",
    "SetBucketQuota": "trilith:ManageQuotas",
    "UpdatePolicyAssociation": "AttachGroupPolicy AttachUserPolicy DetachGroupPolicy DetachUserPolicy",
    "UpdateServiceAccount": "UpdateAccessKey",
}
"""For each of MinIO's `admin:` actions, the actions that the same calls need here; by default they are IAM's."""

_IMPLIED = ("s3:ForceDeleteBucket", "s3:HeadBucket", "s3:Listen", "s3:PutObjectFanOut", "s3:ResetBucketReplication")
"""The beginnings of MinIO's own actions of S3, whose requests other actions decide here."""


def from_minio(text: bytes) -> str:
    """The IAM policy for a policy that a client of MinIO sends. Such a client shows no warning, so an action is dropped
    only if that gives nobody more rights, and if it is not mistyped. Raises Refused (MalformedPolicy)."""
    try:
        document = decode_json(text, dict[str, Any])
        given = msgspec.convert(_listed(document.get("Statement")), list[dict[str, Any]])
        for statement in given:
            ignored = ("admin:", "kms:", *(_IMPLIED if statement.get("Effect") == "Allow" else ()))
            for action in map(str, _listed(statement.get("Action")) + _listed(statement.get("NotAction"))):
                if not action.startswith(ignored):
                    matching_actions(action)
    except (ValueError, msgspec.ValidationError, PolicyFault) as error:
        raise Refused("MalformedPolicy", f"the policy is not valid: {error}") from None
    if not (converted := convert_with_administration(document)[0]):
        raise Refused("MalformedPolicy", "the policy has no action that this server has")
    return converted


def convert_with_administration(document: Mapping[str, Any]) -> tuple[str, tuple[str, ...]]:
    """As `convert_policy`, but `admin:` actions become the actions that the same calls need here."""
    given = _listed(document.get("Statement"))
    if not all(isinstance(statement, dict) for statement in given):
        raise Refused("MalformedPolicy", "a statement of the policy is not an object")
    text, dropped = convert_policy(document)
    statements = json.loads(text or "{}").get("Statement", [])
    statements += [added for statement in given for added in _administration(statement)]
    text = json.dumps({"Version": _VERSION, "Statement": statements}) if statements else ""
    return text, tuple(action for action in dropped if not _administration({"Action": action}))


def is_administrator(document: Mapping[str, Any]) -> bool:
    """Whether a policy allows everything in MinIO, as the built-in `consoleAdmin` does."""
    statements = _listed(document.get("Statement"))
    general = [one for one in statements if not one.get("Condition") and _is_about_all(one)]
    actions = [action for one in general if one.get("Effect") == "Allow" for action in _listed(one.get("Action"))]
    return "admin:*" in actions and "s3:*" in actions and not has_deny(document)


def convert_policy(document: Mapping[str, Any]) -> tuple[str, tuple[str, ...]]:
    """Convert a MinIO policy to an IAM policy with the same meaning.

    Returns the policy and the dropped actions, which only MinIO has (`admin:*`). The policy is an empty string if no
    statement remains. Raises Refused (MalformedPolicy) if a part of it would have no effect here, such as a condition
    key that only MinIO has: IAM would store it, and a Deny would be lost unnoticed.
    """
    statements: list[dict[str, Any]] = []
    dropped = []
    for statement in _listed(document.get("Statement")):
        kept = {name: value for name, value in statement.items() if value and name != "Principal"}
        sid = re.sub(r"[^A-Za-z0-9]", "", str(kept.pop("Sid", "")))
        if sid and all(sid != each.get("Sid") for each in statements):
            kept = {"Sid": sid, **kept}
        for element in ("Action", "NotAction"):
            if element in kept:
                actions = _listed(kept[element])
                kept[element] = _with_versions([action for action in actions if _is_known(action)])
                dropped += [str(action) for action in actions if action not in kept[element]]
        for element in ("Resource", "NotResource"):
            if element in kept:
                grants = (kept.get("Effect") == "Allow") == (element == "Resource")
                kept[element] = _with_buckets(_listed(kept[element]), grants=grants)
        if kept.get("Action") and all(action.startswith("sts:") for action in kept["Action"]):
            kept.setdefault("Resource", ["*"])
        if kept.get("Action") or "NotAction" in kept:
            statements.append(kept)
    version = document.get("Version") or _VERSION
    text = json.dumps({"Version": version, "Statement": statements}) if statements else ""
    if text:
        checked = json.dumps({"Version": version, "Statement": [*map(_applying_somewhere, statements)]})
        checked = re.sub(r"ldap:user(name)?\b", "aws:userid", checked)  # these keys have an effect from level 4 on
        parse(checked, "identity", level=2)  # the rules of that level refuse such parts
    return text, tuple(dict.fromkeys(dropped))


def has_deny(document: Mapping[str, Any]) -> bool:
    """Whether the policy has a Deny statement. A user who loses such a policy may gain rights."""
    return any(not isinstance(one, dict) or one.get("Effect") != "Allow" for one in _listed(document.get("Statement")))


def merged_policy(documents: Iterable[str]) -> str:
    """One document with the statements of several, to be shown."""
    statements = [one for document in documents for one in _listed(json.loads(document)["Statement"])]
    return json.dumps({"Version": _VERSION, "Statement": statements})


def _administration(statement: Mapping[str, Any]) -> list[dict[str, Any]]:
    """A statement for the `admin:` actions that concern this server, and for denied `kms:` actions."""
    written = [*map(str, _listed(statement.get("Action")))]
    patterns = [action for action in written if action.startswith("admin:")]
    matched = [own for name, own in _ADMIN.items() if any(fnmatchcase(f"admin:{name}", one) for one in patterns)]
    actions = sorted({action if ":" in action else f"iam:{action}" for own in matched for action in own.split()})
    if statement.get("Effect") == "Deny":
        if len(matched) == len(_ADMIN) or (statement.get("NotAction") and _is_about_all(statement)):
            actions = ["iam:*", "trilith:*"]  # `consoleAdmin` allows more of these than `_ADMIN` has
        actions += [action for action in written if action.startswith("kms:")]
    kept = {name: statement[name] for name in ("Effect", "Condition") if statement.get(name)}
    return [kept | {"Action": actions, "Resource": ["*"]}] if actions else []


def _is_about_all(statement: Mapping[str, Any]) -> bool:
    resources = _listed(statement.get("Resource"))
    return not statement.get("NotResource") and (not resources or "arn:aws:s3:::*" in resources)


def _applying_somewhere(statement: dict[str, Any]) -> dict[str, Any]:
    """An Allow whose actions fit none of its resources is common in MinIO, and harmless."""
    is_harmless = statement.get("Effect") == "Allow" and "Resource" in statement
    return statement | {"Resource": [*statement["Resource"], "*"]} if is_harmless else statement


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
