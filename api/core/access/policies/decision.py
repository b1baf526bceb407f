"""Decides whether a request is allowed, and reports which rule decided. Does no I/O, and is deterministic.

Sources: IAM User Guide, 'Policy evaluation logic' and 'Cross-account policy evaluation logic'; S3 User Guide, 'How
Amazon S3 authorizes a request'. In this order:

1. A Deny in any policy refuses. The root of a bucket's account may nevertheless read, replace and delete its policy.
2. While a bucket's policy is public and `restrict_buckets` is set, other accounts have no access.
3. The resource allows through its policy or ACL. These can list the caller itself (or everybody), the role or user
   of its session, or only its account, which then decides by its own policies.
4. The caller's account allows through an identity policy, or because the caller is the root of the account. The
   permissions boundary and the session policies must allow as well.
5. Within the account that owns the resource, either 3 or 4 suffices. If the resource lists the caller itself, boundary
   and session policies do not limit the caller; if it lists the role or user, they do. Other accounts need 3 and 4.
6. The policy of an access key limits everything that its key does.
7. The initiator of a multipart upload, and the root of its account, may abort that upload and list its parts, as far as
   boundary and session policies allow (S3 User Guide, 'Multipart upload API and permissions').

Depending on the bucket's ownership setting, an object belongs to the account that wrote it. That account, not the
bucket's policy, then grants access to the object and its ACL; a Deny in the bucket's policy still applies.
"""

from dataclasses import dataclass, field
from functools import cached_property
from typing import Literal

import msgspec

from api.core.access.policies.acl import ACL_ACTIONS, DELETE_ACTIONS
from api.core.access.policies.actions import ACTIONS
from api.core.access.policies.document import Policy
from api.core.access.policies.patterns import Context
from api.core.access.policies.principals import (
    ANONYMOUS_ID,
    ANY_NAME,
    EVERYBODY,
    MatchLevel,
    PrincipalNames,
    arn_with_unique_id,
)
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

_OBJECT_OWNER_ACTIONS = frozenset(
    {action for action, (acl_resource, _) in ACL_ACTIONS.items() if acl_resource == "object"}
    | {"s3:GetObjectAttributes", "s3:GetObjectVersionAttributes"}
)
"""The actions that the owner of an object controls. The owner of the bucket controls all other actions on objects."""

UPLOAD_INITIATOR_ACTIONS = frozenset({"s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"})
"""The actions that the initiator of a multipart upload may perform on it without a grant."""


@dataclass(frozen=True, slots=True)
class AttachedPolicy:
    """One of a caller's policies, with the name that decisions display for it, such as `policy ReadOnly`."""

    name: str
    policy: Policy


