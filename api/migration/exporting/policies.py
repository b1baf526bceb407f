"""Rewrites policies so that they allow no more in MinIO than in this cluster. Does no I/O.

A policy that was written for MinIO is exported unchanged. Any other policy may have parts that MinIO does not support,
or interprets more broadly. In an Allow statement, such a part is omitted, so the statement allows less. In a Deny
statement, such a part is widened, so the statement denies more. `TranslatedPolicy.lost` lists each of these parts. The
translation handles these differences:

* In MinIO, the resource `BUCKET/*` also covers the bucket itself. So actions on buckets and actions on objects get
  separate statements, each with only the resources of its kind.
* In MinIO, an action on objects also covers their versions. That matters only in versioned buckets.
* MinIO supports fewer condition keys, and reads the client's address from a header that any client can send.
* MinIO applies a bucket policy only to anonymous requests. So the Deny statements of a bucket policy are also added to
  the policy of each user to whom they may apply.

The translation uses only the actions and condition keys that MinIO's releases of 2023-08 and 2025-01 both accept.
"""

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from api.core.access.policies.actions import ACTIONS, expand_action_pattern
from api.core.access.policies.document import parse
from api.core.access.policies.minio import Json, as_list, has_deny_statement, strip_dialect_element
from api.core.access.policies.minio_actions import VERSION_ACTIONS
from metaraft.protocol.iam.model import DIALECT

ARN = "arn:aws:s3:::"
DENY_ALL: list[Json] = [
    {"Effect": "Deny", "Action": ["s3:*"], "Resource": [f"{ARN}*"]},
    {"Effect": "Deny", "Action": ["admin:*"]},
]

_ACTION_NAMES = """
    CreateBucket DeleteBucket DeleteBucketPolicy GetBucketLocation GetBucketNotification
    GetBucketObjectLockConfiguration GetBucketPolicy GetBucketPolicyStatus GetBucketTagging GetBucketVersioning
    GetEncryptionConfiguration GetLifecycleConfiguration GetReplicationConfiguration ListBucket
    ListBucketMultipartUploads ListBucketVersions PutBucketNotification PutBucketObjectLockConfiguration PutBucketPolicy
    PutBucketTagging PutBucketVersioning PutEncryptionConfiguration PutLifecycleConfiguration
    PutReplicationConfiguration AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectTagging
    DeleteObjectVersion DeleteObjectVersionTagging GetObject GetObjectLegalHold GetObjectRetention GetObjectTagging
    GetObjectVersion GetObjectVersionForReplication GetObjectVersionTagging ListMultipartUploadParts PutObject
    PutObjectLegalHold PutObjectRetention PutObjectTagging PutObjectVersionTagging ReplicateDelete ReplicateObject
    ReplicateTags RestoreObject ListAllMyBuckets
"""
_ACTIONS = frozenset(f"s3:{name}" for name in _ACTION_NAMES.split())
_LISTINGS = frozenset({"s3:ListBucket", "s3:ListBucketVersions"})
_S3_ACTION_BY_KMS_ACTION = {"kms:Decrypt": "s3:GetObject", "kms:GenerateDataKey": "s3:PutObject"}

_STRING_OPERATORS = ("StringEquals", "StringLike", "StringNotEquals", "StringNotLike")
_DATE_OPERATORS = ("DateGreaterThan", "DateGreaterThanEquals", "DateLessThan", "DateLessThanEquals")
_CONDITIONS = {
    "s3:prefix": _STRING_OPERATORS,
    "s3:delimiter": _STRING_OPERATORS,
    "aws:Referer": _STRING_OPERATORS,
    "aws:UserAgent": _STRING_OPERATORS,
    "aws:username": _STRING_OPERATORS,
    "aws:SecureTransport": ("Bool",),
    "aws:CurrentTime": _DATE_OPERATORS,
}
"""The condition keys that have the same meaning in MinIO, with their supported operators. The keys that begin with
`s3:` exist only in requests that list a bucket."""

_ADMINISTRATOR: list[Json] = [
    {"Effect": "Allow", "Action": ["admin:*"]},
    {"Effect": "Allow", "Action": ["kms:*"]},
    {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"{ARN}*"]},
]
_WHOLE_BUCKET = re.compile(rf"({ARN}[^/]+)/\*+")


