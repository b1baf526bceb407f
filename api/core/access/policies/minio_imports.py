"""Prevents policies that are imported from MinIO from allowing more than they did there. Does no I/O.

A policy that is set with `mc admin` applies exactly as written (`api.core.access.policies.minio`). But MinIO ignores
some parts of a policy, and its owner may never have noticed. So an import removes the parts that MinIO ignores, and
reports the parts that can still allow more.

Sources: the responses of MinIO 2023-08 to 2025-01, which `tests/migration/test_permissions.py` compares with Trilith's.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from api.core.access.policies.actions import expand_action_pattern
from api.core.access.policies.condition_keys import MINIO_ONLY_KEYS
from api.core.access.policies.conditions import Condition
from api.core.access.policies.faults import PolicyFault
from api.core.access.policies.folders import LISTING_ACTIONS
from api.core.access.policies.minio import Json, as_list, has_deny_statement
from api.core.access.policies.minio_actions import (
    IMPLIED_ACTIONS,
    PARTIAL_ACTIONS,
    VERSION_ACTIONS,
    match_minio_actions,
)
from api.core.access.policies.minio_buckets import adapt_minio_policy_to_s3, maybe_decode_policy

_INEFFECTIVE_VERSION_ACTIONS = {
    version: current
    for current, version in VERSION_ACTIONS.items()
    if version not in ("s3:GetObjectVersion", "s3:ListBucketVersions")
}
"""Maps each action on object versions that has no effect in MinIO to the action that controls those requests in
MinIO."""

_CALLER_INDEPENDENT_KEYS = frozenset(
    {"aws:currenttime", "aws:epochtime", "aws:referer", "aws:securetransport", "aws:sourceip", "aws:useragent"}
    | {"s3:delimiter", "s3:max-keys", "s3:prefix"}
)
"""The condition keys that have the same value in MinIO and in Trilith, for both signed and anonymous requests."""

_ANONYMOUS_KEY_VALUES: dict[str, tuple[str, ...]] = dict.fromkeys(MINIO_ONLY_KEYS, ()) | {
    "aws:principaltype": ("Anonymous",),
    "aws:userid": ("",),
    "aws:username": ("",),
    "ldap:username": ("",),
}
"""The condition keys about the caller, with the values that an anonymous request has in MinIO."""

_CALLER_VARIABLE = re.compile(r"\$(?=\{(aws:user|aws:groups|jwt:|ldap:))")
"""Matches the start of a policy variable that has no value in an anonymous request. MinIO then treats the variable as
plain text."""

_APPLIES_TO_USERS_WARNING = (
    "what the policy makes public is also open to every user's access key, and every user sees the bucket's name, "
    "whereas MinIO applies the policy only to anonymous requests"
)


class Widening(str):
    """A description of a difference by which a policy may give access to data that it protects in MinIO."""

    __slots__ = ()


SPLIT_LISTING = Widening(
    "a key can list versions here, but not in MinIO, if its policy allows only one of s3:ListBucket and "
    "s3:ListBucketVersions, and its user's policy allows only the other"
)


def drop_actions_ignored_by_minio(policy: Mapping[str, Any]) -> Json:
    """Return an identity policy without the actions that have no effect in MinIO."""
    statements = [_without_ignored_actions(one) if isinstance(one, dict) else one for one in _statements(policy)]
    return {**policy, "Statement": statements} if statements != _statements(policy) else {**policy}


def describe_differences_from_minio(policy: Mapping[str, Any]) -> Iterator[str]:
    """Yield a description of each way in which the imported policy differs from the original, or can allow other
    requests than in MinIO."""
    equal_keys = _CALLER_INDEPENDENT_KEYS | _ANONYMOUS_KEY_VALUES.keys() - {"aws:principaltype"}
    for statement in (one for one in _statements(policy) if isinstance(one, dict)):
        yield from _statement_differences(statement, equal_keys)


def lone_listing_actions(policy: Mapping[str, Any]) -> set[str]:
    """Return each of the two listing actions that a statement of a valid policy allows without the other.

    MinIO lists versions for a key with a policy of its own only if that policy and its user's allow the same one of
    these actions. Trilith accepts either action from each.
    """
    found = set[str]()
    for one in _statements(policy):
        if isinstance(one, dict) and one.get("Effect") == "Allow":
            named = _expand_action_patterns([*map(str, as_list(one.get("Action") or one.get("NotAction")))])
            allowed = LISTING_ACTIONS & named if one.get("Action") else LISTING_ACTIONS - named
            found |= allowed if len(allowed) == 1 else set()
    return found


def import_bucket_policy(document: bytes, bucket: str) -> tuple[bytes, list[str]]:
    """Convert a bucket policy from MinIO. Return the document to store, and a description of each difference in
    behavior.

    The document is empty if no statement has an effect in MinIO.

    MinIO applies a bucket policy only to anonymous requests. So the statements get a condition that limits them to
    those requests. A policy that only makes something public stays unchanged, because `mc anonymous` could not revoke
    it otherwise. Such a policy gives users nothing that they could not get without a signature.
    """
    if (policy := maybe_decode_policy(document)) is None:
        return document, []  # the policy parser will report what is wrong
    try:
        found = [_statement_for_anonymous_requests(one) for one in policy["Statement"]]
        statements = [_align_actions_with_minio(one) for one in found if one]
        lines = [line for one in found if one for line in _statement_differences(one, _CALLER_INDEPENDENT_KEYS)]
        allowed = _expand_action_patterns(
            [str(each) for one in statements if one.get("Effect") == "Allow" for each in as_list(one.get("Action"))]
        )
        if any(current in allowed and version not in allowed for current, version in VERSION_ACTIONS.items()):
            lines.append("only the current versions of objects are public")
        if has_deny_statement({"Statement": statements}) or any(map(_depends_on_caller, policy["Statement"])):
            statements = [*map(_restrict_to_anonymous_requests, statements)]
        elif statements:
            lines.append(_APPLIES_TO_USERS_WARNING)
    except PolicyFault, msgspec.ValidationError:
        return document, []
    if idle := [str(number) for number, one in enumerate(found, 1) if not one]:
        lines.append(f"statement {', '.join(idle)} is left out, because it matches no anonymous request")
    if statements != policy["Statement"]:
        document = msgspec.json.encode(policy | {"Version": "2012-10-17", "Statement": statements})
    return adapt_minio_policy_to_s3(document, bucket) or b"", [*dict.fromkeys(lines)]


def _statements(policy: Mapping[str, Any]) -> list[Any]:
    return as_list(policy.get("Statement"))


def _expand_action_patterns(patterns: list[str]) -> set[str]:
    return set[str]().union(*map(expand_action_pattern, patterns))


def _more_permissive_action_element(statement: Json) -> str:
    """Return `Action` or `NotAction`: the element where adding an action makes this statement (Allow or Deny) more
    permissive."""
    return "Action" if statement.get("Effect") == "Allow" else "NotAction"


def _actions_ignored_by_minio(statement: Json) -> list[str]:
    """Return the actions of a statement that would allow requests on versions in Trilith, but have no effect in
    MinIO."""
    written = [*map(str, as_list(statement.get(_more_permissive_action_element(statement))))]
    matched = _expand_action_patterns(written)
    idle = {version for version, current in _INEFFECTIVE_VERSION_ACTIONS.items() if current not in matched}
    return [one for one in written if idle & expand_action_pattern(one)]


def _without_ignored_actions(statement: Json) -> Json:
    if not (idle := _actions_ignored_by_minio(statement)):
        return statement
    element = _more_permissive_action_element(statement)
    # A statement needs at least one action, so fall back to s3:ReplicateTags, which no request needs.
    return statement | {
        element: [one for one in as_list(statement[element]) if one not in idle] or ["s3:ReplicateTags"]
    }


def _iter_conditions(statement: Json) -> Iterator[tuple[str, str, Any]]:
    """Yield the operator, the key and the values of each condition of a statement."""
    operators = statement.get("Condition")
    for operator, keys in operators.items() if isinstance(operators, dict) else ():
        yield from ((operator, key, values) for key, values in (keys.items() if isinstance(keys, dict) else ()))


def _statement_differences(statement: Json, equal_keys: frozenset[str]) -> Iterator[str]:
    """Yield a description of each way in which a statement behaves differently than in MinIO.

    `equal_keys` are the condition keys whose values are the same in both servers.
    """
    yield from (f"{action} is left out, because MinIO ignores it" for action in _actions_ignored_by_minio(statement))
    for operator, key, _ in _iter_conditions(statement):
        if operator == "Null" or key.lower() not in equal_keys:
            yield Widening(f"the condition {operator} on {key} can match different requests than in MinIO")
    for resource in map(str, as_list(statement.get("Resource")) + as_list(statement.get("NotResource"))):
        if re.fullmatch(r"[^/]*[*?][^/]*", resource) and not resource.endswith("*"):
            yield Widening(f"the resource {resource} also covers buckets here, which it may not do in MinIO")
    actions = [*map(str, as_list(statement.get("Action")))]
    matched = _expand_action_patterns(actions or ["s3:*"])
    if statement.get("Effect") != "Allow":
        if "s3:ListBucket" in matched and "s3:ListBucketVersions" not in matched:
            yield "a Deny of listing also covers the listing of versions"
        return
    if statement.get("NotResource"):
        yield Widening("NotResource allows the other resources here, but nothing in MinIO's releases of 2024")
    for part, action in PARTIAL_ACTIONS.items():
        if action in matched and part not in match_minio_actions(actions):
            yield f"{action} also allows {part} here"
    if "s3:GetObjectVersion" in matched and "s3:GetObject" not in matched:
        yield Widening("s3:GetObjectVersion alone allows reading here, but not in MinIO's releases of 2023")
    if "s3:GetObjectAcl" in matched or "s3:PutObjectAcl" in matched:
        yield (
            "the permissions on objects include their ACLs here, whereas MinIO requires a permission on the bucket's "
            "policy for ACLs"
        )


# ---- bucket policies


def _statement_for_anonymous_requests(given: Json) -> Json | None:
    """Return a statement as it applies to anonymous requests in MinIO, without conditions and variables about the
    caller.

    Returns None if it applies to no anonymous request. Raises PolicyFault or msgspec.ValidationError if it is
    malformed.
    """
    principal = given.get("Principal")
    names = as_list(principal.get("AWS") if isinstance(principal, dict) else principal)
    if not any(set(str(name)) == {"*"} for name in names):
        return None
    statement = given if names == ["*"] else given | {"Principal": "*"}
    kept: dict[str, Json] = {}
    for operator, keys in msgspec.convert(given.get("Condition") or {}, dict[str, dict[str, Any]]).items():
        for key, values in keys.items():
            if key.lower() not in _ANONYMOUS_KEY_VALUES:
                kept.setdefault(operator, {})[key] = values
                continue
            texts = [one if isinstance(one, str) else str(one).lower() for one in as_list(values) or [values]]
            if not Condition(operator, key, texts, variables=False).holds(_ANONYMOUS_KEY_VALUES):
                return None
    if kept != (given.get("Condition") or {}):
        statement = {name: value for name, value in (statement | {"Condition": kept}).items() if value}
    escaped = _CALLER_VARIABLE.sub("${$}", msgspec.json.encode(statement).decode())
    return msgspec.json.decode(escaped, type=dict[str, Any])


def _align_actions_with_minio(given: Json) -> Json:
    """Adjust a statement's actions so that it denies every request that it denies in MinIO, and allows no additional
    request."""
    element = "NotAction" if _more_permissive_action_element(given) == "Action" else "Action"
    if not (written := [*map(str, as_list(given.get(element)))]):
        return _without_ignored_actions(given)
    written += ["s3:GetObject"] * ("s3:GetObjectVersion" in written and "s3:GetObject" not in written)
    matched = _expand_action_patterns(written)
    added = [
        one
        for action, more in IMPLIED_ACTIONS.items()
        if action in matched
        for one in more.split()
        if one not in matched
    ]
    return given | {element: written + added}


def _depends_on_caller(statement: Json) -> bool:
    has_variable = b"${" in msgspec.json.encode(statement)
    return has_variable or any(key.lower() not in _CALLER_INDEPENDENT_KEYS for _, key, _ in _iter_conditions(statement))


def _restrict_to_anonymous_requests(statement: Json) -> Json:
    conditions = statement.get("Condition") or {}
    anonymous = conditions.get("StringEquals", {}) | {"aws:PrincipalType": ["Anonymous"]}
    return statement | {"Condition": conditions | {"StringEquals": anonymous}}
