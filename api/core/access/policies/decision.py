"""Decides whether a request is allowed, and says by what. Pure: the same values give the same decision.

Sources: IAM User Guide, 'Policy evaluation logic' and 'Cross-account policy evaluation logic'; S3 User Guide, 'How
Amazon S3 authorizes a request'. In this order:

1. A Deny in any policy refuses. The root of a bucket's account may nevertheless read, replace and delete its policy.
2. While a bucket's policy is public and `restrict_buckets` is set, other accounts have no access.
3. The side of the resource allows by its policy or ACL. It can name the caller itself (or everybody), the role or user
   of its session, or only its account, which then decides by its own policies.
4. The side of the caller allows by an identity policy, or because the caller is the root of its account. Permissions
   boundary and session policies must allow as well.
5. In the account that owns the resource, one side suffices. If the resource names the caller itself, boundary and
   session policies do not limit it; if it names the role or user, they do. For another account, both sides must allow.
6. The policy of an access key limits everything that its key does.
7. The initiator of a multipart upload, and the root of its account, may abort that upload and list its parts, as far as
   boundary and session policies allow (S3 User Guide, 'Multipart upload API and permissions').

An object belongs to the account that wrote it if the bucket's ownership setting says so. Its owner, not the bucket's
policy, then allows to read it and its ACL; a Deny of the bucket's policy still holds.
"""

from dataclasses import dataclass, field
from functools import cached_property
from typing import Literal

import msgspec

from api.core.access.policies.acl import DELETIONS, GRANTED
from api.core.access.policies.actions import ACTIONS
from api.core.access.policies.document import Policy
from api.core.access.policies.patterns import Context
from api.core.access.policies.principals import ANONYMOUS_ID, EVERYBODY, Names, Reach, bound_name
from api.core.access.policies.public_access import effective_acl, is_public
from api.core.access.policies.statements import Statement
from metaraft.protocol.iam.model import (
    ALL_USERS,
    AUTHENTICATED_USERS,
    Acl,
    Grant,
    Ownership,
    PublicAccessBlock,
)

_POLICY_ACTIONS = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})

_OF_OBJECT_OWNER = frozenset(
    {action for action, (holder, _) in GRANTED.items() if holder == "object"}
    | {"s3:GetObjectAttributes", "s3:GetObjectVersionAttributes"}
)
"""Actions that the owner of an object allows. All others on objects are up to the owner of the bucket."""

OF_INITIATOR = frozenset({"s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"})
"""Actions that the initiator of an upload needs no grant for."""


@dataclass(frozen=True, slots=True)
class Attached:
    """A policy of a caller, by the name that decisions show: `policy ReadOnly`."""

    name: str
    policy: Policy


