"""The directives of Cache-Control."""

import pytest

from api.runtime.http.cache_control import check_cache_control, make_private, shared_cache_lifetime
from cluster.errors import Refused


@pytest.mark.parametrize(
    ("value", "lifetime"),
    [
        ("", None),
        ("public", None),
        ("max-age=60", (60, 0)),
        ('Max-Age="60", max-age=5', (60, 0)),
        ("max-age=60, s-maxage=5", (5, 0)),
        ("max-age=60, s-maxage=0", None),
        ("max-age=-1", None),
        ("max-age=" + "9" * 5000, (1 << 31, 0)),
        ('x="private, max-age=9", max-age=1', (1, 0)),
        ("max-age=0, stale-if-error=9", (0, 9)),
        ("max-age=1, stale-if-error=9, must-revalidate", (1, 0)),
        *((f"max-age=60, {word}", None) for word in ("private", "no-store", "no-cache", 'no-cache="x"')),
    ],
    ids=lambda value: str(value)[:40],
)
def test_the_lifetime_in_a_shared_cache(value, lifetime):
    assert shared_cache_lifetime({"cache-control": value}, 0) == lifetime


def test_expires_counts_only_without_a_max_age():
    expires = {"expires": "Thu, 01 Jan 1970 00:01:00 GMT"}
    assert shared_cache_lifetime(expires, 20) == (40, 0)
    assert shared_cache_lifetime(expires, 70) is shared_cache_lifetime({"expires": "0"}, 0) is None
    assert shared_cache_lifetime(expires | {"cache-control": "max-age=1"}, 20) == (1, 0)


def test_a_private_response_keeps_only_the_directives_for_browsers():
    assert make_private("public,S-MaxAge=9, max-age=5, immutable") == "private, max-age=5, immutable"


@pytest.mark.parametrize("value", ["max-age", "max-age=1h", "public max-age=5", "a\r\nb: c", "é", "a,"])
def test_an_invalid_default_is_refused(value):
    with pytest.raises(Refused):
        check_cache_control(value)
