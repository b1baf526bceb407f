"""The `Principal` element, and the names under which it can mean a caller.

Each principal has one name, whichever way a policy writes it: `123456789012` for an account, the ARN of a user, role or
session, `CanonicalUser:ID`, `Federated:PROVIDER`, `Service:NAME`, and `*` for everybody.

A name can pass to another user or role. So a stored policy is bound to the incarnations of those that it names, and a
caller has two names: its ARN, and its ARN with its incarnation (`bound_name`).

Source: IAM User Guide, 'AWS JSON policy elements: Principal' and '... NotPrincipal'.
"""

import re
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from api.core.access.policies.faults import PolicyFault, shown

EVERYBODY = "*"

ANONYMOUS_ID = "anonymous"
"""`aws:PrincipalAccount` and `aws:userid` of a request without credentials."""

_NAME = r"[\w+=,.@-]{1,128}"
_IDENTITY = re.compile(
    rf"arn:aws:iam::[0-9]{{12}}:(?:user|role)/(?:[!-)+-~]{{1,510}}/)?{_NAME}"
    rf"|arn:aws:sts::[0-9]{{12}}:(?:assumed-role/{_NAME}/{_NAME}|federated-user/{_NAME})",
    re.ASCII,
)
_OTHERS = {
    "CanonicalUser": re.compile(r"[\w.-]{1,128}", re.ASCII),
    "Federated": re.compile(r"[!-)+-~]{1,2048}"),
    "Service": re.compile(r"[a-z0-9-]+(?:\.[a-z0-9-]+)+"),
}


def principal(kind: str, value: str) -> str:
    """The name of a principal, from an entry of `Principal`. Raises PolicyFault."""
    if kind == "AWS":
        if re.fullmatch(r"arn:aws:iam::[0-9]{12}:root", value):
            return value[13:25]
        if value == EVERYBODY or re.fullmatch(r"[0-9]{12}", value) or _IDENTITY.fullmatch(value):
            return value
        raise PolicyFault(
            f"AWS: {shown(value)} is not a principal; write *, an account id of 12 digits, or the ARN of an account's"
            " root, a user, a role or a session, without wildcards"
        )
    if kind not in _OTHERS:
        raise PolicyFault(f"{shown(kind)} is not a type of principal; write AWS, {', '.join(_OTHERS)}")
    if not _OTHERS[kind].fullmatch(value):
        raise PolicyFault(f"{kind}: {shown(value)} is not a principal of this type")
    return f"{kind}:{value}"


def is_reusable(name: str) -> bool:
    """Whether the name can pass to somebody else: it is that of a user, a role or a role's session."""
    return name.startswith("arn:") and not name.split(":", 5)[5].startswith("federated-user/")


def bound_name(arn: str, incarnation: str) -> str:
    """The name of one incarnation. No document can contain it, because an ARN has no spaces."""
    return f"{arn} {incarnation}"


type Reach = Literal["self", "parent", "account"]
"""Whom a policy names: the caller itself or everybody; the role or user of a session; or only the account."""


@dataclass(frozen=True)
class Names:
    """The names of a caller: its own, those of the role or user whose session it is, and those of its account."""

    own: frozenset[str]
    parent: frozenset[str] = frozenset()
    account: frozenset[str] = frozenset()

    @cached_property
    def every(self) -> frozenset[str]:
        """All of them."""
        return self.own | self.parent | self.account

    def reach(self, listed: frozenset[str]) -> Reach:
        """How closely `Principal` names a caller that it means."""
        if not listed.isdisjoint(self.own):
            return "self"
        return "account" if listed.isdisjoint(self.parent) else "parent"

    def excepted(self, listed: frozenset[str], *, allows: bool) -> bool:
        """Whether `NotPrincipal` excepts the caller. An Allow excepts who has any of the names. A Deny must list the
        account, the role of a session, and the caller itself, because who denies an account or a role denies all who
        act for it."""
        if allows or EVERYBODY in listed:
            return EVERYBODY in listed or not listed.isdisjoint(self.every)
        chain = [names for names in (self.own - {EVERYBODY}, self.parent, self.account) if names]
        return bool(chain) and all(not listed.isdisjoint(names) for names in chain)
