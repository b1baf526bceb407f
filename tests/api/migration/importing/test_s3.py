"""Buckets of one cluster are imported into another one, in-process."""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import Result

from api.client.s3 import S3Client
from api.migration.importing.buckets import Import
from api.migration.importing.inventory import Inventory
from api.migration.importing.listing import list_key_versions, list_keys_with_versions
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report
from api.migration.importing.settings import SettingsCopier, get_versioning, set_versioning
from api.migration.importing.transfer import Transfer, WorkerClients
from api.migration.importing.workers import Workers
from cluster.errors import Refused, Unavailable
from tests.api.migration.importing.between_clusters import _environment, blocking, run  # noqa: F401 - a fixture
from tests.api.migration.importing.buckets import content, put, put_parts
from tests.api.refusals import raises_code
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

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
@blocking
def test_all_keys_bytes_metadata_tags_and_parts_are_equal(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    fill(old)
    planned = run(source, target, "--plan", "plain")
    assert planned.output.startswith(f"plain: {len(KEYS) + 4} objects to copy, 13.9 MiB"), planned.output
    done = run(source, target, "plain")
    assert done.exit_code == 0, done.output
    assert done.output.startswith(f"{len(KEYS) + 4} objects copied"), done.output
    assert list(content(new, "plain")) == list(content(old, "plain"))
    again = run(source, target, "plain")
    assert again.output.startswith(f"0 objects copied (0 B), {len(KEYS) + 4} already identical"), again.output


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
@blocking
def test_versions_and_delete_markers_keep_their_order_also_when_the_record_is_lost(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client, tmp_path: Path
) -> None:
    versioned(old)
    assert run(source, target, "history").output.startswith("11 objects copied")
    assert list(content(new, "history")) == list(content(old, "history"))
    put(old, "history", "a", b"new")
    client_of_target = tuple(list_keys_with_versions(new, "history"))
    shutil.rmtree(tmp_path / "trilith")
    assert run(source, target, "history").output.startswith("1 object copied (3 B), 11 already identical")
    assert list(content(new, "history")) == list(content(old, "history"))
    assert client_of_target[1:] == tuple(list_keys_with_versions(new, "history"))[1:]
    set_versioning(old, "history", "Suspended")
    # The lost record showed who had enabled versioning.
    assert "remains Enabled in this cluster" in run(source, target, "history").output
    set_versioning(new, "history", "Suspended")
    put(old, "history", "a", b"replaces the null version")
    assert run(source, target, "history").exit_code == 0
    assert get_versioning(new, "history") == "Suspended"
    newest = [[each for each in content(client, "history") if each[0] == "a"][-1] for client in (old, new)]
    assert newest[0] == newest[1]


@blocking
def test_what_clients_have_stored_here_is_never_replaced_or_deleted(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    for client in (old, new):
        client.call("PUT", "/box").body()
    put(new, "box", "only here", b"1")
    put(new, "box", "both", b"here")
    put(old, "box", "both", b"there")
    put(old, "box", "changed later", b"1")
    done = run(source, target, "box", "--json")
    found = json.loads(done.stdout)
    assert (done.exit_code, found["copied"], list(found["errors"])) == (8, 1, ["box/both"])
    put(new, "box", "changed later", b"2")
    old.call("DELETE", "/box/changed%20later").body()
    with S3Client(source) as reader, S3Client(target) as writer, ImportRecord("a", "b") as record:
        report = Report()
        workers = Workers(2, lambda: S3Client(source), lambda: S3Client(target))
        Import(reader, writer, workers, record, report, deletes=True).run(["box"])
    assert {key: versions[0].size for key, versions in list_keys_with_versions(new, "box")} == {
        "both": 4,
        "changed later": 1,
        "only here": 1,
    }


@pytest.mark.exhaustive
@blocking
def test_following_copies_what_is_stored_changed_and_deleted(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    with S3Client(source) as reader, S3Client(target) as writer, ImportRecord("a", "b") as record:
        versioned(old)
        old.call("PUT", "/box").body()
        for key in "abc":
            put(old, "box", key, b"1")
        report = Report()
        workers = Workers(2, lambda: S3Client(source), lambda: S3Client(target))
        following = Import(reader, writer, workers, record, report, deletes=True)
        following.run(["box", "history"])
        old.call("DELETE", "/box/a").body()
        put(old, "box", "b", b"2")
        put(old, "box", "d", b"1")
        oldest = list_key_versions(old, "history", "b")[0]
        old.call("DELETE", "/history/b", query={"versionId": oldest.version_id}).body()
        following.run(["box", "history"])
        assert report.deleted == 2
        for bucket in ("box", "history"):
            assert list(content(new, bucket)) == list(content(old, bucket))
        for key in "bcd":
            old.call("DELETE", f"/box/{key}").body()
        following.run(["box", "history"])
        assert len(list(list_keys_with_versions(new, "box"))) == 3
        assert "nothing is deleted" in report.settings[0]


def follow(
    source: ConnectionSettings, target: ConnectionSettings, steps: Iterator[None], monkeypatch: pytest.MonkeyPatch
) -> Result:
    """Run `--follow` with a step each time before it lists the source's bucket `box`; the last one ends with Ctrl-C."""

    def listing(client: S3Client, bucket: str, only) -> object:
        if bucket == "box" and next(steps, "end"):
            raise KeyboardInterrupt
        return Inventory(client, bucket, only)

    monkeypatch.setattr("api.migration.importing.buckets.Inventory", listing)
    monkeypatch.setattr("api.migration.importing.follow._PASS_PAUSE_S", 0)
    return run(source, target, "--follow", "--json")


@pytest.mark.exhaustive
@blocking
def test_following_notices_new_and_deleted_buckets(
    source: ConnectionSettings,
    target: ConnectionSettings,
    old: S3Client,
    new: S3Client,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def steps(old: S3Client) -> Iterator[None]:
        yield
        old.call("DELETE", "/gone").body()
        old.call("PUT", "/new").body()
        put(old, "new", "x", b"1")
        yield
        yield

    for path in ("/box", "/gone"):
        old.call("PUT", path).body()
    done = follow(source, target, steps(old), monkeypatch)
    assert "gone: it was deleted at the source" in done.stdout, done.output
    assert new.call("GET", "/new/x").body() == b"1"


@pytest.mark.exhaustive
@blocking
def test_ctrl_c_within_a_pass_keeps_the_report_and_suspended_versioning(
    source: ConnectionSettings,
    target: ConnectionSettings,
    old: S3Client,
    new: S3Client,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for client, body in ((old, b"there"), (new, b"here")):
        client.call("PUT", "/box").body()
        put(client, "box", "both", body)
    set_versioning(old, "box", "Suspended")
    done = follow(source, target, iter([None]), monkeypatch)
    assert (done.exit_code, list(json.loads(done.stdout)["errors"])) == (8, ["box/both"])
    assert get_versioning(new, "box") == "Suspended"


@blocking
def test_the_pass_after_an_outage_copies_again(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    def away(_: WorkerClients) -> None:
        raise Unavailable("CannotConnect", "the source is away")

    with ImportRecord("a", "b") as record:
        old.call("PUT", "/box").body()
        put(old, "box", "x", b"1")
        workers = Workers(1, lambda: S3Client(source), lambda: S3Client(target))
        workers.submit(away)
        Import(old, new, workers, record, Report()).run(["box"])
        assert new.call("GET", "/box/x").body() == b"1"


@pytest.mark.exhaustive
@blocking
def test_settings_are_copied_and_others_are_named(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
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

    old.call("PUT", "/box", headers={"x-amz-object-ownership": "ObjectWriter"}).body()
    old.call("DELETE", "/box", query={"publicAccessBlock": ""}).body()
    old.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
    for name, document in {"cors": cors, "tagging": tags, "policy": json.dumps(policy).encode()}.items():
        old.send_bytes("PUT", "/box", document, {name: ""}).body()
    done = run(source, target)
    assert done.exit_code == 0, done.output
    assert "not copied" not in done.output
    for name in ("cors", "tagging", "policy", "acl"):
        found = [client.call("GET", "/box", query={name: ""}).body() for client in (old, new)]
        assert found[0] == found[1], name


@pytest.mark.exhaustive
@blocking
def test_an_interrupted_object_continues_with_its_next_part(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    with ImportRecord("a", "b") as record:
        old.call("PUT", "/box").body()
        new.call("PUT", "/box").body()
        put_parts(old, "box", "x", *(random_bytes(5 << 20) for _ in range(3)))
        (version,) = list_key_versions(old, "box", "x")
        sizes: list[int] = []

        def stop(size: int) -> None:
            sizes.append(size)
            if sum(sizes) > 11 << 20:
                raise InterruptedError

        for on_bytes in (stop, sizes.append):
            sizes.clear()
            with S3Client(source) as reader, S3Client(source) as extra, S3Client(target) as writer:
                stores = WorkerClients(reader, extra, writer)
                transfer = Transfer(stores, record, "box", version, versioned=False, condition={}, on_bytes=on_bytes)
                with contextlib.suppress(InterruptedError, Refused):
                    transfer.run()
        assert sum(sizes) == 5 << 20
        assert list_key_versions(new, "box", "x")[0].etag == version.etag
        assert b"<Upload>" not in new.call("GET", "/box", query={"uploads": ""}).body()


@pytest.mark.exhaustive
@blocking
def test_what_a_client_stores_here_during_a_copy_is_not_replaced(
    source: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    with S3Client(source) as extra, ImportRecord("a", "b") as record:
        for client in (old, new):
            client.call("PUT", "/box").body()
        put(old, "box", "whole", b"of the source")
        put_parts(old, "box", "parts", b"of the source")
        for key in ("whole", "parts"):
            (version,) = list_key_versions(old, "box", key)
            put(new, "box", key, b"of a client")
            transfer = Transfer(
                WorkerClients(old, extra, new),
                record,
                "box",
                version,
                versioned=False,
                condition={"If-None-Match": "*"},
                on_bytes=lambda _: None,
            )
            with raises_code(Refused, "PreconditionFailed"):
                transfer.run()
            assert new.call("GET", f"/box/{key}").body() == b"of a client"


@blocking
def test_public_access_ends_here_when_it_ends_at_the_source_and_a_block_here_stays(
    old: S3Client, new: S3Client
) -> None:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    inner = b"<RestrictPublicBuckets>true</RestrictPublicBuckets>"
    block = b"<PublicAccessBlockConfiguration>%b</PublicAccessBlockConfiguration>" % inner

    with ImportRecord("a", "b") as record:
        old.call("PUT", "/box", headers={"x-amz-object-ownership": "ObjectWriter"}).body()
        new.call("PUT", "/box").body()
        old.call("DELETE", "/box", query={"publicAccessBlock": ""}).body()
        old.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
        old.send_bytes("PUT", "/box", policy, {"policy": ""}).body()
        settings = SettingsCopier(old, new, record)
        assert list(settings.copy("box", lambda: None)) == []
        assert b"AllUsers" in new.call("GET", "/box", query={"acl": ""}).body()
        old.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "private"}).body()
        old.call("DELETE", "/box", query={"policy": ""}).body()
        assert list(settings.copy("box", lambda: None)) == []
        assert b"AllUsers" not in new.call("GET", "/box", query={"acl": ""}).body()
        with raises_code(Refused, "NoSuchBucketPolicy"):
            new.call("GET", "/box", query={"policy": ""})

        new.send_bytes("PUT", "/box", block, {"publicAccessBlock": ""}).body()
        old.call("PUT", "/box", query={"acl": ""}, headers={"x-amz-acl": "public-read"}).body()
        (left,) = SettingsCopier(old, new, record).copy("box", lambda: None)
        assert "blocks public access" in left
        assert b"AllUsers" not in new.call("GET", "/box", query={"acl": ""}).body()


@pytest.mark.exhaustive
@blocking
def test_changed_tags_are_copied_on_request_to_copies_only(
    source: ConnectionSettings, target: ConnectionSettings, old: S3Client, new: S3Client
) -> None:
    def tag(client: S3Client, path: str, **query: str) -> None:
        document = b"<Tagging><TagSet><Tag><Key>new</Key><Value>a b</Value></Tag></TagSet></Tagging>"
        client.send_bytes("PUT", path, document, query | {"tagging": ""}).body()

    for path in ("/box", "/history"):
        old.call("PUT", path).body()
    set_versioning(old, "history", "Enabled")
    for key in ("changed", "removed", "same", "replaced here"):
        put(old, "box", key, b"1", x_amz_tagging="old=1")
    for body in (b"1", b"2"):
        put(old, "history", "a", body)
    old.call("DELETE", "/history/a").body()
    assert run(source, target, "box", "history").exit_code == 0
    tag(old, "/box/changed")
    tag(old, "/history/a", versionId=list_key_versions(old, "history", "a")[0].version_id)
    old.call("DELETE", "/box/removed", query={"tagging": ""}).body()
    put(new, "box", "replaced here", b"2", x_amz_tagging="mine=1")
    found = json.loads(run(source, target, "box", "history", "--tags", "--json").stdout)
    assert (found["copied"], found["retagged"], list(found["errors"])) == (0, 3, ["box/replaced here"])
    assert list(content(new, "history")) == list(content(old, "history"))
    here, there = ({each[0]: each[-1] for each in content(client, "box")} for client in (new, old))
    assert b"mine" in here.pop("replaced here")
    assert here.items() < there.items()
