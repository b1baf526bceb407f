"""Conditional requests (RFC 9110 13)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.runtime.http.conditions import (
    add_failed_condition_header,
    evaluate_read_conditions,
    failing_write_condition,
    http_date,
    if_range_allows_range,
    parse_conditions,
    parse_date_ms,
    parse_entity_tags,
)
from cluster.errors import Refused
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.conditions import ConditionTarget, check_condition

AT = 784111777_000  # Sun, 06 Nov 1994 08:49:37 GMT
OLD, SAME, NEW = "Sun, 06 Nov 1994 08:49:36 GMT", "Sun, 06 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 08:49:38 GMT"


@pytest.mark.parametrize(
    ("headers", "verdict"),
    [
        ({}, "go"),
        ({"if-match": '"a"'}, "go"),
        ({"if-match": "*"}, "go"),
        ({"if-match": '"b"'}, "failed"),
        ({"if-match": '"b", "a"'}, "go"),
        ({"if-match": 'W/"a"'}, "failed"),
        ({"if-match": "a"}, "go"),
        ({"if-none-match": '"a"'}, "not_modified"),
        ({"if-none-match": 'W/"a"'}, "not_modified"),
        ({"if-none-match": "*"}, "not_modified"),
        ({"if-none-match": '"b"'}, "go"),
        ({"if-modified-since": OLD}, "go"),
        ({"if-modified-since": SAME}, "not_modified"),
        ({"if-modified-since": NEW}, "not_modified"),
        ({"if-modified-since": "yesterday"}, "go"),
        ({"if-unmodified-since": OLD}, "failed"),
        ({"if-unmodified-since": SAME}, "go"),
        ({"if-unmodified-since": "yesterday"}, "go"),
        ({"if-match": '"a"', "if-unmodified-since": OLD}, "go"),
        ({"if-none-match": '"b"', "if-modified-since": NEW}, "go"),
        ({"if-match": '"b"', "if-none-match": '"a"'}, "failed"),
        ({"if-match": '"a"', "if-none-match": '"a"'}, "not_modified"),
    ],
)
def test_conditions_of_a_read_are_decided_in_the_rfcs_order(headers: dict[str, str], verdict: str) -> None:
    assert evaluate_read_conditions(parse_conditions(headers), "a", AT + 250) == verdict


@pytest.mark.parametrize(
    ("headers", "version", "header"),
    [
        ({}, None, None),
        ({"if-none-match": "*"}, None, None),
        ({"if-none-match": "*"}, ("a", AT), "If-None-Match"),
        ({"if-match": "*"}, None, "If-Match"),
        ({"if-match": '"a"'}, None, "If-Match"),
        ({"if-match": '"a"'}, ("a", AT), None),
        ({"if-match": '"b"'}, ("a", AT), "If-Match"),
        ({"if-match": '"b"', "if-none-match": "*"}, ("a", AT), "If-Match"),
        ({"if-match": '"a"', "if-none-match": "*"}, ("a", AT), "If-None-Match"),
        ({"if-unmodified-since": OLD}, ("a", AT), "If-Unmodified-Since"),
        ({"if-unmodified-since": SAME}, ("a", AT), None),
        ({"if-modified-since": NEW}, ("a", AT), None),
    ],
)
def test_a_write_that_cannot_succeed_is_known_before_its_body(
    headers: dict[str, str], version: tuple[str, int] | None, header: str | None
) -> None:
    assert failing_write_condition(parse_conditions(headers), version) == header


PRESENT = ConditionTarget("a", AT, 1)


@pytest.mark.parametrize(
    ("condition", "present", "header"),
    [
        (Condition(if_match=("b",)), PRESENT, "If-Match"),
        (Condition(if_match=("*",)), None, "If-Match"),
        (Condition(if_none_match=("*",)), PRESENT, "If-None-Match"),
        (Condition(if_unmodified_since_ms=0), PRESENT, "If-Unmodified-Since"),
        (Condition(if_modified_since_ms=AT), PRESENT, "If-Modified-Since"),
        (Condition(if_made_ms=0), PRESENT, "If-Match-Last-Mod-Time"),
        (Condition(if_size=2), PRESENT, "If-Match-Size"),
        (Condition(if_made_ms=0), None, "If-Match-Last-Mod-Time"),
        (Condition(if_size=2), None, "If-Match-Last-Mod-Time"),
    ],
)
def test_the_words_of_the_log_say_which_header_did_not_hold(
    condition: Condition, present: ConditionTarget | None, header: str
) -> None:
    refusal = check_condition(condition, present, "it has If-None-Match")
    assert refusal is not None
    told = add_failed_condition_header(Refused(refusal.code, refusal.message))
    assert told.detail == {"condition": header} | ({} if present else {"missing": "true"})


@pytest.mark.parametrize(
    ("value", "tags"),
    [
        *((value, ()) for value in ("", '"a', 'a"b', '"a" "b"', '"a"x')),
        ('"a", *', ("a",)),
        ('"a,b", "c, d', ("a,b", "d")),
        ("*, *", ("*",)),
    ],
)
def test_a_malformed_tag_matches_nothing(value: str, tags: tuple[str, ...]) -> None:
    assert parse_entity_tags(value, weak=False) == tags


def test_all_three_forms_of_dates_are_read() -> None:
    for text in (SAME, "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"):
        assert parse_date_ms(text) == AT
    assert http_date(AT + 999) == SAME


@given(st.integers(0, 4_102_444_800))
def test_a_date_written_is_read_back(seconds: int) -> None:
    assert parse_date_ms(http_date(seconds * 1000)) == seconds * 1000


@given(st.text(max_size=60))
def test_no_value_breaks_the_parsers(text: str) -> None:
    parse_entity_tags(text, weak=True)
    parse_date_ms(text)
    if_range_allows_range(text, "a", AT)


@pytest.mark.parametrize(
    ("value", "applies"),
    [(None, True), ('"a"', True), ('"b"', False), ('W/"a"', False), (SAME, True), (OLD, False), (NEW, False)],
)
def test_if_range_lets_a_range_stand_only_for_the_same_version(value: str | None, applies: bool) -> None:
    assert if_range_allows_range(value, "a", AT + 1) is applies
