"""Regions of buckets: which ones a new bucket can have, and all responses from which clients learn the region."""

import pytest

from api.core.access.principal import ANONYMOUS
from tests.api.protocols.s3.buckets.requests import bucket_configuration, list_in_pages
from tests.api.protocols.s3.dialect_client import ALICE, BOB, ROOT, MemoryDialect

HEADER = "x-amz-bucket-region"

REGIONS = [
    # constraint, result of GetBucketLocation, region to sign for
    (None, "", "us-east-1"),
    ("", "", "us-east-1"),
    ("us-east-1", "", "us-east-1"),
    ("eu-west-1", "eu-west-1", "eu-west-1"),
    ("EU", "EU", "eu-west-1"),
    ("my_rack.2", "my_rack.2", "my_rack.2"),
]


async def create_bucket(constraint: str | None, region: str | None = None) -> MemoryDialect:
    """Create a bucket of Alice with a constraint."""
    s3 = MemoryDialect(region)
    answer = await s3.call("PUT", "/bucket", b"" if constraint is None else bucket_configuration(constraint), by=ALICE)
    assert (answer.status, answer.headers["location"]) == (200, "/bucket")
    return s3


@pytest.mark.parametrize(("constraint", "location", "region"), REGIONS)
async def test_without_a_configured_region_owners_choose_it(constraint: str | None, location: str, region: str) -> None:
    s3 = await create_bucket(constraint)
    found = await s3.call("GET", "/bucket?location", by=ALICE)
    assert (found.tree.name, found.tree.text) == ("LocationConstraint", location)
    for method, target in (("HEAD", "/bucket"), ("GET", "/bucket"), ("GET", "/bucket?list-type=2&max-keys=0")):
        assert (await s3.call(method, target, by=ALICE)).headers[HEADER] == region
    assert f"<BucketRegion>{region}</BucketRegion>".encode() in (await s3.call("GET", "/", by=ALICE)).body


@pytest.mark.parametrize("constraint", ["a/b", "a b", "é", "-a", "a" * 64, "a\r\nx: y", "<b/>", "../x"])
async def test_a_region_that_clients_cannot_sign_for_is_refused(constraint: str) -> None:
    s3 = MemoryDialect()
    text = constraint.replace("<", "&lt;").replace("\r", "&#13;")
    refused = await s3.call("PUT", "/bucket", bucket_configuration(text))
    assert (refused.status, refused.code) == (400, "InvalidLocationConstraint")
    assert refused.tree.value("LocationConstraint") == constraint
    assert (await s3.call("HEAD", "/bucket")).status == 404


@pytest.mark.parametrize("constraint", ["", "eu-west-1", "EU"])
async def test_all_buckets_are_in_the_configured_region(constraint: str) -> None:
    s3 = await create_bucket(constraint, "eu-west-1")
    assert (await s3.call("GET", "/bucket?location", by=ALICE)).tree.text == "eu-west-1"
    assert (await s3.call("HEAD", "/bucket", by=ALICE)).headers[HEADER] == "eu-west-1"
    other = await s3.call("PUT", "/other", bucket_configuration("us-east-1"))
    assert (other.status, other.code) == (400, "IllegalLocationConstraintException")


@pytest.mark.parametrize(
    ("first", "second", "status"),
    [("", "", 200), ("", "us-east-1", 200), ("", "eu-west-1", 409), ("eu-west-1", "eu-west-1", 409), ("EU", "", 409)],
)
async def test_an_owner_can_create_an_existing_bucket_again_only_in_us_east_1(
    first: str, second: str, status: int
) -> None:
    s3 = await create_bucket(first)
    again = await s3.call("PUT", "/bucket", bucket_configuration(second), by=ALICE)
    assert (again.status, again.code) == (status, "" if status == 200 else "BucketAlreadyOwnedByYou")
    assert (await s3.call("PUT", "/bucket", bucket_configuration(second), by=BOB)).code == "BucketAlreadyExists"


async def test_buckets_of_a_region_are_listed_in_pages() -> None:
    s3 = MemoryDialect()
    for number in range(5):
        for region in ("us-east-1", "eu-west-1"):
            await s3.call("PUT", f"/{region}.{number}", bucket_configuration(region))
    found = await list_in_pages(s3, ROOT, "&bucket-region=eu-west-1")
    assert found == [f"eu-west-1.{number}" for number in range(5)]


# ---- anonymous requests


async def test_anonymous_requests_learn_the_region_of_a_bucket_and_nothing_else() -> None:
    s3 = await create_bucket("eu-west-1")
    await s3.call("PUT", "/plain", by=ALICE)
    existing, plain, missing = [
        await s3.call("HEAD", target, by=ANONYMOUS) for target in ("/bucket", "/plain", "/missing")
    ]
    assert (existing.status, existing.headers[HEADER]) == (403, "eu-west-1")
    assert {**existing.headers, HEADER: "us-east-1"} == plain.headers
    assert (missing.status, HEADER in missing.headers) == (404, False)
    assert (await s3.call("HEAD", "/bucket", by=BOB)).headers[HEADER] == "eu-west-1"
    for target in ("/bucket", "/bucket?location", "/bucket/key"):
        refused = await s3.call("GET", target, by=ANONYMOUS)
        assert refused.status == 403
        assert HEADER not in refused.headers


async def test_the_configured_region_is_returned_to_anonymous_callers() -> None:
    s3 = MemoryDialect("eu-west-1")
    s3.bucket()
    answer = await s3.call("HEAD", "/bucket", by=ANONYMOUS)
    assert (answer.status, answer.headers[HEADER]) == (403, "eu-west-1")


# ---- feature levels
