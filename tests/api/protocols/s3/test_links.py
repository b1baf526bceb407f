"""A link gives nothing outside its object or folder, and ends with its owner's permissions. Public folders."""

import json
import re
from contextlib import asynccontextmanager
from html import unescape

import pytest

from api.core.operations.permissions import links
from cluster.config import S3Config
from tests.api.edge.running_edge import running_edge
from tests.api.protocols.s3.permissions.users import allow, root_of, user
from tests.api.whole_cluster import running_cluster

KEYS = ("a/1", "a/1x", "a/b/2", "a/../3", "a-4", "a*/5", "secret")
READER = allow("GetObject", "box/*"), allow("ListBucket", "box")


class Box:
    def __init__(self, cluster):
        self.cluster, self.root = cluster, root_of(cluster)

    async def rest(self, who, method, path, body=None, **headers):
        headers["authorization"] = f"Bearer {who.access}:{who.secret}"
        sent = b"" if body is None else json.dumps(body).encode()
        answer = await self.cluster.call(method, f"/buckets/box/{path}", sent, headers, key=None)
        return json.loads(answer.body or "{}")

    async def link(self, who, key, expires_s=0, **more):
        return await self.rest(who, "POST", "links", {"key": key, "expires_s": expires_s, **more})

    async def visit(self, target, method="GET", **headers):
        return await self.cluster.call(method, target, b"", headers, key=None)

    async def readable(self, query=""):
        return [key for key in KEYS if (await self.visit(f"/box/{key}?{query}")).body == key.encode()]


@asynccontextmanager
async def filled(**settings):
    async with running_cluster(s3=S3Config(**settings)) as cluster:
        box = Box(cluster)
        for name in ("box", "other", *(f"box/{key}" for key in KEYS), "other/a/1"):
            assert (await box.root("PUT", f"/{name}", name.partition("/")[2].encode())).status == 200
        yield box


def query_of(link):
    return link["path"].partition("?")[2]


@pytest.mark.parametrize("like_minio", [False, True])
async def test_a_link_gives_nothing_outside_its_object_or_folder(like_minio, capfd):
    async with filled(like_minio=like_minio) as box:
        one, folder = await box.link(box.root, "a/1"), await box.link(box.root, "a/")
        assert await box.readable(query_of(one)) == ["a/1"]
        query = query_of(folder)
        assert await box.readable(query) == ["a/1", "a/1x", "a/b/2", "a/../3"]
        for target in ("/box/", "/box", "/box/a", "/other/a/1", "/box//secret", "/"):
            assert (await box.visit(f"{target}?{query}")).status == 403, target
        assert (await box.visit(f"/box/a/?{query_of(one)}")).status == 403
        assert (await box.visit(f"/box/a/1?{query[:-1]}{'B' if query.endswith('A') else 'A'}")).status == 403
        for method in ("PUT", "DELETE", "POST"):
            assert (await box.visit(f"/box/a/1?{query}", method)).status == 403
        for more in ("acl", "tagging", "versionId=1", "response-content-type=text/html"):
            found = await box.visit(f"/box/a/1?{query}&{more}", range="bytes=0-1")
            assert (found.body, found.headers["content-type"]) == (b"a/", "binary/octet-stream")
        assert (found.headers["cache-control"], found.headers["referrer-policy"]) == (
            "private, no-cache",
            "no-referrer",
        )
        page = (await box.visit(f"{folder['path']}&prefix=&delimiter=")).body.decode()
        paths = [unescape(one).partition("?")[0] for one in re.findall('href="(.*?)"', page)]
        assert paths == ["/box/a%2F..%2F", "/box/a/b/", "/box/a/1", "/box/a/1x"]
        assert (await box.visit(f"/a/1?{query}", host="box.s3.localhost")).body == b"a/1"
        assert (await box.link(box.root, "/"))["code"] == "InvalidArgument"
        assert (await box.link(box.root, "missing"))["code"] == "NoSuchKey"
    logs = "".join(capfd.readouterr())
    assert "/box/a/b/2" in logs
    assert query[-24:] not in logs


