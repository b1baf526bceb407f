"""Operators of conditions."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Refused
from tests.api.core.access.policies.documents import conditional

ABSENT = None


def holds(operator: str, key: str, values: list, found: object) -> bool:
    """Whether a request, whose value of the key is `found`, meets a condition."""
    context = {} if found is ABSENT else {key.lower(): found}
    return (
        conditional(operator, key, *values).find_allow_statement("s3:GetObject", "arn:aws:s3:::photos/a", context)
        is not None
    )


@pytest.mark.parametrize(
    ("operator", "key", "values", "accepted", "rejected"),
    [
        ("StringEquals", "s3:prefix", ["a", "b*"], ["a", "b*"], ["A", "bc", ""]),
        ("StringEqualsIgnoreCase", "s3:prefix", ["Straße"], ["STRAßE"], ["b"]),
        ("StringLike", "s3:prefix", ["a", "b*?"], ["a", "bcd"], ["b", "ab"]),
        ("NumericEquals", "s3:max-keys", [10], ["10", "10.0", "+10"], ["11", "ten", ""]),
        ("NumericLessThan", "s3:max-keys", ["10"], ["9.99", "-5"], ["10"]),
        ("NumericLessThanEquals", "s3:max-keys", ["10"], ["10"], ["10.01"]),
        ("NumericGreaterThan", "s3:max-keys", ["9007199254740992"], ["9007199254740993"], ["9007199254740992"]),
        ("NumericGreaterThanEquals", "s3:max-keys", ["10", "5"], ["5"], ["4"]),
        ("DateEquals", "aws:CurrentTime", ["2030-01-01"], ["2030-01-01T00:00:00Z", "1893456000"], ["2030-01-02"]),
        ("DateLessThan", "aws:CurrentTime", ["2030"], ["2029-12-31T23:59:59.999Z"], ["2030-01-01T00:00Z", "soon"]),
        ("DateLessThanEquals", "aws:CurrentTime", ["2030-02"], ["2030-02-01T02:00:00+02:00"], ["2030-02-01T02:00:00"]),
        ("DateGreaterThan", "aws:EpochTime", ["1700000000"], ["1700000001"], ["1700000000"]),
        ("DateGreaterThanEquals", "aws:EpochTime", ["1700000000"], ["1700000000"], ["1699999999"]),
        ("Bool", "aws:SecureTransport", [False], ["false", "False"], ["true", "0"]),
        ("BinaryEquals", "aws:UserAgent", ["Y3VybA=="], ["curl"], ["Y3VybA=="]),
        (
            "IpAddress",
            "aws:SourceIp",
            ["203.0.113.0/24"],
            ["203.0.113.9", "::ffff:203.0.113.9"],
            ["203.0.114.1", "::1"],
        ),
        (
            "IpAddress",
            "aws:SourceIp",
            ["2001:db8::/32", "192.0.2.1"],
            ["2001:DB8:1::5", "192.0.2.1"],
            ["192.0.2.2", "x"],
        ),
        ("ArnEquals", "aws:PrincipalArn", ["arn:aws:iam::*:role/a*"], ["arn:aws:iam::1:role/ab"], ["arn:aws:iam::1:b"]),
        ("ArnLike", "aws:SourceArn", ["arn:aws:s3:::b"], ["arn:aws:s3:::b"], ["arn:aws:s3:::c", "b"]),
    ],
)
def test_a_value_is_compared_by_the_type_of_the_operator(
    operator: str, key: str, values: list, accepted: list[str], rejected: list[str]
) -> None:
    assert [found for found in accepted if not holds(operator, key, values, found)] == []
    assert [found for found in rejected if holds(operator, key, values, found)] == []


NEGATIONS = [
    ("StringEquals", "StringNotEquals"),
    ("StringEqualsIgnoreCase", "StringNotEqualsIgnoreCase"),
    ("StringLike", "StringNotLike"),
    ("NumericEquals", "NumericNotEquals"),
    ("DateEquals", "DateNotEquals"),
    ("IpAddress", "NotIpAddress"),
    ("ArnEquals", "ArnNotEquals"),
    ("ArnLike", "ArnNotLike"),
]
SAMPLES = {
    "Numeric": ("s3:max-keys", ["1", "2", "3"]),
    "Date": ("aws:CurrentTime", ["2030-01-01", "2031-01-01", "2032-01-01"]),
    "IpAdd": ("aws:SourceIp", ["10.0.0.1", "10.0.0.2", "10.0.0.3"]),
    "Arn": ("aws:SourceArn", ["arn:aws:s3:::a", "arn:aws:s3:::b", "arn:aws:s3:::c"]),
    "String": ("aws:TagKeys", ["a", "b", "c"]),
}


# ---- the truth table: a policy lists the values a and b; c is another

TABLE = [
    # request          operator  negated  ForAllValues  negated  ForAnyValue  negated
    (ABSENT,           (False,   True,    True,         True,    False,       False)),
    ((),               (False,   True,    True,         True,    False,       False)),
    ("a",              (True,    False,   True,         False,   True,        False)),
    ("c",              (False,   True,    False,        True,    False,       True)),
    (("a", "b"),       (True,    False,   True,         False,   True,        False)),
    (("a", "c"),       (True,    False,   False,        False,   True,        True)),
    (("c",),           (False,   True,    False,        True,    False,       True)),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(("operator", "negated"), NEGATIONS)
@pytest.mark.parametrize(("found", "expected"), TABLE)
def test_the_truth_table_of_negation_and_sets(operator: str, negated: str, found: object, expected: tuple) -> None:
    key, (a, b, c) = next(sample for prefix, sample in SAMPLES.items() if operator.startswith(prefix))
    names = {"a": a, "b": b, "c": c}
    match found:
        case str():
            found = names[found]
        case tuple():
            found = tuple(names[each] for each in found)
    if operator == "IpAddress" and found == (a, c):  # the client may have either address, and an Allow needs both
        expected = (False,) * 6
    forms = [
        f"{qualifier}{name}" for qualifier in ("", "ForAllValues:", "ForAnyValue:") for name in (operator, negated)
    ]
    assert tuple(holds(form, key, [a, b], found) for form in forms) == expected
    if_exists = [holds(f"{form}IfExists", key, [a, b], found) for form in forms]
    assert if_exists == ([True] * 6 if not found else list(expected))


def test_an_empty_text_is_an_empty_set() -> None:
    assert holds("ForAllValues:StringEquals", "aws:TagKeys", ["a"], "")
    assert not holds("ForAnyValue:StringEquals", "aws:TagKeys", [""], "")
    assert holds("StringEquals", "s3:prefix", [""], "")


@pytest.mark.parametrize(("found", "is_null"), [(ABSENT, True), ("", True), ((), True), ("a", False), (("a",), False)])
def test_null_asks_whether_there_is_a_value(found: object, is_null: bool) -> None:
    assert holds("Null", "aws:TagKeys", [True], found) is is_null
    assert holds("Null", "aws:TagKeys", ["false"], found) is not is_null


@given(st.sets(st.text("ab*", max_size=2), min_size=1), st.lists(st.text("ab*", min_size=1, max_size=2), max_size=3))
@pytest.mark.slow
def test_a_set_operator_and_the_negated_other_one_are_opposites(values: set[str], found: list[str]) -> None:
    for operator, negated in (("StringLike", "StringNotLike"), ("StringEquals", "StringNotEquals")):
        for one, other in ((operator, negated), (negated, operator)):
            every = holds(f"ForAllValues:{one}", "aws:TagKeys", list(values), tuple(found))
            assert every is not holds(f"ForAnyValue:{other}", "aws:TagKeys", list(values), tuple(found))


@given(st.text(max_size=40) | st.text("0123456789-:.TZ+/", max_size=40))
@pytest.mark.slow
def test_a_negated_operator_is_the_opposite_for_whatever_a_client_sends(found: str) -> None:
    for operator, negated in NEGATIONS:
        key, values = next(sample for prefix, sample in SAMPLES.items() if operator.startswith(prefix))
        assert holds(operator, key, values, found) is not holds(negated, key, values, found)


@pytest.mark.parametrize(
    ("operator", "key", "value"),
    [
        ("StringEqual", "s3:prefix", "a"),
        ("stringequals", "s3:prefix", "a"),
        (":StringEquals", "s3:prefix", "a"),
        ("ForSomeValues:StringEquals", "s3:prefix", "a"),
        ("NullIfExists", "s3:prefix", "true"),
        ("ForAnyValue:Null", "s3:prefix", "true"),
        ("Null", "s3:prefix", "maybe"),
        ("StringEquals", "prefix", "a"),
        ("NumericEquals", "s3:max-keys", "1e3"),
        ("NumericEquals", "s3:max-keys", "NaN"),
        ("NumericEquals", "s3:max-keys", "${s3:max-keys}"),
        ("DateLessThan", "aws:CurrentTime", "tomorrow"),
        ("DateLessThan", "aws:CurrentTime", "2030-02-30"),
        ("Bool", "aws:SecureTransport", "yes"),
        ("BinaryEquals", "aws:UserAgent", "***"),
        ("IpAddress", "aws:SourceIp", "10.0.0.0/33"),
        ("IpAddress", "aws:SourceIp", "10.0.0.0/255.0.0.0"),
        ("IpAddress", "aws:SourceIp", "10.0.0.*"),
        ("ArnLike", "aws:SourceArn", "*"),
    ],
)
def test_a_condition_that_cannot_be_meant_is_refused(operator: str, key: str, value: str) -> None:
    with pytest.raises(Refused, match="statement 1: Condition: ") as refusal:
        conditional(operator, key, value)
    assert refusal.value.code == "MalformedPolicy"


def test_tags_and_claims_are_condition_keys() -> None:
    assert holds("StringEquals", "s3:ExistingObjectTag/Project A", ["x"], "x")
    assert holds("StringEquals", "idp.example.com/realms/staff:aud", ["x"], "x")
