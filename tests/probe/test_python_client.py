"""`trilith.Client` against the server of the pytest plugin, and against a cluster whose processes are killed."""

import io
import os
import threading
import zipfile
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime, timedelta
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

import trilith
from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from pytest_trilith import _run_server
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.probe.conftest import leader_of
from tests.seeded import random_bytes
from trilith._client import multipart, uploads
from trilith._client.listings import list_uploads
from trilith._client.names import Name
from trilith._client.parts import PART_BYTES_MIN

pytestmark = pytest.mark.probe

LARGE = random_bytes(PART_BYTES_MIN + 2**21)


@pytest.fixture(scope="module")
def server():
    with _run_server(like_minio=False) as running:
        yield running


@pytest.fixture
def box(server, monkeypatch):
    """A new bucket, for which LARGE has several parts."""
    monkeypatch.setattr(multipart, "LARGE_BYTES", PART_BYTES_MIN)
    monkeypatch.setattr(uploads, "PART_BYTES", PART_BYTES_MIN)
    return server.client.create_bucket(f"box-{len([*server.client.buckets()])}")


def unfinished_uploads(bucket):
    with bucket._pool.connection() as client:
        return [*list_uploads(client, Name(bucket.name, ""))]


@pytest.mark.parametrize("data", [b"", b"small", LARGE[: 2**20 + 1], LARGE], ids=len)
def test_each_kind_of_content_is_stored_under_its_condition(box, tmp_path, data):
    (tmp_path / "file").write_bytes(data)
    for number, content in enumerate(
        (lambda: data, lambda: tmp_path / "file", lambda: io.BytesIO(data), lambda: iter([b"", data]))
    ):
        key = f"a/../{number} ü?%.png"
        written = box.put(key, content(), content_type="a/b", metadata={"City": "Köln 東"}, if_absent=True)
        with pytest.raises(trilith.PreconditionFailed):
            box.put(key, content(), if_absent=True)
        assert box.get(key) == trilith.Object(key, data, written.etag, None, "a/b", {"city": "Köln 東"})
    assert unfinished_uploads(box) == []
    box.download(key, tmp_path / "copy")
    with box.open(key) as file:
        assert file.read() == data == (tmp_path / "copy").read_bytes()


def test_a_stream_that_fails_leaves_nothing(box):
    def pieces():
        yield from (LARGE, LARGE)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        box.put("x", pieces())
    with pytest.raises(TypeError, match="binary mode"):
        box.put("x", io.StringIO("text"))
    assert (box.exists("x"), unfinished_uploads(box)) == (False, [])


def test_a_reader_seeks_and_never_mixes_two_contents(box):
    with zipfile.ZipFile(archive := io.BytesIO(), "w") as zipped:
        zipped.writestr("large", LARGE)
        zipped.writestr("small", "text")
    box.put("x.zip", archive.getvalue())
    assert box.get("x.zip", offset=1, length=3).content == archive.getvalue()[1:4]
    with box.open("x.zip") as file:
        assert zipfile.ZipFile(file).read("small") == b"text"
        box.put("x.zip", LARGE)
        file.seek(0)
        for _ in range(2):
            with pytest.raises(trilith.PreconditionFailed):
                file.read(10)


def test_objects_are_listed_copied_and_deleted(box):
    box.set_versioning("enabled")
    first = box.put("top.txt", "1", headers={"cache-control": "no-cache"})
    box.copy("top.txt", "a/b")
    box.put("top.txt", "2", if_match=first.etag)
    assert [one.key for one in box.list()] == ["a/b", "top.txt"]
    assert ([one.key for one in box.list(recursive=False)], [*box.folders()]) == (["top.txt"], ["a/"])
    copied = box.stat("a/b")
    assert (copied.content_type, copied.headers, copied.size) == ("text/plain", {"cache-control": "no-cache"}, 1)
    with pytest.raises(trilith.PreconditionFailed):
        box.delete("top.txt", if_match=first.etag)
    box.delete("top.txt")
    assert [one.delete_marker for one in box.versions("top")] == [True, False, False]
    assert box.get("top.txt", version_id=first.version_id).json() == 1
    assert box.info().versioning == "enabled"


def test_each_kind_of_refusal_has_its_class(server, box):
    store = server.client
    for call in (lambda: box.get("none"), lambda: box.open("none"), lambda: store.bucket("none").exists("x")):
        with pytest.raises(trilith.NotFound):
            call()
    with pytest.raises(trilith.AccessDenied):
        trilith.Client(server.endpoint, access_key="other", secret_key="wrong").bucket(box.name).put("x", "")
    for call in (
        lambda: store.create_bucket(box.name),
        lambda: box.delete(""),
        lambda: box.put("x", "", metadata={"a b": ""}),
    ):
        with pytest.raises(trilith.Refused) as refused:
            call()
        assert refused.type is trilith.Refused
    assert store.create_bucket(box.name, exist_ok=True).name == box.name
    store.create_bucket("gone")
    store.delete_bucket("gone")
    assert "gone" not in [one.name for one in store.buckets()]
    assert store.status().leader


