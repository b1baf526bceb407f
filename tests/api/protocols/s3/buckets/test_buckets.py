"""Operations on buckets through the whole dialect except signatures."""

import pytest

from api.core.access.principal import ANONYMOUS
from api.protocols.s3.buckets.buckets import BUCKETS_LISTED_MAX
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.level_limits import BUCKETS_MAX
from metaraft.protocol.model import Replicated
from tests.api.protocols.s3.buckets.requests import NAMESPACE, bucket_configuration, list_in_pages
from tests.api.protocols.s3.dialect_client import ALICE, BOB, ROOT, MemoryDialect
from tests.metaraft.metadata import START_MS, envelope, key_of, put


@pytest.fixture
def s3() -> MemoryDialect:
    """The dialect with root's empty bucket `bucket`."""
    dialect = MemoryDialect()
    dialect.bucket()
    return dialect


# ---- list


async def test_root_lists_all_buckets_and_a_user_only_its_own() -> None:
    s3 = MemoryDialect()
    s3.bucket("root-1")
    s3.bucket("alice-1", ALICE)
    s3.bucket("bob-1", BOB)
    seen = await s3.call("GET", "/")
    assert seen.tree.name == "ListAllMyBucketsResult"
    buckets = seen.tree.find("Buckets")
    assert buckets is not None
    assert [node.value("Name") for node in buckets.children] == ["alice-1", "bob-1", "root-1"]
    assert buckets.children[0].value("CreationDate") == "2023-11-14T22:13:20.000Z"
    owner = seen.tree.find("Owner")
    assert owner is not None
    assert (owner.value("ID"), owner.value("DisplayName")) == (ROOT.name, "root")
    assert b"alice-1" in (await s3.call("GET", "/", by=ALICE)).body
    assert b"bob-1" not in (await s3.call("GET", "/", by=ALICE)).body


async def test_buckets_are_listed_in_pages() -> None:
    s3 = MemoryDialect()
    names = [f"bucket-{number}" for number in range(5)]
    for name in names:
        s3.bucket(name, ALICE)
        s3.bucket(f"{name}-bob", BOB)
    assert await list_in_pages(s3, ALICE) == names


async def test_buckets_are_listed_by_prefix_and_region() -> None:
    s3 = MemoryDialect()
    for name in ("aa-1", "ab-1", "ab-2"):
        s3.bucket(name)
    page = await s3.call("GET", "/?prefix=ab")
    assert page.tree.value("Prefix") == "ab"
    assert page.body.count(b"<Name>") == 2
    assert b"<Name>" not in (await s3.call("GET", "/?bucket-region=eu-west-1")).body
    assert (await s3.call("GET", "/?bucket-region=us-east-1")).body.count(b"<Name>") == 3


@pytest.mark.parametrize(
    "query",
    ["max-buckets=0", "max-buckets=-1", "max-buckets=", "max-buckets=x", f"max-buckets={BUCKETS_LISTED_MAX + 1}",
     "continuation-token=nonsense", "prefix=%00"],
)  # fmt: skip
async def test_invalid_parameters_of_list_buckets_are_refused(query: str) -> None:
    assert (await MemoryDialect().call("GET", f"/?{query}")).code == "InvalidArgument"


# ---- create, head, delete


async def test_a_bucket_can_be_created_found_and_deleted() -> None:
    s3 = MemoryDialect()
    created = await s3.call("PUT", "/new-bucket", by=ALICE)
    assert (created.status, created.headers["location"], created.body) == (200, "/new-bucket", b"")
    existing = await s3.call("HEAD", "/new-bucket", by=ALICE)
    assert (existing.status, existing.body) == (200, b"")
    assert existing.headers["x-amz-bucket-region"] == "us-east-1"
    assert existing.headers["x-amz-access-point-alias"] == "false"
    assert (await s3.call("DELETE", "/new-bucket", by=ALICE)).status == 204
    assert (await s3.call("HEAD", "/new-bucket", by=ALICE)).status == 404
    assert (await s3.call("DELETE", "/new-bucket", by=ALICE)).code == "NoSuchBucket"


async def test_creating_an_existing_bucket_is_a_conflict_except_for_its_owner_in_us_east_1() -> None:
    for region, status in (("us-east-1", 200), ("eu-west-1", 409)):
        s3 = MemoryDialect(region)
        await s3.call("PUT", "/taken", by=ALICE)
        again = await s3.call("PUT", "/taken", by=ALICE)
        assert again.status == status
        assert again.code == ("" if status == 200 else "BucketAlreadyOwnedByYou")
        other = await s3.call("PUT", "/taken", by=BOB)
        assert (other.status, other.code) == (409, "BucketAlreadyExists")
        assert (await s3.call("PUT", "/taken")).code == "BucketAlreadyExists"