@dataclass(slots=True)
class TranslatedPolicy:
    """The statements of a policy, translated for MinIO.

    `lost` describes the parts that could not be translated exactly. `denies_versions` means that a Deny of
    `s3:DeleteObjectVersion` was added, which also overrides the user's other policies.
    """

    statements: list[Json] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    denies_versions: bool = False


def make_policy_document(statements: list[Json]) -> Json:
    """Return a policy document with these statements."""
    return {"Version": "2012-10-17", "Statement": statements}


def normalize_policy(document: object) -> object:
    """Return a normalized form of a policy, so that equivalent documents compare equal. MinIO returns a policy in a
    different form than the export sent."""
    if isinstance(document, dict):
        parts = ((name, value) for name, value in document.items() if value and name not in ("Sid", "Id", "ID"))
        return frozenset((name, frozenset(map(normalize_policy, as_list(value)))) for name, value in parts)
    return {"*": f"{ARN}*"}.get(str(document), str(document).lower() if isinstance(document, bool) else str(document))


def translate_identity_policy(text: str, versioned: Collection[str]) -> TranslatedPolicy:
    """Translate the policy of a user, group or access key for MinIO. `versioned` lists the buckets that have or had
    versioning."""
    document = json.loads(text)
    statements = as_list(document["Statement"])
    if DIALECT in document:
        return TranslatedPolicy([*map(_exclude_admin_actions, json.loads(strip_dialect_element(text))["Statement"])])
    if not has_deny_statement(document) and any(map(_grants_administration, statements)):
        return TranslatedPolicy([*_ADMINISTRATOR])
    return _PolicyTranslator(document, statements, versioned).run()


def translate_bucket_policy(text: str, bucket: str, *, is_versioned: bool, is_blocked: bool) -> TranslatedPolicy:
    """Translate a bucket policy for MinIO, which applies it only to anonymous requests. `is_blocked` means that another
    bucket setting blocks anonymous access."""
    document, statements, lost = parse_bucket_policy(text, bucket), [], []
    for one in as_list(document["Statement"]):
        kinds, rest = _split_principal_type_condition(one)
        is_for_all = "NotPrincipal" in one if one["Effect"] == "Deny" else False
        if (is_for_all or "*" in list_principals(one)) and (kinds is None or "Anonymous" in kinds):
            statements += [] if is_blocked else [rest]
        elif one["Effect"] == "Allow":
            lost.append(
                "grants to individual users are left out, because MinIO applies a bucket policy only to anonymous "
                "requests"
            )
    found = _PolicyTranslator(document, statements, [bucket] if is_versioned else [], is_anonymous=True).run()
    return TranslatedPolicy([one | {"Principal": {"AWS": ["*"]}} for one in found.statements], lost + found.lost)


def translate_denials_for_user(user: str, text: str, bucket: str, versioned: Collection[str]) -> TranslatedPolicy:
    """Return the Deny statements of a bucket policy that may apply to `user`, translated into statements for that
    user's own policy."""
    document, statements = parse_bucket_policy(text, bucket), []
    for one in as_list(document["Statement"]):
        kinds, rest = _split_principal_type_condition(one)
        names = [name.rpartition("/")[2] if "/" in name else "*" for name in list_principals(one)]
        is_spared = any(name.endswith(f":user/{user}") for name in list_principals(one, "NotPrincipal"))
        applies = "*" in names or user in names or ("NotPrincipal" in one and not is_spared)
        if one["Effect"] == "Deny" and applies and kinds != ["Anonymous"]:
            statements.append({name: value for name, value in rest.items() if name != "Sid"})
    return _PolicyTranslator(document, statements, versioned, everything=[ARN + bucket, f"{ARN}{bucket}/*"]).run()


def bucket_policy_denies_users(text: str, bucket: str) -> bool:
    """Return whether a bucket policy has a Deny that is not limited to anonymous requests."""
    statements = as_list(parse_bucket_policy(text, bucket)["Statement"])
    return any(
        one["Effect"] == "Deny" and _split_principal_type_condition(one)[0] != ["Anonymous"] for one in statements
    )


def parse_bucket_policy(text: str, bucket: str) -> Json:
    """Return a bucket policy as a plain IAM document. Raises Refused (MalformedPolicy) if it is invalid."""
    policy: Json = json.loads(parse(text, "bucket", bucket).translation or text)
    return policy


def list_principals(statement: Json, element: str = "Principal") -> list[str]:
    """Return the names in a statement's `Principal`, or in another `element` of the same form."""
    given = statement.get(element, {})
    return [given] if isinstance(given, str) else [name for names in given.values() for name in as_list(names)]


