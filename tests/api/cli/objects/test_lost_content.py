"""No command takes an object that the cluster cannot read for a good one."""

import json
import re

import pytest
import trio

import trilith as package
from api.client.s3 import S3Client
from api.core.data import readability
from chunkd.protocol.client import ChunkClient
from tests.api.cli.jobs.running import with_steward
from tests.api.cli.served import commands
from tests.api.migration.importing.between_clusters import _environment, in_thread, run  # noqa: F401 - a fixture
from tests.api.refusals import raises_code
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, refused, running_cluster
from tests.polling import until
from tests.replicas import replicas_below
from tests.seeded import random_bytes
from trilith._client import multipart
from trilith._client.names import Name
from trilith._client.paths import copy_headers
from trilith._protocol.content_check import CHECK_CONTENT, UNREADABLE

OLD, NEW = random_bytes(5000), random_bytes(6000)


async def lose(cluster, count):
    """Delete all chunk files, when there are this many."""
    for file in await until(lambda: replicas_below(cluster.config.path(".")), lambda files: len(files) == count):
        file.unlink()


async def unreadable(cluster):
    found, query = [], ""
    while True:
        page = (await cluster.call("GET", f"/objects{query}", headers=CHECK_CONTENT)).json
        found += [one["key"] for one in page["objects"] if one.get("unreadable")]
        if page["cursor"] is None:
            return found
        query = f"?cursor={page['cursor']}"


@pytest.mark.parametrize("command", [("sync",), ("put", "-r")])
@pytest.mark.parametrize("in_parts", [False, True])
async def test_an_upload_heals_what_is_lost(command, in_parts, tmp_path, monkeypatch):
    monkeypatch.setattr(multipart, "LARGE_BYTES", 0 if in_parts else 1 << 20)
    folder = tmp_path / "copy"
    folder.mkdir()
    (folder / "a").write_bytes(OLD)
    async with commands() as (trilith, cluster):

        async def is_unchanged():
            return bool(json.loads((await trilith(*command, str(folder), "default", "--json")).stdout)["unchanged"])

        assert not await is_unchanged()
        (folder / "a").unlink()
        await trilith("sync", "s3://default", str(folder))  # gives the file the object's time
        await lose(cluster, 3)
        assert not await is_unchanged()
        assert (await cluster.get("/objects/a")).body == OLD
        assert await is_unchanged()


@pytest.mark.parametrize(("scheme", "spare"), [({"copies": 3}, 2), ({"coded": "2+1"}, 1)])
async def test_an_object_is_unreadable_when_too_few_of_its_disks_respond(scheme, spare):
    async with running_cluster() as cluster:
        await cluster.put("/buckets/default/copies", json.dumps(scheme).encode())
        await cluster.put("/objects/a", random_bytes(1 << 20))
        await cluster.wait_for_copies("a", 3)
        for number in range(1, spare + 2):
            assert await unreadable(cluster) == []
            await cluster.stop(f"chunk-{number}")
        assert await unreadable(cluster) == ["a"]
        assert (await cluster.call("GET", "/objects/a?metadata", headers=CHECK_CONTENT)).json["unreadable"]


@pytest.fixture
def _slow_disks(monkeypatch):
    monkeypatch.setattr(readability, "_CONCURRENT_OBJECTS", 1)
    monkeypatch.setattr(readability, "_BEGIN_SHARE", -1)


@pytest.mark.usefixtures("_slow_disks")
async def test_no_job_replaces_a_readable_object_by_a_lost_one(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site):
        cluster = site.cluster
        # No content twice: the last write of a second upload could restore a chunk after its loss.
        for key, data in {"a": OLD, "b": b"equal", "c": b"then", "from/x": OLD[::-1]}.items():
            await cluster.put(f"/objects/{key}", data)
            await cluster.wait_for_copies(key, 3)
        await cluster.call("POST", "/buckets/default/snapshots", b'{"label": "good"}')
        await lose(cluster, 6)
        assert await unreadable(cluster) == ["a", "from/x"]
        for key in ("a", "c", "to/x"):
            await cluster.put(f"/objects/{key}", NEW)
        restore = ("bucket", "restore", "default", "--to", "good", "--keep-new")
        assert "a: ContentLost" in (await trilith(*restore, "--plan")).stdout
        done = await trilith(*restore, "--yes", code=8)
        assert "a: ContentLost" in done.stderr
        assert "1 replaced (4 B), 1 kept, 2 unchanged, 1 skipped" in done.stdout
        assert "ContentLost" in (await trilith("mv", "-r", "--overwrite", "default/from", "default/to", code=1)).stderr
        assert [(await cluster.get(f"/objects/{key}")).body for key in ("a", "c", "to/x")] == [NEW, b"then", NEW]


@pytest.mark.usefixtures("_slow_disks")
@pytest.mark.parametrize("versioned", [False, True])
async def test_an_import_copies_again_what_is_lost(versioned):
    async with (
        running_cluster(cluster_id="source") as one,
        running_cluster() as other,
        served(one) as source,
        served(other) as target,
    ):
        if versioned:
            await one.put("/buckets/default/versioning", b'{"versioning": "enabled"}')
        for key, data in {"a": OLD, "b": NEW}.items():
            await one.put(f"/objects/{key}", data)
        assert (await in_thread(run, source, target, "default")).exit_code == 0
        await lose(other, 6)
        with S3Client(target) as client:
            head = await in_thread(lambda: client.call("HEAD", "/default/a", headers=CHECK_CONTENT))
        assert head.headers[UNREADABLE] == "true"
        done = await in_thread(run, source, target, "default")
        assert done.exit_code == 0, done.output
        assert [(await other.get(f"/objects/{key}")).body for key in "ab"] == [OLD, NEW]


