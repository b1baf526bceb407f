"""Zip files of the console have what was selected and what the session may read, or else they fail."""

import io
import zipfile
from random import Random
from urllib.parse import quote, urlencode

import pytest

from api.operator.console.zips import downloads
from api.runtime.server.connection_limits import ClientGone
from cluster.limits import Limits
from tests.api.operator.console.signed_in import Browser, signed_in
from tests.api.users import ANN_SECRET, cluster_of_ann_and_bob
from tests.api.whole_cluster import refused

LARGE = Random(1).randbytes(300_000)


async def store(browser: Browser, bucket: str, objects: dict[str, bytes], **headers: str) -> None:
    for key, content in objects.items():
        path = f"/rest/buckets/{bucket}/objects/{quote(key, safe='')}"
        assert (await browser.call("PUT", path, content, **headers)).status == 201


async def download(browser: Browser, ticket: str):
    return await browser.visit("POST", "/console/zip", urlencode({"ticket": ticket}).encode(), cookie=browser.cookie)


def unpacked(response) -> dict[str, bytes]:
    archive = zipfile.ZipFile(io.BytesIO(response.body))
    return {name: archive.read(name) for name in archive.namelist()}


async def test_a_zip_file_has_the_selected_objects_and_folders() -> None:
    async with signed_in() as (_, root):
        keys = ("é/", "é/a+b", "é/a+b2", "é/sub/../../up", "é/sub/empty/", "other")
        await store(root, "default", {key: b"" if key.endswith("/") else key.encode() for key in keys})
        await store(root, "default", {"é/sub/large": LARGE}, x_amz_server_side_encryption="AES256")
        selection = {"bucket": "default", "folder": "é/", "keys": ["a+b", "sub/large"], "prefixes": ["sub/"]}
        plan = (await root.call("POST", "/zip", selection)).json
        assert (plan["objects"], plan["bytes"], plan["renamed"], plan["unreadable"]) == (4, len(LARGE) + 21, 1, [])
        response = await download(root, plan["ticket"])
        assert response.headers["content-type"] == "application/zip"
        assert response.headers["content-disposition"] == "attachment; filename*=UTF-8''%C3%A9.zip"
        expected = {"a+b": "é/a+b".encode(), "sub/large": LARGE, "sub/empty/": b""}
        assert unpacked(response) == expected | {"sub/__/__/up": "é/sub/../../up".encode()}
        refused(await root.call("POST", "/zip", selection | {"keys": ["a"]}), 404, "NoSuchKey")
        refused(await root.call("POST", "/zip", b""), 400, "MalformedJSON")


async def test_each_object_is_read_with_the_permissions_that_the_session_has_then() -> None:
    async with cluster_of_ann_and_bob() as cluster:
        root, ann = Browser(cluster), Browser(cluster)
        await root.sign_in()
        await ann.sign_in("ANNKEY", ANN_SECRET)
        await ann.call("PUT", "/rest/buckets/anns")
        await store(ann, "anns", {"a": LARGE, "b": b"b", "secret": b"secret"})

        async def deny(key: str) -> None:
            rule = {
                "Effect": "Deny",
                "Principal": "*",
                "Action": "s3:GetObject",
                "Resource": f"arn:aws:s3:::anns/{key}",
            }
            policy = {"Version": "2012-10-17", "Statement": [rule]}
            assert (await root.call("PUT", "/rest/buckets/anns/policy", policy)).status == 204

        await deny("secret")
        refused(await ann.call("POST", "/zip", {"bucket": "default", "prefixes": [""]}), 403, "AccessDenied")
        plan = (await ann.call("POST", "/zip", {"bucket": "anns", "prefixes": [""]})).json
        assert [one["key"] for one in plan["unreadable"]] == ["secret"]
        assert unpacked(await download(ann, plan["ticket"])) == {"a": LARGE, "b": b"b"}

        refused(await download(Browser(cluster), plan["ticket"]), 401, "Unauthorized")
        refused(await download(root, plan["ticket"]), 403, "AccessDenied")
        for ticket in (plan["ticket"].replace("anns", "default"), "", "é"):
            refused(await download(ann, ticket), 403, "AccessDenied")

        await deny("b")
        with pytest.raises(ClientGone, match="AccessDenied"):  # the server cuts the connection
            await download(ann, plan["ticket"])


async def test_a_selection_past_the_limit_is_refused_and_gives_its_place_back() -> None:
    async with signed_in(limits=Limits(zip_entries_max=2, zips_max=1)) as (_, root):
        await store(root, "default", {"a/1": b"", "b": b""})
        refused(await root.call("POST", "/zip", {"bucket": "default", "prefixes": [""]}), 400, "TooManyEntries")
        plan = (await root.call("POST", "/zip", {"bucket": "default", "prefixes": ["a/"]})).json
        for _ in range(2):
            assert unpacked(await download(root, plan["ticket"])) == {"a/1": b""}


async def test_a_selection_causes_few_listings_however_many_prefixes_it_has(monkeypatch) -> None:
    listed, page = [], downloads._SelectionReader._list_page

    async def counted(self, **query):
        listed.append(query["prefix"])
        return await page(self, **query)

    monkeypatch.setattr(downloads._SelectionReader, "_list_page", counted)
    async with signed_in(limits=Limits(zip_entries_max=4)) as (_, root):
        await store(root, "default", {"a/1": b"", "b": b""})
        refused(await root.call("POST", "/zip", {"bucket": "default", "prefixes": [*"cdefg"]}), 400, "TooManyEntries")
        plan = (await root.call("POST", "/zip", {"bucket": "default", "prefixes": ["a/1", "a", "a/", "b"]})).json
        assert (plan["objects"], listed) == (2, ["a", "b"])


async def test_a_browser_that_leaves_during_a_download_frees_its_place() -> None:
    async with signed_in(limits=Limits(zips_max=1)) as (cluster, root):
        await store(root, "default", {"a": 30 * LARGE})
        selection = {"bucket": "default", "keys": ["a"]}
        form = urlencode({"ticket": (await root.call("POST", "/zip", selection)).json["ticket"]}).encode()

        async def leaving(scope, receive, _send) -> None:
            async def send(message) -> None:
                if message["type"] == "http.response.body":
                    refused(await root.call("POST", "/zip", selection), 503, "SlowDown")
                    raise ClientGone("closed")

            await cluster.apps.operator(scope, receive, send)

        with pytest.raises(ClientGone, match="closed"):
            await cluster.call("POST", "/console/zip", form, {"cookie": root.cookie}, key=None, app=leaving)
        assert (await root.call("POST", "/zip", selection)).status == 200


async def test_a_selected_object_that_was_deleted_since_the_plan_gives_an_error() -> None:
    async with signed_in() as (cluster, root):
        await store(root, "default", {"a": b"a", "b": b"b"})
        plan = (await root.call("POST", "/zip", {"bucket": "default", "keys": ["a", "b"]})).json
        await cluster.call("DELETE", "/buckets/default/objects/a")
        refused(await download(root, plan["ticket"]), 404, "NoSuchKey")


async def test_a_zip_file_lacks_the_objects_and_folders_that_were_taken_out_of_the_selection() -> None:
    async with signed_in() as (_, root):
        await store(root, "default", dict.fromkeys(("in/a", "in/a2", "in/b/", "in/b/c/d", "in/b2/e"), b""))
        selection = {"bucket": "default", "folder": "in/", "prefixes": [""], "without": ["a"]}
        plan = (await root.call("POST", "/zip", selection | {"without_prefixes": ["b/"]})).json
        assert unpacked(await download(root, plan["ticket"])) == {"a2": b"", "b2/e": b""}