def _split_principal_type_condition(statement: Json) -> tuple[list[str] | None, Json]:
    """Return the values of a statement's `aws:PrincipalType` condition (None if it has none), and the statement without
    that condition."""
    conditions = {operator: dict(keys) for operator, keys in statement.get("Condition", {}).items()}
    kinds = conditions.get("StringEquals", {}).pop("aws:PrincipalType", None)
    rest = statement | {"Condition": {operator: keys for operator, keys in conditions.items() if keys}}
    return None if kinds is None else as_list(kinds), rest


def _exclude_admin_actions(statement: Json) -> Json:
    """Exclude admin and KMS actions from an Allow with NotAction. MinIO, unlike this cluster, would otherwise allow
    them."""
    if statement["Effect"] != "Allow" or "NotAction" not in statement:
        return statement
    return statement | {"NotAction": [*dict.fromkeys([*as_list(statement["NotAction"]), "admin:*", "kms:*"])]}


def _grants_administration(statement: Json) -> bool:
    is_general = not statement.get("Condition") and "*" in as_list(statement.get("Resource"))
    return is_general and {"*", "trilith:*"} <= {*as_list(statement.get("Action"))}


def _matched_actions(statement: Json) -> set[str]:
    """Return the actions of this cluster that the statement's `Action` matches, or that its `NotAction` does not
    match."""
    matched = set[str]().union(
        *map(expand_action_pattern, as_list(statement.get("Action") or statement.get("NotAction")))
    )
    return matched if "Action" in statement else ACTIONS.keys() - matched


def _s3_actions_blocked_by_kms_deny(statement: Json) -> set[str]:
    """Return the S3 actions that a statement prevents indirectly, by denying KMS actions.

    For example, a client that may not call `kms:Decrypt` cannot read an object that is encrypted with a named key.
    """
    named = _matched_actions(statement) if "Action" in statement else set()
    return {action for use, action in _S3_ACTION_BY_KMS_ACTION.items() if use in named}


def _s3_resources(statement: Json) -> list[str]:
    found = (f"{ARN}*" if one == "*" else one for one in as_list(statement.get("Resource")))
    return [one for one in found if one.startswith(ARN)]


