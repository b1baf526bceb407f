"""No listing makes an import lose an object or say "equal" wrongly, and no single answer ends the import."""

import hashlib
import json
import time
from email.utils import formatdate

import pytest
from click.testing import CliRunner

from api.cli.importing import s3_command
from api.cli.main import main
from api.migration.importing.listing import list_keys_with_versions
from api.migration.importing.source import SourceClient
from api.migration.importing.transfer import CopyResult, Transfer
from api.protocols.s3.protocol import xml
from tests.api.migration.importing.between_clusters import blocking
from tests.api.migration.importing.buckets import put
from tests.api.migration.importing.odd_import import _environment, md5, run  # noqa: F401 - a fixture
from tests.api.migration.importing.odd_source import Stored, listing, odd_source, refusal
from tests.seeded import random_bytes

AT_ONCE = {"Retry-After": "0"}


@pytest.fixture
def here(new):
    return new


def stored(body, **more):
    return Stored(body, md5(body), **more)


def imported(source, here, *more, exit_code=0):
    done = run(source, here._access, *more)
    assert done.exit_code == exit_code, (done.output, done.exception)
    return json.loads(done.stdout)


def followed(source, here, monkeypatch):
    """The line that `--follow` prints after one pass."""
    lines = []

    def say(line):
        lines.append(line)
        raise KeyboardInterrupt

    monkeypatch.setattr(s3_command, "print_message", say)
    run(source, here._access, "--follow")
    return lines[0]


def bodies(here, bucket="odd"):
    return {key: here.call("GET", f"/{bucket}/{key}").body() for key, _ in list_keys_with_versions(here, bucket)}


def is_listing(asked):
    return "versions" in asked.query or "list-type" in asked.query


@blocking
def test_objects_are_copied_and_followed_if_the_listing_has_other_etags(here, monkeypatch):
    objects = {
        "big": stored(b"big", listed_etag=f"{'a' * 32}-2"),
        "empty": stored(b"", listed_etag=""),
        "photos/": stored(b""),
    }

    def no_single_keys(asked):
        return (200, listing({}, has_versions=True), {}) if "prefix" in asked.query else None

    with odd_source(objects, instead=no_single_keys) as source:
        found = imported(source, here)
        assert [found[name] for name in ("copied", "at_source", "present", "only_here")] == [3, 3, 3, 0]
        assert imported(source, here)["equal"] == 3
        objects["big"] = stored(b"overwritten", listed_etag=f"{'b' * 32}-2")
        del objects["empty"]
        assert followed(source, here, monkeypatch).startswith("equal to the source")
        assert bodies(here) == {"big": b"overwritten", "photos/": b""}


@blocking
def test_a_copy_is_deleted_only_when_head_says_that_the_object_is_gone(here, monkeypatch):
    objects = {key: stored(b"1") for key in ("a", "b", "c")}
    hidden, head = {"versions": {"b"}, "list-type": set()}, {}

    def instead(asked):
        for kind in hidden.keys() & asked.query.keys():
            prefix = asked.query.get("prefix", [""])[0]
            shown = {key: each for key, each in objects.items() if key not in hidden[kind] and key.startswith(prefix)}
            return 200, listing(shown, has_versions=kind == "versions"), {}
        return head.get(asked.key) if asked.method == "HEAD" else None

    with odd_source(objects, instead=instead) as source:
        assert imported(source, here)["copied"] == 3
        hidden["list-type"].add("b")
        assert imported(source, here)["deleted_at_source"] == 0
        assert followed(source, here, monkeypatch).startswith("equal to the source")
        del objects["b"]
        head["b"] = refusal(403, "AccessDenied")
        assert "not copied" in followed(source, here, monkeypatch)
        assert list(bodies(here)) == ["a", "b", "c"]
        head.clear()
        assert imported(source, here)["deleted_at_source"] == 1
        assert "1 deleted" in followed(source, here, monkeypatch)
        assert list(bodies(here)) == ["a", "c"]


@blocking
def test_versions_that_a_listing_skips_between_pages_are_found_by_their_keys(here, monkeypatch):
    monkeypatch.setattr("api.migration.importing.listing.PAGE_KEYS", 2)
    versions = [("a/", "1"), ("a/x", "2"), ("a/x", "1"), ("b", "1")]
    hidden = [("a/x", "1"), ("b", "1")]

    def entry(key, version_id):
        fields = {"Key": key, "VersionId": version_id, "LastModified": "2026", "ETag": md5(b"1"), "Size": 1}
        return xml.group("Version", *(xml.element(name, value) for name, value in fields.items()))

    def instead(asked):
        if "versioning" in asked.query:
            return 200, xml.document("VersioningConfiguration", [xml.element("Status", "Enabled")]), {}
        shown = [entry(*each) for each in versions if "prefix" in asked.query or each not in hidden]
        return (200, xml.document("ListVersionsResult", shown), {}) if "versions" in asked.query else None

    with odd_source({key: stored(b"1") for key in ("b", "a/", "a/x")}, instead=instead) as source:
        assert imported(source, here, exit_code=8)["copied"] == 4
        assert "the source may have more versions" in followed(source, here, monkeypatch)


