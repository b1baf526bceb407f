"""A search finds what meets its conditions, and reveals nothing that its caller may not read."""

import json
from contextlib import asynccontextmanager
from urllib.parse import quote, urlencode

import pytest

from cluster.config import S3Config
from cluster.limits import Limits
from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.objects import SetTags
from metaraft.protocol.queries.objects import FindObjects
from tests.api.core.bucket_snapshots.aliases import commit, snapshot
from tests.api.operator.administrators import root_of, statement
from tests.api.protocols.s3.signed_client import Client
from tests.api.users import ANN, ANN_SECRET, BOB_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import ACCESS, KEY, SECRET, refused, running_cluster

OBJECTS = {
    "a/cat.png": (b"1", {"x-amz-tagging": "pet=yes&note=a%2Bb%3D%C3%BC", "content-type": "image/png"}),
    "a/dog.jpg": (b"22", {"x-amz-tagging": "pet=yes&secret=1", "content-type": "IMAGE/JPEG", "x-amz-meta-by": "ann"}),
    "b/fox.txt": (b"333", {"x-amz-tagging": "pet=no", "content-type": "text/plain; charset=utf-8"}),
    "b/owl.txt": (b"\xa3pet\xa3yes", {"x-amz-meta-pet": "yes", "x-amz-meta-by": "bob"}),
}
CAT, DOG, FOX, OWL = OBJECTS
EVERYTHING = statement("Allow", "s3:*", "trilith:ReadSnapshots")
SECRET_ONES = {"StringEquals": {"s3:ExistingObjectTag/secret": "1"}}


@asynccontextmanager
async def filled(**options):
    async with running_cluster(chunkds=1, **options) as cluster:
        for key, (body, headers) in OBJECTS.items():
            assert (await Client(cluster, ACCESS, SECRET)("PUT", f"/default/{key}", body, headers)).status == 200
        yield cluster


async def pages(cluster, bucket="default", key=KEY, **query):
    found = []
    while not found or query["cursor"]:
        answer = await cluster.call("GET", f"/buckets/{bucket}/search?{urlencode(query)}", key=key)
        assert answer.status == 200, answer.body
        found.append(answer.json)
        query["cursor"] = answer.json["cursor"]
    return found


def keys(found):
    return [one["key"] for page in found for one in page["objects"]]


def denied(found):
    return sum(page["denied"] for page in found)


async def test_each_condition_selects_in_the_bucket_and_in_a_snapshot():
    async with filled() as cluster:
        alias = await snapshot(cluster.apps.meta)
        for query, expected in (
            ({}, [*OBJECTS]),
            ({"tags": "pet=yes"}, [CAT, DOG]),
            ({"tags": "pet=yes", "limit": 1}, [CAT, DOG]),
            ({"tags": "pet=*", "prefix": "b/"}, [FOX]),
            ({"tags": "pet=ye"}, []),
            ({"tags": urlencode({"pet": "yes", "note": "a+b=ü"})}, [CAT]),
            ({"meta": "X-Amz-Meta-By=bob"}, [OWL]),
            ({"meta": "by=*", "tags": "pet=yes"}, [DOG]),
            ({"type": "image/*"}, [CAT, DOG]),
            ({"type": "text/plain"}, [FOX]),
            ({"match": "[c-f]o*"}, [DOG, FOX]),
            ({"path": "b/*l.txt"}, [OWL]),
            ({"larger": 1, "smaller": 3}, [DOG]),
            ({"created_before": "2001-01-01"}, []),
            ({"created_after": "9001-01-01"}, []),
            ({"created_after": "2001-01-01", "created_before": "9001-01-01"}, [*OBJECTS]),
        ):
            for bucket in ("default", alias):
                assert keys(await pages(cluster, bucket, **query)) == expected, (bucket, query)

        await commit(cluster.apps.meta, SetVersioning("default", "enabled"))
        await commit(cluster.apps.meta, SetTags("default", FOX, {"pet": "yes"}))
        await cluster.put(f"/objects/{CAT}")
        await cluster.call("DELETE", f"/objects/{DOG}")
        assert keys(await pages(cluster)) == [CAT, FOX, OWL]
        assert keys(await pages(cluster, tags="pet=yes")) == [FOX]
        assert keys(await pages(cluster, alias, tags="pet=yes")) == [CAT, DOG]


