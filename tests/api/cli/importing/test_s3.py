"""Buckets of one cluster are imported into another one, in-process."""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from api.cli.importing.buckets import Import
from api.cli.importing.inventory import Inventory
from api.cli.importing.listing import keys, versions_of
from api.cli.importing.record import Record
from api.cli.importing.report import Report
from api.cli.importing.settings import Settings, set_versioning, versioning
from api.cli.importing.transfer import Stores, Transfer
from api.cli.importing.workers import Workers
from api.client.endpoint import Access
from api.client.s3 import S3Client
from cluster.errors import Refused, Unavailable
from tests.api.cli.importing.between_clusters import _environment, run, with_clients  # noqa: F401 - a fixture
from tests.api.cli.importing.buckets import content, put, put_parts
from tests.api.refusals import raises_code
from tests.seeded import random_bytes

KEYS = ("a b", "a+b", "../x", "ü/😀", "k" * 1024, "a//b", "%2F", "#?&=", "dir/", " ", "new\nline", "~-_.")


def fill(client: S3Client) -> None:
    client.call("PUT", "/plain").body()
    for key in KEYS:
        put(client, "plain", key, key.encode(), x_amz_meta_name="=?UTF-8?B?w7w=?=", x_amz_tagging="a%20b=c%2Bd&e=")
    put(client, "plain", "empty", b"", content_type="text/css", cache_control="no-store", expires="0")
    put(client, "plain", "large", random_bytes(3_000_000), content_encoding="gzip", content_language="de")
    put_parts(
        client,
        "plain",
        "parts",
        random_bytes(5 << 20),
        random_bytes(6 << 20),
        b"end",
        x_amz_meta_a="b",
        x_amz_tagging="t=1",
    )
    put_parts(client, "plain", "one part", b"one")


@pytest.mark.exhaustive
async def test_all_keys_bytes_metadata_tags_and_parts_are_equal() -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        fill(ours)
        planned = run(source, target, "--plan", "plain")
        assert planned.output.startswith(f"plain: {len(KEYS) + 4} objects to copy, 13.9 MiB"), planned.output
        done = run(source, target, "plain")
        assert done.exit_code == 0, done.output
        assert done.output.startswith(f"{len(KEYS) + 4} objects copied"), done.output
        assert list(content(theirs, "plain")) == list(content(ours, "plain"))
        again = run(source, target, "plain")
        assert again.output.startswith(f"0 objects copied (0 B), {len(KEYS) + 4} equal already"), again.output

    await with_clients(test)


def versioned(client: S3Client) -> None:
    client.call("PUT", "/history").body()
    put(client, "history", "a", b"before versions")
    set_versioning(client, "history", "Enabled")
    for number in range(3):
        put(client, "history", "a", b"%d" % number, x_amz_meta_number=str(number))
        put(client, "history", "b", b"the same bytes")
        client.call("DELETE", "/history/b").body()
    client.call("DELETE", "/history/never").body()


@pytest.mark.exhaustive
async def test_versions_and_delete_markers_keep_their_order_also_when_the_record_is_lost(tmp_path: Path) -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        versioned(ours)
        assert run(source, target, "history").output.startswith("11 objects copied")
        assert list(content(theirs, "history")) == list(content(ours, "history"))
        put(ours, "history", "a", b"new")
        client_of_target = tuple(keys(theirs, "history"))
        shutil.rmtree(tmp_path / "trilith")
        assert run(source, target, "history").output.startswith("1 objects copied (3 B), 11 equal already")
        assert list(content(theirs, "history")) == list(content(ours, "history"))
        assert client_of_target[1:] == tuple(keys(theirs, "history"))[1:]
        set_versioning(ours, "history", "Suspended")
        assert "stays Enabled here" in run(source, target, "history").output  # the record knew who enabled it
        set_versioning(theirs, "history", "Suspended")
        put(ours, "history", "a", b"replaces the null version")
        assert run(source, target, "history").exit_code == 0
        assert versioning(theirs, "history") == "Suspended"
        newest = [[each for each in content(client, "history") if each[0] == "a"][-1] for client in (ours, theirs)]
        assert newest[0] == newest[1]

    await with_clients(test)


async def test_what_clients_have_stored_here_is_never_replaced_or_deleted() -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        for client in (ours, theirs):
            client.call("PUT", "/box").body()
        put(theirs, "box", "only here", b"1")
        put(theirs, "box", "both", b"here")
        put(ours, "box", "both", b"there")
        put(ours, "box", "changed later", b"1")
        done = run(source, target, "box", "--json")
        found = json.loads(done.stdout)
        assert (done.exit_code, found["copied"], list(found["errors"])) == (8, 1, ["box/both"])
        put(theirs, "box", "changed later", b"2")
        ours.call("DELETE", "/box/changed%20later").body()
        with S3Client(source) as reader, S3Client(target) as writer, Record("a", "b") as record:
            report = Report()
            workers = Workers(2, lambda: S3Client(source), lambda: S3Client(target))
            Import(reader, writer, workers, record, report, deletes=True).run(["box"])
        assert {key: versions[0].size for key, versions in keys(theirs, "box")} == {
            "both": 4,
            "changed later": 1,
            "only here": 1,
        }

    await with_clients(test)