class _PolicyTranslator:
    """Translates the `statements` of one policy `document` for MinIO. `versioned` lists the buckets that have or had
    versioning.

    If MinIO cannot express the resources of a Deny statement, that statement gets the resources in `everything`.
    """

    def __init__(
        self,
        document: Json,
        statements: list[Json],
        versioned: Collection[str],
        *,
        is_anonymous: bool = False,
        everything: Collection[str] = (f"{ARN}*",),
    ) -> None:
        self._statements, self._versioned, self._is_anonymous = statements, versioned, is_anonymous
        self._everything, self._result = [*everything], TranslatedPolicy()
        has_variables = document.get("Version") == "2012-10-17"
        self._unknown_variable = re.compile(r"\$\{(?!aws:username\})" if has_variables else r"\$\{")

    def run(self) -> TranslatedPolicy:
        for statement in self._statements:
            parts = (
                self._translate_allow_statement(statement)
                if statement["Effect"] == "Allow"
                else self._translate_deny_statement(statement)
            )
            self._result.statements += parts
        self._result.lost = [*dict.fromkeys(self._result.lost)]
        return self._result

    def _translate_allow_statement(self, statement: Json) -> Iterator[Json]:
        lose, covered = self._result.lost.append, _matched_actions(statement)
        if any(one.startswith(("iam:", "trilith:")) for one in covered):
            lose("IAM actions and Trilith-specific actions are left out")
        conditions, unknown = self._translate_conditions(statement)
        unknown += ["NotResource"] if "NotResource" in statement else []
        if unknown and covered & _ACTIONS:
            lose(f"an Allow statement with {unknown[0]} is left out")
        actions = set() if unknown else covered & _ACTIONS
        resources = [one for one in _s3_resources(statement) if not self._unknown_variable.search(one)]
        for resource in sorted({*_s3_resources(statement)} - {*resources}):
            lose(f"the resource {resource} is left out, because it has a policy variable that cannot be translated")
        if _has_listing_condition(conditions) and actions - _LISTINGS:
            lose(
                f"{_summarize_actions(actions - _LISTINGS)}: left out, because the statement has a condition that "
                "applies only to listings"
            )
            actions &= _LISTINGS
        buckets = [whole[1] for one in resources if (whole := _WHOLE_BUCKET.fullmatch(one))]
        if actions == _ACTIONS and resources and self._policy_allows(statement, _ACTIONS, buckets):
            yield _make_statement("Allow", {"s3:*"}, resources, conditions)
            return
        for some, patterns in _group_by_resource_type(actions, resources):
            yield from self._allow_current_versions_only(statement, some, patterns, conditions)

    def _allow_current_versions_only(
        self, statement: Json, actions: set[str], resources: list[str], conditions: Json
    ) -> Iterator[Json]:
        """Yield statements that allow the actions, without extending them to older versions.

        In MinIO, an action on an object also covers its older versions. So if the original policy does not allow the
        action on versions, a condition or a Deny excludes the versions.
        """
        if "s3:GetObjectVersion" in actions and not self._policy_allows(statement, {"s3:GetObject"}, resources):
            self._result.lost.append(
                "s3:GetObjectVersion is left out, because the policy does not also allow s3:GetObject"
            )
            actions = actions - {"s3:GetObjectVersion"}
        wider = {
            one
            for one in actions & VERSION_ACTIONS.keys()
            if not self._policy_allows(statement, {VERSION_ACTIONS[one]}, resources)
        }
        versioned = [one for one in resources if wider and self._matches_versioned_bucket(one)]
        if unversioned := [one for one in resources if one not in versioned]:
            yield from [_make_statement("Allow", actions, unversioned, conditions)] if actions else []
        if not versioned:
            return
        if "s3:DeleteObject" in wider and not self._is_anonymous:
            wider.remove("s3:DeleteObject")  # a condition cannot check the version ids in a DeleteObjects request
            self._result.denies_versions = True
            yield _make_statement("Deny", {"s3:DeleteObjectVersion"}, versioned, {})
        if actions - wider:
            yield _make_statement("Allow", actions - wider, versioned, conditions)
        for action in sorted(wider & {"s3:DeleteObject", "s3:ListBucket"}):
            self._result.lost.append(
                f"{action} is left out for versioned buckets, because in MinIO it includes {VERSION_ACTIONS[action]}. "
                f"If you accept that, allow both actions in this cluster, or allow {action} in MinIO after the last "
                "export"
            )
        if current := wider - {"s3:DeleteObject", "s3:ListBucket"}:
            yield _make_statement("Allow", current, versioned, _add_version_condition(conditions, "StringEquals"))

    def _translate_deny_statement(self, statement: Json) -> Iterator[Json]:
        lose, covered, resources = self._result.lost.append, _matched_actions(statement), _s3_resources(statement)
        conditions, unknown = self._translate_conditions(statement)
        if "NotResource" in statement or any(map(self._unknown_variable.search, resources)):
            resources = self._everything
            unknown.append("NotResource" if "NotResource" in statement else "a policy variable")
        actions = covered & _ACTIONS
        if on_keys := _s3_actions_blocked_by_kms_deny(statement) - actions:
            lose(
                f"{_summarize_actions(on_keys)}: denied entirely, because MinIO cannot deny the use of a named "
                "encryption key"
            )
            yield _make_statement("Deny", on_keys, self._everything, {})
        if _has_listing_condition(conditions) and actions - _LISTINGS:
            conditions = {}
            unknown.append("a condition that applies only to listings")
        if unknown and actions:
            lose(f"a Deny statement with {unknown[0]} cannot be translated exactly, so it denies more in MinIO")
        is_general = "*" in as_list(statement.get("Resource")) or "NotResource" in statement
        if (
            is_general
            and self._everything == [f"{ARN}*"]
            and any(one.startswith(("iam:", "trilith:")) for one in covered)
        ):
            yield DENY_ALL[1]
        for some, patterns in _group_by_resource_type(actions, resources):
            # MinIO matches a bucket-level request against the resource `BUCKET/`, with a trailing slash.
            more = [f"{one}/" for one in patterns if "/" not in one and re.search(r"[*?]", one.rstrip("*"))]
            if all(ACTIONS[one] == "object" for one in some):
                more = []
            yield _make_statement("Deny", some, patterns + more, conditions)
            # MinIO authorizes a request for a specific version with the policy action for the unversioned object, so
            # that action must be denied too.
            hidden = {old for old, new in VERSION_ACTIONS.items() if new in some and old not in some}
            versioned = [one for one in patterns if self._matches_versioned_bucket(one)]
            whole = hidden & ({"s3:ListBucket", "s3:DeleteObject"} if self._is_anonymous else {"s3:ListBucket"})
            if whole and versioned:
                lose(
                    f"{_summarize_actions(whole)}: denied in versioned buckets, "
                    "because MinIO cannot deny access to their versions separately"
                )
                yield _make_statement("Deny", whole, versioned + more, conditions)
            if (rest := hidden - {"s3:ListBucket", "s3:DeleteObject"}) and versioned:
                yield _make_statement("Deny", rest, versioned, _add_version_condition(conditions, "StringNotEquals"))

    def _translate_conditions(self, statement: Json) -> tuple[Json, list[str]]:
        """Return the statement's conditions that have the same meaning in MinIO, and descriptions of the other
        conditions."""
        kept: Json = {}
        unknown, spellings = [], {key.lower(): key for key in _CONDITIONS}
        for operator, keys in statement.get("Condition", {}).items():
            for written, given in keys.items():
                key = spellings.get(written.lower(), "")
                values = [
                    one if isinstance(one, str) else json.dumps(one)
                    for one in (given if isinstance(given, list) else [given])
                ]
                # If a request lacks the value of a policy condition key, one of Trilith and MinIO compares against the
                # empty string, and the other treats the value as absent. So a pattern that matches the empty string is
                # exported only if that difference cannot grant additional access.
                is_safe = key.startswith("s3:") and (statement["Effect"] == "Allow") != ("Not" in operator)
                is_unsure = not is_safe and any(not one.strip("*") for one in values)
                if (
                    operator not in _CONDITIONS.get(key, ())
                    or is_unsure
                    or any(map(self._unknown_variable.search, values))
                ):
                    unknown.append(f"the condition {operator} on {written}")
                else:
                    kept.setdefault(operator, {})[key] = values
        return kept, unknown

    def _policy_allows(self, reference_statement: Json, actions: Collection[str], resources: list[str]) -> bool:
        """Return whether the original policy allows all the actions on each of the resources. Only statements with no
        condition, or with the same condition as the statement `reference_statement`, are considered."""
        fitting = [
            _s3_resources(one)
            for one in self._statements
            if one["Effect"] == "Allow"
            and (one.get("Condition") or None) in (None, reference_statement.get("Condition"))
            and _matched_actions(one) >= {*actions}
        ]
        return all(any(one in found or f"{ARN}*" in found for found in fitting) for one in resources)

    def _matches_versioned_bucket(self, resource: str) -> bool:
        name, slash, _ = resource.removeprefix(ARN).partition("/")
        pattern = re.sub(r"[*?$].*", "*", name) if slash or "$" in name or "*" in name else name
        return any(fnmatchcase(bucket, pattern) for bucket in self._versioned)