@dataclass(frozen=True)
class Caller:
    """The identity of a request's sender, as policies evaluate it. Build it once for each identity, because it caches
    derived values.

    The kinds are:

    * `anonymous`: a caller without credentials. The other fields are empty.
    * `root`: an account itself, which needs no identity policy.
    * `user`: an IAM user. Both `root` and `user` include temporary credentials that have no ARN of their own.
    * `session`: a role or federated user. `arn` is the session's ARN, and `parent_arn` is the ARN of the role or user.
    * `federated`: the bearer of a token from `provider`, who can only assume roles.
    """

    kind: Literal["anonymous", "root", "user", "session", "federated"] = "anonymous"
    account: str = ""
    """The canonical id of the caller's account."""
    account_id: str = ""
    """The 12-digit id of the caller's account."""
    arn: str = ""
    parent_arn: str = ""
    provider: str = ""
    superuser: bool = False
    """Whether the caller is treated as the root of every account."""
    identity_policies: tuple[AttachedPolicy, ...] = ()
    """The policies of the user and its groups, or of the role."""
    boundary: Policy | None = None
    session_policies: tuple[Policy, ...] = ()
    key_policy: Policy | None = None
    """The policy of the access key that signed the request, or that created the session."""
    facts: Context = field(default_factory=dict)
    """The values of the condition keys that belong to the identity, keyed by lower-case name: `aws:username`,
    `aws:userid`, `aws:principaltag/...`, `aws:tokenissuetime`, `aws:federatedprovider`."""
    incarnation: str = ""
    """An id that distinguishes the caller's user or role from others that had or will have the same name."""

    @cached_property
    def principal_names(self) -> PrincipalNames:
        """The names with which a policy's `Principal` element can refer to the caller."""
        account = frozenset({self.account_id, f"CanonicalUser:{self.account}"} if self.account else ())
        match self.kind:
            case "anonymous":
                return PrincipalNames(frozenset({EVERYBODY}))
            case "federated":
                return PrincipalNames(frozenset({f"Federated:{self.provider}"}))
            case "session":
                return PrincipalNames(
                    self._names_for_arn(self.arn) | {EVERYBODY}, self._names_for_arn(self.parent_arn), account
                )
            case _:
                own = account if self.kind == "root" else self._names_for_arn(self.arn)
                if self.session_policies:  # a grant to the root or user is not a direct grant to its restricted session
                    return PrincipalNames(frozenset({EVERYBODY}), own, account)
                return PrincipalNames(own | {EVERYBODY}, account=account)

    @property
    def initiator_id(self) -> str:
        """The string that an upload stores to identify this caller as its initiator. It is part of the storage
        format."""
        return f"{self.account_id} {arn_with_unique_id(self.arn, self.incarnation)}"

    def _names_for_arn(self, arn: str) -> frozenset[str]:
        return frozenset({arn, *(arn_with_unique_id(name, self.incarnation) for name in (arn, ANY_NAME))})

    @cached_property
    def context(self) -> Context:
        """The caller's condition keys. They override the request's condition keys, which a client could have chosen."""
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
    def policies(self) -> tuple[AttachedPolicy, ...]:
        """All policies of the caller, any of which can deny a request."""
        return self.identity_policies + self.limiting_policies

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        """The condition keys that the caller's policies depend on."""
        return frozenset[str]().union(*(attached.policy.condition_keys for attached in self.policies))

    @cached_property
    def limiting_policies(self) -> tuple[AttachedPolicy, ...]:
        """The policies that cap the caller's permissions: the permissions boundary, the session policies and the access
        key's policy. Each must also allow a request."""
        boundary = (AttachedPolicy("the permissions boundary", self.boundary),) if self.boundary else ()
        sessions = tuple(AttachedPolicy("the session policy", policy) for policy in self.session_policies)
        return boundary + sessions + self.key_policy_limit

    @cached_property
    def key_policy_limit(self) -> tuple[AttachedPolicy, ...]:
        """The policy of the caller's access key, as a tuple that is empty if the key has no policy."""
        return (AttachedPolicy("the policy of the access key", self.key_policy),) if self.key_policy else ()


@dataclass(frozen=True)
class Bucket:
    """The access rules of a bucket. Build the value once for each change of the rules. `owner` is a canonical id."""

    owner: str
    account_id: str
    """The 12-digit id of the owner's account."""
    policy: Policy | None = None
    acl: Acl = ()
    ownership: Ownership = "BucketOwnerEnforced"
    block: PublicAccessBlock = field(default_factory=PublicAccessBlock)

    @cached_property
    def is_restricted_to_owner(self) -> bool:
        """Whether RestrictPublicBuckets denies other accounts all access, because the bucket's policy is public."""
        return self.block.restrict_buckets and self.policy is not None and is_public(self.policy)

    def needs_object_owner_and_acl(self, action: str) -> bool:
        """Return whether the decision about an action depends on the object's owner and ACL, so that `decide` needs the
        `StoredObject`."""
        return self.ownership != "BucketOwnerEnforced" and (action in _OBJECT_OWNER_ACTIONS or action in DELETE_ACTIONS)


@dataclass(frozen=True, slots=True)
class StoredObject:
    """The owner (a canonical id) and the ACL of an existing object."""

    owner: str
    acl: Acl = ()


@dataclass(frozen=True, slots=True)
class Role:
    """A role that a caller wants to assume."""

    arn: str
    account: str
    """The canonical id of the role's account."""
    account_id: str
    trust_policy: Policy


class Decision(msgspec.Struct, frozen=True):
    """Whether a request is allowed, and which rule decided. `str()` formats the decision as a sentence."""

    allowed: bool
    by: Literal["statement", "grant", "owner", "nothing"]
    source: str = ""
    """A description of the rule that decided. Its meaning depends on the value of `by`.

    For `statement` and `grant` it is the policy or ACL. For `owner` it is the caller's status. For `nothing` it is the
    policy that would have had to allow the request.
    """
    statement: int = 0
    """The number of the deciding statement in its policy, starting at 1."""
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


type _ResourceGrant = tuple[MatchLevel, Decision]


