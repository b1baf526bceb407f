"""Policies, ACLs, ownership and public access block of buckets and objects through the whole dialect."""

import json
from pathlib import Path

import pytest

from api.core.access.policies.decision import AttachedPolicy, Caller
from api.core.access.policies.document import parse
from api.core.access.principal import ANONYMOUS, Principal, account_id
from metaraft.protocol.iam.commands import AddUser
from metaraft.protocol.iam.model import AccessKey, User
from tests.api.protocols.s3.dialect_client import ALICE, BOB, MemoryDialect
from tests.api.protocols.s3.example_requests import NO_BLOCK, OWNERSHIP
from tests.api.protocols.s3.local_dialect import md5, running_dialect

PUBLIC = "http://acs.amazonaws.com/groups/global/AllUsers"
GET = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}


def policy(*statements: dict[str, object]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=1) + "\n"


def dialect() -> MemoryDialect:
    """Alice's bucket; she and Bob are users."""
    s3 = MemoryDialect()
    for user in (ALICE, BOB):
        key = AccessKey(f"{user.display_name.upper()}KEY", user.display_name, b"sealed")
        s3.do(AddUser(User(user.display_name, user.name, user.display_name, f"{user.name}@x.example"), key))
    s3.bucket(owner=ALICE)
    return s3


async def allow_acls(s3: MemoryDialect) -> None:
    for query, body in (
        ("ownershipControls", OWNERSHIP.format("BucketOwnerPreferred")),
        ("publicAccessBlock", NO_BLOCK),
    ):
        assert (await s3.call("PUT", f"/bucket?{query}", body, by=ALICE)).status == 200


# ---- policies


async def test_a_policy_is_returned_without_the_byte_order_mark_of_its_file() -> None:
    s3 = dialect()
    assert (await s3.call("PUT", "/bucket?policy", "\ufeff" + policy(GET), by=ALICE)).status == 204
    assert (await s3.call("GET", "/bucket?policy", by=ALICE)).body == policy(GET).encode()


async def test_a_policy_is_returned_byte_for_byte_and_applies_at_once() -> None:
    s3 = dialect()
    for query in ("policy", "policyStatus"):
        assert (await s3.call("GET", f"/bucket?{query}", by=ALICE)).code == "NoSuchBucketPolicy"
    listing = {**GET, "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::bucket"}
    assert (await s3.call("GET", "/bucket", by=ANONYMOUS)).code == "AccessDenied"
    assert (await s3.call("PUT", "/bucket?policy", policy(listing), by=ALICE)).status == 204
    assert (await s3.call("GET", "/bucket?policy", by=ALICE)).body == policy(listing).encode()
    assert (await s3.call("GET", "/bucket?policyStatus", by=ALICE)).tree.value("IsPublic") == "true"
    assert (await s3.call("GET", "/bucket", by=ANONYMOUS)).status == 200
    assert (await s3.call("DELETE", "/bucket?policy", by=ALICE)).status == 204
    assert (await s3.call("GET", "/bucket", by=ANONYMOUS)).code == "AccessDenied"


NOBODY = "123456789012"


@pytest.mark.parametrize(
    ("principal", "exists"),
    [
        ("*", True),
        ({"AWS": account_id(BOB.name)}, True),
        ({"AWS": f"arn:aws:iam::{account_id(BOB.name)}:root"}, True),
        ({"CanonicalUser": BOB.name}, True),
        ({"Service": "logging.s3.amazonaws.com"}, True),
        ({"AWS": NOBODY}, False),
        ({"AWS": ["*", f"arn:aws:iam::{NOBODY}:root"]}, False),
        ({"AWS": f"arn:aws:iam::{account_id(BOB.name)}:user/nobody"}, False),
        ({"AWS": f"arn:aws:iam::{account_id(BOB.name)}:role/nobody"}, False),
        ({"CanonicalUser": "nobody"}, False),
    ],
)
async def test_a_policy_names_only_principals_that_exist(principal: object, exists: bool) -> None:
    answer = await dialect().call("PUT", "/bucket?policy", policy({**GET, "Principal": principal}), by=ALICE)
    assert answer.code == ("" if exists else "MalformedPolicy")


