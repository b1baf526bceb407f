"""Whatever temporary credentials may do, the access key, user or role that they were made with may do too."""

import json
from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest

from api.core.access.policies.decision import decide
from api.core.access.policies.document import parse
from tests.api.core.access import requests


def chain(random):
    """A user, root or role session; its access key with a policy; and two sessions, each made with the one before."""
    found = requests.caller(random) | {"key_policy": None, "sessions": []}
    caller = requests.compile_caller(found)
    key, first, second = (parse(json.dumps(requests.policy(random, "identity", 0.9)), "identity") for _ in range(3))
    with_key = replace(caller, key_policy=key)
    return [
        caller,
        with_key,
        replace(with_key, session_policies=(first,)),
        replace(with_key, session_policies=(first, second)),
    ]


def exceeds(callers, random):
    """Requests that one of the callers may make and the one before it may not, and the number that the last may."""
    rules = requests.compile_bucket(requests.bucket(random))
    found, allowed = [], 0
    for _ in range(10):
        action, arn, context = requests.request(random)
        stored = requests.compile_object(requests.stored(random)) if "/" in arn else None
        decisions = [decide(caller, action, arn, context, rules, stored) for caller in callers]
        allowed += decisions[-1].allowed
        found += [
            (action, arn, context, str(parent), str(child))
            for parent, child in pairwise(decisions)
            if child.allowed and not parent.allowed
        ]
    return found, allowed


def check(seeds):
    allowed = 0
    for seed in seeds:
        random = Random(seed)
        found, count = exceeds(chain(random), random)
        assert not found, f"seed {seed}"
        allowed += count
    assert allowed > len(seeds)  # a tenth of the requests


@pytest.mark.slow
def test_a_session_may_do_nothing_that_its_parent_may_not():
    check(range(200))


@pytest.mark.soak
def test_no_session_of_3_000_may_do_what_its_parent_may_not():
    check(range(1_000_000, 1_003_000))


@pytest.mark.sample("200")
@pytest.mark.parametrize("seeds", [200, 1000])
@pytest.mark.slow
def test_a_federated_user_may_do_nothing_that_the_user_may_not(seeds):
    """Unless a policy names the session itself, or has conditions on the ARN or type of the principal."""
    compared = 0
    for seed in range(seeds):
        random = Random(seed)
        found = requests.caller(random)
        policies = json.dumps([found, requests.bucket(Random(seed))])
        if found["kind"] != "user" or "aws:PrincipalArn" in policies or "aws:PrincipalType" in policies:
            continue
        user = requests.compile_caller(found | {"sessions": []})
        arn = f"arn:aws:sts::{user.account_id}:federated-user/x"
        session = replace(user, kind="session", arn=arn, parent_arn=user.arn)
        policy = parse(json.dumps(requests.policy(random, "identity", 0.9)), "identity")
        more, _ = exceeds([user, session, replace(session, session_policies=(policy,))], Random(seed))
        assert not more, f"seed {seed}"
        compared += 1
    assert compared > seeds // 10
