"""Decides whether a caller may perform an action on every key under a prefix, including keys that do not exist yet.
Does no I/O."""

from api.core.access.policies.decision import Bucket, Caller, Decision, decide
from api.core.access.policies.patterns import Context
from api.core.access.policies.statements import Statement
from cluster.limits import KEY_BYTES_MAX

_IMPOSSIBLE_SUFFIX = "\0" * KEY_BYTES_MAX
"""An object key suffix that no real key has. A policy pattern can only match it with a `*`, which then also matches
every other suffix."""


def decide_access_to_key_prefix(
    caller: Caller, action: str, arn_prefix: str, context: Context, bucket: Bucket
) -> Decision:
    """Decide whether an action is allowed on all objects whose ARN begins with `arn_prefix`. If that is uncertain, the
    action is denied."""
    decision = decide(caller, action, arn_prefix + _IMPOSSIBLE_SUFFIX, context, bucket)
    if not decision.allowed:
        return decision
    facts = {
        **context,
        **caller.context,
        **dict.fromkeys(("aws:resourceaccount", "s3:resourceaccount"), bucket.account_id),
    }
    statements = [(one.name, statement) for one in caller.policies for statement in one.policy.statements]
    if bucket.policy is not None:
        statements += [
            ("the bucket policy", one)
            for one in bucket.policy.statements
            if one.covers_principal(caller.principal_names)
        ]
    for source, statement in statements:
        if action in statement.actions and _may_exclude_some_objects(statement, arn_prefix, facts):
            return Decision(False, "statement", source, statement.number, statement.sid)
    return decision


def _may_exclude_some_objects(statement: Statement, arn_prefix: str, facts: Context) -> bool:
    """Return whether a statement may deny, or exclude from its Allow, some of the objects whose ARN begins with
    `arn_prefix`."""
    patterns = (statement.resources,) if statement.arns is None else (statement.resources, statement.arns)
    names_some = any(one.may_match_prefix(arn_prefix, facts) for one in patterns)
    if any(key.startswith("s3:existingobjecttag/") for key in statement.keys):
        return names_some or statement.except_resources
    lists_exceptions = statement.allows == statement.except_resources  # Deny with Resource, or Allow with NotResource
    return lists_exceptions and names_some and statement.conditions_hold(facts)