async def test_invalid_policies_are_refused_with_the_place() -> None:
    s3 = dialect()
    refused = await s3.call("PUT", "/bucket?policy", policy(GET, {**GET, "Action": "s3:Fly"}), by=ALICE)
    assert (refused.status, refused.code) == (400, "MalformedPolicy")
    assert "statement 2: Action" in (refused.tree.value("Message") or "")
    assert (await s3.call("PUT", "/bucket?policy", " " * 90_000, by=ALICE)).code == "MaxMessageLengthExceeded"
    for body in ("", "{", policy({**GET, "Resource": "arn:aws:s3:::other/*"}), policy(*[GET] * 300)):
        assert (await s3.call("PUT", "/bucket?policy", body, by=ALICE)).code == "MalformedPolicy"
    for digest, code in ((md5(b"other"), "BadDigest"), ("x", "InvalidDigest")):
        assert (await s3.call("PUT", "/bucket?policy", policy(GET), by=ALICE, content_md5=digest)).code == code


async def test_a_caller_does_not_lock_itself_out_without_confirmation() -> None:
    s3 = dialect()
    manage = {
        "Effect": "Allow",
        "Principal": {"CanonicalUser": BOB.name},
        "Action": "s3:*BucketPolicy",
        "Resource": "arn:aws:s3:::bucket",
    }
    assert (await s3.call("PUT", "/bucket?policy", policy(manage), by=ALICE)).status == 204
    assert (await s3.call("PUT", "/bucket?policy", policy(GET), by=BOB)).code == "AccessDenied"
    assert (await s3.call("PUT", "/bucket?policy", policy(GET, manage), by=BOB)).status == 204
    confirmed = {"x_amz_confirm_remove_self_bucket_access": "true"}
    assert (await s3.call("PUT", "/bucket?policy", policy(GET), by=BOB, **confirmed)).status == 204
    deny = {**manage, "Effect": "Deny", "Principal": "*"}
    assert (await s3.call("PUT", "/bucket?policy", policy(deny), by=ALICE)).status == 204
    assert (await s3.call("DELETE", "/bucket?policy", by=ALICE)).status == 204


# ---- public access block and ownership


async def test_the_public_access_block_refuses_public_policies_and_acls() -> None:
    s3 = dialect()
    shown = (await s3.call("GET", "/bucket?publicAccessBlock", by=ALICE)).tree
    names = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
    assert [shown.value(name) for name in names] == ["true", "true", "false", "false"]
    block = "<PublicAccessBlockConfiguration><BlockPublicPolicy>{}</BlockPublicPolicy></PublicAccessBlockConfiguration>"
    assert (await s3.call("PUT", "/bucket?publicAccessBlock", block.format("maybe"), by=ALICE)).code == "MalformedXML"
    assert (await s3.call("PUT", "/bucket?publicAccessBlock", block.format("TRUE"), by=ALICE)).status == 200
    assert (await s3.call("PUT", "/bucket?policy", policy(GET), by=ALICE)).code == "AccessDenied"
    assert (await s3.call("DELETE", "/bucket?publicAccessBlock", by=ALICE)).status == 204
    missing = await s3.call("GET", "/bucket?publicAccessBlock", by=ALICE)
    assert missing.code == "NoSuchPublicAccessBlockConfiguration"
    assert (await s3.call("PUT", "/bucket?policy", policy(GET), by=ALICE)).status == 204