async def test_the_work_of_a_page_is_bounded():
    limits = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30, scan_rows_max=4)
    async with filled(limits=limits, members=1) as cluster:
        assert [keys([page]) for page in await pages(cluster, meta="by=bob")] == [[], [OWL]]
        assert len(await pages(cluster, match="*" * 40)) == 4
        for query in (
            {"match": "*" * 1025},
            {"path": "[a-\uffff]" * 2},
            {"tags": "&".join(f"k{number}=v" for number in range(33))},
            {"tags": "a=1&a=2"},
            {"meta": "a=1&A=2"},
            {"larger": "-1"},
            {"smaller": "9" * 20},
            {"created_after": "soon"},
            {"tag": "a=1"},
        ):
            refused(await cluster.get(f"/buckets/default/search?{urlencode(query)}"), 400, "InvalidArgument")


@pytest.mark.parametrize("which", [{"Resource": f"arn:aws:s3:::default/{DOG}"}, {"Condition": SECRET_ONES}])
@pytest.mark.parametrize(
    ("action", "name", "right", "visible"),
    [("s3:GetObjectTagging", "tags", "secret=1", ("pet=yes", CAT)), ("s3:GetObject", "meta", "by=ann", ("by=*", OWL))],
)
async def test_a_right_and_a_wrong_guess_at_a_hidden_value_get_equal_pages(action, name, right, visible, which):
    async with filled() as cluster:
        ann = await (await root_of(cluster)).add_user("ann", EVERYTHING, statement("Deny", action, **which))
        for bucket in ("default", await snapshot(cluster.apps.meta)):
            assert keys(await pages(cluster, bucket, **{name: right})) == [DOG]
            guesses = [await pages(cluster, bucket, ann.key, limit=1, **{name: one}) for one in (right, right + "0")]
            assert guesses[0] == guesses[1]
            found = await pages(cluster, bucket, ann.key, **{name: visible[0]})
            assert (keys(found), denied(found)) == ([visible[1]], 1)


async def test_a_search_needs_the_right_to_list_its_prefix():
    async with filled() as cluster:
        listing = statement("Allow", "s3:ListBucket", Condition={"StringLike": {"s3:prefix": "a/*"}})
        ann = await (await root_of(cluster)).add_user("ann", listing)
        refused(await cluster.call("GET", "/buckets/default/search", key=ann.key), 403, "AccessDenied")
        assert keys(await pages(cluster, key=ann.key, prefix="a/", type="image/png")) == [CAT]
        found = await pages(cluster, key=ann.key, prefix="a/", tags="pet=yes")
        assert (keys(found), denied(found)) == ([], 2)


async def test_the_owner_of_a_bucket_finds_no_metadata_of_another_accounts_object():
    async with cluster_of_ann_and_bob(chunkds=1, s3=S3Config(new_buckets="acls")) as cluster:
        ann, bob = Client(cluster, "ANNKEY", ANN_SECRET), Client(cluster, "BOBKEY", BOB_SECRET)
        await ann("PUT", "/drop", b"", {"x-amz-acl": "public-read-write"})
        for acl in ("private", "bucket-owner-read"):
            assert (await bob("PUT", f"/drop/{acl}", b"", {"x-amz-acl": acl, "x-amz-meta-a": "1"})).status == 200
        found = await pages(cluster, "drop", ANN, meta="a=1")
        assert (keys(found), denied(found)) == (["bucket-owner-read"], 1)


