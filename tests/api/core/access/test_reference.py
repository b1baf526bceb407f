"""The engine's decisions are those of a second implementation, for random policies and requests."""

import json
from random import Random

import pytest

from api.core.access.policies.decision import decide, decide_assume_role
from tests.api.core.access import reference, requests

REQUESTS = 10
"""Pairs of a set of policies and a request, for each seed."""


def compare(seed):
    """Check the decisions for one seed, and return how many of them allow."""
    random = Random(seed)
    caller, bucket, role = requests.caller(random), requests.bucket(random), requests.role(random)
    compiled, rules = requests.compile_caller(caller), requests.compile_bucket(bucket)
    allowed = 0

    def check(decision, expected, *request):
        nonlocal allowed
        allowed += expected
        if decision.allowed is not expected:
            verdict = "allows" if expected else "denies"
            world = json.dumps({"caller": caller, "bucket": bucket, "role": role}, indent=2)
            pytest.fail(f"seed {seed}: {request}: {decision}, but the reference {verdict} it\n{world}")

    for _ in range(REQUESTS - 2):
        action, arn, context = requests.request(random)
        stored = requests.stored(random) if "/" in arn else None
        decision = decide(compiled, action, arn, context, rules, requests.compile_object(stored))
        check(decision, reference.allowed(caller, action, arn, context, bucket, stored), action, arn, context, stored)

    request = requests.request_without_bucket(random)
    check(decide(compiled, *request), reference.allowed(caller, *request), *request)

    context = requests.request(random)[2]
    decision = decide_assume_role(compiled, "sts:AssumeRole", requests.compile_role(role), context)
    check(decision, reference.may_assume(caller, "sts:AssumeRole", role, context), "sts:AssumeRole", context)
    return allowed


@pytest.mark.slow
def test_decisions_are_those_of_the_reference():
    allowed = sum(map(compare, range(300)))
    assert 0.3 < allowed / (300 * REQUESTS) < 0.7  # else the comparison shows little


@pytest.mark.long
@pytest.mark.sample("0", rest="soak")
@pytest.mark.parametrize("part", range(10))
def test_100_000_decisions_are_those_of_the_reference(part):
    for seed in range(part * 1000, (part + 1) * 1000):
        compare(1_000_000 + seed)
