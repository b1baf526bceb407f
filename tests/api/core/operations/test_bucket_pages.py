"""No walk over all buckets or users costs a query for each."""

from msgspec.structs import replace

from api.core.access.identities import BUCKET_TAGS
from api.core.operations.bucket_pages import read_all_buckets, usage_by_bucket_name
from cluster.config import S3Config
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.queries.users import ListUsers
from tests.api.protocols.s3.permissions.users import allow, policy, root_of, user
from tests.api.whole_cluster import running_cluster

TAGS = b"<Tagging><TagSet><Tag><Key>team</Key><Value>a</Value></Tag></TagSet></Tagging>"


async def test_a_user_lists_its_buckets_by_queries_whose_number_does_not_grow(monkeypatch):
    async with running_cluster(s3=S3Config(like_minio=True)) as cluster:
        root, queries = root_of(cluster), []
        for name in (*(f"other-{number}" for number in range(30)), "own", "own-denied", "public", "tagged"):
            await root("PUT", f"/{name}")
        await root("PUT", "/tagged?tagging", TAGS)
        for name, effect in (("own-denied", "Deny"), ("public", "Allow")):
            statement = allow("*", name, effect) | {"Principal": "*"}
            assert (await root("PUT", f"/{name}?policy", policy(statement).encode())).status == 204
        by_tag = allow("ListBucket", "*", StringEquals={"aws:ResourceTag/team": "a"})
        ann = await user(cluster, "ann", allow("GetBucketLocation", "own*"), by_tag)
        read = cluster.apps.meta.read
        monkeypatch.setattr(cluster.apps.meta, "read", lambda query, **how: queries.append(query) or read(query, **how))
        listed = (await ann("GET", "/")).tree.find("Buckets")
        assert [one.value("Name") for one in listed.children] == ["own", "public", "tagged"]
        assert len(queries) < 8


async def test_large_settings_shorten_a_page(monkeypatch):
    monkeypatch.setattr("metaraft.query.buckets.PAGE_BYTES_MAX", 10)
    async with running_cluster() as cluster:
        for name in ("ccc", "aaa", "bbb", "eee"):
            await root_of(cluster)("PUT", f"/{name}")
            await root_of(cluster)("PUT", f"/{name}?tagging", TAGS)
        query = ListBuckets(settings=(BUCKET_TAGS,))
        assert [one.name for one in (await cluster.read(query)).buckets] == ["aaa"]
        assert [*map(len, (await read_all_buckets(cluster.read, query)).settings)] == [1, 1, 1, 0, 1]


async def test_the_details_of_buckets_are_joined_from_all_pages():
    async with running_cluster() as cluster:
        root = root_of(cluster)
        await root("PUT", "/tagged")
        await root("PUT", "/tagged?tagging", TAGS)
        await root("PUT", "/tagged/a", b"abc")

        wanted = ListBuckets(with_usage=True, settings=(BUCKET_TAGS,))
        found = await read_all_buckets(cluster.read, replace(wanted, limit=1))
        assert (usage_by_bucket_name(found)["tagged"].bytes, [*map(len, found.settings)]) == (3, [0, 1])
        assert await read_all_buckets(cluster.read, wanted) == found


async def test_a_page_of_accounts_ends_with_the_last_user_that_was_read():
    async with running_cluster() as cluster:
        for name in ("ann", "bob", "eve"):
            await user(cluster, name, allow("GetObject", "*"))
        found = await cluster.read(ListUsers(accounts_only=True))
        assert [(one.name.rpartition("/")[2][-3:], keys) for one, keys in found.users] == [("eve", ())]