@dataclass(frozen=True)
class Caller:
    """Who a request is from. Build it once for each identity, because it caches what it derives.

    `anonymous`: without credentials, and without the fields below. `root`: an account itself, which needs no identity
    policy. `user`: an IAM user. Both also with temporary credentials that have no ARN of their own. `session`: a role
    or federated user; `arn` is that of the session, `parent_arn` that of the role or user. `federated`: the bearer of a
    token of `provider`, who can only assume roles.
    """

    kind: Literal["anonymous", "root", "user", "session", "federated"] = "anonymous"
    account: str = ""
    """Canonical id of its account."""
    account_id: str = ""
    """The 12 digits of its account."""
    arn: str = ""
    parent_arn: str = ""
    provider: str = ""
    superuser: bool = False
    """A root that is treated as the root of each account."""
    identity_policies: tuple[Attached, ...] = ()
    """Of the user and its groups, or of the role."""
    boundary: Policy | None = None
    session_policies: tuple[Policy, ...] = ()
    key_policy: Policy | None = None
    """Of the access key that signed the request, or that the session was made with."""
    facts: Context = field(default_factory=dict)
    """Values of condition keys that belong to the identity, by the key in lower case: `aws:username`, `aws:userid`,
    `aws:principaltag/...`, `aws:tokenissuetime`, `aws:federatedprovider`."""
    incarnation: str = ""
    """Distinguishes its user or role from others that had or will have the same name."""

    @cached_property
    def names(self) -> Names:
        """How policies can name it."""
        account = frozenset({self.account_id, f"CanonicalUser:{self.account}"} if self.account else ())
        match self.kind:
            case "anonymous":
                return Names(frozenset({EVERYBODY}))
            case "federated":
                return Names(frozenset({f"Federated:{self.provider}"}))
            case "session":
                return Names(self._names_of(self.arn) | {EVERYBODY}, self._names_of(self.parent_arn), account)
            case _:
                own = account if self.kind == "root" else self._names_of(self.arn)
                if self.session_policies:  # who names the root or user does not name its session
                    return Names(frozenset({EVERYBODY}), own, account)
                return Names(own | {EVERYBODY}, account=account)

    @property
    def as_initiator(self) -> str:
        """How an upload records that this caller created it. Part of the storage format."""
        return f"{self.account_id} {bound_name(self.arn, self.incarnation)}"

    def _names_of(self, arn: str) -> frozenset[str]:
        return frozenset({arn, bound_name(arn, self.incarnation)})

    @cached_property
    def context(self) -> Context:
        """Its condition keys. They replace those of a request, which a client could have chosen."""
        of_role = ":role/" in self.parent_arn
        kinds = {"root": "Account", "user": "User", "session": "AssumedRole" if of_role else "FederatedUser"}
        found = dict(self.facts) | {"aws:principaltype": kinds.get(self.kind, "Anonymous")}
        if self.account:
            found |= {
                "aws:principalaccount": self.account_id,
                "aws:principalisawsservice": "false",
                "aws:principalarn": self.parent_arn if of_role else self.arn,
            }
        elif self.kind == "anonymous":
            found["aws:principalaccount"] = found["aws:userid"] = ANONYMOUS_ID
        return found

    @cached_property
    def policies(self) -> tuple[Attached, ...]:
        """All that can deny."""
        return self.identity_policies + self.limits

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        """Condition keys that its policies depend on."""
        return frozenset[str]().union(*(attached.policy.condition_keys for attached in self.policies))

    @cached_property
    def limits(self) -> tuple[Attached, ...]:
        """Those that must allow what another policy allows."""
        boundary = (Attached("the permissions boundary", self.boundary),) if self.boundary else ()
        sessions = tuple(Attached("the session policy", policy) for policy in self.session_policies)
        return boundary + sessions + self.key_limit

    @cached_property
    def key_limit(self) -> tuple[Attached, ...]:
        """The policy of the access key, if there is one."""
        return (Attached("the policy of the access key", self.key_policy),) if self.key_policy else ()


@dataclass(frozen=True)
class Bucket:
    """The access rules of a bucket. Build it once for each change of them. The owner is a canonical id."""

    owner: str
    account_id: str
    """The 12 digits of the owner's account."""
    policy: Policy | None = None
    acl: Acl = ()
    ownership: Ownership = "BucketOwnerEnforced"
    block: PublicAccessBlock = field(default_factory=PublicAccessBlock)

    @cached_property
    def restricted(self) -> bool:
        """Whether other accounts have no access because its policy is public."""
        return self.block.restrict_buckets and self.policy is not None and is_public(self.policy)

    def needs_object(self, action: str) -> bool:
        """Whether `decide` needs the StoredObject, if there is one, for an action."""
        return self.ownership != "BucketOwnerEnforced" and (action in _OF_OBJECT_OWNER or action in DELETIONS)


@dataclass(frozen=True, slots=True)
class StoredObject:
    """Owner, as canonical id, and ACL of an object."""

    owner: str
    acl: Acl = ()


@dataclass(frozen=True, slots=True)
class Role:
    """A role that a caller wants to assume."""

    arn: str
    account: str
    """Canonical id of its account."""
    account_id: str
    trust_policy: Policy


