"""Prevents privilege escalation by checking whether policies allow more than the caller may do. Does no I/O.

Without this check, a caller who may change the policies or keys of others could obtain any permission. The result is
exact for simple policies, and otherwise errs on the side of refusing. The caller has a permission only if a single
statement without conditions and variables allows it, and a Deny applies to everything that it could match. Permissions
from bucket policies and ACLs are ignored.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache

from api.core.access.policies.actions import ACTIONS, CLUSTER_ACTIONS, cluster_actions_in_patterns
from api.core.access.policies.condition_keys import MINIO_ACTION_KEY
from api.core.access.policies.decision import Caller
from api.core.access.policies.document import ALLOW_ALL_POLICY, Policy, parse
from api.core.access.policies.minio_actions import MINIO_ONLY_ACTIONS, match_minio_actions
from api.core.access.policies.patterns import Glob, Wildcard, split_arn, tokenize_pattern
from api.core.access.policies.statements import Statement, resource_types

COMPARISONS_MAX = 10_000
"""The maximum number of full resource pattern comparisons for one privilege escalation check, about 0.1 s. A request
that needs more is refused."""

_VARIABLE = re.compile(r"\$\{[^}]*\}")
_MANY, _ONE = "\x00", "\x01"  # placeholders for `*` and `?` when one pattern is matched against another

_ACTIONS_WITH_MINIO_CALLS = frozenset(action for action in ACTIONS if action.startswith("iam:")) | CLUSTER_ACTIONS

_ADMINISTRATION = parse('{"Statement": {"Effect": "Allow", "Action": "trilith:*", "Resource": "*"}}', "identity")

ALL_PERMISSIONS = (ALLOW_ALL_POLICY, _ADMINISTRATION)


def permissions_gained_without_policies(*policies: Policy) -> list[Policy]:
    """Return the permissions that somebody may gain when these policies stop applying.

    The result is empty if the policies have no Deny. Otherwise it allows everything, and it includes the cluster
    administration actions if a Deny targets those.
    """
    denials = [statement for policy in policies for statement in policy.statements if not statement.allows]
    is_aimed = any(
        cluster_actions_in_patterns(each.written_actions) or each.actions <= CLUSTER_ACTIONS
        for each in denials
        if each.actions
    )
    return [*ALL_PERMISSIONS] if is_aimed else [ALLOW_ALL_POLICY] if denials else []


def exceeds_caller_permissions(caller: Caller, granted: Iterable[Policy], *, delegated: bool = False) -> bool:
    """Return whether the policies allow anything that the caller may not do.

    If `delegated` is set, the caller may grant permissions that the caller's user or role lacks, so only the policies
    of the caller's access key and session are limits. Cluster administration actions are never delegated.
    """
    granted = list(granted)
    if delegated and any(each.allows and each.actions & CLUSTER_ACTIONS for one in granted for each in one.statements):
        delegated = False
    limits = (*caller.session_policies, caller.key_policy, None if delegated else caller.boundary)
    sources = [[limit] for limit in limits if limit is not None]
    if caller.kind != "root" and not delegated:
        sources.append([attached.policy for attached in caller.identity_policies])
    if not sources:
        return False
    own = [_CombinedPermissions(policies) for policies in sources]
    return any(
        permissions.is_exceeded_by_statement(statement, resources)
        for policy in granted
        for statement, (resources, _) in zip(policy.statements, _statement_resources(policy), strict=True)
        if statement.allows
        for permissions in own
    )


class _CombinedPermissions:
    """The combined permissions of several policies."""

    def __init__(self, policies: Sequence[Policy]) -> None:
        pairs = [
            pair for policy in policies for pair in zip(policy.statements, _statement_resources(policy), strict=True)
        ]
        self._allowing = [
            (statement, _ResourcePatterns(patterns))
            for statement, (patterns, excepted) in pairs
            if statement.allows and not excepted and (not statement.conditions or _only_excludes_minio_calls(statement))
        ]
        self._denying = [
            (statement, _ResourcePatterns(patterns), excepted)
            for statement, (patterns, excepted) in pairs
            if not statement.allows and not _minio_actions(statement)
        ]
        self._minio_statements = [statement for statement, _ in pairs if _minio_actions(statement)]
        self._comparisons_left = COMPARISONS_MAX

    def is_exceeded_by_statement(self, statement: Statement, resources: tuple[str, ...]) -> bool:
        """Return whether `statement` allows anything on the resources that these policies do not allow."""
        denied_calls = set[str]().union(*(_minio_actions(one) for one in self._minio_statements if not one.allows))
        if calls := _minio_actions(statement):
            if calls & denied_calls:
                return True
            general = [one for one in self._minio_statements if one.allows and len(one.conditions) == 1]
            if not calls.difference(*map(_minio_actions, general)):
                return False
        elif (
            denied_calls
            and _applicable_actions(statement, resources) & _ACTIONS_WITH_MINIO_CALLS
            and not _only_excludes_minio_calls(statement)
        ):
            return True
        for resource in resources:
            wide = _VARIABLE.sub("*", resource)
            actions = _applicable_actions(statement, (wide,))
            for own, patterns in self._allowing:
                if not actions:
                    break
                if not actions.isdisjoint(own.actions) and self._any_pattern_covers_resource(patterns, wide):
                    actions -= own.actions
            if actions:
                return True
            for denied, patterns, excepted in self._denying:
                if denied.actions.isdisjoint(statement.actions):
                    continue
                if (
                    not self._any_pattern_covers_resource(patterns, wide)
                    if excepted
                    else patterns.may_overlap_resource(wide)
                ):
                    return True
        return False

    def _any_pattern_covers_resource(self, patterns: _ResourcePatterns, resource: str) -> bool:
        """Return whether one of the patterns matches everything that `resource` matches. Returns False once the limit
        `COMPARISONS_MAX` is reached."""
        possible = patterns.patterns_that_may_cover_resource(resource)
        self._comparisons_left -= len(possible)
        return self._comparisons_left >= 0 and any(_pattern_covers_other(pattern, resource) for pattern in possible)


def _applicable_actions(statement: Statement, resources: Iterable[str]) -> set[str]:
    """Return the actions of a statement that can apply to at least one of the resources."""
    types = frozenset[str]().union(*(resource_types(_VARIABLE.sub("*", one)) for one in resources))
    return {action for action in statement.actions if ACTIONS[action] in types}


def _minio_actions(statement: Statement) -> set[str]:
    """Return the MinIO `admin:` and `kms:` actions that a statement was translated from, if any."""
    is_general = len(statement.actions) == len(ACTIONS) and statement.written_resources == ("*",)
    for one in statement.conditions if is_general and not statement.except_resources else ():
        is_plain = one.key == MINIO_ACTION_KEY and one.operator == "StringLike" and one.requires_listed_value
        if is_plain and all(value in MINIO_ONLY_ACTIONS or value in ("admin:*", "kms:*") for value in one.values):
            return set() if any(value.startswith("s3:") for value in one.values) else match_minio_actions(one.values)
    return set()


def _only_excludes_minio_calls(statement: Statement) -> bool:
    """Return whether a statement's only condition is that the request is not a MinIO admin call.

    The caller can always choose to meet that condition.
    """
    return [(one.operator, one.key, one.values) for one in statement.conditions] == [
        ("Null", MINIO_ACTION_KEY, ("true",))
    ]


class _ResourcePatterns:
    """A set of resource patterns. Each is stored with its literal prefix, which is enough to decide most
    comparisons."""

    def __init__(self, patterns: Iterable[str]) -> None:
        self._patterns = [(_literal_prefix(pattern), pattern) for pattern in patterns]

    def patterns_that_may_cover_resource(self, resource: str) -> list[str]:
        """Return the patterns that might match everything that `resource` matches.

        Patterns with a variable are excluded, because their value depends on the caller.
        """
        return [text for start, text in self._patterns if resource.startswith(start) and "$" not in text]

    def may_overlap_resource(self, resource: str) -> bool:
        """Return whether any of the patterns could match something that `resource` matches."""
        begin = _literal_prefix(resource)
        return any(start.startswith(begin) or begin.startswith(start) for start, _ in self._patterns)


type _StatementResources = tuple[tuple[str, ...], bool]
"""The resource patterns of a statement, and whether they come from `NotResource`."""


def _statement_resources(policy: Policy) -> tuple[_StatementResources, ...]:
    """Return the resource patterns of each statement. An Allow with `NotResource` counts as allowing all resources."""
    return tuple(
        (("*",) if each.except_resources and each.allows else each.written_resources, each.except_resources)
        for each in policy.statements
    )


def _literal_prefix(pattern: str) -> str:
    """Return the part of a pattern before its first wildcard or variable."""
    return re.split(r"[*?$]", pattern, maxsplit=1)[0]


def _pattern_covers_other(pattern: str, other: str) -> bool:
    """Return whether `pattern` matches everything that the pattern `other` matches."""
    if pattern in ("*", other):
        return True
    if other == "*":
        return False
    return all(map(_pattern_part_covers, _arn_parts(pattern), _arn_parts(other), strict=False))


def _pattern_part_covers(pattern: str, other: str) -> bool:
    if pattern == other:
        return True
    if "?" in pattern and "*" in other:
        return False  # `?` matches exactly one character, but `*` matches any number
    return _compile_glob(pattern).matches(other.replace("*", _MANY).replace("?", _ONE))


@lru_cache(maxsize=4096)
def _arn_parts(arn: str) -> tuple[str, ...]:
    return tuple(split_arn(arn))


@lru_cache(maxsize=4096)
def _compile_glob(pattern: str) -> Glob:
    return Glob(part for part in tokenize_pattern(pattern, variables=False) if isinstance(part, str | Wildcard))