def _group_by_resource_type(actions: set[str], resources: list[str]) -> Iterator[tuple[set[str], list[str]]]:
    """Yield the bucket actions and the object actions as separate groups, each with the resources that can match them
    in this cluster."""
    on_objects = {one for one in actions if ACTIONS[one] == "object"}
    on_buckets = actions - on_objects - (set() if f"{ARN}*" in resources else {"s3:ListAllMyBuckets"})
    buckets, objects = (
        [one for one in resources if "/" not in one],
        [one for one in resources if re.search("[/*]", one)],
    )
    yield from (
        (some, patterns) for some, patterns in ((on_buckets, buckets), (on_objects, objects)) if some and patterns
    )


def _make_statement(effect: str, actions: set[str], resources: list[str], conditions: Json) -> Json:
    found: Json = {"Effect": effect, "Action": sorted(actions), "Resource": resources}
    return found | ({"Condition": conditions} if conditions else {})


def _add_version_condition(conditions: Json, operator: str) -> Json:
    """Return the conditions with an added condition on the version id.

    `StringEquals` matches requests without a version id, which MinIO treats as an empty version id. `StringNotEquals`
    matches requests that specify a version.
    """
    return conditions | {operator: conditions.get(operator, {}) | {"s3:versionid": [""]}}


def _has_listing_condition(conditions: Json) -> bool:
    return any(key.startswith("s3:") for keys in conditions.values() for key in keys)


def _summarize_actions(actions: set[str]) -> str:
    return min(actions) + (" and other actions" if len(actions) > 1 else "")