class Decision(msgspec.Struct, frozen=True):
    """Whether a request is allowed, and what decided. `str` makes a sentence of it."""

    allowed: bool
    by: Literal["statement", "grant", "owner", "nothing"]
    source: str = ""
    """The policy or ACL that decided; what the caller is, for `owner`; what had to allow it and did not, for
    `nothing`."""
    statement: int = 0
    """Its number in the policy, from 1."""
    sid: str = ""
    grant: Grant | None = None

    def __str__(self) -> str:
        verdict = "allowed" if self.allowed else "denied"
        match self.by:
            case "statement":
                sid = f" ({self.sid})" if self.sid else ""
                return f"{verdict} by statement {self.statement}{sid} of {self.source}"
            case "grant":
                assert self.grant is not None
                return f"{verdict} by {self.source}: {self.grant.permission} for {self.grant.grantee}"
            case "owner":
                return f"{verdict}: the caller is {self.source}"
            case "nothing":
                return f"{verdict}: not allowed by {self.source}"


type _Granted = tuple[Reach, Decision]


def decide(
    caller: Caller,
    action: str,
    arn: str,
    context: Context,
    bucket: Bucket | None = None,
    stored: StoredObject | None = None,
    initiator: str = "",
) -> Decision:
    """Whether a caller may perform an action, one of ACTIONS, on a resource.

    `arn`: `arn:aws:s3:::BUCKET`, `arn:aws:s3:::BUCKET/KEY`, `arn:aws:s3:::*` to list buckets, or that of a user, group,
    role or policy; `*` if the action has none. `context` has the request's condition keys in lower case, at least those
    that `Policy.condition_keys` lists. `aws:sourceip` may have several addresses: see `Statement.is_met`.
    `bucket` is None for actions on none, and to create one; `stored` is for `Bucket.needs_object`. `initiator` is that
    of the upload that the request names.
    """
    assert action in ACTIONS, action
    facts = {**context, **caller.context}
    if account := _account_of(caller, arn) if bucket is None else bucket.account_id:
        facts["aws:resourceaccount"] = facts["s3:resourceaccount"] = account
    if caller.policies and (denied := _denied(caller, action, arn, facts)):
        return denied
    if bucket is None:
        if caller.superuser or account in ("aws", caller.account_id):
            return _by_caller(caller, action, arn, facts)
        return _nothing("the account of the resource")

    if denied := _denied_by_bucket(caller, action, arn, facts, bucket):
        return denied
    if initiator and action in OF_INITIATOR and _initiated(caller, initiator):
        return _exceeded(caller.limits, action, arn, facts) or Decision(True, "owner", "the initiator of the upload")
    owner, policy = bucket.owner, bucket.policy
    if stored is not None and action in _OF_OBJECT_OWNER and bucket.ownership != "BucketOwnerEnforced":
        owner = stored.owner
    granted = None
    if policy is not None and owner == bucket.owner:
        granted = _by_policy(caller, action, arn, facts, policy, "the bucket policy")
    if bucket.ownership != "BucketOwnerEnforced" and (granted is None or granted[0] != "self"):
        by_acl = _by_acl(caller, action, bucket, stored)
        if granted is None or (by_acl is not None and by_acl[0] == "self"):  # an ACL never names a session's parent
            granted = by_acl
    own = caller.superuser or caller.account == owner
    if granted is None:
        return _by_caller(caller, action, arn, facts) if own else _nothing("the bucket policy or an ACL")
    return _settle(caller, granted, action, arn, facts, own=own)


def decide_assume_role(caller: Caller, action: str, role: Role, context: Context) -> Decision:
    """Whether a caller may assume a role. The role's trust policy must allow it, also within an account. `action` is
    `sts:AssumeRole`, `sts:AssumeRoleWithWebIdentity` or another that trust policies control."""
    assert action in ACTIONS, action
    facts = {**context, **caller.context, "aws:resourceaccount": role.account_id}
    if denied := _denied(caller, action, role.arn, facts):
        return denied
    if statement := role.trust_policy.deny(action, role.arn, facts, caller.names):
        return _by_statement(statement, "the trust policy")
    granted = _by_policy(caller, action, role.arn, facts, role.trust_policy, "the trust policy")
    if granted is None or caller.kind == "anonymous":
        return _nothing("the trust policy")
    return _settle(caller, granted, action, role.arn, facts, own=caller.account == role.account)


def decide_for_caller(caller: Caller, action: str, arn: str, context: Context) -> Decision:
    """Whether a caller's own account allows an action, on a resource that is open to that account."""
    facts = {**context, **caller.context}
    return _denied(caller, action, arn, facts) or _by_caller(caller, action, arn, facts)


