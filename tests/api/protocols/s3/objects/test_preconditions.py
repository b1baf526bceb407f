"""Failed conditions: the header in a 412 (s3fs maps `If-None-Match` to FileExistsError), and when the status is 404."""

from pathlib import Path

import pytest

from tests.api.protocols.s3.local_dialect import LocalDialect, md5, running_dialect
from tests.http_response import HttpResponse

MESSAGE = "At least one of the pre-conditions you specified did not hold"
LONG_AGO, FAR_OFF = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
OF_SOURCE = "x-amz-copy-source-"
PLAIN: dict[str, str] = {}
BY_AN_SDK = {"amz-sdk-invocation-id": "7d5f1ee3-8ab5-44a5-a6a1-1a4d8b2c9f3e"}


def failed(answer: HttpResponse) -> str | None:
    """The header in the response, which must be a 412."""
    assert (answer.status, answer.code, answer.tree.value("Message")) == (412, "PreconditionFailed", MESSAGE)
    return answer.tree.value("Condition")


CONDITIONS = [
    ({"if-match": '"x"'}, "If-Match"),
    ({"if-unmodified-since": LONG_AGO}, "If-Unmodified-Since"),
    ({"if-match": '"x"', "if-none-match": "*"}, "If-Match"),
    ({"if-match": '"x"', "if-unmodified-since": LONG_AGO}, "If-Match"),
]
"""Headers that fail for an object, and the one that decides (RFC 9110 13.2.2)."""

OF_WRITES = [
    ({"if-none-match": "*"}, "If-None-Match"),
    ({"if-none-match": "ETAG"}, "If-None-Match"),
    ({"if-match": "ETAG", "if-none-match": "*"}, "If-None-Match"),
    ({"if-match": "*", "if-none-match": "ETAG"}, "If-None-Match"),
]


def filled_in(headers: dict[str, str], etag: str) -> dict[str, str]:
    return {name: value.replace("ETAG", etag) for name, value in headers.items()}


@pytest.mark.parametrize(("headers", "header"), CONDITIONS)
async def test_a_refused_read_names_the_failed_condition(
    s3: LocalDialect, headers: dict[str, str], header: str
) -> None:
    await s3.put("key", "1")
    assert failed(await s3.get("key", headers)) == header
    assert (await s3.head("key", headers)).status == 412


@pytest.mark.parametrize("sender", [PLAIN, BY_AN_SDK])
@pytest.mark.parametrize(("headers", "header"), [*CONDITIONS, *OF_WRITES])
@pytest.mark.exhaustive
async def test_a_refused_write_names_the_failed_condition(
    tmp_path: Path, headers: dict[str, str], header: str, sender: dict[str, str]
) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.put("source", "1")
        sent = filled_in(headers, (await s3.put("key", "1")).headers["etag"]) | sender
        assert failed(await s3.call("PUT", "/bucket/key", "2", sent)) == header
        assert failed(await s3.call("PUT", "/bucket/key", "", sent | {"x-amz-copy-source": "bucket/source"})) == header
        upload = await s3.begin("key")
        part = await s3.put(f"key?partNumber=1&uploadId={upload}", "3")
        assert failed(await s3.complete("key", upload, [(1, part.headers["etag"])], sent)) == header
        assert failed(await s3.delete("key", sent)) == header
        assert (await s3.get("key")).body == b"1"


