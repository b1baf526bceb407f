"""Finds the folders of a bucket that a caller's policies name, so that a console can link to them. Does no I/O.

The results come from the resources and listing conditions of statements, and only guide the navigation.
`api.core.access.policies.decision` decides whether a request is allowed.
"""

from collections.abc import Iterator, Set

from api.core.access.policies.decision import Bucket, Caller, decide
from api.core.access.policies.document import Policy
from api.core.access.policies.faults import PolicyFault
from api.core.access.policies.folders import may_cover
from api.core.access.policies.patterns import Context, Glob, Variable, Wildcard, split_arn, tokenize_pattern
from api.core.access.policies.principals import EVERYBODY
from api.core.access.policies.statements import Statement

_CREATE = "s3:CreateBucket"
_ACTIONS = frozenset({"s3:ListBucket", "s3:GetObject", "s3:PutObject"})


def named_prefixes(caller: Caller, name: str, bucket: Bucket) -> list[str]:
    """Return the key prefixes in the bucket `name` that statements may open to the caller, in sorted order. The empty
    prefix stands for the entire bucket.

    Statements for everybody do not count. In a bucket of another account, only the bucket's policy counts, so the
    result does not reveal the public buckets of other accounts.
    """
    found, statements = set[str](), list[Statement]()
    if caller.superuser or caller.account == bucket.owner:
        statements += [one for attached in caller.policies for one in attached.policy.statements]
        found |= {""} if caller.kind == "root" else set()
    if bucket.policy is not None:
        names = caller.principal_names.all_names - {EVERYBODY}
        statements += [one for one in bucket.policy.statements if not names.isdisjoint(one.principals)]
    for statement in statements:
        if statement.allows and not _ACTIONS.isdisjoint(statement.actions):
            found.update(_prefixes_of_statement(statement, name, caller.context))
    return sorted(found)


def may_allow_some_key(caller: Caller, action: str, arn_prefix: str, bucket: Bucket) -> bool:
    """Return whether the caller may be allowed an action on some object whose ARN begins with `arn_prefix`."""

    def covers(policy: Policy) -> bool:
        return any(may_cover(one, arn_prefix) for one in policy.statements_allowing(action))

    if decide(caller, action, arn_prefix + "\0", {}, bucket).allowed:  # also covers owners and ACLs
        return True
    if not all(covers(attached.policy) for attached in caller.key_policy_limit):
        return False
    granted = () if bucket.policy is None else bucket.policy.statements_allowing(action)
    return any(covers(attached.policy) for attached in caller.policies) or any(
        one.covers_principal(caller.principal_names) and may_cover(one, arn_prefix) for one in granted
    )


def may_create_some_bucket(caller: Caller, context: Context, taken: Set[str]) -> bool:
    """Return whether the caller may create a bucket whose name is not `taken`. One name is tried for each resource of
    the caller's policies."""
    names = {"\0"}
    for attached in caller.policies:
        for statement in attached.policy.statements_allowing(_CREATE):
            for resource in statement.written_resources:
                parts = _resource_pattern(resource, caller.context)
                names.add("".join("\0" if isinstance(part, Wildcard) else part for part in parts))
    return any(
        decide(caller, _CREATE, f"arn:aws:s3:::{name}", context).allowed
        for name in names - taken
        if name and "/" not in name
    )


def _resource_pattern(resource: str, facts: Context) -> list[str | Wildcard]:
    return _resolve_variables("*" if resource == "*" else split_arn(resource)[5], facts)


def _prefixes_of_statement(statement: Statement, name: str, facts: Context) -> Iterator[str]:
    if statement.except_resources:
        yield ""
        return
    for resource in statement.written_resources:
        parts = _resource_pattern(resource, facts)
        bucket, keys = _split_at_first_slash(parts)
        if parts and Glob(bucket).matches(name):
            yield _text_before_wildcard(keys)
            for condition in statement.conditions:
                if condition.key == "s3:prefix" and not condition.negated:
                    yield from (_text_before_wildcard(_resolve_variables(one, facts)) for one in condition.values)


def _resolve_variables(pattern: str, facts: Context) -> list[str | Wildcard]:
    """Return a pattern's text and wildcards, with the values of its variables. The result is empty if a variable has no
    value."""
    try:
        tokens = tokenize_pattern(pattern)
    except PolicyFault:  # in a policy of the language version 2008-10-17, `${` is ordinary text
        tokens = tokenize_pattern(pattern, variables=False)
    parts: list[str | Wildcard] = []
    for token in tokens:
        value = facts.get(token.key, token.default) if isinstance(token, Variable) else token
        if not isinstance(value, str | Wildcard):
            return []
        parts.append(value)
    return parts


def _split_at_first_slash(parts: list[str | Wildcard]) -> tuple[list[str | Wildcard], list[str | Wildcard]]:
    for at, part in enumerate(parts):
        if isinstance(part, str) and "/" in part:
            before, _, after = part.partition("/")
            return [*parts[:at], before], [after, *parts[at + 1 :]]
    return parts, []


def _text_before_wildcard(parts: list[str | Wildcard]) -> str:
    text = ""
    for part in parts:
        if isinstance(part, Wildcard):
            break
        text += part
    return text
