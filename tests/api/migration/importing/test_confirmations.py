"""An import does not undo what a client has deleted or changed in this cluster."""

import json

from api.client.s3 import S3Client
from api.client.s3_writes import tagging_document
from api.migration.importing.alignment import copy_record_id, source_record_id
from api.migration.importing.confirmations import compare_without_deleted, confirmation_id
from api.migration.importing.listing import Version, list_key_versions, list_objects
from api.migration.importing.metadata import fetch_tags
from api.migration.importing.record import ImportRecord
from api.migration.importing.report import Report
from api.migration.importing.run import Options, open_import
from api.migration.importing.settings import get_versioning, set_versioning
from api.migration.importing.source import SourceStore

# A fixture.
from tests.api.migration.importing.between_clusters import _environment, blocking, run  # noqa: F401
from tests.api.migration.importing.buckets import put


def keys(client):
    return [one.key for one in list_objects(client, "box")]


def imported(source, target, *options, code):
    done = run(source, target, "box", "--json", *options)
    assert done.exit_code == code, done.output
    return json.loads(done.stdout)


def test_a_copy_that_was_only_begun_is_no_deletion():
    original = Version("a", "null", "2026-01-01T00:00:00Z", "etag", 1)
    begun = {copy_record_id("null", "etag"): source_record_id(original)}
    confirmed = begun | {confirmation_id(source_record_id(original)): ""}
    for recorded, missing, deleted in ((begun, (original,), 0), (confirmed, (), 1)):
        _, found = compare_without_deleted((original,), (), recorded, versioned=False, copies_deleted=False)
        assert (found.missing, found.deleted) == (missing, deleted)


def test_a_new_cluster_at_the_same_endpoint_has_deleted_nothing():
    with ImportRecord("a", "b") as record:
        record.forget_confirmations_of_other_clusters("first")
        record.confirm_copies("box", [("key", "source", "")])
        record.confirm_item("bucket", "box")
        for cluster, is_kept in (("first", True), ("second", False), ("first", False)):
            record.forget_confirmations_of_other_clusters(cluster)
            assert (bool(record.get_copies("box", "key")), record.is_confirmed("bucket", "box")) == (is_kept, is_kept)


@blocking
def test_a_deleted_object_or_bucket_is_copied_again_only_on_request(source, target, old, new):
    old.call("PUT", "/box").body()
    for key in ("deleted", "rewritten"):
        put(old, "box", key, b"first")
    imported(source, target, code=0)
    for key in ("deleted", "rewritten"):
        new.call("DELETE", f"/box/{key}").body()
    put(old, "box", "rewritten", b"second")
    [plan] = imported(source, target, "--plan", code=0)["buckets"]
    assert (plan["objects"], plan["deleted"]) == (1, 1)
    report = imported(source, target, code=8)
    assert (report["at_source"], report["present"], keys(new)) == (2, 1, ["rewritten"])
    assert "--copy-deleted" in report["errors"]["box/deleted"]
    assert imported(source, target, "--copy-deleted", code=0)["copied"] == 1

    for path in ("/box/deleted", "/box/rewritten", "/box"):
        new.call("DELETE", path).body()
    assert "--copy-deleted" in imported(source, target, code=8)["errors"]["box"]
    assert get_versioning(new, "box") is None
    assert imported(source, target, "--copy-deleted", code=0)["copied"] == 2


@blocking
def test_following_keeps_deleted_versions_deleted_and_changed_tags_changed(source, target, old, new):
    def ids(client):
        return [one.version_id for one in list_key_versions(client, "box", "a")]

    def tag(client, value):
        client.send_bytes("PUT", "/box/tagged", tagging_document({"by": value}), {"tagging": ""}).body()

    old.call("PUT", "/box").body()
    set_versioning(old, "box", "Enabled")
    for key, content in (("a", b"secret"), ("a", b"second"), ("tagged", b"")):
        put(old, "box", key, content)
    store, report = SourceStore("old", lambda: S3Client(source)), Report()
    with open_import(store, target, ["box"], Options(follows=True), report) as passes:
        passes.run(["box"])
        new.call("DELETE", "/box/a", query={"versionId": ids(new)[0]}).body()
        put(old, "box", "a", b"third")
        tag(old, "source")
        for changed in (None, {"box": {}}):
            passes.run(["box"], changed)
            assert (ids(new), [*report.conflicts.first]) == (ids(old)[1:], ["box/a"])
        assert fetch_tags(new, "/box/tagged", {}) == {"by": "source"}

        tag(new, "client")
        old.call("DELETE", "/box/a", query={"versionId": ids(old)[0]}).body()
        passes.run(["box"])
        assert (fetch_tags(new, "/box/tagged", {}), [*report.conflicts.first]) == ({"by": "client"}, ["box/tagged"])
        tag(old, "client")
        passes.run(["box"])
        tag(old, "again")
        passes.run(["box"])
        assert (fetch_tags(new, "/box/tagged", {}), report.is_complete) == ({"by": "again"}, True)