def decide(
    caller: Caller,
    action: str,
    arn: str,
    context: Context,
    bucket: Bucket | None = None,
    stored: StoredObject | None = None,
    initiator: str = "",
) -> Decision:
    """Decide whether a caller may perform an action, one of `ACTIONS`, on a resource.

    `arn` is `arn:aws:s3:::BUCKET`, `arn:aws:s3:::BUCKET/KEY`, `arn:aws:s3:::*` to list buckets, the ARN of a user,
    group, role or policy, or `*` if the action has no resource.

    `context` has the request's condition keys in lower case, at least the keys that `Policy.condition_keys` lists.
    `aws:sourceip` may have several addresses: see `Statement.conditions_hold`.

    `bucket` is None if the action does not apply to an existing bucket. `stored` is required if
    `Bucket.needs_object_owner_and_acl` is true. `initiator` is the initiator of the upload that the request specifies.
    """
    assert action in ACTIONS, action
    facts = {**context, **caller.context}
    if account := _resource_account(caller, arn) if bucket is None else bucket.account_id:
        facts["aws:resourceaccount"] = facts["s3:resourceaccount"] = account
    if caller.policies and (denied := _denied_by_caller_policies(caller, action, arn, facts)):
        return denied
    if bucket is None:
        if caller.superuser or account in ("aws", caller.account_id):
            return _decide_by_identity(caller, action, arn, facts)
        return _implicit_denial("the account of the resource")

    if denied := _denied_by_bucket_rules(caller, action, arn, facts, bucket):
        return denied
    if initiator and action in UPLOAD_INITIATOR_ACTIONS and _is_upload_initiator(caller, initiator):
        return _denied_by_limiting_policies(caller.limiting_policies, action, arn, facts) or Decision(
            True, "owner", "the initiator of the upload"
        )
    owner, policy = bucket.owner, bucket.policy
    if stored is not None and action in _OBJECT_OWNER_ACTIONS and bucket.ownership != "BucketOwnerEnforced":
        owner = stored.owner
    granted = None
    if policy is not None and owner == bucket.owner:
        granted = _allowed_by_resource_policy(caller, action, arn, facts, policy, "the bucket policy")
    if bucket.ownership != "BucketOwnerEnforced" and (granted is None or granted[0] != "self"):
        by_acl = _allowed_by_acl(caller, action, bucket, stored)
        # An ACL grants to the caller or its account, never to a session's role or user.
        if granted is None or (by_acl is not None and by_acl[0] == "self"):
            granted = by_acl
    own = caller.superuser or caller.account == owner
    if granted is None:
        return (
            _decide_by_identity(caller, action, arn, facts) if own else _implicit_denial("the bucket policy or an ACL")
        )
    return _combine_with_caller_policies(caller, granted, action, arn, facts, own=own)


def decide_assume_role(caller: Caller, action: str, role: Role, context: Context) -> Decision:
    """Decide whether a caller may assume a role. The role's trust policy must allow it, even within the same account.

    `action` is `sts:AssumeRole`, `sts:AssumeRoleWithWebIdentity` or another action that trust policies control.
    """
    assert action in ACTIONS, action
    facts = {**context, **caller.context, "aws:resourceaccount": role.account_id}
    if denied := _denied_by_caller_policies(caller, action, role.arn, facts):
        return denied
    if statement := role.trust_policy.find_deny_statement(action, role.arn, facts, caller.principal_names):
        return _statement_decision(statement, "the trust policy")
    granted = _allowed_by_resource_policy(caller, action, role.arn, facts, role.trust_policy, "the trust policy")
    if granted is None or caller.kind == "anonymous":
        return _implicit_denial("the trust policy")
    return _combine_with_caller_policies(caller, granted, action, role.arn, facts, own=caller.account == role.account)


def decide_by_caller_policies(caller: Caller, action: str, arn: str, context: Context) -> Decision:
    """Decide whether the caller's own policies allow an action, assuming that the resource is open to the caller's
    account."""
    facts = {**context, **caller.context}
    return _denied_by_caller_policies(caller, action, arn, facts) or _decide_by_identity(caller, action, arn, facts)


def _resource_account(caller: Caller, arn: str) -> str:
    """Return the account id of a resource other than an existing bucket: the account in the ARN, or else the caller's
    account."""
    return (arn != "*" and arn.split(":", 5)[4]) or caller.account_id


def _combine_with_caller_policies(
    caller: Caller, granted: _ResourceGrant, action: str, arn: str, facts: Context, *, own: bool
) -> Decision:
    """Return the final decision for a request that the resource's policy or ACL allows, after applying the caller's own
    policies."""
    reach, decision = granted
    if caller.kind in ("anonymous", "federated"):
        return decision
    if own and reach != "account":
        limits = caller.key_policy_limit if reach == "self" else caller.limiting_policies
        return _denied_by_limiting_policies(limits, action, arn, facts) or decision
    mine = _decide_by_identity(caller, action, arn, facts)
    return mine if own or not mine.allowed else decision