async def test_ownership_decides_whether_a_bucket_has_acls() -> None:
    s3 = dialect()
    public = {"x_amz_acl": "public-read"}
    shown = await s3.call("GET", "/bucket?ownershipControls", by=ALICE)
    assert b"<Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule>" in shown.body
    assert (await s3.call("PUT", "/bucket?acl", by=ALICE, **public)).code == "AccessControlListNotSupported"
    invalid = await s3.call("PUT", "/bucket?ownershipControls", OWNERSHIP.format("Nobody"), by=ALICE)
    assert invalid.code == "MalformedXML"
    assert (await s3.call("DELETE", "/bucket?ownershipControls", by=ALICE)).status == 204
    assert (await s3.call("GET", "/bucket?ownershipControls", by=ALICE)).code == "OwnershipControlsNotFoundError"
    assert (await s3.call("PUT", "/bucket?acl", by=ALICE, **public)).code == "AccessDenied"
    await allow_acls(s3)
    assert (await s3.call("PUT", "/bucket?acl", by=ALICE, **public)).status == 200
    assert (await s3.call("GET", "/bucket", by=ANONYMOUS)).status == 200
    enforced = await s3.call("PUT", "/bucket?ownershipControls", OWNERSHIP.format("BucketOwnerEnforced"), by=ALICE)
    assert (enforced.status, enforced.code) == (400, "InvalidBucketAclWithObjectOwnership")


async def test_grants_name_accounts_addresses_and_groups() -> None:
    s3 = dialect()
    await allow_acls(s3)
    given = {
        "x_amz_grant_full_control": f'id="{ALICE.name}"',
        "x_amz_grant_read": f'emailAddress="{BOB.name}@x.example"',
        "x_amz_grant_read_acp": f"id={BOB.name}",
        "x_amz_grant_write": f"id={BOB.name}",
        "x_amz_grant_write_acp": f"id={BOB.name}",
    }
    assert (await s3.call("PUT", "/bucket?acl", by=ALICE, **given)).status == 200
    shown = await s3.call("GET", "/bucket?acl", by=BOB)
    assert shown.body.count(f"<ID>{BOB.name}</ID>".encode()) == 4
    assert (await s3.call("PUT", "/bucket?acl", shown.body, by=BOB)).status == 200
    other = shown.body.replace(f"<Owner><ID>{ALICE.name}".encode(), f"<Owner><ID>{BOB.name}".encode())
    assert (await s3.call("PUT", "/bucket?acl", other, by=BOB)).code == "AccessDenied"
    for value, code in (
        ('emailAddress="nobody@x.example"', "UnresolvableGrantByEmailAddress"),
        ("id=nobody", "InvalidArgument"),
        ("uri=http://x.example", "InvalidArgument"),
    ):
        assert (await s3.call("PUT", "/bucket?acl", by=ALICE, x_amz_grant_read=value)).code == code
    both = await s3.call("PUT", "/bucket?acl", by=ALICE, x_amz_acl="private", x_amz_grant_read="id=x")
    assert both.code == "InvalidRequest"


async def test_a_bucket_is_created_with_ownership_and_grants() -> None:
    s3 = dialect()
    for header in ("full_control", "read", "read_acp", "write", "write_acp"):
        given = {f"x_amz_grant_{header}": f"id={BOB.name}", "x_amz_object_ownership": "ObjectWriter"}
        name = header.replace("_", "-")
        assert (await s3.call("PUT", f"/new-{name}", by=ALICE, **given)).status == 200
        acl = await s3.call("GET", f"/new-{name}?acl", by=ALICE)
        assert f"<Permission>{header.upper()}<".encode() in acl.body
    assert (await s3.call("GET", "/new-read", by=BOB)).status == 200
    assert (await s3.call("GET", "/new-write", by=BOB)).code == "AccessDenied"