async def test_a_right_that_is_revoked_during_the_search_reveals_nothing():
    async with filled() as cluster:
        ann = await (await root_of(cluster)).add_user("ann", EVERYTHING)
        assert keys(await pages(cluster, key=ann.key, tags="secret=1")) == [DOG]
        deny = statement("Deny", "s3:GetObjectTagging", Principal="*", Resource="arn:aws:s3:::default/*")
        read = cluster.apps.meta.read

        async def read_after_the_change(query, **options):
            if isinstance(query, FindObjects):
                await cluster.call("PUT", "/buckets/default/policy", json.dumps({"Statement": [deny]}).encode())
            return await read(query, **options)

        cluster.apps.meta.read = read_after_the_change
        found = await pages(cluster, key=ann.key, tags="secret=1")
        assert (keys(found), denied(found)) == ([], 4)


async def test_a_part_of_a_name_finds_objects_and_folders_in_any_case_and_unicode_form():
    report, composed, decomposed = "a/b/Report [final].txt", "x/Caf\u00e9 2871.jpg", "y/CAFE\u0301.txt"
    async with running_cluster(chunkds=1) as cluster:
        for key in (report, composed, decomposed, "a/Reports/1", "a/Reports/2", "Stra\u00dfe", "z/reports-gone/1"):
            await cluster.call("PUT", f"/buckets/default/objects/{quote(key)}", b"")
        await commit(cluster.apps.meta, SetVersioning("default", "enabled"))
        await cluster.call("DELETE", "/buckets/default/objects/z/reports-gone/1")
        alias = await snapshot(cluster.apps.meta)
        for query, objects, folders in (
            ({"contains": "report [final].txt"}, [report], []),
            ({"contains": "*report*"}, [report], ["a/Reports/"]),
            ({"contains": "FINAL rep"}, [report], []),
            ({"contains": "2871"}, [composed], []),
            ({"contains": "caf\u00e9"}, [composed, decomposed], []),
            ({"contains": "cafe\u0301"}, [composed, decomposed], []),
            ({"contains": "STRASSE"}, ["Stra\u00dfe"], []),
            ({"contains": "reports/2"}, ["a/Reports/2"], []),
            ({"contains": "report", "prefix": "a/Reports/"}, [], []),
            ({"contains": "report", "smaller": 1}, [report], []),
        ):
            for bucket in ("default", alias):
                found = await pages(cluster, bucket, **query)
                assert (keys(found), [one for page in found for one in page.get("prefixes", ())]) == (objects, folders)
        refused(await cluster.get(f"/buckets/default/search?contains={'a' * 1025}"), 400, "InvalidArgument")


async def test_deleted_objects_are_listed_with_their_markers_and_only_their_folders(monkeypatch):
    monkeypatch.setattr("api.core.operations.deleted_objects.LIST_LIMIT_MAX", 4)
    long = "l" * 1021 + "/"
    deleted = ["a/deep/1", "a/deep/2", "a/deep/3", "b", long + "1", long + "2", long + "3", "twice"]

    async def listed(**query):
        found, cursor = [], {}
        while not found or found[-1]["cursor"]:
            found.append((await cluster.get(f"/buckets/default/deleted?{urlencode(query | cursor)}")).json)
            cursor = {"cursor": found[-1]["cursor"]}
        objects = {one["version"]["key"]: len(one["markers"]) for page in found for one in page["objects"]}
        return objects, [one for page in found for one in page["prefixes"]]

    async with running_cluster(chunkds=1) as cluster:
        await commit(cluster.apps.meta, SetVersioning("default", "enabled"))
        for method, names in (
            ("PUT", [*deleted, "again/1", "kept/1"]),
            ("DELETE", [*deleted, "again/1", "never/1", "twice"]),
            ("PUT", ["again/1"]),
        ):
            for key in names:
                assert (await cluster.call(method, f"/buckets/default/objects/{key}", b"")).status < 300
        assert await listed() == (dict.fromkeys(deleted, 1) | {"twice": 2}, [])
        assert await listed(folders="true") == ({"b": 1, "twice": 2}, ["a/", long])
        assert await listed(folders="true", prefix="a/") == ({}, ["a/deep/"])
        assert await listed(contains="WIC") == ({"twice": 2}, [])