async def test_a_checked_listing_looks_up_no_object_that_is_stored_in_the_metadata(monkeypatch) -> None:
    async def note(_meta, name, _chunk_keys):
        looked_up.append(name.key)

    looked_up = []
    monkeypatch.setattr(readability, "_collect_chunk_keys", note)
    async with commands() as (_, cluster):
        await cluster.put("/objects/inline", bytes(cluster.config.limits.inline_bytes))
        await cluster.put("/objects/chunked", bytes(cluster.config.limits.inline_bytes + 1))
        await cluster.get("/objects", trilith_check_content="true")
    assert looked_up == ["chunked"]


async def test_no_copy_replaces_a_readable_object_by_a_lost_one():
    async with commands() as (trilith, cluster):
        await cluster.put("/objects/from/a", OLD)
        await cluster.wait_for_copies("from/a", 3)
        await lose(cluster, 3)
        await cluster.put("/objects/to/a", NEW)
        for command in (("sync", "--delete"), ("cp", "-r")):
            done = await trilith(*command, "s3://default/from/", "s3://default/to/", code=8)
            assert "from/a: ContentLost" in done.stderr
        for command in (("cp",), ("mv", "--overwrite")):
            assert "ContentLost" in (await trilith(*command, "s3://default/from/a", "s3://default/to/", code=1)).stderr
        assert (await cluster.get("/objects/to/a")).body == NEW


@pytest.mark.parametrize("in_parts", [False, True])
async def test_no_interface_copies_or_renames_a_lost_object_over_a_readable_one(in_parts, tmp_path, monkeypatch):
    def in_transaction(change_it):
        with box.transaction() as change:
            change_it(change)

    def try_each_interface():
        for attempt in (
            lambda: box.copy("lost", "good"),
            lambda: in_transaction(lambda change: change.copy("lost", "good")),
            lambda: in_transaction(lambda change: change.rename("lost", "good")),
            lambda: in_transaction(
                lambda change: (change.rename("lost", "free", if_absent=True), change.copy("free", "good"))
            ),
        ):
            with raises_code(package.Refused, "ContentLost"):
                attempt()
        with S3Client(access) as s3:
            s3.pause = lambda *_: None
            upload = re.search(
                b"<UploadId>(.*)</UploadId>", s3.call("POST", "/default/good", query={"uploads": ""}).body()
            )
            for query, header, reason in (
                ({}, "x-amz-copy-source", "not on any responding disk"),
                ({"renameObject": ""}, "x-amz-rename-source", "not on any responding disk"),
                ({"uploadId": upload[1].decode(), "partNumber": "1"}, "x-amz-copy-source", "chunk"),
            ):
                with pytest.raises(package.TrilithError, match=reason):
                    s3.call("PUT", "/default/good", query=query, headers={header: "/default/lost"}).body()
        assert box.get("good").content == NEW
        in_transaction(lambda change: change.rename("lost", "free", if_absent=True))

    monkeypatch.setattr(multipart, "LARGE_BYTES", 0 if in_parts else 1 << 20)
    (tmp_path / "old").write_bytes(OLD)
    async with running_cluster() as cluster, served(cluster) as access:
        with package.Client(access.endpoint, access_key=ACCESS, secret_key=SECRET) as store:
            box = store.bucket("default")
            await in_thread(box.put, "lost", tmp_path / "old")
            await lose(cluster, 3)
            await cluster.put("/objects/good", NEW)
            await in_thread(try_each_interface)


async def test_a_copy_can_be_retried_while_the_disks_of_its_source_are_down():
    async with running_cluster() as cluster:

        async def copy():
            headers = {name.lower(): value for name, value in copy_headers(Name("default", "a")).items()}
            return await cluster.call("PUT", "/objects/b", headers=headers)

        await cluster.put("/objects/a", OLD)
        await cluster.wait_for_copies("a", 3)
        await cluster.stop("chunk-1")
        await cluster.stop("chunk-2")
        assert (await copy()).json["size"] == len(OLD)
        await cluster.stop("chunk-3")
        refused(await copy(), 503, "NoCopyReached")


async def test_a_copy_does_not_wait_for_a_stalled_drive_if_another_has_the_source(monkeypatch):
    has_chunks, stalled, answered = ChunkClient.has_chunks, [], []

    async def stall_on_first_disk(node, *arguments, **options):
        if stalled in ([], [node]):
            stalled[:] = [node]
            await trio.sleep_forever()
        answered.append(node)
        return await has_chunks(node, *arguments, **options)

    monkeypatch.setattr(readability, "_HEDGE_S", 0)
    async with running_cluster() as cluster:
        await cluster.put("/objects/a", OLD)
        monkeypatch.setattr(ChunkClient, "has_chunks", stall_on_first_disk)
        assert (await cluster.call("PUT", "/objects/b", headers={"x-copy-source": "default/a"})).json["size"] == len(
            OLD
        )
        assert answered