async def test_creating_a_bucket_again_does_not_evade_its_policy() -> None:
    s3 = dialect()
    await allow_acls(s3)
    number, allow_all = account_id(ALICE.name), '{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}'
    own = AttachedPolicy("own", parse(allow_all, "identity"))
    user = Caller("user", ALICE.name, number, f"arn:aws:iam::{number}:user/carl", identity_policies=(own,))
    carl = Principal(ALICE.name, "user", "Carl", identity=user)
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutBucketAcl", "Resource": "arn:aws:s3:::bucket"}
    given = {"x_amz_acl": "log-delivery-write", "x_amz_object_ownership": "ObjectWriter"}
    assert (await s3.call("PUT", "/bucket", by=carl, **given)).status == 200
    assert (await s3.call("PUT", "/bucket?acl", by=carl, x_amz_acl="private")).status == 200
    assert (await s3.call("PUT", "/bucket?policy", policy(deny), by=ALICE)).status == 204
    for target in ("/bucket", "/bucket?acl"):
        assert (await s3.call("PUT", target, by=carl, **given)).code == "AccessDenied"
    assert b"LogDelivery" not in (await s3.call("GET", "/bucket?acl", by=ALICE)).body


# ---- objects


@pytest.mark.parametrize(
    ("ownership", "canned", "owner"),
    [
        ("BucketOwnerPreferred", "bucket-owner-full-control", ALICE),
        ("BucketOwnerPreferred", "private", BOB),
        ("ObjectWriter", "bucket-owner-full-control", BOB),
        ("BucketOwnerEnforced", "bucket-owner-full-control", ALICE),
    ],
)
async def test_ownership_and_acl_decide_who_owns_a_new_object(
    tmp_path: Path, ownership: str, canned: str, owner: object
) -> None:
    write = {**GET, "Action": ["s3:PutObject"], "Principal": {"CanonicalUser": BOB.name}}
    write["Resource"] = "arn:aws:s3:::alices/*"
    async with running_dialect(tmp_path, disks=False) as s3:
        s3.do.meta.state.do(AddUser(User("bob", BOB.name, "Bob", ""), AccessKey("BOBKEY", "bob", b"sealed")))
        await s3.call("PUT", "/alices", by=ALICE)
        for query, document in (("ownershipControls", OWNERSHIP.format(ownership)), ("policy", policy(write))):
            assert (await s3.call("PUT", f"/alices?{query}", document, by=ALICE)).status in (200, 204)
        assert (await s3.call("PUT", "/alices/k", "x", {"x-amz-acl": canned}, by=BOB)).status == 200
        acls = [await s3.call("GET", "/alices/k?acl", by=caller) for caller in (ALICE, BOB)]
        shown = next(answer for answer, caller in zip(acls, (ALICE, BOB), strict=True) if caller == owner)
        named = shown.tree.find("Owner")
        assert named is not None
        assert named.value("ID") == owner.name  # type: ignore[attr-defined]
        assert [answer.status for answer in acls].count(200) == (2 if canned != "private" and owner == BOB else 1)


