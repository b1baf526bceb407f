"""Rewrites policies so that they allow no more in MinIO than they do here. Pure.

A policy that was written for MinIO is exported as it was given. Any other policy may have parts that MinIO does not
know, or to which MinIO gives a wider meaning. Such a part of an Allow statement is left out, so the statement allows
less. Such a part of a Deny statement is replaced by a wider one, so the statement denies more. `Translation.lost`
names each of these parts. The translation handles these differences:

* In MinIO, the resource `BUCKET/*` also covers the bucket itself. So actions on buckets and actions on objects get
  separate statements, each with only the resources of its kind.
* In MinIO, an action on objects also covers their versions. That matters only in buckets that have versions.
* MinIO knows fewer condition keys, and takes the client's address from a header that every client may send.
* MinIO applies a bucket policy only to anonymous requests. So the Deny statements of a bucket policy are also added
  to the policy of each user to whom they may apply.

The actions and their condition keys are those that MinIO's releases of 2023-08 and 2025-01 both accept.
"""

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from api.core.access.policies.actions import ACTIONS, actions_of
from api.core.access.policies.document import parse
from api.core.access.policies.minio import Json, as_given, has_deny, listed
from api.core.access.policies.minio_actions import ON_VERSIONS
from metaraft.protocol.iam.model import DIALECT

ARN = "arn:aws:s3:::"
DENY_ALL: list[Json] = [
    {"Effect": "Deny", "Action": ["s3:*"], "Resource": [f"{ARN}*"]},
    {"Effect": "Deny", "Action": ["admin:*"]},
]

