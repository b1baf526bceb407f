"""Determines how far a bucket's access rules open an object to requests without a key. Does no I/O.

Commands that copy objects use this to avoid publishing an object that was private where it came from.
"""

from collections.abc import Iterator
from dataclasses import replace
from enum import IntEnum

import msgspec

from api.core.access.policies.condition_keys import condition_key_depends_on_client
from api.core.access.policies.decision import Bucket, Caller, StoredObject, decide
from api.core.access.policies.document import Policy
from api.core.access.policies.statements import Statement
from metaraft.protocol.iam.model import Acl

_ANONYMOUS = Caller()
_CONTEXT = {"aws:securetransport": "true"}
_OBJECT_KEYS = ("aws:resourcetag/", "s3:buckettag/", "s3:existingobjecttag/", "s3:versionid")


class Publicity(IntEnum):
    """Which anonymous requests may read an object. `SOME` means that this depends on a condition, such as the client's
    address or the object's tags."""

    NONE = 0
    SOME = 1
    ALL = 2


class AnonymousReads:
    """The read access that the `rules` of the bucket `name` give to anonymous requests. Thread-safe."""

    def __init__(self, name: str, rules: Bucket) -> None:
        self._name = name
        self._rules = {
            Publicity.ALL: _assume_conditions(rules, in_favour=False),
            Publicity.SOME: _assume_conditions(rules, in_favour=True),
        }

    def publicity(self, key: str, acl: Acl = (), *, is_current: bool = True) -> Publicity:
        """Return which anonymous requests may read a version of `key` that has this ACL."""
        arn = f"arn:aws:s3:::{self._name}/{key}"
        actions = ("s3:GetObject", "s3:GetObjectVersion") if is_current else ("s3:GetObjectVersion",)
        for publicity, rules in self._rules.items():
            stored = StoredObject(rules.owner, acl)
            if any(decide(_ANONYMOUS, action, arn, _CONTEXT, rules, stored).allowed for action in actions):
                return publicity
        return Publicity.NONE


def _assume_conditions(rules: Bucket, *, in_favour: bool) -> Bucket:
    """Return the rules with each condition that varies between anonymous reads decided for or against the request."""
    if rules.policy is None or rules.is_restricted_to_owner:
        return rules

    def statements(policy: Policy) -> Iterator[Statement]:
        for one in policy.statements:
            fixed = tuple(
                condition
                for condition in one.conditions
                if not (condition_key_depends_on_client(condition.key) or condition.key.startswith(_OBJECT_KEYS))
            )
            if len(fixed) == len(one.conditions) or one.allows == in_favour:
                yield replace(one, conditions=fixed)

    policy = Policy(rules.policy.text, tuple(statements(rules.policy)))
    # Without its conditions a statement may count as public, but the original policy does not.
    return replace(rules, policy=policy, block=msgspec.structs.replace(rules.block, restrict_buckets=False))