async def test_a_link_ends_with_its_time_and_with_the_permissions_of_its_owner():
    async with filled() as box:
        ann = await user(box.cluster, "ann", allow("GetObject", "box/a/b/*"), allow("ListBucket", "box"))
        assert (await box.link(ann, "secret"))["code"] == "AccessDenied"
        query = query_of(await box.link(ann, ""))
        assert await box.readable(query) == ["a/b/2"]
        await box.cluster.done("DELETE", f"/keys/{ann.access}", app=box.cluster.apps.operator)
        assert await box.readable(query) == []
        brief, shared = await box.link(box.root, "a/1", 60), box.cluster.apps.router.visits._links
        assert await box.readable(query_of(brief)) == ["a/1"]
        later = shared.now() + 61
        object.__setattr__(shared, "now", lambda: later)
        assert await box.readable(query_of(brief)) == []
        assert [one["key"] for one in (await box.rest(box.root, "GET", "links"))["links"]] == [""]


async def test_owners_list_and_revoke_their_links_one_by_one(monkeypatch):
    monkeypatch.setattr(links, "LINKS_PER_USER_MAX", 2)
    async with filled() as box:
        ann, bob = [await user(box.cluster, name, *READER) for name in ("ann", "bob")]
        new, retry = {"key": "a/1", "expires_s": 0}, {"idempotency-key": "1"}
        first, second = await box.rest(ann, "POST", "links", new, **retry), await box.link(ann, "a/1")
        assert await box.rest(ann, "POST", "links", new, **retry) == first
        assert (await box.link(ann, "a/1"))["code"] == "TooManyLinks"
        assert await box.rest(bob, "GET", "links") == {"links": []}
        assert (await box.rest(bob, "DELETE", f"links/{first['id']}"))["code"] == "NoSuchLink"
        assert [(one["owner"], one["path"]) for one in (await box.rest(box.root, "GET", "links"))["links"]] == [
            ("ann", None)
        ] * 2
        assert await box.rest(ann, "DELETE", f"links/{first['id']}") == {}
        assert await box.rest(ann, "GET", "links") == {"links": [second]}
        assert (await box.readable(query_of(first)), await box.readable(query_of(second))) == ([], ["a/1"])
        assert await box.rest(box.root, "DELETE", f"links/{second['id']}") == {}
        assert await box.readable(query_of(second)) == []


async def test_a_link_works_through_an_edge_which_keeps_nothing_of_it(tmp_path):
    async with filled() as box, running_edge(box.cluster, tmp_path) as edge:
        await box.rest(box.root, "PUT", "caching", {"edge_responses": True, "cache_control": "max-age=60"})
        link = await box.link(box.root, "a/1")
        assert (await edge.call("GET", link["path"], key=None)).body == b"a/1"
        assert (await edge.call("GET", "/box/a/1", key=None)).status == 403
        await box.rest(box.root, "DELETE", f"links/{link['id']}")
        assert (await edge.call("GET", link["path"], key=None)).status == 403


async def test_a_public_folder_opens_only_itself_and_its_listing_only_on_request():
    async with filled() as box:

        async def listed(*prefixes):
            return [(await box.visit(f"/box?list-type=2&prefix={one}")).status for one in prefixes]

        report = await box.rest(box.root, "PUT", "public?folder=a*/")
        assert report["public_folders"] == [{"folder": "a*/", "listing": False}]
        assert (await box.readable(), await listed("a*/")) == (["a*/5"], [403])
        await box.rest(box.root, "PUT", "public?folder=a/b/", {"listing": True})
        assert (await box.readable(), await listed("a/b/", "a/", "")) == (["a/b/2", "a*/5"], [200, 403, 403])
        report = await box.rest(box.root, "DELETE", "public?folder=a/b/")
        assert [one["remedy"] for one in report["still_public"]] == ["`trilith share 'box/a*/' --private`"]
        assert (await box.readable(), await listed("a/b/")) == (["a*/5"], [403])
        await box.rest(box.root, "DELETE", "public?folder=a*/")
        assert (await box.rest(box.root, "GET", "policy"))["code"] == "NoSuchBucketPolicy"
        await box.rest(box.root, "PUT", "public?folder=")
        assert (await box.readable(), await listed("")) == (list(KEYS), [403])
        assert (await box.rest(box.root, "PUT", "public?folder=a"))["code"] == "InvalidArgument"
