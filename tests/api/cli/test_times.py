"""Times as people type them, on a machine in Berlin."""

import time

import click
import pytest

from api.cli.times import parse_future_time_option, parse_time
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused

NOW_S = parse_iso_ms("2026-12-26T15:00:00Z") / 1000


@pytest.fixture(autouse=True)
def in_berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("2h ago", "2026-12-26T13:00:00.000Z"),
        ("2h", "2026-12-26T13:00:00.000Z"),
        (" 90 Minutes ago", "2026-12-26T13:30:00.000Z"),
        ("1h30m ago", "2026-12-26T13:30:00.000Z"),
        ("1 day 2 hours ago", "2026-12-25T13:00:00.000Z"),
        ("an hour ago", "2026-12-26T14:00:00.000Z"),
        ("14:30", "2026-12-26T13:30:00.000Z"),
        ("9:05:07", "2026-12-26T08:05:07.000Z"),
        ("14:30 UTC", "2026-12-26T14:30:00.000Z"),
        ("12am", "2026-12-25T23:00:00.000Z"),
        ("yesterday 6pm", "2026-12-25T17:00:00.000Z"),
        ("Yesterday at 12:15 PM", "2026-12-25T11:15:00.000Z"),
        ("today 00:30 +14", "2026-12-26T10:30:00.000Z"),
        ("2026-07-01 14:30", "2026-07-01T12:30:00.000Z"),
        ("2026-12-26T14:30:00.123456Z", "2026-12-26T14:30:00.123Z"),
        ("2026-12-26T14:30:00-05:00", "2026-12-26T19:30:00.000Z"),
        ("2026-12-26 14:30:00 +0530", "2026-12-26T09:00:00.000Z"),
        ("2026-12-26 08:30 America/New_York", "2026-12-26T13:30:00.000Z"),
        ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00.000Z"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30:00.000Z"),
        ("20261226T143000Z", "2026-12-26T14:30:00.000Z"),
        ("@1798295400", "2026-12-26T14:30:00.000Z"),
    ],
)
def test_a_time_names_one_moment(typed, meant):
    assert iso_time(parse_time(typed, NOW_S)) == meant


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("2026-10-25 02:30", "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"),
        ("2026-03-29 02:30", "did not exist"),
        ("2026-12-25", '"2026-12-25 00:00" or'),
        ("yesterday", "is a whole day"),
        ("01/02/2026 14:30", "write the year first"),
        ("14:30 CST", "ambiguous zone CST"),
        ("14:30 Europe/Atlantis", "unknown or ambiguous zone"),
        ("14:30 +99", "unknown or ambiguous zone"),
        ("18:00", '"yesterday 18:00"'),
        ("999999999 weeks ago", "before 1970"),
        ("25:00", "is not a valid time"),
        ("13pm", "is not a valid time"),
        ("2026-02-30 10:00", "is not a valid time"),
        ("0001-01-01 00:00 +14", "is not a valid time"),
    ],
)
def test_a_text_with_no_meaning_or_two_is_refused_with_advice(typed, advice):
    with pytest.raises(Refused) as raised:
        parse_time(typed, NOW_S)
    assert raised.value.code == "InvalidTime"
    assert advice in raised.value.message


@pytest.mark.parametrize("typed", ["", "monday", "v2", "14", "3 months ago", "2nd", "1h" * 200, "1.2.3h"])
def test_other_text_is_no_time(typed):
    assert parse_time(typed, NOW_S) is None


def test_the_end_of_a_retention_is_read_by_the_same_rule_and_needs_a_date(capsys):
    ends = [
        iso_time(parse_future_time_option("--until", one))
        for one in ("2040-01-31", "2040-07-01T12:00", "2040-01-31T12:00:00Z")
    ]
    assert ends == ["2040-01-30T23:00:00.000Z", "2040-07-01T10:00:00.000Z", "2040-01-31T12:00:00.000Z"]
    assert capsys.readouterr().err == f"2040-01-31 is {ends[0]}\n2040-07-01T12:00 is {ends[1]}\n"
    for typed in ("2h", "14:30", "yesterday", "soon"):
        with pytest.raises(click.UsageError):
            parse_future_time_option("--until", typed)
