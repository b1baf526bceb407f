"""A form stores what its policy and its signer allow, and nothing else (S11)."""

from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import TwoUsers, code, two_users
from tests.http_response import HttpResponse
from tests.security.anns_bucket import BOB, FORM, anns_form, bobs_form, keys, set_policy, statement, use_acls


async def send(
    on: TwoUsers, fields: dict[str, str], file: bytes = b"x", bucket: str = "anns", **headers: str
) -> HttpResponse:
    """Send a form. Names of headers have underscores for hyphens."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await on.anonymous("POST", f"/{bucket}", browser_forms.body(fields, file), {**FORM, **named})


async def test_s11_a_form_is_valid_only_for_its_bucket_key_and_fields() -> None:
    async with two_users() as on:
        good = anns_form({"key": "from a form"})
        exact: list[browser_forms.Condition] = [
            {"bucket": "anns"},
            ["starts-with", "$key", "allowed/"],
            ["content-length-range", 2, 3],
        ]
        for bucket, fields, file in (
            ("bobs", good, b"x"),
            ("bobs", anns_form({"key": "stolen"}, bucket="bobs"), b"x"),
            ("anns", {**good, "key": "other"}, b"x"),
            ("anns", {**good, "acl": "public-read"}, b"x"),
            ("anns", {**good, "x-amz-meta-a": "b"}, b"x"),
            ("anns", {**good, "x-amz-signature": "0" * 64}, b"x"),
            ("anns", {name: value for name, value in good.items() if name != "x-amz-signature"}, b"x"),
            ("anns", {"key": "from nobody"}, b"x"),
            ("anns", anns_form({"key": "old"}, minutes=-1), b"x"),
            ("anns", anns_form({"key": "no condition"}, [{"bucket": "anns"}]), b"x"),
            ("anns", anns_form({"key": "any bucket"}, [{"key": "any bucket"}]), b"x"),
            ("anns", anns_form({"key": "elsewhere"}, exact), b"xx"),
            ("anns", anns_form({"key": "allowed/../x"}, exact), b"x"),
            ("anns", anns_form({"key": "allowed/x"}, exact), b"four"),
        ):
            answer = await send(on, fields, file, bucket)
            assert answer.status in (400, 403), (bucket, fields)
        assert await keys(on) == ["k"]
        await on.check()


async def test_s11_no_form_reaches_a_bucket_that_clients_cannot_create() -> None:
    async with two_users() as on:
        for bucket in (".minio.sys", ".trilith", "meta", "buckets", "objects", "..", "%2e%2e", "anns%2F..%2Fbobs"):
            answer = await send(on, anns_form({"key": "x"}, bucket=bucket), bucket=bucket)
            assert answer.status in (400, 403, 404), bucket
        await on.check()


async def test_s11_a_form_needs_the_right_of_its_signer_when_it_arrives() -> None:
    async with two_users() as on:
        form = bobs_form(on, {"key": "for/bob"})
        assert (await send(on, form)).status == 403
        await set_policy(on, statement(BOB, "s3:PutObject", "/for/*"))
        assert (await send(on, form)).status == 204
        assert (await send(on, bobs_form(on, {"key": "other"}))).status == 403
        assert (await send(on, bobs_form(on, {"key": "for/bob", "tagging": TAGS}))).status == 403
        assert (await on.ann("DELETE", "/anns?policy")).status == 204
        assert (await send(on, form, b"new")).status == 403
        assert (await on.ann("GET", "/anns/for/bob")).body == b"x"


TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>red</Value></Tag></TagSet></Tagging>"


async def test_s11_a_header_does_not_stand_in_for_a_field_that_a_bucket_policy_requires() -> None:
    """The fields of a form decide what is stored, and its headers are not signed."""
    async with two_users() as on:
        await use_acls(on)
        permissions = ["s3:PutObject", "s3:PutObjectAcl", "s3:PutObjectTagging"]
        for condition, header, field in (
            ("s3:x-amz-acl", {"x_amz_acl": "bucket-owner-full-control"}, {"acl": "bucket-owner-full-control"}),
            ("s3:x-amz-grant-read", {"x_amz_grant_read": 'id="ann-id"'}, {"x-amz-grant-read": 'id="ann-id"'}),
            ("s3:x-amz-storage-class", {"x_amz_storage_class": "STANDARD"}, {"x-amz-storage-class": "STANDARD"}),
            ("s3:RequestObjectTag/team", {"x_amz_tagging": "team=red"}, {"tagging": TAGS}),
        ):
            required = {"Null": {condition: "false"}}
            await set_policy(on, statement(BOB, permissions, "/*", Condition=required))
            answer = await send(on, bobs_form(on, {"key": "new"}), **header)
            assert (answer.status, code(answer)) == (403, "AccessDenied"), condition
            assert (await send(on, bobs_form(on, {"key": "with field", **field}))).status == 204, condition
        assert await keys(on) == ["k", "with field"]


async def test_s11_a_field_without_effect_meets_no_condition() -> None:
    """A bucket that takes only copies, or only objects that replace none, takes no forms."""
    async with two_users() as on:
        for condition, field in (
            ("s3:x-amz-copy-source", {"x-amz-copy-source": "/bobs/k"}),
            ("s3:x-amz-metadata-directive", {"x-amz-metadata-directive": "COPY"}),
            ("s3:if-none-match", {"if-none-match": "*"}),
        ):
            await set_policy(on, statement(BOB, "s3:PutObject", "/*", Condition={"Null": {condition: "false"}}))
            headers = {name.replace("-", "_"): value for name, value in field.items()}
            for answer in (
                await send(on, bobs_form(on, {"key": "new", **field})),
                await send(on, bobs_form(on, {"key": "new"}), **headers),
            ):
                assert (answer.status, code(answer)) == (403, "AccessDenied"), condition
        assert await keys(on) == ["k"]
