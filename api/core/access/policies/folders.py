"""Decides whether a caller may do an action on every key below a prefix, also on keys that do not exist yet. Pure."""

from api.core.access.policies.decision import Bucket, Caller, Decision, decide
from api.core.access.policies.patterns import Context
from api.core.access.policies.statements import Statement
from cluster.limits import KEY_BYTES_MAX

_ANY_REST = "\0" * KEY_BYTES_MAX
"""No key has this text. So a pattern matches it by a `*`, which then also matches every other end of a key."""


def decide_folder(caller: Caller, action: str, start: str, context: Context, bucket: Bucket) -> Decision:
    """As `decide`, for all objects whose ARN begins with `start`. In doubt it refuses."""
    decision = decide(caller, action, start + _ANY_REST, context, bucket)
    if not decision.allowed:
        return decision
    facts = {
        **context,
        **caller.context,
        **dict.fromkeys(("aws:resourceaccount", "s3:resourceaccount"), bucket.account_id),
    }
    statements = [(one.name, statement) for one in caller.policies for statement in one.policy.statements]
    if bucket.policy is not None:
        statements += [("the bucket policy", one) for one in bucket.policy.statements if one.means(caller.names)]
    for source, statement in statements:
        if action in statement.actions and _may_exclude(statement, start, facts):
            return Decision(False, "statement", source, statement.number, statement.sid)
    return decision


def _may_exclude(statement: Statement, start: str, facts: Context) -> bool:
    """Whether a statement may deny, or leave out of its Allow, only some of the objects below `start`."""
    patterns = (statement.resources,) if statement.arns is None else (statement.resources, statement.arns)
    names_some = any(one.may_match_below(start, facts) for one in patterns)
    if any(key.startswith("s3:existingobjecttag/") for key in statement.keys):
        return names_some or statement.except_resources
    lists_exceptions = statement.allows == statement.except_resources  # Deny with Resource, or Allow with NotResource
    return lists_exceptions and names_some and statement.is_met(facts)
