"""Clients that use signature version 2, on a cluster that accepts it: boto3, presigned URLs of the AWS CLI, s3cmd."""

import urllib.request
from collections.abc import Iterator

import pytest

from cluster.config import S3Config
from tests.clients.environments import environment
from tests.clients.programs import Client, Programs, s3cmd_client
from tests.clients.store import Store, running_store

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def store() -> Iterator[Store]:
    """A cluster with `s3.sigv2`."""
    with running_store(s3=S3Config(sigv2=True)) as running:
        yield running


def test_boto3_signs_with_version_2(programs: Programs) -> None:
    programs.scenario(environment("aws"), "boto3_sigv2")


def test_the_aws_cli_presigns_with_version_2_by_default(programs: Programs) -> None:
    aws = Client(programs, environment("aws").with_name("aws"), "--endpoint-url", programs.store.access.endpoint, "s3")
    at = f"{aws.bucket('links')}/linked å"
    aws("cp", "-", at, given=b"linked")
    link = aws("presign", at).strip()
    assert "AWSAccessKeyId=" in link
    with urllib.request.urlopen(link, timeout=60) as answer:
        assert answer.read() == b"linked"


def test_s3cmd_signs_requests_and_urls_with_version_2(programs: Programs) -> None:
    s3cmd = s3cmd_client(programs, "signature_v2 = True\n")
    bucket = s3cmd.bucket("old")
    s3cmd("put", "-", f"{bucket}/file å", given=b"content")
    assert "file å" in s3cmd("ls", bucket)
    with urllib.request.urlopen(s3cmd("signurl", f"{bucket}/file å", "+600").strip(), timeout=60) as answer:
        assert answer.read() == b"content"
