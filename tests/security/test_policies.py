"""A policy means what it says, or is refused (S21). Its parts are tested in `tests.api.core.access.policies`."""

import json
import time
from urllib.parse import urlencode

import pytest

from tests.api.protocols.s3.signed_client import ANN_DATA, Client, TwoUsers, code, two_users
from tests.http_response import HttpResponse
from tests.security.anns_bucket import BOB, allow, set_policy, statement

TABLE = {
    # tags of the request: ForAllValues, negated, ForAnyValue, negated; the policy lists a and b
    "": (True, True, False, False),
    "a=1": (True, False, True, False),
    "c=1": (False, True, False, True),
    "a=1&b=1": (True, False, True, False),
    "a=1&c=1": (False, False, True, True),
}
OPERATORS = (
    "ForAllValues:StringEquals",
    "ForAllValues:StringNotEquals",
    "ForAnyValue:StringEquals",
    "ForAnyValue:StringNotEquals",
)


async def test_s21_negated_set_operators_decide_as_documented() -> None:
    """In a statement that allows and in one that denies."""
    permissions = ["s3:PutObject", "s3:PutObjectTagging"]
    async with two_users() as on:
        for column, operator in enumerate(OPERATORS):
            listed = statement(BOB, permissions, "/*", Condition={operator: {"s3:RequestObjectTagKeys": ["a", "b"]}})
            for effect in ("Allow", "Deny"):
                others = [statement(BOB, permissions, "/*")] if effect == "Deny" else []
                await set_policy(on, *others, {**listed, "Effect": effect})
                for tags, row in TABLE.items():
                    answer = await on.bob("PUT", "/anns/new", b"x", {"x-amz-tagging": tags} if tags else {})
                    is_allowed = row[column] == (effect == "Allow")
                    assert (answer.status == 200) is is_allowed, (effect, operator, tags)


async def test_s21_a_costly_pattern_does_not_delay_a_request() -> None:
    key = "a" * 1024
    async with two_users() as on:
        assert (await on.ann("PUT", f"/anns/{key}", b"x")).status == 200
        for pattern in ("*a" * 1000 + "*b", "*" + "a?" * 500 + "*b*", "?*" * 1000 + "b"):
            await allow(on, "*", "s3:GetObject", f"/{pattern}", "/k")
            durations = []
            for _ in range(5):  # the shortest: the processor time of others' work counts in the rest
                start = time.thread_time()
                assert (await on.anonymous("GET", f"/anns/{key}")).status == 403
                durations.append(time.thread_time() - start)
            assert min(durations) < 0.05
            assert (await on.anonymous("GET", "/anns/k")).body == ANN_DATA


async def test_s21_each_deny_of_many_is_kept() -> None:
    """Also if statements have one name, one resource or one condition."""
    async with two_users() as on:
        for number in range(6):
            assert (await on.ann("PUT", f"/anns/{number}", b"x")).status == 200
        everything = statement("*", "s3:*", "", "/*", Sid="One")
        denies = [{**statement("*", "s3:GetObject", f"/{number}", Sid="One"), "Effect": "Deny"} for number in range(5)]
        denies.append({**statement("*", "s3:DeleteObject", "/4", Sid="One"), "Effect": "Deny"})
        for ordered in ((everything, *denies), (*denies, everything), (*denies[:3], everything, *denies[3:])):
            await set_policy(on, *ordered)
            statuses = [(await on.anonymous("GET", f"/anns/{number}")).status for number in range(6)]
            assert statuses == [403] * 5 + [200]
            assert (await on.anonymous("DELETE", "/anns/4")).status == 403
            stored = json.loads((await on.ann("GET", "/anns?policy")).body)
            assert stored["Statement"] == list(ordered)


def changed(old: str, new: str) -> str:
    """A policy that denies, with a part replaced."""
    text = (
        '{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", '
        '"Resource": "arn:aws:s3:::anns/*", "Condition": {"StringNotEquals": {"aws:UserAgent": "a"}}}]}'
    )
    assert old in text
    return text.replace(old, new)


MISUNDERSTOOD = (
    changed('"Effect": "Deny"', '"Effect": "Deny", "Effect": "Allow"'),
    changed('"Effect": "Deny"', '"Effect": "deny"'),
    changed('"Action": "s3:GetObject"', '"Action": "s3:GetObject", "Action": "s3:PutObject"'),
    changed('"Action": "s3:GetObject"', '"Action": "s3:GetObject", "Actions": "s3:PutObject"'),
    changed('"Condition"', '"condition"'),
    changed('"Condition": {', '"Condition": {"StringNotEquals": {"aws:UserAgent": "b"}, '),
    changed('"aws:UserAgent": "a"', '"aws:UserAgent": "a", "aws:UserAgent": "b"'),
    changed('"aws:UserAgent"', '"aws:UserAgents"'),
    changed("StringNotEquals", "StringNotEqual"),
    changed('"Version"', '"Statement": [], "Version"'),
    changed('"Version"', '"Unknown": 1, "Version"'),
)


@pytest.mark.parametrize("kind", ["bucket", "user"])
async def test_s21_unknown_elements_and_duplicate_names_are_refused(kind: str) -> None:
    """A policy that is refused leaves the one before it in force."""
    async with two_users() as on:
        await set_policy(on, {**statement("*", "s3:GetObject", "/*"), "Effect": "Deny"})
        assert b"<CreateUserResult>" in (await iam(on, "CreateUser", UserName="amy")).body
        for document in MISUNDERSTOOD:
            if kind == "bucket":
                answer = await on.ann("PUT", "/anns?policy", document.encode())
                assert (answer.status, code(answer)) == (400, "MalformedPolicy"), document
            elif "aws:UserAgents" not in document:  # IAM stores unknown condition keys
                given = {"PolicyName": "p", "PolicyDocument": document.replace('"Principal": "*", ', "")}
                answer = await iam(on, "PutUserPolicy", UserName="amy", **given)
                assert (answer.status, b"MalformedPolicyDocument" in answer.body) == (400, True), document
        assert (await on.ann("GET", "/anns/k")).status == 403
        assert b"<member>" not in (await iam(on, "ListUserPolicies", UserName="amy")).body


async def iam(on: TwoUsers, action: str, **parameters: str) -> HttpResponse:
    """A call of Ann's to IAM."""
    client = Client(on.cluster, on.ann.access, on.ann.secret, service="iam")
    body = urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
    return await client("POST", "/", body, {"content-type": "application/x-www-form-urlencoded"})