@blocking
def test_equal_is_said_only_if_the_final_count_shows_it(here, monkeypatch):
    objects = {"a": stored(b"1")}
    with odd_source(objects) as source:
        with monkeypatch.context() as patch:
            patch.setattr(Transfer, "run", lambda _: CopyResult("null lost"))
            found = imported(source, here, exit_code=8)
            assert (found["at_source"], found["present"], list(found["errors"])) == (1, 0, ["odd/a"])
        imported(source, here, "--copy-deleted")
        put(here, "odd", "mine", b"1")
        assert followed(source, here, monkeypatch).startswith("all objects copied, and 1 more are in this cluster")
        objects.clear()
        assert "2 more are in this cluster" in followed(source, here, monkeypatch)


@blocking
def test_an_import_is_incomplete_if_minio_refuses_the_search_for_hidden_keys(here, monkeypatch):
    monkeypatch.setattr("api.migration.importing.inventory.is_minio", lambda *_: True)

    def instead(asked):
        if "tagging" in asked.query:
            return 200, xml.document("Tagging", [xml.group("TagSet")]), {}
        return refusal(status, "Refused") if asked.key == "admin/v3/inspect-data" else None

    with odd_source({"a": stored(b"1")}, instead=instead) as source:
        status = 403
        found = imported(source, here, exit_code=8)
        assert (found["present"], found["failed"], "admin:InspectData" in found["not_copied"][0]) == (1, 0, True)
        status = 501  # the layout of plain files hides nothing
        imported(source, here)


@blocking
def test_a_key_that_may_only_list_and_read_copies_the_objects(here, monkeypatch):
    def instead(asked):
        is_allowed = "list-type" in asked.query or (asked.key and not asked.query)
        return None if is_allowed else refusal(403, "AccessDenied")

    with odd_source({"a": stored(b"1", headers={"x-amz-tagging-count": "1"})}, instead=instead) as source:
        assert imported(source, here, "--plan")["buckets"][0]["objects"] == 1
        named = "\n".join(imported(source, here)["not_copied"])
        assert all(what in named for what in ("versioning", "older versions", "the policy", "tags of objects"))
        assert bodies(here) == {"a": b"1"}
        assert followed(source, here, monkeypatch).startswith("all listed objects copied, but the source may have more")


@blocking
def test_an_import_is_incomplete_if_only_the_id_of_an_object_shows_that_there_are_versions(here):
    def instead(asked):
        if asked.method == "HEAD" and asked.key == "a":
            return 200, b"1", {"ETag": f'"{md5(b"1")}"', "x-amz-version-id": "second"}
        return refusal(403, "AccessDenied") if {"versions", "versioning"} & asked.query.keys() else None

    with odd_source({"a": stored(b"1")}, instead=instead) as source:
        assert "have version ids" in "\n".join(imported(source, here, exit_code=8)["not_copied"])
        assert bodies(here) == {"a": b"1"}


@blocking
def test_a_deleted_object_does_not_come_back_if_versions_may_not_be_listed(here, monkeypatch):
    def instead(asked):
        if "versioning" in asked.query:
            return 200, xml.document("VersioningConfiguration", [xml.element("Status", "Enabled")]), {}
        return refusal(403, "AccessDenied") if "versions" in asked.query else None

    objects = {"a": stored(b"1"), "b": stored(b"1")}
    with odd_source(objects, instead=instead) as source:
        assert "versioning: it is Enabled" in str(imported(source, here, exit_code=8)["not_copied"])
        objects["a"] = stored(b"2")
        followed(source, here, monkeypatch)
        del objects["a"]
        followed(source, here, monkeypatch)
    assert bodies(here) == {"b": b"1"}


