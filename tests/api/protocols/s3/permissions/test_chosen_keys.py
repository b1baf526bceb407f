"""A client cannot meet a condition by a parameter or header that has no effect on what it asks for."""

import pytest

from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.permissions.users import allow, bearer, root_of, user
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster


async def test_a_prefix_counts_only_for_a_listing() -> None:
    async with running_cluster(chunkds=0) as cluster:
        await cluster.put("/objects/secret", b"data")
        s3 = await user(cluster, "ann", allow("*", "default*", StringLike={"s3:prefix": "team/*"}))
        assert code(await s3("GET", "/default?prefix=team%2F")) == ""
        for target in ("/default/secret?", "/default/secret?tagging&", "/default?acl&"):
            assert code(await s3("GET", f"{target}prefix=team%2F")) == "AccessDenied", target


@pytest.mark.slow
async def test_the_headers_of_an_upload_count_neither_for_a_read_nor_for_a_delete() -> None:
    keys = {
        "s3:x-amz-acl": ("x-amz-acl", "bucket-owner-full-control", "bucket-owner-full-control"),
        "s3:x-amz-storage-class": ("x-amz-storage-class", "STANDARD", "STANDARD"),
        "s3:RequestObjectTag/team": ("x-amz-tagging", "team=blue", "blue"),
    }
    async with running_cluster(chunkds=0) as cluster:
        await root_of(cluster)("PUT", "/own")
        for number, (key, (name, sent, value)) in enumerate(keys.items()):
            statements = allow("*", "default/*", StringEquals={key: value}), allow("*", "own/*")
            s3 = await user(cluster, f"user{number}", *statements)
            assert code(await s3("PUT", "/default/key", b"data", {name: sent})) == ""
            for method in ("GET", "DELETE"):
                assert code(await s3(method, "/default/key", headers={name: sent})) == "AccessDenied", (key, method)
            copying = {name: sent, "x-amz-copy-source": "default/key", "x-amz-tagging-directive": "REPLACE"}
            assert code(await s3("PUT", "/own/copy", headers=copying)) == "AccessDenied", key


async def test_a_source_counts_only_for_a_copy() -> None:
    async with running_cluster(chunkds=0) as cluster:
        await cluster.put("/objects/key", b"data")
        s3 = await user(cluster, "ann", allow("*", "default/*", StringLike={"s3:x-amz-copy-source": "default/*"}))
        for method, target in (("GET", "key"), ("DELETE", "key"), ("POST", "key?uploads")):
            answer = await s3(method, f"/default/{target}", headers={"x-amz-copy-source": "default/key"})
            assert code(answer) == "AccessDenied", method
        answer = await cluster.call("GET", "/objects/key", headers={"x-copy-source": "default/key"}, key=bearer(s3))
        assert answer.status == 403


async def test_only_the_tags_in_its_body_count_for_put_object_tagging() -> None:
    def tagging(key: str) -> tuple[bytes, dict[str, str]]:
        body = f"<Tagging><TagSet><Tag><Key>{key}</Key><Value>blue</Value></Tag></TagSet></Tagging>".encode()
        return body, {"content-md5": md5(body), "x-amz-tagging": "team=blue"}

    async with running_cluster(chunkds=0) as cluster:
        await cluster.put("/objects/key", b"data")
        granted = allow("PutObjectTagging", "default/*", StringEquals={"s3:RequestObjectTag/team": "blue"})
        s3 = await user(cluster, "ann", granted)
        assert code(await s3("PUT", "/default/key?tagging", *tagging("team"))) == ""
        assert code(await s3("PUT", "/default/key?tagging", *tagging("other"))) == "AccessDenied"


async def test_a_source_does_not_hide_the_tags_of_a_multipart_upload() -> None:
    async with running_cluster(chunkds=0) as cluster:
        denial = allow("PutObject*", "default/*", "Deny", StringEquals={"s3:RequestObjectTag/team": "blue"})
        s3 = await user(cluster, "ann", allow("*", "default/*"), denial)
        headers = {"x-amz-tagging": "team=blue", "x-amz-copy-source": "default/key"}
        assert code(await s3("POST", "/default/key?uploads", headers=headers)) == "AccessDenied"


async def test_a_policy_that_requires_if_none_match_lets_no_write_replace_an_object() -> None:
    async with running_cluster(chunkds=0) as cluster:
        s3 = await user(cluster, "ann", allow("PutObject", "default/*", Null={"s3:if-none-match": "false"}))
        assert code(await s3("PUT", "/default/key", b"first", {"if-none-match": "*"})) == ""
        for value, status in (("*", 412), ('"other"', 403), ('"', 403), ('*, "other"', 403)):
            headers = {"if-none-match": value}
            assert (await s3("PUT", "/default/key", b"second", headers)).status == status, value
            assert (await cluster.call("PUT", "/objects/key", b"second", headers, key=bearer(s3))).status == status
        assert (await cluster.get("/objects/key")).body == b"first"