async def test_creating_a_bucket_that_is_being_deleted_can_be_retried() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=BOB)

    async def delete_once(_call: object) -> None:
        s3.meta.after = None
        s3.do(DeleteBucket("bucket"))

    s3.meta.after = delete_once
    assert (await s3.call("PUT", "/bucket", by=ALICE)).status == 503
    assert (await s3.call("PUT", "/bucket", by=ALICE)).status == 200


@pytest.mark.parametrize(
    ("region", "place", "code"),
    [
        ("us-east-1", "", ""),
        ("us-east-1", "us-east-1", ""),
        ("us-east-1", "eu-west-1", "InvalidLocationConstraint"),
        ("eu-west-1", "eu-west-1", ""),
        ("eu-west-1", "us-west-2", "IllegalLocationConstraintException"),
    ],
)
async def test_a_bucket_can_only_be_created_in_the_configured_region(region: str, place: str, code: str) -> None:
    s3 = MemoryDialect(region)
    assert (await s3.call("PUT", "/bucket", bucket_configuration(place))).code == code
    assert (await s3.call("HEAD", "/bucket")).status == (404 if code else 200)


@pytest.mark.exhaustive
async def test_the_number_of_buckets_is_limited() -> None:
    s3 = MemoryDialect()
    for first in range(0, BUCKETS_MAX, 500):
        commands = [CreateBucket(f"bucket-{number}", ROOT.name, Replicated(3)) for number in range(first, first + 500)]
        s3.meta.state.enter(
            [envelope(command, key_of(1_000_000 + first + number), START_MS) for number, command in enumerate(commands)]
        )
    refused = await s3.call("PUT", "/one-more")
    assert (refused.status, refused.code) == (400, "TooManyBuckets")


async def test_the_location_constraint_is_the_region_and_empty_for_us_east_1() -> None:
    for region, returned in (("us-east-1", ""), ("eu-west-1", "eu-west-1")):
        s3 = MemoryDialect(region)
        s3.bucket()
        found = await s3.call("GET", "/bucket?location")
        assert (found.tree.name, found.tree.text) == ("LocationConstraint", returned)


@pytest.mark.parametrize(
    ("body", "code"),
    [
        ("<CreateBucketConfiguration/>", ""),
        ("<CreateBucketConfiguration><Tags/></CreateBucketConfiguration>", ""),
        ("not XML", "MalformedXML"),
        ("<Other/>", "MalformedXML"),
        ("<CreateBucketConfiguration><Other/></CreateBucketConfiguration>", "MalformedXML"),
        (bucket_configuration("a").replace("</Create", "<LocationConstraint/></Create"), "MalformedXML"),
        ("<CreateBucketConfiguration><Location/></CreateBucketConfiguration>", "NotImplemented"),
        ("<CreateBucketConfiguration><Bucket/></CreateBucketConfiguration>", "NotImplemented"),
        ("<CreateBucketConfiguration><Tags><Tag/></Tags></CreateBucketConfiguration>", "MalformedXML"),
    ],
)
async def test_the_configuration_of_a_new_bucket_is_validated(body: str, code: str) -> None:
    assert (await MemoryDialect().call("PUT", "/bucket", body)).code == code


@pytest.mark.parametrize("name", ["ab", "UPPER", "a..b", "1.2.3.4", "xn--a", "a" * 64, "a%00b"])
async def test_an_invalid_bucket_name_is_refused(name: str) -> None:
    assert (await MemoryDialect().call("PUT", f"/{name}")).code == "InvalidBucketName"


async def test_a_new_bucket_with_unsupported_features_is_refused() -> None:
    s3 = MemoryDialect()
    assert (await s3.call("PUT", "/bucket", x_amz_bucket_object_lock_enabled="maybe")).code == "InvalidArgument"
    refused = await s3.call("PUT", "/bucket", x_amz_acl="public-read")
    assert refused.code == "InvalidBucketAclWithObjectOwnership"
    refused = await s3.call("PUT", "/bucket", x_amz_acl="public-read", x_amz_object_ownership="ObjectWriter")
    assert refused.code == "InvalidBucketAclWithBlockPublicAccessError"
    assert (await s3.call("PUT", "/bucket", x_amz_object_ownership="Nobody")).code == "InvalidArgument"
    assert (await s3.call("HEAD", "/bucket")).status == 404
    assert (
        await s3.call("PUT", "/bucket", x_amz_bucket_object_lock_enabled="false", x_amz_acl="private")
    ).status == 200


