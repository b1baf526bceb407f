"""Presigned links: the same signatures as botocore's, and accepted paths."""

import datetime
from unittest import mock
from urllib.parse import parse_qs, urlsplit

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster.errors import Refused
from trilith._client.names import Name
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings

NOW = datetime.datetime(2026, 1, 31, 12, 0, 0, tzinfo=datetime.UTC)


def link(name: Name, endpoint: str = "http://s3.example.com:9000", method: str = "GET") -> str:
    """A link for an hour, signed on the last day of January 2026."""
    return presigned_link(ConnectionSettings(endpoint, "AKEY", "the-secret"), method, name, 3600, NOW.timestamp())


@pytest.mark.parametrize("method", ["GET", "PUT"])
@pytest.mark.parametrize("key", ["cat.jpg", "a b/ü+%", "a//b", "#?&='\"\n"])
@pytest.mark.parametrize("version", [None, "v1+/="])
def test_links_are_those_of_botocore(method: str, key: str, version: str | None) -> None:
    ours = link(Name("photos", key, version), method=method)
    request = AWSRequest(method, ours.partition("?")[0], params={} if version is None else {"versionId": version})
    signer = S3SigV4QueryAuth(Credentials("AKEY", "the-secret"), "s3", "us-east-1", expires=3600)
    with mock.patch("botocore.auth.get_current_datetime", return_value=NOW.replace(tzinfo=None)):
        signer.add_auth(request)
    assert parse_qs(urlsplit(ours).query) == parse_qs(urlsplit(request.url).query)


@pytest.mark.parametrize(
    ("endpoint", "begins"),
    [
        ("https://S3.example.com:443", "https://s3.example.com/photos/"),
        ("http://[::1]:80", "http://[::1]/photos/"),
        ("http://[::1]:9000", "http://[::1]:9000/photos/"),
    ],
)
def test_the_host_is_written_as_clients_send_it(endpoint: str, begins: str) -> None:
    assert link(Name("photos", "cat"), endpoint).startswith(begins)


def test_browsers_keep_a_key_with_dots() -> None:
    assert "/photos/a%2F..%2Fb?" in link(Name("photos", "a/../b"))
    with pytest.raises(Refused):
        link(Name("photos", ".."))


def test_a_host_that_is_not_ascii_is_refused() -> None:
    with pytest.raises(Refused):
        link(Name("photos", "cat"), "https://bücher.example")