@pytest.mark.exhaustive
async def test_following_copies_what_is_stored_changed_and_deleted() -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        with S3Client(source) as reader, S3Client(target) as writer, Record("a", "b") as record:
            versioned(ours)
            ours.call("PUT", "/box").body()
            for key in "abc":
                put(ours, "box", key, b"1")
            report = Report()
            workers = Workers(2, lambda: S3Client(source), lambda: S3Client(target))
            following = Import(reader, writer, workers, record, report, deletes=True)
            following.run(["box", "history"])
            ours.call("DELETE", "/box/a").body()
            put(ours, "box", "b", b"2")
            put(ours, "box", "d", b"1")
            oldest = versions_of(ours, "history", "b")[0]
            ours.call("DELETE", "/history/b", query={"versionId": oldest.version_id}).body()
            following.run(["box", "history"])
            assert report.deleted == 2
            for bucket in ("box", "history"):
                assert list(content(theirs, bucket)) == list(content(ours, bucket))
            for key in "bcd":
                ours.call("DELETE", f"/box/{key}").body()
            following.run(["box", "history"])
            assert len(list(keys(theirs, "box"))) == 3
            assert "nothing is deleted" in report.settings[0]

    await with_clients(test)


def follow(source: Access, target: Access, steps: Iterator[None], monkeypatch: pytest.MonkeyPatch) -> Result:
    """Run `--follow` with a step each time before it lists the source's bucket `box`; the last one ends with Ctrl-C."""

    def listing(client: S3Client, bucket: str, only) -> object:
        if bucket == "box" and next(steps, "end"):
            raise KeyboardInterrupt
        return Inventory(client, bucket, only)

    monkeypatch.setattr("api.cli.importing.buckets.Inventory", listing)
    monkeypatch.setattr("api.cli.importing.follow._FOLLOW_S", 0)
    return run(source, target, "--follow", "--json")


@pytest.mark.exhaustive
async def test_following_notices_new_and_deleted_buckets(monkeypatch: pytest.MonkeyPatch) -> None:
    def steps(ours: S3Client) -> Iterator[None]:
        yield
        ours.call("DELETE", "/gone").body()
        ours.call("PUT", "/new").body()
        put(ours, "new", "x", b"1")
        yield
        yield

    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        for path in ("/box", "/gone"):
            ours.call("PUT", path).body()
        done = follow(source, target, steps(ours), monkeypatch)
        assert "gone: it was deleted at the source" in done.stdout, done.output
        assert theirs.call("GET", "/new/x").body() == b"1"

    await with_clients(test)


@pytest.mark.exhaustive
async def test_ctrl_c_within_a_pass_keeps_the_report_and_suspended_versioning(monkeypatch: pytest.MonkeyPatch) -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        for client, body in ((ours, b"there"), (theirs, b"here")):
            client.call("PUT", "/box").body()
            put(client, "box", "both", body)
        set_versioning(ours, "box", "Suspended")
        done = follow(source, target, iter([None]), monkeypatch)
        assert (done.exit_code, list(json.loads(done.stdout)["errors"])) == (8, ["box/both"])
        assert versioning(theirs, "box") == "Suspended"

    await with_clients(test)


async def test_the_pass_after_an_outage_copies_again() -> None:
    def away(_: Stores) -> None:
        raise Unavailable("CannotConnect", "the source is away")

    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        with Record("a", "b") as record:
            ours.call("PUT", "/box").body()
            put(ours, "box", "x", b"1")
            workers = Workers(1, lambda: S3Client(source), lambda: S3Client(target))
            workers.submit(away)
            Import(ours, theirs, workers, record, Report()).run(["box"])
            assert theirs.call("GET", "/box/x").body() == b"1"

    await with_clients(test)


@pytest.mark.exhaustive
async def test_settings_are_copied_and_others_are_named() -> None:
    rule = b"<AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>"
    cors = b"<CORSConfiguration><CORSRule>%b</CORSRule></CORSConfiguration>" % rule
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": ["*"]},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::box/*",
    }
    policy = {"Version": "2012-10-17", "Statement": [statement]}

    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        ours.call("PUT", "/box", headers={"x-amz-object-ownership": "ObjectWriter"}).body()
        ours.call("DELETE", "/box", query={"publicAccessBlock": ""}).body()
        ours.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
        for name, document in {"cors": cors, "tagging": tags, "policy": json.dumps(policy).encode()}.items():
            ours.send("PUT", "/box", document, {name: ""}).body()
        done = run(source, target)
        assert done.exit_code == 0, done.output
        assert "not copied" not in done.output
        for name in ("cors", "tagging", "policy", "acl"):
            found = [client.call("GET", "/box", query={name: ""}).body() for client in (ours, theirs)]
            assert found[0] == found[1], name

    await with_clients(test)


