"""Wildcards and variables."""

import re
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.policies.faults import PolicyFault
from api.core.access.policies.patterns import ArnPatterns, Context, PatternSet, split_arn, tokenize_pattern
from tests.cpu_time import cpu_limit


def matches(pattern: str, text: str, context: Context | None = None, *, variables: bool = True) -> bool:
    return PatternSet([tokenize_pattern(pattern, variables=variables)]).matches(text, context or {})


@pytest.mark.parametrize(
    ("pattern", "text", "expected"),
    [
        ("", "", True),
        ("", "a", False),
        ("*", "", True),
        ("a*", "a", True),
        ("a*", "ba", False),
        ("*a", "ba", True),
        ("?", "", False),
        ("?", "ab", False),
        ("a?c", "abc", True),
        ("a*a", "a", False),
        ("a*b?d*e", "a-b-bcd-e", True),
        ("*ab?*", "xxab", False),
        ("photos/*/2030", "photos/a/b/2030", True),
    ],
)
def test_wildcards_match_any_or_one_character(pattern: str, text: str, expected: bool) -> None:
    assert matches(pattern, text) is expected


@given(st.text("ab*?", max_size=12), st.text("ab", max_size=16))
def test_all_patterns_match_as_a_regular_expression(pattern: str, text: str) -> None:
    expression = "".join({"*": ".*", "?": "."}.get(character, character) for character in pattern)
    assert matches(pattern, text) is bool(re.fullmatch(expression, text))


@pytest.mark.parametrize(
    "pattern", ["*a" * 1023 + "*b", "*a?" * 680 + "*b", "*" + "a?" * 500 + "b*", "?*" * 1024 + "b"]
)
def test_no_pattern_of_2_kb_takes_10_ms(pattern: str) -> None:
    compiled = PatternSet([tokenize_pattern(pattern)])
    text = "a" * 2048
    durations = []
    for _ in range(20):  # the shortest: the processor time of others' work counts in the rest
        start = time.thread_time()
        assert not compiled.matches(text, {})
        durations.append(time.thread_time() - start)
    assert min(durations) < 0.010


def test_a_policy_of_patterns_takes_no_longer_for_a_long_header() -> None:
    compiled = PatternSet([tokenize_pattern("*a?b*")] * 2500)
    with cpu_limit(0.2):  # 2 s if each pattern looked at each character
        assert not compiled.matches("ab" * 4096, {})


USER = {"aws:username": "bob", "aws:principaltag/team": "*", "aws:tagkeys": ("a", "b")}


@pytest.mark.parametrize(
    ("pattern", "text", "expected"),
    [
        ("home/${aws:username}/*", "home/bob/x", True),
        ("home/${AWS:UserName}/*", "home/bob/x", True),
        ("home/${aws:username}/*", "home/eve/x", False),
        ("${aws:PrincipalTag/team}", "red", False),
        ("${aws:PrincipalTag/team}", "*", True),
        ("${aws:userid}", "", False),
        ("${aws:userid}*", "x", False),
        ("${aws:userid, 'nobody'}", "nobody", True),
        ("${aws:username, 'nobody'}", "bob", True),
        ("${aws:TagKeys}", "a", False),
        ("${*}", "x", False),
        ("a${*}${?}${$}", "a*?$", True),
        ("$5", "$5", True),
    ],
)
def test_a_variable_stands_for_plain_text_of_the_request(pattern: str, text: str, expected: bool) -> None:
    assert matches(pattern, text, USER) is expected


@given(st.text(max_size=8), st.text(max_size=8))
def test_a_value_never_acts_as_a_pattern(value: str, text: str) -> None:
    assert matches("<${aws:username}>", f"<{text}>", {"aws:username": value}) is (value == text)


def test_without_variables_they_are_text() -> None:
    assert matches("${aws:username}", "${aws:username}", USER, variables=False)


@pytest.mark.parametrize("pattern", ["${", "${}", "${aws:username", "${aws:username,x}", "${a b}"])
def test_a_malformed_variable_is_refused(pattern: str) -> None:
    with pytest.raises(PolicyFault):
        tokenize_pattern(pattern)


@pytest.mark.parametrize(
    ("pattern", "arn", "expected"),
    [
        ("arn:aws:iam::*:user/bob", "arn:aws:iam::123456789012:user/bob", True),
        ("arn:aws:iam::*:user/bob", "arn:aws:iam::123456789012:role/x:user/bob", False),
        ("arn:aws:iam::${aws:PrincipalTag/team}:root", "arn:aws:iam::*:root", True),
        ("arn:aws:s3:::a*", "arn:aws:s3:::a:b:c", True),
        ("arn:*:*:*:*:*", "text", False),
    ],
)
def test_components_of_an_arn_match_one_by_one(pattern: str, arn: str, expected: bool) -> None:
    assert ArnPatterns([map(tokenize_pattern, split_arn(pattern))]).matches(arn, USER) is expected