async def test_a_bucket_with_an_object_cannot_be_deleted(s3: MemoryDialect) -> None:
    s3.do(put("key", bucket="bucket"))
    refused = await s3.call("DELETE", "/bucket")
    assert (refused.status, refused.code) == (409, "BucketNotEmpty")


# ---- versioning


async def test_versioning_can_be_enabled_and_suspended(s3: MemoryDialect) -> None:
    assert (await s3.call("GET", "/bucket?versioning")).tree.children == []
    for status in ("Enabled", "Suspended", "Enabled"):
        body = f"<VersioningConfiguration {NAMESPACE}><Status>{status}</Status></VersioningConfiguration>"
        assert (await s3.call("PUT", "/bucket?versioning", body)).status == 200
        assert (await s3.call("GET", "/bucket?versioning")).tree.value("Status") == status


@pytest.mark.parametrize(
    ("inner", "code"),
    [
        ("", "IllegalVersioningConfigurationException"),
        ("<MfaDelete>Disabled</MfaDelete>", "IllegalVersioningConfigurationException"),
        ("<Status>Off</Status>", "MalformedXML"),
        ("<Status/>", "MalformedXML"),
        ("<Status>Enabled</Status><Status>Enabled</Status>", "MalformedXML"),
        ("<Status>Enabled</Status><MfaDelete>Enabled</MfaDelete>", "InvalidRequest"),
        ("<Status>Enabled</Status><MfaDelete>Perhaps</MfaDelete>", "MalformedXML"),
        ("<Status>Enabled</Status><MfaDelete>Disabled</MfaDelete>", ""),
        ("<Other/>", "MalformedXML"),
    ],
)
async def test_an_invalid_versioning_configuration_is_refused(s3: MemoryDialect, inner: str, code: str) -> None:
    body = f"<VersioningConfiguration>{inner}</VersioningConfiguration>"
    assert (await s3.call("PUT", "/bucket?versioning", body)).code == code


async def test_mfa_delete_is_refused_by_name(s3: MemoryDialect) -> None:
    body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    refused = await s3.call("PUT", "/bucket?versioning", body, x_amz_mfa="serial 123456")
    assert (refused.code, "MFA" in (refused.tree.value("Message") or "")) == ("InvalidRequest", True)


# ---- tags


async def test_the_tags_of_a_bucket_can_be_set_read_and_deleted(s3: MemoryDialect) -> None:
    assert (await s3.call("GET", "/bucket?tagging")).code == "NoSuchTagSet"
    body = "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
    assert (await s3.call("PUT", "/bucket?tagging", body)).status == 204
    returned = await s3.call("GET", "/bucket?tagging")
    assert returned.body.endswith(b"<TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>")
    assert (await s3.call("DELETE", "/bucket?tagging")).status == 204
    assert (await s3.call("GET", "/bucket?tagging")).code == "NoSuchTagSet"
    assert (await s3.call("DELETE", "/bucket?tagging")).status == 204


async def test_an_empty_tag_set_deletes_the_tags(s3: MemoryDialect) -> None:
    assert (await s3.call("PUT", "/bucket?tagging", "<Tagging><TagSet/></Tagging>")).status == 204
    assert (await s3.call("GET", "/bucket?tagging")).code == "NoSuchTagSet"


@pytest.mark.parametrize("key", ["", "x" * 129, "aws:a", "\u20ac"])
async def test_an_invalid_tag_of_a_bucket_is_refused(s3: MemoryDialect, key: str) -> None:
    body = f"<Tagging><TagSet><Tag><Key>{key}</Key><Value>1</Value></Tag></TagSet></Tagging>"
    assert (await s3.call("PUT", "/bucket?tagging", body)).code == "InvalidTag"
    assert (await s3.call("GET", "/bucket?tagging")).code == "NoSuchTagSet"


async def test_a_bucket_can_have_50_of_the_longest_tags(s3: MemoryDialect) -> None:
    tags = "".join(f"<Tag><Key>{number:02}{'ö' * 126}</Key><Value>{'ü' * 256}</Value></Tag>" for number in range(50))
    assert (await s3.call("PUT", "/bucket?tagging", f"<Tagging><TagSet>{tags}</TagSet></Tagging>")).status == 204
    assert tags.encode() in (await s3.call("GET", "/bucket?tagging")).body