def _account_of(caller: Caller, arn: str) -> str:
    """The account of a resource other than an existing bucket: the caller's, unless the ARN names one."""
    return (arn != "*" and arn.split(":", 5)[4]) or caller.account_id


def _settle(caller: Caller, granted: _Granted, action: str, arn: str, facts: Context, *, own: bool) -> Decision:
    """The decision when the side of the resource allows."""
    reach, decision = granted
    if caller.kind in ("anonymous", "federated"):
        return decision
    if own and reach != "account":
        limits = caller.key_limit if reach == "self" else caller.limits
        return _exceeded(limits, action, arn, facts) or decision
    mine = _by_caller(caller, action, arn, facts)
    return mine if own or not mine.allowed else decision


def _initiated(caller: Caller, initiator: str) -> bool:
    if caller.kind == "root":
        return initiator.partition(" ")[0] == caller.account_id
    return initiator == caller.as_initiator


def _denied(caller: Caller, action: str, arn: str, facts: Context) -> Decision | None:
    for attached in caller.policies:
        if statement := attached.policy.deny(action, arn, facts):
            return _by_statement(statement, attached.name)
    return None


def _denied_by_bucket(caller: Caller, action: str, arn: str, facts: Context, bucket: Bucket) -> Decision | None:
    at_home = caller.superuser or caller.account == bucket.owner
    if bucket.policy is None or (at_home and caller.kind == "root" and action in _POLICY_ACTIONS):
        return None
    if statement := bucket.policy.deny(action, arn, facts, caller.names):
        return _by_statement(statement, "the bucket policy")
    return _nothing("the public access block") if bucket.restricted and not at_home else None


def _by_caller(caller: Caller, action: str, arn: str, facts: Context) -> Decision:
    """What the caller's own account decides."""
    if caller.kind == "root":
        found = Decision(True, "owner", "the superuser" if caller.superuser else "the root of its account")
        return _exceeded(caller.limits, action, arn, facts) or found
    for attached in caller.identity_policies:
        if statement := attached.policy.allow(action, arn, facts):
            return _exceeded(caller.limits, action, arn, facts) or _by_statement(statement, attached.name)
    return _nothing("an identity policy")


def _exceeded(limits: tuple[Attached, ...], action: str, arn: str, facts: Context) -> Decision | None:
    """The first policy that does not allow it."""
    for attached in limits:
        if attached.policy.allow(action, arn, facts) is None:
            return _nothing(attached.name)
    return None


def _by_policy(caller: Caller, action: str, arn: str, facts: Context, policy: Policy, source: str) -> _Granted | None:
    """The statement of a resource's policy that allows it and names the caller most closely."""
    found: dict[Reach, Statement] = {}
    for statement in policy.allowing(action):
        if statement.means(caller.names) and statement.applies(arn, facts):
            reach = "self" if statement.except_principals else caller.names.reach(statement.principals)
            if reach == "self":
                return reach, _by_statement(statement, source)
            found.setdefault(reach, statement)
    for reach in ("parent", "account"):
        if reach in found:
            return reach, _by_statement(found[reach], source)
    return None


def _by_acl(caller: Caller, action: str, bucket: Bucket, stored: StoredObject | None) -> _Granted | None:
    holder, permission = GRANTED.get(action, ("bucket", "WRITE"))
    if action not in GRANTED and not (
        action in DELETIONS and stored is not None and caller.account == stored.owner != ""
    ):
        return None
    acl = bucket.acl if holder == "bucket" else stored.acl if stored is not None else ()
    found: _Granted | None = None
    for grant in effective_acl(bucket.block, acl):
        if grant.permission not in (permission, "FULL_CONTROL"):
            continue
        if grant.grantee == ALL_USERS:
            return "self", Decision(True, "grant", f"the ACL of the {holder}", grant=grant)
        if caller.account and grant.grantee in (caller.account, AUTHENTICATED_USERS):
            found = "account", Decision(True, "grant", f"the ACL of the {holder}", grant=grant)
    return found


def _by_statement(statement: Statement, source: str) -> Decision:
    return Decision(statement.allows, "statement", source, statement.number, statement.sid)


def _nothing(source: str) -> Decision:
    return Decision(False, "nothing", source)
