"""Finds the parts of a valid policy that do not have the effect that their author expects. Does no I/O.

As in AWS, an Allow with a misspelled action, or with a condition key that no request has, is stored, and gets a
warning. Unlike AWS, `parse_new_policy` refuses a restriction that a typo would void.
"""

import re
from collections.abc import Collection, Iterator
from itertools import islice

from api.core.access.policies.actions import expand_action_pattern_strictly
from api.core.access.policies.condition_keys import (
    MINIO_ACTION_KEY,
    MINIO_ONLY_KEYS,
    SESSION_CLAIMS,
    SUPPLIED_KEYS,
    actions_with_condition_key,
    generic_condition_key_name,
    is_known_condition_key,
    spelling_hint,
)
from api.core.access.policies.document import Policy, parse, statement_label
from api.core.access.policies.faults import PolicyFault, format_json_value
from api.core.access.policies.statements import Kind, Statement, check_actions_fit_resources
from cluster.errors import Refused

WARNINGS_MAX = 50
"""The maximum number of warnings about one policy. It is limited because each search for a similar action takes
milliseconds."""

_VARIABLE = re.compile(r"\$\{[^}]*\}")
_MISPLACED_BUCKET = re.compile(r"arn:[^:]*:s3:(?!\**:\**:)")
"""Matches an S3 ARN with a region or an account, which no bucket's ARN has. A missing colon puts the bucket's name into
one of those fields."""


def parse_new_policy(document: bytes | str, kind: Kind, bucket: str = "") -> Policy:
    """Parse a policy that is about to be stored. Raises the errors of `parse`, also if a typo voids a restriction."""
    policy = parse(document, kind, bucket)
    for statement in () if policy.translation else policy.statements:
        try:
            _check_restriction(statement)
        except PolicyFault as fault:
            label = statement_label(statement.number, statement.sid)
            raise Refused("MalformedPolicy", f"{label} would not restrict what it names: {fault}") from None
    return policy


def _check_restriction(statement: Statement) -> None:
    of_s3 = [name for name in statement.written_actions if name.lower().startswith("s3:")]
    if statement.allows == statement.except_actions:
        for name in of_s3:
            expand_action_pattern_strictly(name)
    if statement.allows:
        return
    for key in sorted(statement.keys - MINIO_ONLY_KEYS):
        if key.startswith(("s3:", "aws:")) and not is_known_condition_key(key):
            raise PolicyFault(f"{format_json_value(key)} is not a condition key{spelling_hint(key)}")
    if len(of_s3) == len(statement.written_actions) and not (statement.except_actions or statement.except_resources):
        check_actions_fit_resources(of_s3, [_VARIABLE.sub("*", one) for one in statement.written_resources], each=False)


def lint(policy: Policy, kind: Kind, providers: Collection[str]) -> list[str]:
    """Return up to `WARNINGS_MAX` warnings about a policy. `providers` are the configured OpenID Connect issuers, as
    they appear in condition keys."""
    found = (
        f"{statement_label(statement.number, statement.sid)}: {warning}"
        for statement in policy.statements
        if MINIO_ACTION_KEY not in statement.keys
        for warnings in (
            _action_warnings(statement),
            _resource_warnings(statement),
            _condition_key_warnings(statement, kind, providers),
        )
        for warning in warnings
    )
    return list(islice(found, WARNINGS_MAX))


def _action_warnings(statement: Statement) -> Iterator[str]:
    element = "NotAction" if statement.except_actions else "Action"
    foreign = []
    for name in statement.written_actions:
        try:
            if not expand_action_pattern_strictly(name):
                foreign.append(name)
        except PolicyFault as fault:
            yield f"{element}: {fault}"
    if foreign:
        yield (
            f"{element}: no request to this cluster matches {', '.join(map(format_json_value, foreign))} (actions of "
            "another service)"
        )


def _resource_warnings(statement: Statement) -> Iterator[str]:
    element = "NotResource" if statement.except_resources else "Resource"
    for resource in statement.written_resources:
        if resource != resource.rstrip():
            yield (
                f"{element}: {format_json_value(resource)} ends in white space, "
                "so it matches only names that also end in white space"
            )
        if _MISPLACED_BUCKET.match(_VARIABLE.sub("*", resource)):
            yield (
                f"{element}: {format_json_value(resource)} matches nothing; write arn:aws:s3:::BUCKET, "
                "with three colons"
            )
    if not statement.except_actions and not statement.except_resources:
        patterns = [_VARIABLE.sub("*", resource) for resource in statement.written_resources]
        try:
            check_actions_fit_resources(statement.written_actions, patterns, each=not statement.allows)
        except PolicyFault as fault:
            yield str(fault)


def _condition_key_warnings(statement: Statement, kind: Kind, providers: Collection[str]) -> Iterator[str]:
    if not statement.actions:
        return
    effect = "Allow" if statement.allows else "Deny"
    for condition in statement.conditions:
        if why := _why_key_is_missing(condition.key, statement, kind, providers):
            result = "this condition always holds" if condition.holds({}) else f"this {effect} never applies"
            yield (
                f"Condition: {format_json_value(condition.written_key)}: {why}, "
                f"so {result}{spelling_hint(condition.key)}"
            )
    for key in sorted(statement.keys - {condition.key for condition in statement.conditions}):
        if why := _why_key_is_missing(key, statement, kind, providers):
            yield (
                f"the variable {format_json_value(f'${{{key}}}')} of this {effect} never has a value: "
                f"{why}{spelling_hint(key)}"
            )


def _why_key_is_missing(key: str, statement: Statement, kind: Kind, providers: Collection[str]) -> str | None:
    """Return the reason why no request that a statement covers can have this condition key, or None if some request
    can."""
    if (family := generic_condition_key_name(key)) in SUPPLIED_KEYS:
        is_idle = statement.actions.isdisjoint(actions_with_condition_key(family))
        return "no request for these actions has this key" if is_idle else None
    if key in MINIO_ONLY_KEYS:
        return None
    for provider in providers:
        if (claim := key.removeprefix(f"{provider.lower()}:")) != key:
            if kind == "trust" or claim in SESSION_CLAIMS:
                return None
            return f"only trust policies can use this claim; a session keeps only {', '.join(SESSION_CLAIMS)}"
    if key.rpartition(":")[2] in SESSION_CLAIMS:
        return "no configured issuer has this name"
    return "no request to this cluster has this key"