async def test_a_body_with_a_wrong_digest_changes_nothing(s3: MemoryDialect) -> None:
    body = "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
    refused = await s3.call("PUT", "/bucket?tagging", body, content_md5="1B2M2Y8AsgTpgAmY7PhCfg==")
    assert refused.code == "BadDigest"
    assert (await s3.call("GET", "/bucket?tagging")).code == "NoSuchTagSet"


# ---- requester pays


async def test_the_payer_can_be_set_and_read(s3: MemoryDialect) -> None:
    assert (await s3.call("GET", "/bucket?requestPayment")).tree.value("Payer") == "BucketOwner"
    for payer in ("Requester", "BucketOwner"):
        body = f"<RequestPaymentConfiguration><Payer>{payer}</Payer></RequestPaymentConfiguration>"
        assert (await s3.call("PUT", "/bucket?requestPayment", body)).status == 200
        assert (await s3.call("GET", "/bucket?requestPayment")).tree.value("Payer") == payer


@pytest.mark.parametrize("inner", ["", "<Payer/>", "<Payer>Nobody</Payer>", "<Payer>Requester</Payer><Other/>"])
async def test_an_invalid_payer_is_refused(s3: MemoryDialect, inner: str) -> None:
    body = f"<RequestPaymentConfiguration>{inner}</RequestPaymentConfiguration>"
    assert (await s3.call("PUT", "/bucket?requestPayment", body)).code == "MalformedXML"


# ---- ownership


async def test_the_owner_has_full_control_and_can_write_the_acl_back() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=ALICE)
    shown = await s3.call("GET", "/bucket?acl", by=ALICE)
    assert shown.body.count(f"<ID>{ALICE.name}</ID><DisplayName>Alice</DisplayName>".encode()) == 2
    assert b"DisplayName" not in (await s3.call("GET", "/bucket?acl")).body
    assert (await s3.call("PUT", "/bucket?acl", shown.body, by=ALICE)).status == 200
    assert (await s3.call("PUT", "/bucket?acl", by=ALICE, x_amz_acl="private")).status == 200


async def test_other_acls_are_refused(s3: MemoryDialect) -> None:
    for acl in ("public-read", "public-read-write", "authenticated-read", "log-delivery-write"):
        refused = await s3.call("PUT", "/bucket?acl", x_amz_acl=acl)
        assert (refused.status, refused.code) == (400, "AccessControlListNotSupported")
    assert (await s3.call("PUT", "/bucket?acl", x_amz_acl="nonsense")).code == "InvalidArgument"
    assert (await s3.call("PUT", "/bucket?acl", x_amz_acl="")).code == "MissingSecurityHeader"
    assert (await s3.call("PUT", "/bucket?acl", x_amz_grant_read="id=x")).code == "InvalidArgument"
    granted = await s3.call("PUT", "/bucket?acl", x_amz_grant_read="id=ROOTKEY")
    assert granted.code == "AccessControlListNotSupported"
    assert (await s3.call("PUT", "/bucket?acl")).code == "MissingSecurityHeader"
    assert (await s3.call("PUT", "/bucket?acl", "<x/>")).code == "MalformedACLError"
    both = await s3.call("PUT", "/bucket?acl", "<AccessControlPolicy/>", x_amz_acl="private")
    assert both.code == "UnexpectedContent"


async def test_a_request_that_expects_another_owner_is_denied() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=ALICE)
    right = await s3.call("GET", "/bucket?versioning", x_amz_expected_bucket_owner=ALICE.name)
    assert right.status == 200
    for expected_owner in (BOB.name, "111122223333"):
        for by in (ALICE, ROOT):
            wrong = await s3.call("GET", "/bucket?versioning", by=by, x_amz_expected_bucket_owner=expected_owner)
            assert (wrong.status, wrong.code) == (403, "AccessDenied")
    missing = await s3.call("GET", "/other?versioning", x_amz_expected_bucket_owner=ALICE.name)
    assert missing.code == "NoSuchBucket"


async def test_other_users_are_denied_and_anonymous_requests_learn_only_whether_a_bucket_exists() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=ALICE)
    for query in ("", "?versioning", "?tagging", "?acl", "?location", "?cors", "?policy", "?versions", "?uploads"):
        assert (await s3.call("GET", f"/bucket{query}", by=BOB)).code == "AccessDenied"
        existing = await s3.call("GET", f"/bucket{query}", by=ANONYMOUS)
        missing = await s3.call("GET", f"/nobuck{query}", by=ANONYMOUS)
        assert (existing.status, existing.code) == (403, "AccessDenied")
        assert (missing.status, missing.code) == (404, "NoSuchBucket")
