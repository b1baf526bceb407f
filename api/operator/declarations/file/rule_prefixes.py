"""Applies `trilith._protocol.folder_names` to the prefixes of the rules in a declaration file.

The key `partial_name` exists only in the file. In the operator API, a rule's `prefix` has S3's meaning.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from api.operator.declarations.schema import Declaration, raise_if_problems
from cluster.errors import Refused
from trilith._protocol.folder_names import KeySelection

_KINDS = ("lifecycle", "replication", "notification", "inventory")
_PARTIAL_NAME = "partial_name"


class RulePrefix(NamedTuple):
    """The prefix of a rule. `kind` is the bucket's key for the list of rules, such as `lifecycle`."""

    bucket: str
    kind: str
    prefix: str


def take_partial_names(values: dict[str, Any]) -> list[RulePrefix]:
    """Remove the key `partial_name` from the rules of a decoded file. Return the prefixes that match siblings although
    their rule does not have `partial_name = true`."""
    unclear = []
    for bucket, kind, rule in _rules(values):
        is_partial = isinstance(rule.get(_PARTIAL_NAME), bool) and rule.pop(_PARTIAL_NAME)
        if isinstance(prefix := rule.get("prefix"), str) and not KeySelection(prefix, is_partial).is_prefix:
            unclear.append(RulePrefix(bucket, kind, prefix))
    return unclear


def mark_partial_names(values: dict[str, Any]) -> dict[str, Any]:
    """Add `partial_name = true` to each rule whose prefix matches siblings, and return `values`."""
    for _, _, rule in _rules(values):
        if not KeySelection(rule.get("prefix", "")).is_prefix:
            rule[_PARTIAL_NAME] = True
    return values


def refuse_new_unclear_prefixes(unclear: list[RulePrefix], stored: Declaration) -> None:
    """Raise Refused (InvalidDeclaration) for each of the prefixes that the cluster's rules do not have yet.

    A prefix that is already in force passes, because it selects no additional keys, and because a host that applies its
    file at every start would otherwise fail to start.
    """
    problems = []
    for bucket, kind, prefix in unclear:
        if all(rule.prefix != prefix for rule in getattr(stored.bucket.get(bucket), kind, None) or ()):
            try:
                KeySelection(prefix).rule_prefix(f"{_PARTIAL_NAME} = true")
            except Refused as error:
                problems.append(f"bucket.{bucket}.{kind}.prefix: {error.message}")
    raise_if_problems(problems)


def _rules(values: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield each rule with its bucket and kind. Malformed tables are skipped, because validation reports them."""
    buckets = values.get("bucket")
    for bucket, table in buckets.items() if isinstance(buckets, dict) else ():
        for kind in _KINDS:
            if isinstance(table, dict) and isinstance(rules := table.get(kind), list | tuple):
                yield from ((bucket, kind, rule) for rule in rules if isinstance(rule, dict))
