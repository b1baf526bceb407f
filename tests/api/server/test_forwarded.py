"""Only configured proxies can name the address of a client."""

import pytest

from api.server.forwarded import TrustedProxies

PROXIES = TrustedProxies(["10.0.0.0/8", "2001:db8::1"])


@pytest.mark.parametrize(
    ("peer", "header", "client"),
    [
        ("10.0.0.1", "203.0.113.7", "203.0.113.7"),
        ("10.0.0.1", "198.51.100.9, 203.0.113.7", "203.0.113.7"),
        ("10.0.0.1", "198.51.100.9, 203.0.113.7, 10.2.3.4", "203.0.113.7"),
        ("10.0.0.1", "203.0.113.7:4711", "203.0.113.7"),
        ("2001:db8::1", "[2001:db8::7]:4711", "2001:db8::7"),
        ("10.0.0.1", "::ffff:203.0.113.7", "203.0.113.7"),
        ("10.0.0.1", "203.0.113.7, unknown", "10.0.0.1"),
        ("10.0.0.1", "10.9.9.9", "10.9.9.9"),
        ("10.0.0.1", None, "10.0.0.1"),
        ("203.0.113.66", "127.0.0.1", "203.0.113.66"),
        ("", "127.0.0.1", ""),
    ],
)
def test_the_client_is_the_last_address_that_is_no_proxys(peer: str, header: str | None, client: str) -> None:
    headers = {} if header is None else {"x-forwarded-for": header}
    assert PROXIES.origin(peer, "http", headers) == (client, "http")


def test_without_proxies_the_header_means_nothing() -> None:
    headers = {"x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "https"}
    assert TrustedProxies([]).origin("10.0.0.1", "http", headers) == ("10.0.0.1", "http")


@pytest.mark.parametrize(
    ("peer", "forwarded", "scheme"),
    [
        ("10.0.0.1", "https", "https"),
        ("10.0.0.1", "HTTP, https", "https"),
        ("10.0.0.1", "gopher", "http"),
        ("203.0.113.66", "https", "http"),
    ],
)
def test_a_proxy_says_whether_the_client_used_tls(peer: str, forwarded: str, scheme: str) -> None:
    assert PROXIES.origin(peer, "http", {"x-forwarded-proto": forwarded})[1] == scheme
