"""Decides whether a caller may perform an action on every key under a prefix, and whether the public may access any
key under a prefix. Both include keys that do not exist yet. Does no I/O."""

import re

from api.core.access.policies.actions import ACTIONS
from api.core.access.policies.decision import Bucket, Caller, Decision, decide
from api.core.access.policies.patterns import Context
from api.core.access.policies.principals import EVERYBODY
from api.core.access.policies.public_access import is_open_to_some_network
from api.core.access.policies.statements import Statement
from cluster.limits import KEY_BYTES_MAX

_IMPOSSIBLE_SUFFIX = "\0" * KEY_BYTES_MAX
"""An object key suffix that no real key has. A policy pattern can only match it with a `*`, which then also matches
every other suffix that is long enough for the pattern's `?`."""

LISTING_ACTIONS = frozenset({"s3:ListBucket", "s3:ListBucketVersions"})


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
    marks = max((one.count("?") for _, statement in statements for one in statement.written_resources), default=0)
    shortest = 0 if arn_prefix.partition("/")[2] else 1  # no key is empty
    for length in range(shortest, min(marks, KEY_BYTES_MAX)):
        if not (short := decide(caller, action, arn_prefix + _IMPOSSIBLE_SUFFIX[:length], context, bucket)).allowed:
            return short
    return decision


def decide_for_all_keys(caller: Caller, action: str, name: str, bucket: Bucket) -> Decision | None:
    """Return the decision that `decide` gives in any request for an action on any object of the bucket `name`, or for
    one of the `LISTING_ACTIONS` on that bucket.

    Return None if the decision, or the rule that makes it, may depend on the key, the object or a condition.
    """
    prefix, policies = f"arn:aws:s3:::{name}/", [one.policy for one in caller.policies]
    statements = [one for policy in policies for one in policy.statements]
    if bucket.policy is not None:
        statements += [one for one in bucket.policy.statements if one.covers_principal(caller.principal_names)]
    statements = [one for one in statements if action in one.actions]
    if bucket.needs_object_owner_and_acl(action) or any(one.keys for one in statements):
        return None
    if action in LISTING_ACTIONS:
        return decide(caller, action, prefix[:-1], {}, bucket)
    is_uniform = ACTIONS[action] == "object" and all(_applies_to_all_keys_or_none(one, prefix) for one in statements)
    return decide(caller, action, prefix + "key", {}, bucket) if is_uniform else None


def _applies_to_all_keys_or_none(statement: Statement, arn_prefix: str) -> bool:
    if statement.arns is not None:
        return False
    return not statement.resources.may_match_prefix(arn_prefix, None) or any(
        one.endswith("*") and arn_prefix.startswith(one[:-1]) for one in statement.written_resources
    )


def _may_exclude_some_objects(statement: Statement, arn_prefix: str, facts: Context) -> bool:
    """Return whether a statement may deny, or exclude from its Allow, some of the objects whose ARN begins with
    `arn_prefix`."""
    patterns = (statement.resources,) if statement.arns is None else (statement.resources, statement.arns)
    names_some = any(one.may_match_prefix(arn_prefix, facts) for one in patterns)
    if any(key.startswith("s3:existingobjecttag/") for key in statement.keys):
        return names_some or statement.except_resources
    lists_exceptions = statement.allows == statement.except_resources  # Deny with Resource, or Allow with NotResource
    return lists_exceptions and names_some and statement.conditions_hold(facts)


def find_statements_that_open_folder(bucket: Bucket, name: str, folder: str) -> list[Statement]:
    """Return the statements of a bucket's policy that may let the public access or list some key in a folder.

    An empty result is certain. A condition counts as true, unless it is about the listing's parameters or fixes the
    caller's identity. A Deny counts only if it covers everybody and the entire folder without a condition.
    """
    if bucket.policy is None or bucket.is_restricted_to_owner:
        return []
    arn, statements = f"arn:aws:s3:::{name}", bucket.policy.statements
    denials = [one for one in statements if not one.allows and _is_unconditional(one)]
    denied = frozenset[str]().union(
        *(one.actions for one in denials if one.applies(f"{arn}/{folder}{_IMPOSSIBLE_SUFFIX}", {}))
    )
    listing = LISTING_ACTIONS.difference(*(one.actions for one in denials if one.applies(arn, {})))

    def opens(one: Statement) -> bool:
        if any(ACTIONS[action] == "object" for action in one.actions - denied) and may_cover(one, f"{arn}/{folder}"):
            return True
        return bool(one.actions & listing) and one.may_match_resource(arn) and _may_list(one, folder)

    return [one for one in statements if is_open_to_some_network(one) and opens(one)]


def _is_unconditional(statement: Statement) -> bool:
    """Return whether a statement applies to all requests of all callers for its actions and listed resources."""
    is_negated = statement.except_principals or statement.except_resources
    return EVERYBODY in statement.principals and not (is_negated or statement.keys)


def may_cover(statement: Statement, arn_prefix: str) -> bool:
    """Return whether a statement's resources may include an object whose ARN begins with `arn_prefix`."""
    patterns = (statement.resources,) if statement.arns is None else (statement.resources, statement.arns)
    if statement.except_resources:
        return not any(one.matches(arn_prefix + _IMPOSSIBLE_SUFFIX, {}) for one in patterns)
    return any(one.may_match_prefix(arn_prefix, None) for one in patterns)


def _may_list(statement: Statement, folder: str) -> bool:
    """Return whether a statement's conditions may allow a listing that shows a key in a folder."""
    limits = [one for one in statement.conditions if one.key == "s3:prefix" and one.requires_listed_value]
    needs_delimiter = any(
        one.key == "s3:delimiter" and one.requires_listed_value and {*one.values} == {"/"}
        for one in statement.conditions
    )

    def may_show_folder(value: str, *, ignores_case: bool) -> bool:
        head, *rest = re.split(r"[*?]|\$\{", value.lower() if ignores_case else value, maxsplit=1)
        wanted = folder.lower() if ignores_case else folder
        # With a delimiter, the listing of a parent folder shows only the folder's name.
        return head.startswith(wanted) or (wanted.startswith(head) and (bool(rest) or not needs_delimiter))

    return all(
        any(may_show_folder(value, ignores_case="IgnoreCase" in one.operator) for value in one.values) for one in limits
    )
