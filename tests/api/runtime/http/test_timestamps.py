"""Times in ISO 8601."""

import pytest

from api.runtime.http.conditions import parse_http_or_iso_date_ms
from api.runtime.http.timestamps import iso_time, iso_time_in_seconds

AT_MS = 1_700_000_000_789


def test_a_time_has_milliseconds_where_it_is_not_s3s() -> None:
    assert iso_time(AT_MS) == "2023-11-14T22:13:20.789Z"
    assert iso_time_in_seconds(AT_MS) == "2023-11-14T22:13:20.000Z"


@pytest.mark.parametrize(
    ("text", "time_ms"),
    [
        ("2023-11-14T22:13:20.789Z", AT_MS),
        ("2023-11-14T22:13:20Z", AT_MS - 789),
        ("2023-11-14T23:13:20+01:00", AT_MS - 789),
        ("Tue, 14 Nov 2023 22:13:20 GMT", AT_MS - 789),
        ("1970-01-01T00:00:00.000Z", 0),
        ("yesterday", None),
        ("", None),
    ],
)
def test_a_time_is_read_as_headers_and_bodies_show_it(text: str, time_ms: int | None) -> None:
    assert parse_http_or_iso_date_ms(text) == time_ms
