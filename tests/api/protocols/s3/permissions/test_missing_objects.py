"""Only a caller that could list a key learns that it is missing, in S3 and in the REST API."""

from cluster.config import S3Config
from tests.api.protocols.s3.permissions.users import allow, bearer, root_of, user
from tests.api.protocols.s3.signed_client import code
from tests.api.whole_cluster import running_cluster

OBJECTS = allow("GetObject GetObjectTagging PutObject", "default/*")


def listing(effect: str = "Allow", **conditions: object) -> dict[str, object]:
    return allow("ListBucket", "default", effect, **conditions)


TEAM = {"s3:prefix": "team/*"}
LISTINGS = [
    ([], ""),
    ([listing()], "team/a team/sub/a other/a"),
    ([listing(StringLike=TEAM)], "team/a team/sub/a"),
    ([listing(StringLike=TEAM, StringEquals={"s3:delimiter": "/"})], "team/a team/sub/a"),
    ([listing(StringLike=TEAM, NumericLessThanEquals={"s3:max-keys": 10})], "team/a team/sub/a"),
    ([listing(StringEquals={"s3:prefix": "team/"})], "team/a team/sub/a"),
    ([listing(StringEquals={"s3:prefix": ["", "team/"], "s3:delimiter": "/"})], "team/a"),
    ([listing(), listing("Deny", StringLike=TEAM)], "other/a"),
    ([listing(), listing("Deny", StringNotLike=TEAM)], "team/a team/sub/a"),
]
"""Statements, and the keys that their listings show."""


async def test_a_missing_key_is_404_where_a_listing_would_show_it() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for number, (statements, shown) in enumerate(LISTINGS):
            s3 = await user(cluster, f"user{number}", OBJECTS, *statements)
            for key in ("team/a", "team/sub/a", "other/a"):
                answers = [
                    await s3("GET", f"/default/{key}"),
                    await s3("HEAD", f"/default/{key}"),
                    await s3("GET", f"/default/{key}?tagging"),
                    await s3("GET", f"/default/{key}?delimiter=%2F&max-keys=1&prefix=team%2F"),
                    await s3("PUT", "/default/team/copy", headers={"x-amz-copy-source": f"default/{key}"}),
                    await cluster.call("GET", f"/objects/{key}", key=bearer(s3)),
                    await cluster.call("PUT", "/objects/c", None, {"x-copy-source": f"default/{key}"}, key=bearer(s3)),
                ]
                status = 404 if key in shown.split() else 403
                assert [answer.status for answer in answers] == [status] * len(answers), (statements, key)


async def test_the_right_to_list_shows_that_a_key_is_missing_and_no_object() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        await cluster.call("PUT", "/buckets/default/versioning", b'{"versioning": "enabled"}')
        for method, key in (("PUT", "there"), ("PUT", "deleted"), ("DELETE", "deleted")):
            assert (await root(method, f"/default/{key}")).status < 300
        s3 = await user(cluster, "lists", listing(), allow("PutObject", "default/*"))
        targets = ("there", "deleted", "missing", "missing?versionId=null")
        assert [(await s3("GET", f"/default/{target}")).status for target in targets] == [403, 404, 404, 403]
        assert (await s3("PUT", "/default/missing", headers={"if-match": "*"})).status == 403
        denied = await user(cluster, "denied", listing(), allow("GetObject", "default/*", "Deny"))
        assert (await denied("GET", "/default/missing")).status == 403


async def test_read_in_the_acl_of_a_bucket_shows_that_a_key_is_missing() -> None:
    async with running_cluster(chunkds=0, s3=S3Config(new_buckets="acls")) as cluster:
        root = root_of(cluster)
        for bucket, acl, status in (("open", "public-read", 404), ("closed", "private", 403)):
            assert (await root("PUT", f"/{bucket}", headers={"x-amz-acl": acl})).status == 200
            assert (await root("PUT", f"/{bucket}/private")).status == 200
            assert (await cluster.call("GET", f"/{bucket}/private", key=None)).status == 403
            assert (await cluster.call("GET", f"/{bucket}/missing", key=None)).status == status
        assert (await cluster.call("GET", "/buckets/open/objects/missing", key=None)).status == 404


async def test_a_missing_bucket_is_404_without_a_key_and_the_rest_api_asks_for_one() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for method in ("GET", "HEAD", "PUT", "DELETE"):
            assert code(await cluster.call(method, "/nowhere/key", key=None)) == "NoSuchBucket"
        assert (await cluster.call("GET", "/buckets/nowhere/objects/key", key=None)).status == 401


async def test_errors_for_what_is_missing_have_the_messages_of_s3() -> None:
    async with running_cluster(chunkds=0) as cluster:
        root = root_of(cluster)
        upload = (await root("POST", "/default/key?uploads")).tree.value("UploadId")
        for target in ("/default/key", f"/default/key?partNumber=1&uploadId={upload}"):
            error = (await root("PUT", target, headers={"x-amz-copy-source": "default/source"})).tree
            assert (error.value("Message"), error.value("Key")) == ("The specified key does not exist.", "source")
        assert (await root("GET", "/nowhere/key")).tree.value("Message") == "The specified bucket does not exist"


async def test_the_right_to_list_versions_shows_that_a_version_is_missing() -> None:
    async with running_cluster(chunkds=0) as cluster:
        for number, actions in enumerate(("ListBucketVersions", "ListBucketVersions GetObjectVersion")):
            s3 = await user(cluster, f"user{number}", allow(actions, "default*"))
            assert code(await s3("GET", "/default/missing?versionId=null")) == "NoSuchVersion", actions