@pytest.mark.parametrize("sender", [PLAIN, BY_AN_SDK])
@pytest.mark.parametrize(
    ("headers", "condition"),
    [
        ({"if-match": '"x"'}, "If-Match"),
        ({"if-none-match": "ETAG"}, "If-None-Match"),
        ({"if-modified-since": FAR_OFF}, "If-Modified-Since"),
        ({"if-unmodified-since": LONG_AGO}, "If-Unmodified-Since"),
        ({"if-match": "ETAG", "if-none-match": "ETAG"}, "If-None-Match"),
    ],
)
@pytest.mark.exhaustive
async def test_a_refused_copy_names_the_failed_condition_on_its_source(
    tmp_path: Path, headers: dict[str, str], condition: str, sender: dict[str, str]
) -> None:
    async with running_dialect(tmp_path) as s3:
        etag = (await s3.put("key", "1")).headers["etag"]
        of_source = {OF_SOURCE + name: value for name, value in filled_in(headers, etag).items()}
        sent = {"x-amz-copy-source": "bucket/key", **of_source, **sender}
        assert failed(await s3.call("PUT", "/bucket/copy", "", sent)) == OF_SOURCE + condition
        also = sent | {"if-match": '"x"'}
        assert failed(await s3.call("PUT", "/bucket/key", "", also | {"x-amz-metadata-directive": "REPLACE"})) == (
            OF_SOURCE + condition
        )
        upload = await s3.begin("copy")
        copied = await s3.call("PUT", f"/bucket/copy?partNumber=1&uploadId={upload}", "", sent)
        assert failed(copied) == OF_SOURCE + condition


@pytest.mark.parametrize("sender", [PLAIN, BY_AN_SDK])
async def test_a_refused_copy_names_the_failed_condition_on_its_target(
    s3: LocalDialect, sender: dict[str, str]
) -> None:
    etag = (await s3.put("source", "1")).headers["etag"]
    await s3.put("key", "2")
    sent = {"x-amz-copy-source": "bucket/source", f"{OF_SOURCE}if-match": etag, "if-match": etag, **sender}
    assert failed(await s3.call("PUT", "/bucket/key", "", sent)) == "If-Match"


async def test_a_refused_delete_names_the_condition_on_time_or_size(s3: LocalDialect) -> None:
    await s3.put("it has a name", "1")
    target = "it%20has%20a%20name"
    assert failed(await s3.delete(target, {"x-amz-if-match-size": "2"})) == "If-Match-Size"
    other_time = {"x-amz-if-match-last-modified-time": LONG_AGO, "x-amz-if-match-size": "2"}
    assert failed(await s3.delete(target, other_time)) == "If-Match-Last-Mod-Time"


@pytest.mark.slow
@pytest.mark.parametrize("match", ["*", '"6805f2cfc46c0f04559748bb039d69ae"', "ETAG"])
async def test_if_match_on_a_missing_or_deleted_key_is_no_such_key(tmp_path: Path, match: str) -> None:
    async with running_dialect(tmp_path) as s3:
        await s3.versioning()
        etag = (await s3.put("deleted", "1")).headers["etag"]
        await s3.delete("deleted")
        sent = filled_in({"if-match": match}, etag)
        for key in ("missing", "deleted"):
            upload = await s3.begin(key)
            part = await s3.put(f"{key}?partNumber=1&uploadId={upload}", "3")
            body = f"<Delete><Object><Key>{key}</Key><ETag>{sent['if-match']}</ETag></Object></Delete>"
            for answer in (
                await s3.delete(key, sent),
                await s3.call("PUT", f"/bucket/{key}", "2", sent),
                await s3.complete(key, upload, [(1, part.headers["etag"])], sent),
            ):
                assert (answer.status, answer.code) == (404, "NoSuchKey")
            many = await s3.call("POST", "/bucket?delete", body, {"content-md5": md5(body.encode())})
            assert many.texts("Error", "Code") == ["NoSuchKey"]


async def test_if_match_of_a_delete_refers_to_the_selected_version(s3: LocalDialect) -> None:
    await s3.versioning()
    first = (await s3.put("key", "1")).headers
    await s3.put("key", "2")
    named = f"key?versionId={first['x-amz-version-id']}"
    assert failed(await s3.delete(named, {"if-match": '"x"'})) == "If-Match"
    assert (await s3.delete(named, {"if-match": first["etag"]})).status == 204
    assert failed(await s3.delete(named, {"if-match": first["etag"]})) == "If-Match"
    assert (await s3.get("key")).body == b"2"


async def test_a_post_without_a_form_names_the_failed_condition(s3: LocalDialect) -> None:
    for headers in ({}, {"content-type": "text/plain"}):
        condition = failed(await s3.call("POST", "/bucket", "x", headers))
        assert condition == "Bucket POST must be of the enclosure-type multipart/form-data"