@pytest.mark.exhaustive
async def test_an_interrupted_object_continues_with_its_next_part() -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        with Record("a", "b") as record:
            ours.call("PUT", "/box").body()
            theirs.call("PUT", "/box").body()
            put_parts(ours, "box", "x", *(random_bytes(5 << 20) for _ in range(3)))
            (version,) = versions_of(ours, "box", "x")
            sizes: list[int] = []

            def stop(size: int) -> None:
                sizes.append(size)
                if sum(sizes) > 11 << 20:
                    raise InterruptedError

            for on_bytes in (stop, sizes.append):
                sizes.clear()
                with S3Client(source) as reader, S3Client(source) as extra, S3Client(target) as writer:
                    stores = Stores(reader, extra, writer)
                    transfer = Transfer(
                        stores, record, "box", version, versioned=False, condition={}, on_bytes=on_bytes
                    )
                    with contextlib.suppress(InterruptedError, Refused):
                        transfer.run()
            assert sum(sizes) == 5 << 20
            assert versions_of(theirs, "box", "x")[0].etag == version.etag
            assert b"<Upload>" not in theirs.call("GET", "/box", query={"uploads": ""}).body()

    await with_clients(test)


@pytest.mark.exhaustive
async def test_what_a_client_stores_here_during_a_copy_is_not_replaced() -> None:
    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        with S3Client(source) as extra, Record("a", "b") as record:
            for client in (ours, theirs):
                client.call("PUT", "/box").body()
            put(ours, "box", "whole", b"of the source")
            put_parts(ours, "box", "parts", b"of the source")
            for key in ("whole", "parts"):
                (version,) = versions_of(ours, "box", key)
                put(theirs, "box", key, b"of a client")
                transfer = Transfer(
                    Stores(ours, extra, theirs),
                    record,
                    "box",
                    version,
                    versioned=False,
                    condition={"If-None-Match": "*"},
                    on_bytes=lambda _: None,
                )
                with raises_code(Refused, "PreconditionFailed"):
                    transfer.run()
                assert theirs.call("GET", f"/box/{key}").body() == b"of a client"

    await with_clients(test)


async def test_public_access_ends_here_when_it_ends_at_the_source_and_a_block_here_stays() -> None:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    inner = b"<RestrictPublicBuckets>true</RestrictPublicBuckets>"
    block = b"<PublicAccessBlockConfiguration>%b</PublicAccessBlockConfiguration>" % inner

    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        with Record("a", "b") as record:
            ours.call("PUT", "/box", headers={"x-amz-object-ownership": "ObjectWriter"}).body()
            theirs.call("PUT", "/box").body()
            ours.call("DELETE", "/box", query={"publicAccessBlock": ""}).body()
            ours.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
            ours.send("PUT", "/box", policy, {"policy": ""}).body()
            settings = Settings(ours, theirs, record)
            assert list(settings.copy("box", lambda: None)) == []
            assert b"AllUsers" in theirs.call("GET", "/box", query={"acl": ""}).body()
            ours.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
            ours.call("DELETE", "/box", query={"policy": ""}).body()
            assert list(settings.copy("box", lambda: None)) == []
            assert b"AllUsers" not in theirs.call("GET", "/box", query={"acl": ""}).body()
            with raises_code(Refused, "NoSuchBucketPolicy"):
                theirs.call("GET", "/box", query={"policy": ""})

            theirs.send("PUT", "/box", block, {"publicAccessBlock": ""}).body()
            ours.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
            (left,) = Settings(ours, theirs, record).copy("box", lambda: None)
            assert "blocks public access" in left
            assert b"AllUsers" not in theirs.call("GET", "/box", query={"acl": ""}).body()

    await with_clients(test)


@pytest.mark.exhaustive
async def test_changed_tags_are_copied_on_request_to_copies_only() -> None:
    def tag(client: S3Client, path: str, **query: str) -> None:
        document = b"<Tagging><TagSet><Tag><Key>new</Key><Value>a b</Value></Tag></TagSet></Tagging>"
        client.send("PUT", path, document, query | {"tagging": ""}).body()

    def test(source: Access, target: Access, ours: S3Client, theirs: S3Client) -> None:
        for path in ("/box", "/history"):
            ours.call("PUT", path).body()
        set_versioning(ours, "history", "Enabled")
        for key in ("changed", "removed", "same", "replaced here"):
            put(ours, "box", key, b"1", x_amz_tagging="old=1")
        for body in (b"1", b"2"):
            put(ours, "history", "a", body)
        ours.call("DELETE", "/history/a").body()
        assert run(source, target, "box", "history").exit_code == 0
        tag(ours, "/box/changed")
        tag(ours, "/history/a", versionId=versions_of(ours, "history", "a")[0].version_id)
        ours.call("DELETE", "/box/removed", query={"tagging": ""}).body()
        put(theirs, "box", "replaced here", b"2", x_amz_tagging="mine=1")
        found = json.loads(run(source, target, "box", "history", "--tags", "--json").stdout)
        assert (found["copied"], found["retagged"], list(found["errors"])) == (0, 3, ["box/replaced here"])
        assert list(content(theirs, "history")) == list(content(ours, "history"))
        here, there = ({each[0]: each[-1] for each in content(client, "box")} for client in (theirs, ours))
        assert b"mine" in here.pop("replaced here")
        assert here.items() < there.items()

    await with_clients(test)
