"""The bucket and key of a request, by its host and path."""

import pytest

from api.protocols.s3.protocol.address import Address, bucket_of_host, resolve_bucket_and_key

DOMAINS = ("s3.example.com",)


@pytest.mark.parametrize(
    ("host", "bucket"),
    [
        ("photos.s3.example.com", "photos"),
        ("my.photos.s3.example.com:9000", "my.photos"),
        ("photos.localhost:9000", "photos"),
        ("Photos.LocalHost.", "photos"),
        ("my.photos.localhost", "my.photos"),
        ("photos.s3.localhost:9000", "photos"),
        ("photos.127.0.0.1:9000", "photos"),
        ("photos.s3.amazonaws.com", "photos"),
        ("my.photos.s3.eu-west-1.amazonaws.com", "my.photos"),
        ("photos.s3-eu-west-1.amazonaws.com", "photos"),
        ("photos.s3.dualstack.eu-west-1.amazonaws.com", "photos"),
        ("photos.s3.cn-north-1.amazonaws.com.cn", "photos"),
    ],
)
def test_the_host_names_the_bucket_wherever_that_is_unambiguous(host: str, bucket: str) -> None:
    assert bucket_of_host(host, DOMAINS) == bucket
    assert resolve_bucket_and_key(host, b"/other/key", DOMAINS) == Address(bucket.encode(), b"other/key", virtual=True)
    assert resolve_bucket_and_key(host, b"/", DOMAINS) == Address(bucket.encode(), None, virtual=True)


@pytest.mark.parametrize(
    "host",
    [
        "",
        "localhost:9000",
        "s3.localhost:9000",
        "s3.example.com",
        "127.0.0.1:9000",
        "[::1]:9000",
        "store",
        "storage.example.com",
        "photos.other.example.com:9000",
        "s3.amazonaws.com",
        "s3.eu-west-1.amazonaws.com",
        "s3-eu-west-1.amazonaws.com",
        "s3.dualstack.us-east-1.amazonaws.com",
        "1.127.0.0.1.example.com",
    ],
)
def test_other_hosts_are_path_style(host: str) -> None:
    assert resolve_bucket_and_key(host, b"/photos/a%2Fb//c", DOMAINS) == Address(b"photos", b"a/b//c")


def test_a_configured_domain_may_be_below_localhost() -> None:
    assert bucket_of_host("photos.store.localhost", ("store.localhost",)) == "photos"
    assert bucket_of_host("store.localhost", ("store.localhost",)) is None
