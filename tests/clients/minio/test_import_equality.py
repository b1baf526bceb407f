"""After `import iam` and `import s3` from a real MinIO, clients see the same in both stores, also with `--follow`."""

import pytest

from api.client.s3 import S3Client
from api.migration.importing.inventory import Inventory
from api.protocols.s3.formats.locks import BYPASS
from tests.api.protocols.s3.example_requests import HOLD, RETENTION
from tests.clients.environments import program
from tests.driver import TRILITH
from tests.migration.facts import differences, read_facts
from tests.migration.filling import HIDDEN, admin, fill, put
from tests.migration.importing import following, run_import
from tests.migration.stores import ENCODING, KEY_NAME, ROOT, VARIABLES, Service
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.clients

SSE = "x-amz-server-side-encryption"
TAGS = "<Tagging><TagSet><Tag><Key>new</Key><Value>a b+c</Value></Tag></TagSet></Tagging>"


def test_all_facts_are_equal_after_an_import_and_after_each_kind_of_change(tmp_path):
    def minio(port=None):
        return Service([program("minio")], [tmp_path / "old"], VARIABLES | ENCODING, port=port)

    def assert_equal():
        found = differences(read_facts(old, keys), read_facts(new, keys))
        assert not found, "\n".join(map(str, found.items()))

    with minio() as first, Service(TRILITH, [tmp_path / "new"], VARIABLES | ENCODING) as server:
        old, new, cluster = first.ready(), server.ready(), tmp_path / "new"
        keys = fill(old)
        put(old, "/secret/folder/")
        put(old, "/secret/kms-folder/", headers={SSE: "aws:kms", f"{SSE}-aws-kms-key-id": KEY_NAME})
        put(old, "/run/odd", b"1", {"x-amz-meta-a$b": "no name of XML"})
        (tmp_path / "iam.zip").write_bytes(old.must("GET", "/minio/admin/v3/export-iam").body)
        run_import(cluster, "iam", tmp_path / "iam.zip")
        assert run_import(cluster, "s3", old.url)["not_copied"] == []
        assert_equal()

        old.must("PUT", "/locked/free", {"legal-hold": ""}, HOLD.format("ON"))
        old.must("PUT", "/plain/a0", {"tagging": ""}, TAGS)
        found = run_import(cluster, "s3", old.url, exit_code=8)
        assert (set(found["errors"]), found["equal"]) == ({"locked/free", "plain/a0"}, found["at_source"] - 2)

        retention = old.must("GET", "/locked/GOVERNANCE", {"retention": ""}).body
        old.must("PUT", "/locked/GOVERNANCE", {"retention": ""}, "<Retention/>", {BYPASS: "true"})
        assert "locked/GOVERNANCE" in run_import(cluster, "s3", old.url, "locked", exit_code=8)["errors"]
        old.must("PUT", "/locked/GOVERNANCE", {"retention": ""}, retention)

        with following(cluster, old.url, tmp_path) as await_equal:
            await_equal()
            for path in (HIDDEN, "/plain/ü +%2F", "/versions/same", "/suspended/null-first", "/locked/later"):
                put(old, path, b"changed")
            for path in ("/secret/large", "/versions/new", "/versions/new"):
                put(old, path, b"changed")
            put(old, "/secret/folder/", headers={"x-amz-meta-again": "yes"})
            for path in ("/plain/a-b", "/suspended/revived", "/suspended/null-between"):
                old.must("DELETE", path)
            old.must("DELETE", "/versions/null-first", {"versionId": "null"})
            old.must("POST", "/plain", {"delete": ""}, "<Delete><Object><Key>folder/</Key></Object></Delete>")
            old.must("DELETE", "/plain/described", {"tagging": ""})
            old.must("PUT", "/locked/COMPLIANCE", {"legal-hold": ""}, HOLD.format("ON"))
            old.must("PUT", "/locked/held", {"retention": ""}, RETENTION.format("GOVERNANCE", "2099-01-01T00:00:00Z"))
            old.must("PUT", "/versions", {"tagging": ""}, TAGS)
            put(old, "/later")
            put(old, "/later/a", b"a")
            assert "listing all buckets again" not in await_equal()
            assert_equal()

            old.must("DELETE", "/plain/a", headers={"x-minio-force-delete": "true"})
            assert "forced deletion" in await_equal()
            assert new.send("GET", "/plain/a/b/c/d").status == 404

            first.close()
            with minio() as elsewhere:
                put(elsewhere.ready(), "/plain/in-the-gap", b"1")
            with minio(first.port) as again:
                again.ready()
                assert "listing all buckets again" in await_equal()
                assert_equal()


@pytest.mark.parametrize("keys_per_call", [1, 5000])
def test_hidden_keys_are_found_or_named(keys_per_call, tmp_path, monkeypatch):
    monkeypatch.setattr("api.migration.importing.inventory.KEYS_PER_CALL_MAX", keys_per_call)
    keys = ["a/b/c", "a/b", "a/d/e", "a/f/", "a/x", "a/", "a", "ab", "d/ü[*/b", "d/ü[*", "d/ü[*2", "gone/b", "gone"]
    with Service([program("minio")], [tmp_path / "d{1...4}"], VARIABLES) as minio:
        old = minio.ready()
        put(old, "/box", headers={"x-amz-bucket-object-lock-enabled": "true"})
        for key in keys:
            put(old, f"/box/{key}")
        old.must("DELETE", "/box/gone")
        with S3Client(ConnectionSettings(old.url, *ROOT)) as client, Inventory(client, "box") as inventory:
            assert ([key for key, _ in inventory], inventory.notes) == (sorted(keys), [])
        admin(old, "add-user", {"accessKey": "app"}, {"secretKey": ROOT[1], "status": "enabled"}, sealed=True)
        admin(old, "set-user-or-group-policy", {"policyName": "readwrite", "userOrGroup": "app", "isGroup": "false"})
        with S3Client(ConnectionSettings(old.url, "app", ROOT[1])) as client, Inventory(client, "box") as inventory:
            assert (inventory.hides_versions, "admin:InspectData" in inventory.notes[0]) == (True, True)
