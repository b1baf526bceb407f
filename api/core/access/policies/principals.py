"""The `Principal` element, and the names with which it can refer to a caller.

Each principal has one canonical name, however a policy writes it: `123456789012` for an account, the ARN of a user,
role or session, `CanonicalUser:ID`, `Federated:PROVIDER`, `Service:NAME`, and `*` for everybody.

The name of a deleted user or role can be reused. So a stored policy is bound to the incarnations (unique ids) of the
users and roles that it lists. A caller therefore has three names: its ARN, its ARN with its incarnation
(`arn_with_unique_id`), and that incarnation under `ANY_NAME`, by which a restriction follows a renamed user. A
condition on `aws:PrincipalArn` compares only names, so it also matches a new user with the same name.

Unlike in AWS, a policy keeps showing the old ARN of a deleted or renamed user, so that ARN must be corrected before the
policy is set again. A change of the bucket's access mode or public folders does not bind the policy again.

If another user later gets a name that a policy lists, the policy's restrictions apply to that user at once, but its
grants apply only after the policy is set again. A renamed user keeps the restrictions and loses the grants.

Source: IAM User Guide, 'AWS JSON policy elements: Principal' and '... NotPrincipal'.
"""

import re
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from api.core.access.policies.faults import PolicyFault, format_json_value

EVERYBODY = "*"

ANY_NAME = "user"

ANONYMOUS_ID = "anonymous"
"""The value of `aws:PrincipalAccount` and `aws:userid` for a request without credentials."""

_NAME = r"[\w+=,.@-]{1,128}"
_IDENTITY = re.compile(
    rf"arn:aws:iam::[0-9]{{12}}:(?:user|role)/(?:[!-)+-~]{{1,510}}/)?{_NAME}"
    rf"|arn:aws:sts::[0-9]{{12}}:(?:assumed-role/{_NAME}/{_NAME}|federated-user/{_NAME})",
    re.ASCII,
)
_PATTERNS_BY_TYPE = {
    "CanonicalUser": re.compile(r"[\w.-]{1,128}", re.ASCII),
    "Federated": re.compile(r"[!-)+-~]{1,2048}"),
    "Service": re.compile(r"[a-z0-9-]+(?:\.[a-z0-9-]+)+"),
}


def parse_principal(kind: str, value: str) -> str:
    """Return the canonical name for an entry of `Principal`. Raises PolicyFault if the entry is invalid."""
    if kind == "AWS":
        if re.fullmatch(r"arn:aws:iam::[0-9]{12}:root", value):
            return value[13:25]
        if value == EVERYBODY or re.fullmatch(r"[0-9]{12}", value) or _IDENTITY.fullmatch(value):
            return value
        raise PolicyFault(
            f"AWS: {format_json_value(value)} is not a principal; write *, an account id of 12 digits, "
            "or the ARN of an account's root, a user, a role or a session, without wildcards"
        )
    if kind not in _PATTERNS_BY_TYPE:
        raise PolicyFault(
            f"{format_json_value(kind)} is not a type of principal; write AWS, {', '.join(_PATTERNS_BY_TYPE)}"
        )
    if not _PATTERNS_BY_TYPE[kind].fullmatch(value):
        raise PolicyFault(f"{kind}: {format_json_value(value)} is not a principal of this type")
    return f"{kind}:{value}"


def is_reusable_principal_name(name: str) -> bool:
    """Return whether a principal's name can later belong to somebody else, which applies to users, roles and role
    sessions."""
    return name.startswith("arn:") and not name.split(":", 5)[5].startswith("federated-user/")


def arn_with_unique_id(arn: str, incarnation: str) -> str:
    """Return a name that combines an ARN with the unique id of one specific user or role. No policy document can
    contain it, because an ARN has no spaces."""
    return f"{arn} {incarnation}"


type MatchLevel = Literal["self", "parent", "account"]
"""How directly a policy refers to a caller: the caller itself or everybody, the role or user of its session, or only
its account."""


@dataclass(frozen=True)
class PrincipalNames:
    """The principal names that refer to a caller: its own names, the names of the role or user behind its session, and
    the names of its account."""

    own: frozenset[str]
    parent: frozenset[str] = frozenset()
    account: frozenset[str] = frozenset()

    @cached_property
    def all_names(self) -> frozenset[str]:
        """The union of the caller's own, parent and account names."""
        return self.own | self.parent | self.account

    def match_level(self, listed: frozenset[str]) -> MatchLevel:
        """Return how directly the `listed` principals refer to the caller. They must contain at least one of the
        caller's names."""
        if not listed.isdisjoint(self.own):
            return "self"
        return "account" if listed.isdisjoint(self.parent) else "parent"

    def is_exempted_by_not_principal(self, listed: frozenset[str], *, allows: bool) -> bool:
        """Return whether a `NotPrincipal` element exempts the caller from its statement.

        An Allow exempts a caller if it lists any of the caller's names. A Deny must list the account, the role of a
        session, and the caller itself, because denying an account or a role denies everybody who acts for it.
        """
        if allows or EVERYBODY in listed:
            return EVERYBODY in listed or not listed.isdisjoint(self.all_names)
        chain = [names for names in (self.own - {EVERYBODY}, self.parent, self.account) if names]
        return bool(chain) and all(not listed.isdisjoint(names) for names in chain)