_NAMES = """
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
_ACTIONS = frozenset(f"s3:{name}" for name in _NAMES.split())
_LISTINGS = frozenset({"s3:ListBucket", "s3:ListBucketVersions"})
_USES_OF_KEYS = {"kms:Decrypt": "s3:GetObject", "kms:GenerateDataKey": "s3:PutObject"}

_STRINGS = ("StringEquals", "StringLike", "StringNotEquals", "StringNotLike")
_DATES = ("DateGreaterThan", "DateGreaterThanEquals", "DateLessThan", "DateLessThanEquals")
_CONDITIONS = {
    "s3:prefix": _STRINGS,
    "s3:delimiter": _STRINGS,
    "aws:Referer": _STRINGS,
    "aws:UserAgent": _STRINGS,
    "aws:username": _STRINGS,
    "aws:SecureTransport": ("Bool",),
    "aws:CurrentTime": _DATES,
}
"""The condition keys that mean the same in MinIO, with their operators. The keys that begin with `s3:` exist only in
requests that list a bucket."""

_ADMINISTRATOR: list[Json] = [
    {"Effect": "Allow", "Action": ["admin:*"]},
    {"Effect": "Allow", "Action": ["kms:*"]},
    {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"{ARN}*"]},
]
_WHOLE_BUCKET = re.compile(rf"({ARN}[^/]+)/\*+")


@dataclass(slots=True)
class Translation:
    """Statements for MinIO. `denies_versions` means that a Deny of deleting versions was added, which also overrides
    the other policies of a user."""

    statements: list[Json] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    denies_versions: bool = False


def document_of(statements: list[Json]) -> Json:
    """The policy with these statements."""
    return {"Version": "2012-10-17", "Statement": statements}


def meaning_of(document: object) -> object:
    """A value that is equal for two spellings of a policy, such as ours and the one that MinIO returns."""
    if isinstance(document, dict):
        parts = ((name, value) for name, value in document.items() if value and name not in ("Sid", "Id", "ID"))
        return frozenset((name, frozenset(map(meaning_of, listed(value)))) for name, value in parts)
    return {"*": f"{ARN}*"}.get(str(document), str(document).lower() if isinstance(document, bool) else str(document))


def for_identity(text: str, versioned: Collection[str]) -> Translation:
    """Translate a policy of a user, a group or a key. `versioned` names the buckets that have or had versioning."""
    document = json.loads(text)
    statements = listed(document["Statement"])
    if DIALECT in document:
        return Translation([*map(_without_administration, json.loads(as_given(text))["Statement"])])
    if not has_deny(document) and any(map(_administers, statements)):
        return Translation([*_ADMINISTRATOR])
    return _Translator(document, statements, versioned).run()


def for_anonymous(text: str, bucket: str, *, is_versioned: bool, is_blocked: bool) -> Translation:
    """Translate a bucket policy. `is_blocked` means that another setting keeps anonymous requests out."""
    document, statements, lost = _bucket_policy(text, bucket), [], []
    for one in listed(document["Statement"]):
        kinds, rest = _principal_types(one)
        is_for_all = "NotPrincipal" in one if one["Effect"] == "Deny" else False
        if (is_for_all or "*" in _principals(one)) and (kinds is None or "Anonymous" in kinds):
            statements += [] if is_blocked else [rest]
        elif one["Effect"] == "Allow":
            lost.append("what it allows to single users, because MinIO applies it only to anonymous requests")
    found = _Translator(document, statements, [bucket] if is_versioned else [], is_anonymous=True).run()
    return Translation([one | {"Principal": {"AWS": ["*"]}} for one in found.statements], lost + found.lost)


def denials_for(user: str, text: str, bucket: str, versioned: Collection[str]) -> Translation:
    """The Deny statements of a bucket policy that may apply to a user, as statements of that user."""
    document, statements = _bucket_policy(text, bucket), []
    for one in listed(document["Statement"]):
        kinds, rest = _principal_types(one)
        names = [name.rpartition("/")[2] if "/" in name else "*" for name in _principals(one)]
        is_spared = any(name.endswith(f":user/{user}") for name in _principals(one, "NotPrincipal"))
        applies = "*" in names or user in names or ("NotPrincipal" in one and not is_spared)
        if one["Effect"] == "Deny" and applies and kinds != ["Anonymous"]:
            statements.append({name: value for name, value in rest.items() if name != "Sid"})
    return _Translator(document, statements, versioned, everything=[ARN + bucket, f"{ARN}{bucket}/*"]).run()


def denies_users(text: str, bucket: str) -> bool:
    """Whether a bucket policy has a Deny that is not only about anonymous requests."""
    statements = listed(_bucket_policy(text, bucket)["Statement"])
    return any(one["Effect"] == "Deny" and _principal_types(one)[0] != ["Anonymous"] for one in statements)


def _bucket_policy(text: str, bucket: str) -> Json:
    policy: Json = json.loads(parse(text, "bucket", bucket).translation or text)
    return policy


def _principals(statement: Json, element: str = "Principal") -> list[str]:
    given = statement.get(element, {})
    return [given] if isinstance(given, str) else [name for names in given.values() for name in listed(names)]


def _principal_types(statement: Json) -> tuple[list[str] | None, Json]:
    """The values to which a statement limits `aws:PrincipalType`, and the statement without that condition."""
    conditions = {operator: dict(keys) for operator, keys in statement.get("Condition", {}).items()}
    kinds = conditions.get("StringEquals", {}).pop("aws:PrincipalType", None)
    rest = statement | {"Condition": {operator: keys for operator, keys in conditions.items() if keys}}
    return None if kinds is None else listed(kinds), rest


def _without_administration(statement: Json) -> Json:
    """In MinIO alone, an Allow with NotAction also allows administration."""
    if statement["Effect"] != "Allow" or "NotAction" not in statement:
        return statement
    return statement | {"NotAction": [*dict.fromkeys([*listed(statement["NotAction"]), "admin:*", "kms:*"])]}


def _administers(statement: Json) -> bool:
    is_general = not statement.get("Condition") and "*" in listed(statement.get("Resource"))
    return is_general and {"*", "trilith:*"} <= {*listed(statement.get("Action"))}


def _covered(statement: Json) -> set[str]:
    """The actions of this cluster that the statement's `Action` matches, or that its `NotAction` does not match."""
    matched = set[str]().union(*map(actions_of, listed(statement.get("Action") or statement.get("NotAction"))))
    return matched if "Action" in statement else ACTIONS.keys() - matched


def _denied_by_keys(statement: Json) -> set[str]:
    """The actions on objects that a Deny of KMS actions prevents. For example, a client that may not call `kms:Decrypt`
    cannot read an object that is encrypted with a named key."""
    named = _covered(statement) if "Action" in statement else set()
    return {action for use, action in _USES_OF_KEYS.items() if use in named}


def _s3_resources(statement: Json) -> list[str]:
    found = (f"{ARN}*" if one == "*" else one for one in listed(statement.get("Resource")))
    return [one for one in found if one.startswith(ARN)]