def test_a_transaction_is_all_or_nothing_with_content_of_any_size(box):
    old = box.put("old", "1")

    def run(etag):
        with box.transaction() as change:
            change.put("large", LARGE, metadata={"a": "1"})
            for name in "abc":  # together, they exceed the size of a request
                change.put(name, LARGE[:900_000])
            change.put("empty", b"")
            change.copy("old", "copy")
            change.tag("copy", {"a": "1"})
            change.rename("copy", "renamed", if_absent=True)
            change.check("none", if_absent=True)
            change.delete("old", if_match=etag)
        return change

    with pytest.raises(trilith.PreconditionFailed, match="operation 9"):
        run("0" * 32)
    assert ([one.key for one in box.list()], unfinished_uploads(box)) == (["old"], [])
    change = run(old.etag)
    assert [one.key for one in box.list()] == ["a", "b", "c", "empty", "large", "renamed"]
    assert box.get("large") == trilith.Object(
        "large", LARGE, change.results[0].etag, None, "application/octet-stream", {"a": "1"}
    )
    with pytest.raises(RuntimeError, match="with"):
        change.delete("a")


def test_a_transaction_whose_block_raises_is_discarded(box):
    with pytest.raises(ZeroDivisionError), box.transaction() as change:  # noqa: PT012
        change.put("x", "1")
        raise ZeroDivisionError
    assert not box.exists("x")


def test_links_work_without_a_key_until_they_are_revoked(box):
    urlopen(Request(box.presign("a ü+", method="PUT"), b"text", method="PUT")).close()
    link = box.share("a ü+", timedelta(days=30))
    for url in (box.presign("a ü+"), link.url):
        with urlopen(url) as response:
            assert response.read() == b"text"
    assert [*box.links()] == [link]
    box.revoke_link(link.id)
    with pytest.raises(HTTPError) as refused:
        urlopen(link.url)
    refused.value.close()


def test_snapshots_and_changes_show_the_past(box):
    box.enable_changes()
    box.put("a", "1")
    snapshot, cursor = box.snapshot("first"), box.cursor()
    box.delete("a")
    box.copy("a", "b", source_bucket=snapshot.alias)
    assert [(one.key, one.change) for one in box.diff("first")] == [("a", "deleted"), ("b", "added")]
    assert (box.at(snapshot).get("a").text, [*box.snapshots()]) == ("1", [snapshot])
    assert [(one.kind, one.key) for one in box.changes(cursor)] == [("delete", "a"), ("copy", "b")]
    assert [one.kind for one in box.changes(prefix="a")] == ["put", "delete"]
    assert [*box.changes(datetime.now(UTC) + timedelta(hours=1))] == []
    box.delete_snapshot("first")
    assert [*box.snapshots()] == []


def test_threads_and_forks_share_a_client(box):
    def round_trip(number):
        box.put(f"{number}", f"{number}")
        return int(box.get(f"{number}").text)

    with ThreadPoolExecutor(8) as threads:
        assert [*threads.map(round_trip, range(40))] == [*range(40)]
    if (child := os.fork()) == 0:
        try:
            os._exit([*map(round_trip, range(10))] != [*range(10)])
        finally:
            os._exit(1)
    assert [*map(round_trip, range(10, 20))] == [*range(10, 20)]
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.guarantee
def test_through_kills_each_transaction_is_applied_once_and_no_event_is_missed(folder):
    with ClusterProcesses(init_cluster(folder, ClusterOptions(apis=2))) as roles, ThreadPoolExecutor(4) as threads:
        access, apis = roles.access(), [api.name for api in roles.config.api]
        endpoints = [roles.access(api=number).endpoint for number in range(len(apis))]
        store = trilith.Client(endpoints, access_key=access.access_key, secret_key=access.secret_key)
        box = store.create_bucket("box")
        box.enable_changes()
        cursor, stopping, committed, events = box.cursor(), threading.Event(), [], []

        def write(writer):
            while not stopping.is_set():
                name = f"{writer}-{len(committed)}"
                with box.transaction() as change:  # without conditions, so a second application would show
                    change.put(f"{name}/a", name)
                    change.put(f"{name}/b", name)
                committed.append(name)

        def follow():
            for event in box.changes(cursor, follow=True):
                if event.key == "end":
                    return
                events.append(event.key)

        def wait_for_commits():
            count = len(committed) + 20
            block_until(lambda: len(committed) > count or any(one.done() for one in writers))

        follower, writers = threads.submit(follow), [threads.submit(write, writer) for writer in range(3)]
        try:
            for victim in (*apis, None, None):
                wait_for_commits()
                roles.kill(name := victim or leader_of(roles))
                wait_for_commits()
                roles.start(name)
        finally:
            stopping.set()
            wait(writers)
            box.put("end", "")
        for one in (*writers, follower):
            one.result()
        expected = sorted(f"{name}/{half}" for name in committed for half in "ab")
        assert sorted(events) == expected
        assert [key[:-1] for key in events[::2]] == [key[:-1] for key in events[1::2]]
        assert [one.key for one in box.list()] == [*expected, "end"]
