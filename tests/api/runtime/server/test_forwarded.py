"""Only configured proxies can name the address of a client."""

import pytest

from api.runtime.server.forwarded import TrustedProxies
from tests.api.protocols.s3.permissions.users import allow, bearer, user
from tests.api.whole_cluster import running_cluster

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
    assert PROXIES.resolve_client(peer, "http", headers)[:2] == (client, "http")


def test_without_proxies_the_header_is_only_a_claim() -> None:
    headers = {"x-forwarded-for": "127.0.0.1", "x-forwarded-proto": "https"}
    assert TrustedProxies([]).resolve_client("10.0.0.1", "http", headers) == ("10.0.0.1", "http", ("127.0.0.1",))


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
    assert PROXIES.resolve_client(peer, "http", {"x-forwarded-proto": forwarded})[1] == scheme


OUTSIDE, OTHER = "203.0.113.7", "198.51.100.9"


@pytest.mark.parametrize(
    ("peer", "headers", "origin"),
    [
        ("10.0.0.1", {"x-real-ip": OUTSIDE}, (OUTSIDE, "http", ())),
        ("10.0.0.1", {"forwarded": f'for={OTHER}, For="[2001:db8::7]:1";proto=https'}, ("2001:db8::7", "https", ())),
        ("10.0.0.1", {"x-forwarded-for": f"192.168.0.1, {OUTSIDE}", "x-real-ip": "10.0.0.2"}, (OUTSIDE, "http", ())),
        ("10.0.0.1", {"x-forwarded-for": OTHER, "x-real-ip": OUTSIDE}, (OTHER, "http", (OUTSIDE,))),
        ("10.0.0.1", {"x-forwarded-for": f"{OUTSIDE}, 172.17.0.1"}, ("172.17.0.1", "http", (OUTSIDE,))),
        ("172.17.0.1", {"forwarded": "for=_hidden"}, ("172.17.0.1", "http", ("unknown",))),
        (OTHER, {"x-forwarded-for": OUTSIDE}, (OTHER, "http", ())),
    ],
)
def test_an_address_that_no_trusted_proxy_confirms_is_claimed(peer, headers, origin) -> None:
    assert PROXIES.resolve_client(peer, "http", headers) == origin


def test_like_minio_a_public_proxy_claims_public_clients_only() -> None:
    headers = {"x-forwarded-for": OUTSIDE, "x-real-ip": "192.168.0.1"}
    assert TrustedProxies([], like_minio=True).resolve_client(OTHER, "http", headers)[2] == (OUTSIDE,)


async def test_an_unknown_proxy_does_not_lend_its_address_to_its_clients() -> None:
    inner, read = {"aws:SourceIp": ["10.0.0.0/8", "127.0.0.1"]}, ("GetObject", "default/*")
    policies = (
        [allow(*read, IpAddress=inner)],
        [allow(*read, NotIpAddress={"aws:SourceIp": OUTSIDE})],
        [allow(*read), allow(*read, "Deny", NotIpAddress=inner)],
        [allow(*read), allow(*read, "Deny", IpAddress={"aws:SourceIp": OUTSIDE})],
    )
    async with running_cluster(chunkds=0) as cluster:
        await cluster.put("/objects/a")
        for number, statements in enumerate(policies):
            s3 = await user(cluster, f"user{number}", *statements)
            for client, status in ((OUTSIDE, 403), ("10.1.1.1", 200)):
                named = {"x-forwarded-for": f"10.2.2.2, {client}", "x-real-ip": client, "forwarded": f"for={client}"}
                for name, value in named.items():
                    assert (await s3("GET", "/default/a", added={name: value})).status == status
                assert (await cluster.call("GET", "/objects/a", None, named, key=bearer(s3))).status == status