async def test_a_public_object_is_read_without_a_key_in_each_way_it_can_be_written(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        for query, body in (("ownershipControls", OWNERSHIP.format("ObjectWriter")), ("publicAccessBlock", NO_BLOCK)):
            assert (await s3.call("PUT", f"/bucket?{query}", body)).status == 200
        public = {"x-amz-acl": "public-read"}
        await s3.put("private", "x")
        await s3.put("put", "x", public)
        await s3.put("granted", "x", {"x-amz-grant-read": f"uri={PUBLIC}"})
        await s3.put("copy", "", {"x-amz-copy-source": "bucket/private", **public})
        await s3.put("copy-of-public", "", {"x-amz-copy-source": "bucket/put"})
        await s3.upload("parts", b"x", headers=public)
        await s3.put("later", "x")
        await s3.put("later?acl", "", public)
        for key in ("put", "granted", "copy", "parts", "later"):
            assert (await s3.call("GET", f"/bucket/{key}", by=ANONYMOUS)).status == 200, key
        for key in ("private", "copy-of-public", "missing"):
            assert (await s3.call("GET", f"/bucket/{key}", by=ANONYMOUS)).code == "AccessDenied", key
        assert f"<URI>{PUBLIC}</URI>".encode() in (await s3.get("put?acl")).body
        await s3.put("put?acl", "", {"x-amz-acl": "private"})
        assert (await s3.call("GET", "/bucket/put", by=ANONYMOUS)).code == "AccessDenied"


async def test_each_version_has_an_acl_of_its_own(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        for query, body in (("ownershipControls", OWNERSHIP.format("ObjectWriter")), ("publicAccessBlock", NO_BLOCK)):
            assert (await s3.call("PUT", f"/bucket?{query}", body)).status == 200
        await s3.versioning()
        first = (await s3.put("k", "1")).headers["x-amz-version-id"]
        await s3.put("k", "2")
        changed = await s3.put(f"k?acl&versionId={first}", "", {"x-amz-acl": "public-read"})
        assert changed.headers["x-amz-version-id"] == first
        assert (await s3.call("GET", f"/bucket/k?versionId={first}", by=ANONYMOUS)).body == b"1"
        assert (await s3.call("GET", "/bucket/k", by=ANONYMOUS)).code == "AccessDenied"


async def test_tags_and_acls_of_a_new_object_need_permissions_of_their_own(tmp_path: Path) -> None:
    write = {
        **GET,
        "Action": "s3:PutObject",
        "Principal": {"CanonicalUser": BOB.name},
        "Resource": "arn:aws:s3:::a-b/*",
    }
    blue = {"StringEquals": {"s3:RequestObjectTag/colour": "blue"}}
    tag = {**write, "Action": "s3:PutObjectTagging", "Condition": blue}
    tagging = "<Tagging><TagSet><Tag><Key>colour</Key><Value>{}</Value></Tag></TagSet></Tagging>"
    async with running_dialect(tmp_path, disks=False) as s3:
        s3.do.meta.state.do(AddUser(User("bob", BOB.name, "Bob", ""), AccessKey("BOBKEY", "bob", b"sealed")))
        await s3.call("PUT", "/a-b", by=ALICE)
        for statements, colours in (((write,), ()), ((write, tag), ("blue",))):
            assert (await s3.call("PUT", "/a-b?policy", policy(*statements), by=ALICE)).status == 204
            assert (await s3.call("PUT", "/a-b/k", "x", by=BOB)).status == 200
            for colour in ("blue", "red"):
                expected = 200 if colour in colours else 403
                put = await s3.call("PUT", "/a-b/k", "x", {"x-amz-tagging": f"colour={colour}"}, by=BOB)
                set_ = await s3.call("PUT", "/a-b/k?tagging", tagging.format(colour), by=BOB)
                assert (put.status, set_.status) == (expected, expected), colour


async def test_each_grant_header_is_accepted_wherever_objects_get_an_acl(tmp_path: Path) -> None:
    async with running_dialect(tmp_path, disks=False) as s3:
        for query, body in (("ownershipControls", OWNERSHIP.format("ObjectWriter")), ("publicAccessBlock", NO_BLOCK)):
            assert (await s3.call("PUT", f"/bucket?{query}", body)).status == 200
        await s3.put("k", "x")
        for permission in ("full-control", "read", "read-acp", "write", "write-acp"):
            given = {f"x-amz-grant-{permission}": f'uri="{PUBLIC}"'}
            await s3.put("new", "x", given)
            shown = (await s3.get("new?acl")).body
            assert f"<Permission>{permission.upper().replace('-', '_')}</Permission>".encode() in shown
            await s3.put("copy", "", {"x-amz-copy-source": "bucket/k", **given})
            assert (await s3.get("copy?acl")).body == shown
            await s3.put("k?acl", "", given)
            assert (await s3.get("k?acl")).body == shown
            await s3.begin("upload", given)