@blocking
def test_an_error_for_a_setting_an_object_or_a_bucket_ends_nothing_else(here):
    answers = {
        "denied": refusal(403, "AccessDenied"),
        "failing": refusal(500, "InternalError", AT_ONCE),
        "garbled": (200, b"<html/>", {}),
        "missing": refusal(404, "NoSuchBucket"),
        "signature": refusal(403, "SignatureDoesNotMatch"),  # as from a proxy that changes one path
    }
    buckets = ("denied", "failing", "garbled", "missing")

    def instead(asked):
        if asked.bucket in buckets or asked.key:
            return answers.get(asked.bucket) or answers.get(asked.key)
        return answers["failing"] if "cors" in asked.query else None if is_listing(asked) else refusal(501, "X")

    objects = {key: stored(b"1") for key in ("denied", "failing", "good", "signature")}
    with odd_source(objects, instead=instead) as source:
        found = imported(source, here, *buckets, "zzz", exit_code=8)
        failed = {f"{bucket}/{key}" for bucket in ("odd", "zzz") for key in objects if key != "good"}
        assert set(found["errors"]) == {*buckets, *failed}
        assert "odd: settings that cannot be read at the source (InternalError): CORS rules" in found["not_copied"]
        assert bodies(here, "zzz") == {"good": b"1"}
        planned = imported(source, here, *buckets, "--plan", exit_code=8)["buckets"]
        assert tuple(each["name"] for each in planned if "error" in each) == buckets


@blocking
def test_one_of_the_two_listings_is_enough(here):
    for number, failing in enumerate(("versions", "list-type"), 1):

        def instead(asked, failing=failing):
            return refusal(500, "InternalError", AT_ONCE) if failing in asked.query else None

        with odd_source({failing: stored(b"1")}, instead=instead) as source:
            assert ("ListObjectsV2" in str(imported(source, here)["not_copied"])) == (failing == "list-type")
        assert len(bodies(here)) == number


@blocking
def test_each_bucket_is_read_in_its_region_with_the_session_token(here, monkeypatch):
    monkeypatch.setenv("SOURCE_SESSION_TOKEN", "token/+=")

    def in_region(asked, region):
        authorization = asked.headers["Authorization"]
        if asked.headers["x-amz-security-token"] != "token/+=" or "x-amz-security-token" not in authorization:
            return refusal(403, "InvalidAccessKeyId")
        return (
            None if f"/{region}/s3/" in authorization else refusal(400, "AuthorizationHeaderMalformed", Region=region)
        )

    with odd_source({"far": stored(b"2")}, instead=lambda asked: in_region(asked, "far")) as far:
        moved = {
            "moved": refusal(301, "PermanentRedirect", Endpoint=f"moved.{far.endpoint.removeprefix('http://')}"),
            "stranger": refusal(307, "TemporaryRedirect", {"Location": far.endpoint.replace("127.0.0.1", "localhost")}),
        }

        def near(asked):
            return moved.get(asked.bucket) or in_region(asked, "near")

        with odd_source({"near": stored(b"1")}, instead=near) as source:
            found = imported(source, here, "moved", "stranger", exit_code=8)
    assert (bodies(here), bodies(here, "moved")) == ({"near": b"1"}, {"far": b"2"})
    assert list(found["errors"]) == ["stranger"]
    assert "refers to the endpoint localhost" in found["errors"]["stranger"]


@pytest.mark.parametrize(("status", "code"), [(503, "SlowDown"), (429, "TooManyRequests")])
def test_a_throttled_request_waits_as_long_as_the_source_asks(status, code):
    waits = [*["45"] * 9, formatdate(time.time() + 10_000, usegmt=True)]

    def instead(_):
        return refusal(status, code, {"Retry-After": waits.pop(0)}) if waits else None

    with odd_source({"a": stored(b"1")}, instead=instead) as source, SourceClient(source) as client:
        paused = []
        client._pause = paused.append
        assert client.call("GET", "/odd/a").body() == b"1"
    assert paused == [*[45] * 9, SourceClient.retry_after_s_max]


@pytest.mark.exhaustive
@blocking
def test_parts_under_5_mib_are_joined_and_verified_by_the_etag_if_ids_cannot_be_kept(here, monkeypatch):
    monkeypatch.setattr("api.migration.importing.buckets.why_original_headers_unsupported", lambda *_: "no permission")
    parts = (random_bytes(5 << 20), random_bytes(100), random_bytes(1 << 20), b"end")
    etag = md5(b"".join(hashlib.md5(part).digest() for part in parts)) + "-4"
    small = md5(hashlib.md5(b"a").digest() * 2) + "-2"
    objects = {
        "damaged": Stored(b"ab", small, parts=(b"a", b"b")),
        "good": Stored(b"".join(parts), etag, parts=parts),
        "wrong ranges": Stored(b"ab", small, parts=(b"a", b"a")),
    }
    with odd_source(objects) as source:
        found = imported(source, here, exit_code=8)
        assert (set(found["errors"]), found["read_twice"]) == ({"odd/damaged", "odd/wrong ranges"}, 0)
        assert "ETags of objects (1 object)" in found["not_copied"]
        assert bodies(here) == {"good": b"".join(parts)}
        assert b"<Upload>" not in here.call("GET", "/odd", query={"uploads": ""}).body()
        assert imported(source, here, exit_code=8)["altered"] == 1


