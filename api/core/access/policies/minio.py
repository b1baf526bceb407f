"""Supports policies that were written for MinIO. Does no I/O.

Such a policy is stored as it was given, with the additional element `"Dialect": "MinIO"`. It is translated to IAM
statements when it is compiled, so decisions only deal with IAM's actions. A request that needs a MinIO-specific action
carries that action in the condition key `MINIO_ACTION_KEY`.

Some differences from MinIO are deliberate (docs/reference/minio.md). A Deny of reading or listing also denies
attributes and listings of versions, which reveal the same data. A mistyped element is refused, because the rest of the
policy would allow too much. An Allow with NotAction does not allow administration, so that nobody becomes an
administrator by omission. An `admin:` action grants only permissions that its caller has, because the caller would
otherwise be root in effect. `${ldap:username}` has the directory's spelling, so that another spelling cannot evade a
Deny.

`admin:*` together with `s3:*` makes a user an administrator.

A bucket policy applies to all requests, so that a Deny in it takes effect, and its `s3:GetObject` does not cover old
versions, so that replaced content stays private. Listening for events, forced deletes and deleting CORS rules need no
action of their own, because they allow nothing beyond the S3 action.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import Any

import msgspec

from api.core.access.policies.actions import ACTIONS, expand_action_pattern, expand_action_pattern_strictly
from api.core.access.policies.condition_keys import (
    MINIO_ACTION_KEY,
    MINIO_KMS_NAME_KEY,
    MINIO_ONLY_KEYS,
    is_known_condition_key,
    spelling_hint,
)
from api.core.access.policies.conditions import Condition
from api.core.access.policies.faults import PolicyFault, format_json_value
from api.core.access.policies.json_text import JsonObject, require_object, require_strings
from api.core.access.policies.minio_actions import (
    ADMIN_ACTION_EQUIVALENTS,
    IMPLIED_ACTIONS,
    IMPLIED_OBJECT_ACTIONS,
    MINIO_ONLY_ACTIONS,
    PARTIAL_ACTIONS,
    match_minio_actions,
)
from api.core.access.policies.statements import ELEMENTS
from cluster.errors import Refused
from cluster.text import decode_json
from metaraft.protocol.iam.model import DIALECT

ROOT_KEYS_PATH = "/keys-of-root/"
"""The IAM path of the users that represent additional access keys of MinIO's root user. They have the policy
`ADMINISTRATOR_POLICY_ARN`."""
ADMINISTRATOR_POLICY_ARN = "arn:aws:iam::aws:policy/ClusterAdministrator"

type Json = dict[str, Any]

_VERSION = "2012-10-17"
_EVERYTHING = {"Action": ["*", "trilith:*"], "Resource": "*"}
# Use a placeholder statement that has no effect, because an IAM policy needs at least one statement.
_NO_OP_STATEMENT = {"Effect": "Allow", "Action": "kms:Status", "Resource": "*"}

_WHOLE_BUCKET = re.compile(r"(arn:aws:s3:::[^/]+)/\**")
"""Matches a resource such as `BUCKET/*`. MinIO matches a request for a bucket as `BUCKET/`, so this resource also
covers the bucket itself."""
_ALL_RESOURCES = re.compile(r"\*|arn:aws:s3:::\*+(/\**)?")
_KMS_ARN_PREFIX = "arn:minio:kms:::"

_KEYS_DEFAULTING_TO_EMPTY = ("aws:referer", "aws:useragent", "s3:versionid")
"""The condition keys that MinIO treats as an empty string when a request lacks them."""


def validate_minio_policy(text: bytes) -> str:
    """Validate an identity policy from a MinIO client, and return the document to store.

    MinIO clients do not display warnings, so a mistyped action is an error. Raises Refused (MalformedPolicy).
    """
    try:
        stored = mark_as_minio_policy(decode_json(text, dict[str, Any]))
    except ValueError as error:
        raise Refused("MalformedPolicy", f"the policy is not valid: {error}") from None
    for action in unknown_actions(stored):
        hint = "".join(
            f"; did you mean {near}?" for near in get_close_matches(action, [*MINIO_ONLY_ACTIONS, *ACTIONS], 1)
        )
        raise Refused(
            "MalformedPolicy", f"the policy is not valid: there is no action {format_json_value(action)}{hint}"
        )
    return stored


def mark_as_minio_policy(document: Mapping[str, Any]) -> str:
    """Normalize a MinIO policy, add the `Dialect` element that marks it as a MinIO policy, and return the document to
    store. Raises Refused (MalformedPolicy)."""
    try:
        policy: Json = {DIALECT: "MinIO", "Version": _VERSION} | _normalize_elements(
            document, ("Version", "Id", "Statement")
        )
        policy["Statement"] = [_normalize_elements(one, ELEMENTS) for one in as_list(policy.get("Statement"))]
    except PolicyFault as fault:
        raise Refused("MalformedPolicy", f"the policy is not valid: {fault}") from None
    return msgspec.json.encode(policy).decode()


def strip_dialect_element(stored: str) -> str:
    """Return a stored policy without the `Dialect` element that marks it as a MinIO policy, as MinIO clients expect to
    read it."""
    policy = json.loads(stored)
    return msgspec.json.encode(policy).decode() if isinstance(policy, dict) and policy.pop(DIALECT, None) else stored


def unknown_actions(stored: str) -> Iterator[str]:
    """Yield the actions in a stored MinIO policy that neither MinIO nor Trilith has."""
    for statement in json.loads(stored)["Statement"]:
        for action in map(str, as_list(statement.get("Action")) + as_list(statement.get("NotAction"))):
            try:
                is_known = (
                    match_minio_actions([action])
                    or expand_action_pattern_strictly(action)
                    or not action.startswith("kms:")
                )
            except PolicyFault:
                is_known = False
            if not is_known:
                yield action


def is_administrator_policy(document: Mapping[str, Any]) -> bool:
    """Return whether a policy allows everything in MinIO, as the built-in `consoleAdmin` does."""
    if has_deny_statement(document):
        return False
    general = [
        one for one in as_list(document.get("Statement")) if not one.get("Condition") and _covers_all_resources(one)
    ]
    actions = [action for one in general for action in as_list(one.get("Action"))]
    return "*" in actions or ("admin:*" in actions and "s3:*" in actions)


def has_deny_statement(document: Mapping[str, Any]) -> bool:
    """Return whether the policy has a Deny statement. A user who loses such a policy may gain permissions."""
    return any(not isinstance(one, dict) or one.get("Effect") != "Allow" for one in as_list(document.get("Statement")))


def merged_policy(documents: Iterable[str]) -> str:
    """Merge the statements of several policies into one document, for display."""
    statements = [one for document in documents for one in as_list(json.loads(document)["Statement"])]
    return json.dumps({"Version": _VERSION, "Statement": statements})


def as_list(value: Any) -> list[Any]:
    """Convert a policy element that is empty, a single value or a list into a list."""
    return value if isinstance(value, list) else [value] if value else []


def _normalize_elements(given: object, known: tuple[str, ...]) -> Json:
    """Return the known, non-empty elements of a JSON object under their standard names.

    MinIO ignores the letter case of elements, and drops unknown elements. Here a likely typo raises PolicyFault,
    because a mistyped `Condition` must not be dropped.
    """
    if not isinstance(given, Mapping):
        raise PolicyFault(f"{format_json_value(given)} is not a JSON object")
    names, found = {name.lower(): name for name in known}, {}
    for written, value in given.items():
        name = names.get(written.lower())
        if name is None and (near := get_close_matches(written.lower(), names, 1, cutoff=0.75)):
            raise PolicyFault(f"{format_json_value(written)} is not a policy element; did you mean {names[near[0]]}?")
        if name in found:
            raise PolicyFault(f"{name} is given twice")
        if name and value:
            found[name] = value
    return found


# ---- the translation of identity policies


def translate_to_iam(policy: JsonObject) -> list[tuple[int, Json]]:
    """Translate a MinIO identity policy into IAM statements, each with the number of the statement that it came from.
    Raises PolicyFault if the policy is invalid."""
    found: list[tuple[int, Json]] = []
    for number, value in enumerate(as_list(policy["Statement"]), 1):
        try:
            given = require_object(value, "the statement", ELEMENTS)
            if given.get("Effect") not in ("Allow", "Deny") or ("Action" in given) == ("NotAction" in given):
                raise PolicyFault("the statement needs the Effect Allow or Deny, and either Action or NotAction")
            conditions = _translate_conditions(given.get("Condition", JsonObject()))
            for part in (*_translate_storage_actions(given), *_translate_admin_actions(given)):
                both = {operator: dict(keys) for operator, keys in conditions.items()}
                for operator, keys in part.get("Condition", {}).items():
                    both.setdefault(operator, {}).update(keys)
                found.append((number, {"Effect": given["Effect"], **part} | ({"Condition": both} if both else {})))
        except PolicyFault as fault:
            raise PolicyFault(f"statement {number}: {fault}") from None
    if is_administrator_policy(policy):
        return [(1, {"Effect": "Allow", **_EVERYTHING})]
    return found or [(1, _NO_OP_STATEMENT)]


def _translate_storage_actions(given: JsonObject) -> Iterator[Json]:
    """Yield the IAM statements for all actions of a MinIO statement except its `admin:` and `kms:` actions."""
    element = "Action" if "Action" in given else "NotAction"
    written = require_strings(given[element], element)
    actions = [
        one
        for one in written
        if not match_minio_actions([one]) or (expand_action_pattern(one) and not one.startswith("kms:"))
    ]
    actions = [one for one in actions if not one.startswith("admin:")]
    if "s3:GetObjectVersion" in actions and "s3:GetObject" not in actions:
        actions.append("s3:GetObject")
    matched = set[str]().union(*map(expand_action_pattern, actions))
    added = [
        one
        for action, more in IMPLIED_ACTIONS.items()
        if action in matched
        for one in more.split()
        if one not in matched
    ]
    if element == "NotAction":
        added += [one for action, more in IMPLIED_OBJECT_ACTIONS.items() if action in matched for one in more]
    covered = matched.union(added) if element == "Action" else ACTIONS.keys() - matched.union(added)
    if actions and element == "Action" and all(one.startswith("sts:") for one in actions):
        yield {"Action": actions} | (_translate_resources(given) or {"Resource": ["*"]})
    elif actions or element == "NotAction":
        yield from _add_resources_to_statement(
            given, {element: actions + added or [_NO_OP_STATEMENT["Action"]]}, covered
        )
    of_acls = {one for action, more in IMPLIED_OBJECT_ACTIONS.items() if action in covered for one in more}
    if of_acls and (element == "Action" or given["Effect"] == "Deny"):
        objects, written_on = _resources_for_bucket_objects(given), _translate_resources(given).get("Resource", ())
        is_implied = of_acls <= covered and "Resource" in objects and {*objects["Resource"]} <= {*written_on}
        if objects and not is_implied:
            yield {"Action": sorted(of_acls)} | objects
    own = match_minio_actions(written)
    for name, action in PARTIAL_ACTIONS.items():
        # In MinIO, an Allow of s3:ForceDeleteBucket has no effect without s3:DeleteBucket.
        is_idle = name == "s3:ForceDeleteBucket" and given["Effect"] == "Allow"
        if (name in own) == (element == "Action") and action not in covered and not is_idle:
            yield from _add_resources_to_statement(
                given, {"Action": action, "Condition": {"StringEquals": {MINIO_ACTION_KEY: name}}}, {action}
            )


def _add_resources_to_statement(given: JsonObject, part: Json, actions: set[str]) -> Iterator[Json]:
    """Yield the partly built IAM statement `part`, completed with the resources of the MinIO statement `given`.
    `actions` are all actions that the part covers."""
    if len(found := _translate_resources(given)) != 1:
        raise PolicyFault("the statement needs either Resource or NotResource")
    [(element, resources)] = found.items()
    buckets = [bucket_match[1] for one in resources if (bucket_match := _WHOLE_BUCKET.fullmatch(one))]
    with_buckets = [*dict.fromkeys(resources + buckets)]
    if not any("*" in one.rstrip("*") or "?" in one or f"{one}/" in resources for one in buckets):
        yield part | {element: with_buckets}
        return
    # The bucket pattern `*-logs` would also match the object `other/x-logs`, so it must not be a resource of actions on
    # objects.
    rest = {name: value for name, value in part.items() if name == "Condition"}
    for types, patterns in ((("object",), resources), (("bucket", "none"), with_buckets)):
        if some := sorted(one for one in actions if one.startswith("s3:") and ACTIONS[one] in types):
            yield rest | {"Action": some, element: patterns}


def _resources_for_bucket_objects(given: JsonObject) -> dict[str, list[str]]:
    """Return the Resource or NotResource element for all objects in the buckets that a statement covers. It is empty if
    the statement covers no bucket."""
    [(element, resources)] = _translate_resources(given).items()
    grants, found = (given["Effect"] == "Allow") == (element == "Resource"), []
    for one in resources:
        bucket = bucket_match[1] if (bucket_match := _WHOLE_BUCKET.fullmatch(one)) else one
        is_wider = "*" in bucket.rstrip("*") or "?" in bucket  # `*-logs/*` also matches the object `other/x-logs/k`
        if "/" not in bucket and not (grants and is_wider):
            found.append(one if one.endswith("*") else f"{bucket}/*")
    if found:
        return {element: [*dict.fromkeys(found)]}
    return {"Resource": ["*"]} if element == "NotResource" else {}


def _translate_resources(given: JsonObject) -> dict[str, list[str]]:
    found = {name: require_strings(given[name], name) for name in ("Resource", "NotResource") if name in given}
    for resource in (one for resources in found.values() for one in resources):
        if resource != "*" and not re.match(r"arn:aws:(s3:::[^/]|(iam|kms|sts):)", resource):
            raise PolicyFault(
                f"Resource: {format_json_value(resource)} is not a valid resource; write it like arn:aws:s3:::BUCKET"
            )
    return {name: [*map(_translate_variables, resources)] for name, resources in found.items()}


def _translate_admin_actions(given: JsonObject) -> Iterator[Json]:
    """Yield the IAM statements for the `admin:` and `kms:` actions of a MinIO statement. As with `trilith:` actions,
    `NotAction` never allows them."""
    denies, is_about_all = given["Effect"] == "Deny", _covers_all_resources(given)
    keys = [
        one.removeprefix(_KMS_ARN_PREFIX)
        for one in map(str, as_list(given.get("Resource")))
        if one.startswith(_KMS_ARN_PREFIX)
    ]
    if "Action" in given:
        written = require_strings(given["Action"], "Action")
        general = ("admin:", "kms:") if denies or keys else "admin:"
        own = match_minio_actions(one for one in written if is_about_all or one.startswith(general))
    else:
        own = (
            {*MINIO_ONLY_ACTIONS} - match_minio_actions(require_strings(given["NotAction"], "NotAction"))
            if denies and is_about_all
            else set()
        )
    if not (calls := sorted(one for one in own if not one.startswith("s3:"))):
        return
    for service in ("admin:", "kms:"):
        if own >= match_minio_actions([f"{service}*"]):
            calls = [one for one in calls if not one.startswith(service)] + [f"{service}*"]
    of_keys = {"StringLikeIfExists": {MINIO_KMS_NAME_KEY: keys}} if keys else {}
    yield _EVERYTHING | {"Condition": {"StringLike": {MINIO_ACTION_KEY: calls}, **of_keys}}
    elsewhere = {
        one if ":" in one else f"iam:{one}" for name in own for one in ADMIN_ACTION_EQUIVALENTS.get(name, "").split()
    }
    if denies and "admin:*" in calls:
        elsewhere = {"iam:*", "trilith:*"}
    if elsewhere:
        yield {"Action": sorted(elsewhere), "Resource": "*", "Condition": {"Null": {MINIO_ACTION_KEY: "true"}}}


def _translate_conditions(given: object) -> dict[str, Json]:
    found: dict[str, Json] = {}

    def add(operator: str, key: str, values: list[str]) -> None:
        keys = found.setdefault(operator, {})
        # IAM ignores the letter case of condition keys, so an upper-case spelling lets the same key appear twice under
        # one operator.
        free = [one for one in (key, key.upper()) if one not in keys]
        if not free:
            raise PolicyFault(f"Condition: {operator} has {format_json_value(key)} twice")
        keys[free[0]] = values

    for operator, keys in require_object(given, "Condition").items():
        if not keys:
            raise PolicyFault(f"Condition: {operator} has no condition key")
        for written, wanted in require_object(keys, f"Condition: {operator}").items():
            if not (
                is_known_condition_key(written)
                or is_known_condition_key(f"{written}/tag")
                or written.lower() in MINIO_ONLY_KEYS
            ):
                raise PolicyFault(
                    f"Condition: {format_json_value(written)} is not a condition key{spelling_hint(written)}"
                )
            key = "aws:username" if written == "aws:userid" else written
            values = [
                *map(_translate_variables, require_strings(wanted, f"Condition: {operator}: {key}", scalars=True))
            ]
            condition = Condition(operator, key, values, variables=True)
            if_missing = in_minio = condition.holds({})
            if condition.key in _KEYS_DEFAULTING_TO_EMPTY and operator.startswith("String"):
                in_minio = condition.holds({condition.key: ""})
            elif operator in ("NumericNotEquals", "DateNotEquals"):
                in_minio = False
            add(f"{operator}IfExists" if in_minio and not if_missing else operator, key, values)
            if if_missing and not in_minio:
                add("Null", key, ["false"])
    return found


def _translate_variables(text: str) -> str:
    """Translate the policy variables in a MinIO string to IAM. In MinIO a user's id is its name, and a malformed
    variable is plain text."""
    return re.sub(r"\$(?=\{(?![^\s,'{}]+(,\s*'[^']*')?\}))", "${$}", text.replace("${aws:userid}", "${aws:username}"))


def _covers_all_resources(statement: Mapping[str, Any]) -> bool:
    resources = as_list(statement.get("Resource"))
    return not statement.get("NotResource") and (
        not resources or any(_ALL_RESOURCES.fullmatch(str(one)) for one in resources)
    )
