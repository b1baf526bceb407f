"""Who may do what, by all rules together."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.policies.decision import (
    AttachedPolicy,
    Bucket,
    Caller,
    Decision,
    Role,
    StoredObject,
    decide,
    decide_assume_role,
)
from api.core.access.policies.document import Policy
from metaraft.protocol.iam.model import ALL_USERS, AUTHENTICATED_USERS, Grant, PublicAccessBlock
from tests.api.core.access.policies.documents import policy

HOME, AWAY = "111111111111", "222222222222"
USER = f"arn:aws:iam::{HOME}:user/bob"
ROLE = f"arn:aws:iam::{HOME}:role/backup"
SESSION = f"arn:aws:sts::{HOME}:assumed-role/backup/night"
OBJECT = "arn:aws:s3:::photos/a"

READ = policy({"Action": "s3:GetObject"})
LIST = policy({"Action": "s3:ListBucket"})
NO_READ = policy({"Effect": "Deny", "Action": "s3:GetObject"}, {"Action": "*"})

ANYBODY = Caller()
HOME_ROOT = Caller("root", "home", HOME, f"arn:aws:iam::{HOME}:root")
AWAY_ROOT = Caller("root", "away", AWAY, f"arn:aws:iam::{AWAY}:root")
OPERATOR = Caller("root", "operator", "0" * 12, f"arn:aws:iam::{'0' * 12}:root", superuser=True)


def user(*identity: Policy, account: str = "home", **limits: object) -> Caller:
    number = HOME if account == "home" else AWAY
    attached = tuple(AttachedPolicy("policy Work", each) for each in identity)
    return Caller("user", account, number, USER.replace(HOME, number), identity_policies=attached, **limits)


def session(*identity: Policy, **limits: object) -> Caller:
    attached = tuple(AttachedPolicy("policy Backup", each) for each in identity)
    return Caller("session", "home", HOME, SESSION, ROLE, identity_policies=attached, **limits)


def share(principal: object = "*", effect: str = "Allow", **more: object) -> Policy:
    """A bucket policy about reading objects."""
    return policy({"Effect": effect, "Action": "s3:GetObject", "Principal": principal} | more, kind="bucket")


def bucket(shared: Policy | None = None, **more: object) -> Bucket:
    return Bucket("home", HOME, shared, **more)


def reads(caller: Caller, rules: Bucket, stored: StoredObject | None = None) -> bool:
    return decide(caller, "s3:GetObject", OBJECT, {}, rules, stored).allowed


def test_without_any_policy_only_the_root_of_the_owner_and_the_superuser_have_access() -> None:
    callers = [HOME_ROOT, OPERATOR, AWAY_ROOT, ANYBODY, user(), session()]
    assert [reads(caller, bucket()) for caller in callers] == [True, True, False, False, False, False]


@pytest.mark.parametrize(
    ("caller", "shared", "expected"),
    [
        (user(READ), None, True),
        (user(LIST), None, False),
        (user(), share(), True),
        (user(), share({"AWS": USER}), True),
        (user(), share({"AWS": HOME}), False),  # leaves it to the account's own policies
        (user(READ), share({"AWS": HOME}), True),
        (user(), share({"AWS": f"{USER}2"}), False),
        (user(account="away"), share(), False),
        (user(READ, account="away"), share(), True),
        (user(READ, account="away"), share({"AWS": AWAY}), True),
        (user(READ, account="away"), share({"CanonicalUser": "away"}), True),
        (user(READ, account="away"), share({"AWS": HOME}), False),
        (user(READ, account="away"), None, False),
        (AWAY_ROOT, share({"AWS": f"arn:aws:iam::{AWAY}:root"}), True),
        (ANYBODY, share(), True),
        (ANYBODY, share({"AWS": [HOME, AWAY]}), False),
    ],
)
def test_one_side_suffices_within_an_account_and_both_must_allow_between_accounts(
    caller: Caller, shared: Policy | None, expected: bool
) -> None:
    assert reads(caller, bucket(shared)) is expected


@pytest.mark.parametrize("where", ["identity", "boundary", "session", "key", "bucket"])
def test_a_deny_anywhere_wins(where: str) -> None:
    shared = share({"AWS": SESSION})
    match where:
        case "identity":
            caller = session(READ, NO_READ)
        case "boundary":
            caller = session(READ, boundary=NO_READ)
        case "session":
            caller = session(READ, session_policies=(READ, NO_READ))
        case "key":
            caller = session(READ, key_policy=NO_READ)
        case _:
            caller, shared = session(READ), share(effect="Deny")
    decision = decide(caller, "s3:GetObject", OBJECT, {}, bucket(shared))
    assert (decision.allowed, decision.by, decision.statement) == (False, "statement", 1)


@pytest.mark.parametrize(
    ("principal", "boundary", "session_policy", "key_policy"),
    [
        # what the bucket policy names, and whether each of the policies that do not allow it refuses
        (None, True, True, True),
        ({"AWS": HOME}, True, True, True),
        ({"AWS": ROLE}, True, True, True),
        ({"AWS": SESSION}, False, False, True),
        ("*", False, False, True),
    ],
)
def test_how_closely_a_bucket_policy_names_a_session_decides_what_limits_it(
    principal: object, boundary: bool, session_policy: bool, key_policy: bool
) -> None:
    rules = bucket(share(principal) if principal else None)
    assert reads(session(READ), rules)
    assert reads(session(READ, boundary=LIST), rules) is not boundary
    assert reads(session(READ, session_policies=(LIST,)), rules) is not session_policy
    assert reads(session(READ, key_policy=LIST), rules) is not key_policy


def test_a_role_named_by_the_bucket_policy_needs_no_identity_policy() -> None:
    assert reads(session(), bucket(share({"AWS": ROLE})))
    assert not reads(session(), bucket(share({"AWS": HOME})))


def test_temporary_credentials_of_a_root_or_user_never_exceed_their_session_policy() -> None:
    account = Caller("root", "home", HOME, HOME_ROOT.arn, session_policies=(LIST,))
    for caller in (account, user(READ, LIST, session_policies=(LIST,))):
        for shared in (None, share({"AWS": HOME}), share({"AWS": USER})):
            assert not reads(caller, bucket(shared))
            assert decide(caller, "s3:ListBucket", "arn:aws:s3:::photos", {}, bucket(shared)).allowed
    assert not reads(Caller("root", "operator", "0" * 12, superuser=True, key_policy=LIST), bucket())


def test_not_principal_excepts_temporary_credentials_with_their_account() -> None:
    deny = {"Effect": "Deny", "Action": "s3:GetObject", "NotPrincipal": {"AWS": HOME}}
    account = Caller("root", "home", HOME, HOME_ROOT.arn, session_policies=(READ,))
    assert reads(account, bucket(policy(deny, kind="bucket")))
    assert not reads(AWAY_ROOT, bucket(policy(deny, {"Action": "s3:GetObject"}, kind="bucket")))


@pytest.mark.parametrize(
    ("listed", "excepted"),
    [
        ([SESSION, ROLE, HOME], [True, False, True, False]),
        ([SESSION], [False, False, False, False]),
        ([USER, HOME], [False, True, True, False]),
        ([HOME], [False, False, True, False]),
        (["*"], [True, True, True, True]),
    ],
)
def test_not_principal_excepts_whom_it_lists_with_role_and_account(listed: list[str], excepted: list[bool]) -> None:
    deny = {"Effect": "Deny", "Action": "s3:GetObject", "NotPrincipal": {"AWS": listed}}
    rules = bucket(policy(deny, {"Action": "s3:GetObject"}, kind="bucket"))
    assert [reads(caller, rules) for caller in (session(READ), user(READ), HOME_ROOT, ANYBODY)] == excepted


@pytest.mark.parametrize(
    ("listed", "allowed"),
    [
        ([USER], [True, False, True]),
        ([ROLE], [False, True, True]),
        ([SESSION], [False, True, True]),
        ([HOME], [False, False, True]),
        (["*"], [False, False, False]),
    ],
)
def test_an_allow_with_not_principal_excepts_whom_it_names_in_any_way(listed: list[str], allowed: list[bool]) -> None:
    """IAM User Guide, 'NotPrincipal with Allow': it "allows all principals except the one named"; and 'Principal': to
    name an account "does not limit permissions to only the root user of the account"."""
    statement = {"Action": "s3:GetObject", "NotPrincipal": {"AWS": listed}}
    rules = bucket(policy(statement, kind="bucket"))
    assert [reads(caller, rules) for caller in (session(), user(), ANYBODY)] == allowed


def test_an_acl_never_weakens_a_bucket_policy() -> None:
    """IAM User Guide, 'Policy evaluation logic': the role that a policy of the bucket names needs no identity policy.
    The grant to the account, which each ACL has for its owner, changes nothing about that."""
    full_control = (Grant("home", "FULL_CONTROL"),)
    rules = bucket(share({"AWS": ROLE}), acl=full_control, ownership="ObjectWriter")
    assert reads(session(), rules, StoredObject("home", full_control))


def test_the_owner_can_always_correct_a_policy_that_locks_everybody_out() -> None:
    rules = bucket(policy({"Effect": "Deny", "Action": "s3:*"}, kind="bucket"))
    for action in ("s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"):
        allowed = [
            decide(caller, action, "arn:aws:s3:::photos", {}, rules).allowed
            for caller in (HOME_ROOT, OPERATOR, AWAY_ROOT, user(policy({"Action": "*"})))
        ]
        assert allowed == [True, True, False, False]
    assert not reads(HOME_ROOT, rules)
    assert not reads(OPERATOR, rules)


def test_actions_without_a_bucket_are_up_to_the_account() -> None:
    everything = policy({"Action": "*"})
    for caller, expected in ((HOME_ROOT, True), (user(everything), True), (user(READ), False), (ANYBODY, False)):
        assert decide(caller, "s3:ListAllMyBuckets", "arn:aws:s3:::*", {}).allowed is expected
        assert decide(caller, "iam:DeleteUser", USER, {}).allowed is expected
        assert not decide(caller, "iam:DeleteUser", USER.replace(HOME, AWAY), {}).allowed
    assert decide(OPERATOR, "iam:DeleteUser", USER, {}).allowed


def test_a_client_cannot_choose_the_condition_keys_of_its_identity() -> None:
    own = policy({"Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/${aws:username}"})
    forged = {"aws:username": "a", "aws:principalaccount": HOME, "s3:resourceaccount": AWAY}
    assert not decide(user(own, facts={"aws:username": "bob"}), "s3:GetObject", OBJECT, forged, bucket()).allowed
    inside = share(Condition={"StringEquals": {"aws:PrincipalAccount": HOME, "s3:ResourceAccount": HOME}})
    assert not decide(AWAY_ROOT, "s3:GetObject", OBJECT, forged, bucket(inside)).allowed
    assert decide(HOME_ROOT, "s3:GetObject", OBJECT, forged, bucket(inside)).allowed


def test_an_allow_does_not_apply_when_its_exception_has_no_value() -> None:
    but_own = policy({"Action": "s3:GetObject", "NotResource": "arn:aws:s3:::photos/${aws:username}"})
    assert reads(user(but_own, facts={"aws:username": "bob"}), bucket())
    assert not reads(user(but_own), bucket())
    deny = policy({"Effect": "Deny", "Action": "*", "NotResource": "arn:aws:s3:::photos/${aws:username}"})
    assert not reads(user(READ, deny), bucket())


# ---- ACLs

OPEN = PublicAccessBlock(block_acls=False, ignore_acls=False)


def with_acls(*grants: Grant, block: PublicAccessBlock = OPEN, shared: Policy | None = None) -> Bucket:
    return bucket(shared, acl=grants, ownership="ObjectWriter", block=block)


def test_an_acl_allows_what_its_permission_covers() -> None:
    rules = with_acls(Grant("away", "READ"), Grant(ALL_USERS, "WRITE"))
    arn = "arn:aws:s3:::photos"
    assert decide(AWAY_ROOT, "s3:ListBucket", arn, {}, rules).allowed
    assert not decide(AWAY_ROOT, "s3:GetBucketAcl", arn, {}, rules).allowed
    assert not decide(ANYBODY, "s3:ListBucket", arn, {}, rules).allowed
    assert decide(ANYBODY, "s3:PutObject", OBJECT, {}, rules).allowed
    assert decide(user(LIST, account="away"), "s3:ListBucket", arn, {}, rules).allowed
    assert not decide(user(account="away"), "s3:ListBucket", arn, {}, rules).allowed


def test_grants_to_groups_mean_everybody_or_every_account() -> None:
    stored = {group: StoredObject("home", (Grant(group, "READ"),)) for group in (ALL_USERS, AUTHENTICATED_USERS)}
    rules = with_acls()
    assert reads(ANYBODY, rules, stored[ALL_USERS])
    assert not reads(ANYBODY, rules, stored[AUTHENTICATED_USERS])
    assert reads(AWAY_ROOT, rules, stored[AUTHENTICATED_USERS])
    ignoring = with_acls(block=PublicAccessBlock())
    assert not any(reads(caller, ignoring, each) for caller in (ANYBODY, AWAY_ROOT) for each in stored.values())


def test_bucket_owner_enforced_switches_acls_off() -> None:
    rules = bucket(acl=(Grant(ALL_USERS, "FULL_CONTROL"),), block=OPEN)
    stored = StoredObject("away", (Grant(ALL_USERS, "READ"), Grant("away", "FULL_CONTROL")))
    assert [reads(caller, rules, stored) for caller in (ANYBODY, AWAY_ROOT, HOME_ROOT)] == [False, False, True]
    assert not rules.needs_object_owner_and_acl("s3:GetObject")


def test_an_object_of_another_account_is_read_by_whom_that_account_allows() -> None:
    rules, stored = with_acls(shared=share()), StoredObject("away", (Grant("away", "FULL_CONTROL"),))
    assert rules.needs_object_owner_and_acl("s3:GetObject")
    assert [reads(caller, rules, stored) for caller in (AWAY_ROOT, HOME_ROOT, ANYBODY, OPERATOR)] == [
        True,
        False,
        False,
        True,
    ]
    assert reads(HOME_ROOT, rules, StoredObject("away", (Grant("home", "READ"),)))
    assert decide(HOME_ROOT, "s3:DeleteObject", OBJECT, {}, rules, stored).allowed
    assert not decide(AWAY_ROOT, "s3:DeleteObject", OBJECT, {}, rules, stored).allowed
    writable = with_acls(Grant("away", "WRITE"))
    assert decide(AWAY_ROOT, "s3:DeleteObject", OBJECT, {}, writable, stored).allowed
    assert not decide(AWAY_ROOT, "s3:DeleteObject", OBJECT, {}, writable, StoredObject("home")).allowed
    assert not reads(AWAY_ROOT, with_acls(shared=share(effect="Deny")), stored)


def test_a_public_policy_ends_the_access_of_other_accounts_if_they_are_restricted() -> None:
    named, public = {"Action": "s3:GetObject", "Principal": {"AWS": AWAY}}, {"Action": "s3:GetObject"}
    block = PublicAccessBlock(restrict_buckets=True)
    both = bucket(policy(named, public, kind="bucket"), block=block)
    only_named = bucket(policy(named, kind="bucket"), block=block)
    callers = (HOME_ROOT, user(READ), OPERATOR, AWAY_ROOT, ANYBODY)
    assert [reads(caller, both) for caller in callers] == [True, True, True, False, False]
    assert [reads(caller, only_named) for caller in callers] == [True, True, True, True, False]


# ---- roles


@pytest.mark.parametrize(
    ("caller", "principal", "expected"),
    [
        (user(), {"AWS": USER}, True),
        (user(), {"AWS": HOME}, False),
        (user(policy({"Action": "sts:AssumeRole"})), {"AWS": HOME}, True),
        (user(policy({"Action": "sts:AssumeRole"})), {"AWS": AWAY}, False),
        (user(account="away"), {"AWS": AWAY}, False),
        (user(policy({"Action": "sts:AssumeRole"}), account="away"), {"AWS": AWAY}, True),
        (HOME_ROOT, {"AWS": HOME}, True),
        (HOME_ROOT, {"AWS": AWAY}, False),
        (OPERATOR, {"AWS": HOME}, False),
        (ANYBODY, "*", False),
        (Caller("federated", provider="idp.example.com"), {"Federated": "idp.example.com"}, True),
        (Caller("federated", provider="idp.example.com"), {"Federated": "idp.example.org"}, False),
        (Caller("federated", provider="idp.example.com"), "*", False),
    ],
)
def test_a_role_is_assumed_by_whom_its_trust_policy_names(caller: Caller, principal: object, expected: bool) -> None:
    trust = policy({"Action": "sts:AssumeRole", "Principal": principal}, kind="trust")
    assert decide_assume_role(caller, "sts:AssumeRole", Role(ROLE, "home", HOME, trust), {}).allowed is expected


# ---- what a decision says


@pytest.mark.parametrize(
    ("caller", "rules", "text"),
    [
        (user(READ), bucket(), "allowed by statement 1 of policy Work"),
        (user(), bucket(), "denied: not allowed by an identity policy"),
        (user(READ, boundary=LIST), bucket(), "denied: not allowed by the permissions boundary"),
        (user(READ, key_policy=LIST), bucket(), "denied: not allowed by the policy of the access key"),
        (ANYBODY, bucket(share(Sid="Open")), "allowed by statement 1 (Open) of the bucket policy"),
        (ANYBODY, bucket(), "denied: not allowed by the bucket policy or an ACL"),
        (HOME_ROOT, bucket(), "allowed: the caller is the root of its account"),
        (OPERATOR, bucket(), "allowed: the caller is the superuser"),
    ],
)
def test_a_decision_says_what_decided(caller: Caller, rules: Bucket, text: str) -> None:
    assert str(decide(caller, "s3:GetObject", OBJECT, {}, rules)) == text


def test_a_decision_by_an_acl_names_the_grant() -> None:
    grant = Grant(ALL_USERS, "READ")
    decision = decide(ANYBODY, "s3:ListBucket", "arn:aws:s3:::photos", {}, with_acls(grant))
    assert decision == Decision(True, "grant", "the ACL of the bucket", grant=grant)
    assert str(decision) == f"allowed by the ACL of the bucket: READ for {ALL_USERS}"


# ---- for all policies

STATEMENTS = st.fixed_dictionaries(
    {
        "Effect": st.sampled_from(["Allow", "Deny"]),
        "Action": st.sampled_from(["s3:GetObject", "s3:Get*", "*", "s3:PutObject"]),
        "Resource": st.sampled_from(["*", "arn:aws:s3:::photos/*", "arn:aws:s3:::photos/b"]),
        "Condition": st.sampled_from([{}, {"Bool": {"aws:SecureTransport": True}}, {"Null": {"s3:prefix": False}}]),
    }
)
POLICIES = st.lists(STATEMENTS, min_size=1, max_size=3).map(lambda statements: policy(*statements))
PRINCIPALS = st.sampled_from(["*", *({"AWS": name} for name in (HOME, AWAY, USER, ROLE, SESSION))])
SHARED = st.lists(st.tuples(STATEMENTS, PRINCIPALS), min_size=1, max_size=3).map(
    lambda pairs: policy(*({**statement, "Principal": principal} for statement, principal in pairs), kind="bucket")
)
CONTEXTS = st.sampled_from([{}, {"aws:securetransport": "true"}, {"aws:securetransport": "false", "s3:prefix": "a"}])


@given(POLICIES, POLICIES, st.none() | SHARED, CONTEXTS, st.sampled_from([user, session]))
def test_a_limit_never_allows_more(
    identity: Policy, limit: Policy, shared: Policy | None, context: dict, build: Callable[..., Caller]
) -> None:
    rules = bucket(shared)
    allowed = decide(build(identity), "s3:GetObject", OBJECT, context, rules).allowed
    for limits in ({"boundary": limit}, {"session_policies": (limit,)}, {"key_policy": limit}):
        assert allowed or not decide(build(identity, **limits), "s3:GetObject", OBJECT, context, rules).allowed
    within = limit.find_allow_statement("s3:GetObject", OBJECT, context) and not limit.find_deny_statement(
        "s3:GetObject", OBJECT, context
    )
    limited = decide(build(identity, key_policy=limit), "s3:GetObject", OBJECT, context, rules).allowed
    assert limited is (allowed and bool(within))


@given(POLICIES, SHARED, CONTEXTS)
def test_what_a_stranger_may_do_everybody_in_the_account_may_do_unless_denied(
    identity: Policy, shared: Policy, context: dict
) -> None:
    if decide(ANYBODY, "s3:GetObject", OBJECT, context, bucket(shared)).allowed:
        decision = decide(user(identity), "s3:GetObject", OBJECT, context, bucket(shared))
        assert decision.allowed or decision.by == "statement"