@blocking
def test_a_quota_is_copied_and_grants_to_other_users_are_named(here):
    grants = [
        xml.group("Grant", xml.group("Grantee", xml.element("ID", who)), xml.element("Permission", "FULL_CONTROL"))
        for who in ("owner", "bob")
    ]
    inner = [xml.group("Owner", xml.element("ID", "owner")), xml.group("AccessControlList", *grants)]

    def instead(asked):
        if asked.target == "/minio/admin/v3/get-bucket-quota?bucket=odd":
            return 200, b'{"quota":0,"size":1073741824,"quotatype":"hard"}', {}
        if "website" in asked.query:  # SeaweedFS's answer for a setting that it does not know
            return 200, b"<ListBucketResult><Name>odd</Name></ListBucketResult>", {}
        return (200, xml.document("AccessControlPolicy", inner), {}) if "acl" in asked.query else None

    named = ["odd: ACL grants to individual users are not imported: FULL_CONTROL for bob"]
    with odd_source({"a": stored(b"1")}, instead=instead) as source:
        assert imported(source, here, "--plan")["buckets"][0]["not_supported"] == named
        assert imported(source, here, exit_code=8)["not_copied"] == [
            *named,
            "access control lists of objects (1 object)",
        ]
    with here.rest_client() as rest:
        assert b'"bytes":1,"bytes_max":1073741824' in rest.call("GET", "/buckets/odd/quota").body()


@blocking
def test_an_object_that_is_listed_but_not_served_has_failed(here):
    objects = {key: stored(b"1") for key in ("a//b", "c", "deleted")} | {"folder/": stored(b"")}

    def instead(asked):
        if asked.key == "deleted":
            objects.pop("deleted", None)
        return refusal(404, "NoSuchKey") if asked.key not in ("", "c") else None  # as from a proxy that merges slashes

    with odd_source(objects, instead=instead) as source:
        found = imported(source, here, "--jobs", "1", exit_code=8)
    assert (found["at_source"], found["present"], list(found["errors"])) == (2, 1, ["odd/a//b"])


@blocking
def test_delete_markers_that_are_listed_after_all_versions_get_their_places(here):
    listed = [  # kind, key, second, whether it is the latest
        ("Version", "a", 1, False),
        ("Version", "b", 3, True),
        ("Version", "b", 1, False),
        ("DeleteMarker", "a", 1, True),
        ("DeleteMarker", "b", 2, False),
    ]

    def entry(kind, key, second, is_latest):
        fields = {"Key": key, "VersionId": f"{kind}{second}", "LastModified": f"2026-01-01T00:00:0{second}.000Z"}
        fields |= {"IsLatest": str(is_latest).lower()} | ({"ETag": md5(b"1"), "Size": 1} if kind == "Version" else {})
        return xml.group(kind, *(xml.element(name, value) for name, value in fields.items()))

    def instead(asked):
        if "versioning" in asked.query:
            return 200, xml.document("VersioningConfiguration", [xml.element("Status", "Enabled")]), {}
        shown = [entry(*each) for each in listed if "versions" in asked.query]
        return (200, xml.document("ListVersionsResult", shown), {}) if is_listing(asked) else None

    with odd_source({key: stored(b"1") for key in "ab"}, instead=instead) as source:
        assert imported(source, here)["copied"] == 5
    markers = {key: [version.marker for version in versions] for key, versions in list_keys_with_versions(here, "odd")}
    assert markers == {"a": [False, True], "b": [False, True, False]}


@blocking
def test_all_pages_of_buckets_are_read_and_another_document_is_no_empty_store(here):
    def page(name, *more):
        buckets = xml.group("Buckets", xml.group("Bucket", xml.element("Name", name)))
        return xml.document("ListAllMyBucketsResult", [buckets, *more])

    pages = {"": page("one", xml.element("ContinuationToken", "next")), "next": page("two")}

    def instead(asked):
        return None if asked.bucket else (200, pages[asked.query.get("continuation-token", [""])[0]], {})

    with odd_source({"a": stored(b"1")}, instead=instead) as source:
        words = [source.endpoint, "--json", "--endpoint", here._access.endpoint]
        assert json.loads(CliRunner().invoke(main, ["import", "s3", *words]).stdout)["copied"] == 2
        pages[""] = xml.document("ListBucketResult", [])  # the answer if the host name is that of a bucket
        assert json.loads(CliRunner().invoke(main, ["import", "s3", *words]).stdout)["error"]["code"] == "BadListing"


@blocking
def test_follow_that_is_stopped_in_its_first_pass_is_incomplete(here, monkeypatch):
    def interrupt(*_, **_options):
        raise KeyboardInterrupt

    monkeypatch.setattr("api.migration.importing.buckets.compare_listings", interrupt)
    with odd_source({"a": stored(b"1")}) as source:
        assert "first pass" in str(imported(source, here, "--follow", exit_code=8)["errors"])
