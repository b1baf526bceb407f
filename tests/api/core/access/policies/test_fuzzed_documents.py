"""Damaged policy documents are refused, or are policies that decide without an error."""

import json
from random import Random

import pytest

from api.core.access.policies.actions import expand_action_pattern
from api.core.access.policies.document import parse
from api.core.access.policies.public_access import is_public
from cluster.errors import Refused
from tests.api.core.access import requests
from tests.cpu_time import cpu_limit

CPU_S_MAX = 1.0
"""Far above the slowest known document on a busy machine."""

TOKENS = [
    *[b"{", b"}", b"[", b"]", b'"', b":", b",", b"*", b"?", b"${", b"\\u0000", b"\\ud800", b"null", b"true", b"1e999"],
    *[b"\xff", b"\xef\xbb\xbf", b'"Statement"', b'"Condition"', b"::/0", b"9" * 50, b"*?" * 40, b"${aws:username}"],
]
VALUES = [
    "",
    "*",
    "s3:*",
    "\0",
    "${",
    "${aws:username}",
    "arn:aws:s3:::photos/*",
    "9" * 400,
    0,
    1e300,
    True,
    None,
    [],
    {},
]


def damage_bytes(random, data):
    for _ in range(random.choice((1, 1, 2, 5))):
        at, count = random.randrange(len(data) + 1), random.choice((0, 1, 8, 40))
        middle = random.choice((b"", random.choice(TOKENS), random.randbytes(2), data[at : at + count] * 20))
        data = data[:at] + middle + data[at + count :]
    return data


def damage_values(random, value):
    """Replace a few values and names, so that the rest is still JSON."""
    if random.random() < 0.05:
        return random.choice(VALUES)
    match value:
        case dict():
            names = ["Principal", "NotResource", "Null", "aws:SourceIp", "DateEquals", "BinaryEquals"]
            return {
                random.choice(names) if random.random() < 0.03 else name: damage_values(random, each)
                for name, each in value.items()
            }
        case list():
            return [damage_values(random, each) for each in value]
    return value


def policy_or_refusal(document, kind):
    try:
        return parse(document, kind, "photos")
    except Refused as refused:
        return refused


def check(seeds):
    """Parse a damaged document for each seed, and return how many are still policies."""
    valid = 0
    for seed in seeds:
        random = Random(seed)
        kind = random.choice(("identity", "bucket", "trust"))
        document = json.dumps(damage_values(random, requests.policy(random, kind))).encode()
        if seed % 2:
            document = damage_bytes(random, document)
        with cpu_limit(CPU_S_MAX, seed):
            found = policy_or_refusal(document, kind)
            if isinstance(found, Refused):
                assert found.code == "MalformedPolicy", seed
                assert len(found.message) < 1000, seed
            else:
                valid += 1
                context = {"aws:username": "amy", "s3:prefix": "", "aws:sourceip": "10.0.0.1"}
                found.find_allow_statement("s3:GetObject", "arn:aws:s3:::photos/a", context)
                found.find_deny_statement("s3:GetObject", "arn:aws:s3:::photos/a", context)
                assert kind != "bucket" or is_public(found) in (True, False)
    return valid


@pytest.mark.sample("400")
@pytest.mark.parametrize("seeds", [400, 2000])
def test_a_damaged_document_is_refused_or_a_policy(seeds):
    assert check(range(seeds)) > seeds // 10


@pytest.mark.soak
def test_100_000_damaged_documents_are_refused_or_policies():
    check(range(1_000_000, 1_100_000))


def test_a_list_of_costly_action_patterns_is_cheap():
    random = Random(1)
    patterns = ["s3:" + "".join(random.choices("?*", k=12)) + random.choice("etaob") + "*" for _ in range(900)]
    statement = {"Effect": "Allow", "Action": patterns, "Resource": "*"}
    expand_action_pattern.cache_clear()
    with cpu_limit(CPU_S_MAX):  # 0.03 s; it takes 3 s to match each pattern with each name
        assert parse(json.dumps({"Statement": [statement]}), "identity").statements_allowing("s3:GetObject")