def _is_upload_initiator(caller: Caller, initiator: str) -> bool:
    if caller.kind == "root":
        return initiator.partition(" ")[0] == caller.account_id
    return initiator == caller.initiator_id


def _denied_by_caller_policies(caller: Caller, action: str, arn: str, facts: Context) -> Decision | None:
    for attached in caller.policies:
        if statement := attached.policy.find_deny_statement(action, arn, facts):
            return _statement_decision(statement, attached.name)
    return None


def _denied_by_bucket_rules(caller: Caller, action: str, arn: str, facts: Context, bucket: Bucket) -> Decision | None:
    at_home = caller.superuser or caller.account == bucket.owner
    if bucket.policy is None or (at_home and caller.kind == "root" and action in _POLICY_ACTIONS):
        return None
    if statement := bucket.policy.find_deny_statement(action, arn, facts, caller.principal_names):
        return _statement_decision(statement, "the bucket policy")
    return _implicit_denial("the public access block") if bucket.is_restricted_to_owner and not at_home else None


def _decide_by_identity(caller: Caller, action: str, arn: str, facts: Context) -> Decision:
    """Decide a request by the permissions from the caller's own account: the caller's root status or identity policies,
    and the policies that set an upper limit on its permissions."""
    if caller.kind == "root":
        found = Decision(True, "owner", "the superuser" if caller.superuser else "the root of its account")
        return _denied_by_limiting_policies(caller.limiting_policies, action, arn, facts) or found
    for attached in caller.identity_policies:
        if statement := attached.policy.find_allow_statement(action, arn, facts):
            return _denied_by_limiting_policies(caller.limiting_policies, action, arn, facts) or _statement_decision(
                statement, attached.name
            )
    return _implicit_denial("an identity policy")


def _denied_by_limiting_policies(
    limits: tuple[AttachedPolicy, ...], action: str, arn: str, facts: Context
) -> Decision | None:
    """Check the policies that set an upper limit on the caller's permissions. Return a denial from the first one that
    does not allow the request, or None if all allow it."""
    for attached in limits:
        if attached.policy.find_allow_statement(action, arn, facts) is None:
            return _implicit_denial(attached.name)
    return None


def _allowed_by_resource_policy(
    caller: Caller, action: str, arn: str, facts: Context, policy: Policy, source: str
) -> _ResourceGrant | None:
    """Find the statement of a resource's policy that allows the request and refers to the caller most directly. Returns
    None if no statement allows it."""
    found: dict[MatchLevel, Statement] = {}
    for statement in policy.statements_allowing(action):
        if statement.covers_principal(caller.principal_names) and statement.applies(arn, facts):
            reach = "self" if statement.except_principals else caller.principal_names.match_level(statement.principals)
            if reach == "self":
                return reach, _statement_decision(statement, source)
            found.setdefault(reach, statement)
    for reach in ("parent", "account"):
        if reach in found:
            return reach, _statement_decision(found[reach], source)
    return None


def _allowed_by_acl(caller: Caller, action: str, bucket: Bucket, stored: StoredObject | None) -> _ResourceGrant | None:
    acl_resource, permission = ACL_ACTIONS.get(action, ("bucket", "WRITE"))
    if action not in ACL_ACTIONS and not (
        action in DELETE_ACTIONS and stored is not None and caller.account == stored.owner != ""
    ):
        return None
    acl = bucket.acl if acl_resource == "bucket" else stored.acl if stored is not None else ()
    found: _ResourceGrant | None = None
    for grant in effective_acl(bucket.block, acl):
        if grant.permission not in (permission, "FULL_CONTROL"):
            continue
        if grant.grantee == ALL_USERS:
            return "self", Decision(True, "grant", f"the ACL of the {acl_resource}", grant=grant)
        if caller.account and grant.grantee in (caller.account, AUTHENTICATED_USERS):
            found = "account", Decision(True, "grant", f"the ACL of the {acl_resource}", grant=grant)
    return found


def _statement_decision(statement: Statement, source: str) -> Decision:
    return Decision(statement.allows, "statement", source, statement.number, statement.sid)


def _implicit_denial(source: str) -> Decision:
    return Decision(False, "nothing", source)