class _Translator:
    """Translates the `statements` of one policy `document`. `versioned` names the buckets that have or had versioning.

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
        self._everything, self._result = [*everything], Translation()
        has_variables = document.get("Version") == "2012-10-17"
        self._unknown_variable = re.compile(r"\$\{(?!aws:username\})" if has_variables else r"\$\{")

    def run(self) -> Translation:
        for statement in self._statements:
            parts = self._allow(statement) if statement["Effect"] == "Allow" else self._deny(statement)
            self._result.statements += parts
        self._result.lost = [*dict.fromkeys(self._result.lost)]
        return self._result

    def _allow(self, statement: Json) -> Iterator[Json]:
        lose, covered = self._result.lost.append, _covered(statement)
        if any(one.startswith(("iam:", "trilith:")) for one in covered):
            lose("its actions of IAM and of Trilith")
        conditions, unknown = self._conditions(statement)
        unknown += ["NotResource"] if "NotResource" in statement else []
        if unknown and covered & _ACTIONS:
            lose(f"an Allow with {unknown[0]}")
        actions = set() if unknown else covered & _ACTIONS
        resources = [one for one in _s3_resources(statement) if not self._unknown_variable.search(one)]
        for resource in sorted({*_s3_resources(statement)} - {*resources}):
            lose(f"the resource {resource}, for its variable")
        if _is_about_listings(conditions) and actions - _LISTINGS:
            lose(f"{_some(actions - _LISTINGS)} with a condition on the listing")
            actions &= _LISTINGS
        buckets = [whole[1] for one in resources if (whole := _WHOLE_BUCKET.fullmatch(one))]
        if actions == _ACTIONS and resources and self._allows(statement, _ACTIONS, buckets):
            yield _statement("Allow", {"s3:*"}, resources, conditions)
            return
        for some, patterns in _by_type(actions, resources):
            yield from self._allow_without_versions(statement, some, patterns, conditions)

    def _allow_without_versions(
        self, statement: Json, actions: set[str], resources: list[str], conditions: Json
    ) -> Iterator[Json]:
        """Yield statements that allow the actions. In MinIO, an action on an object also covers its older versions. So
        where the original policy does not allow the action on versions, a condition or a Deny excludes them."""
        if "s3:GetObjectVersion" in actions and not self._allows(statement, {"s3:GetObject"}, resources):
            self._result.lost.append("s3:GetObjectVersion without s3:GetObject")
            actions = actions - {"s3:GetObjectVersion"}
        wider = {
            one for one in actions & ON_VERSIONS.keys() if not self._allows(statement, {ON_VERSIONS[one]}, resources)
        }
        versioned = [one for one in resources if wider and self._has_versions(one)]
        if unversioned := [one for one in resources if one not in versioned]:
            yield from [_statement("Allow", actions, unversioned, conditions)] if actions else []
        if not versioned:
            return
        if "s3:DeleteObject" in wider and not self._is_anonymous:
            wider.remove("s3:DeleteObject")  # a condition would not see the versions in a request for many objects
            self._result.denies_versions = True
            yield _statement("Deny", {"s3:DeleteObjectVersion"}, versioned, {})
        if actions - wider:
            yield _statement("Allow", actions - wider, versioned, conditions)
        for action in sorted(wider & {"s3:DeleteObject", "s3:ListBucket"}):
            self._result.lost.append(
                f"{action} in buckets with versions, because in MinIO it includes {ON_VERSIONS[action]}. If you "
                f"accept that, allow both here, or allow {action} in MinIO after the last export"
            )
        if current := wider - {"s3:DeleteObject", "s3:ListBucket"}:
            yield _statement("Allow", current, versioned, _with_version(conditions, "StringEquals"))

    def _deny(self, statement: Json) -> Iterator[Json]:
        lose, covered, resources = self._result.lost.append, _covered(statement), _s3_resources(statement)
        conditions, unknown = self._conditions(statement)
        if "NotResource" in statement or any(map(self._unknown_variable.search, resources)):
            resources = self._everything
            unknown.append("NotResource" if "NotResource" in statement else "a variable")
        actions = covered & _ACTIONS
        if on_keys := _denied_by_keys(statement) - actions:
            lose(f"{_some(on_keys)}, because MinIO cannot deny the use of a named key")
            yield _statement("Deny", on_keys, self._everything, {})
        if _is_about_listings(conditions) and actions - _LISTINGS:
            conditions = {}
            unknown.append("a condition on the listing")
        if unknown and actions:
            lose(f"{unknown[0]} in a Deny, which therefore denies more")
        is_general = "*" in listed(statement.get("Resource")) or "NotResource" in statement
        if (
            is_general
            and self._everything == [f"{ARN}*"]
            and any(one.startswith(("iam:", "trilith:")) for one in covered)
        ):
            yield DENY_ALL[1]
        for some, patterns in _by_type(actions, resources):
            # MinIO matches a request for a bucket as `BUCKET/`.
            more = [f"{one}/" for one in patterns if "/" not in one and re.search(r"[*?]", one.rstrip("*"))]
            if all(ACTIONS[one] == "object" for one in some):
                more = []
            yield _statement("Deny", some, patterns + more, conditions)
            # MinIO decides about a version by the action on its object.
            hidden = {old for old, new in ON_VERSIONS.items() if new in some and old not in some}
            versioned = [one for one in patterns if self._has_versions(one)]
            whole = hidden & ({"s3:ListBucket", "s3:DeleteObject"} if self._is_anonymous else {"s3:ListBucket"})
            if whole and versioned:
                lose(f"{_some(whole)} in buckets with versions, because a Deny covers those versions")
                yield _statement("Deny", whole, versioned + more, conditions)
            if (rest := hidden - {"s3:ListBucket", "s3:DeleteObject"}) and versioned:
                yield _statement("Deny", rest, versioned, _with_version(conditions, "StringNotEquals"))

    def _conditions(self, statement: Json) -> tuple[Json, list[str]]:
        """The conditions that mean the same in MinIO, and the names of the others."""
        kept: Json = {}
        unknown, spellings = [], {key.lower(): key for key in _CONDITIONS}
        for operator, keys in statement.get("Condition", {}).items():
            for written, given in keys.items():
                key = spellings.get(written.lower(), "")
                values = [
                    one if isinstance(one, str) else json.dumps(one)
                    for one in (given if isinstance(given, list) else [given])
                ]
                # Where a request lacks a value, one store compares the empty text and the other finds no value.
                # So a pattern that matches the empty text is kept only if that difference cannot allow more.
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

    def _allows(self, beside: Json, actions: Collection[str], resources: list[str]) -> bool:
        """Whether the original policy allows all the actions on each of the resources. Only statements count that have
        no condition, or the same condition as the statement `beside`."""
        fitting = [
            _s3_resources(one)
            for one in self._statements
            if one["Effect"] == "Allow"
            and (one.get("Condition") or None) in (None, beside.get("Condition"))
            and _covered(one) >= {*actions}
        ]
        return all(any(one in found or f"{ARN}*" in found for found in fitting) for one in resources)

    def _has_versions(self, resource: str) -> bool:
        name, slash, _ = resource.removeprefix(ARN).partition("/")
        pattern = re.sub(r"[*?$].*", "*", name) if slash or "$" in name or "*" in name else name
        return any(fnmatchcase(bucket, pattern) for bucket in self._versioned)


def _by_type(actions: set[str], resources: list[str]) -> Iterator[tuple[set[str], list[str]]]:
    """The actions on buckets and those on objects, each with the resources that can match them in this cluster."""
    on_objects = {one for one in actions if ACTIONS[one] == "object"}
    on_buckets = actions - on_objects - (set() if f"{ARN}*" in resources else {"s3:ListAllMyBuckets"})
    buckets, objects = (
        [one for one in resources if "/" not in one],
        [one for one in resources if re.search("[/*]", one)],
    )
    yield from (
        (some, patterns) for some, patterns in ((on_buckets, buckets), (on_objects, objects)) if some and patterns
    )


def _statement(effect: str, actions: set[str], resources: list[str], conditions: Json) -> Json:
    found: Json = {"Effect": effect, "Action": sorted(actions), "Resource": resources}
    return found | ({"Condition": conditions} if conditions else {})


def _with_version(conditions: Json, operator: str) -> Json:
    """Add a condition on the version id. With `StringEquals` it matches requests that name no version, and with
    `StringNotEquals` those that name one, because MinIO gives the previous the empty text as their version id."""
    return conditions | {operator: conditions.get(operator, {}) | {"s3:versionid": [""]}}


def _is_about_listings(conditions: Json) -> bool:
    return any(key.startswith("s3:") for keys in conditions.values() for key in keys)


def _some(actions: set[str]) -> str:
    return min(actions) + (" and further actions" if len(actions) > 1 else "")
