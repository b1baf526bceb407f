"""An export adapts to the documented rules of cloud stores. A proxy adds each rule to a cluster."""

import gzip
import math
import re
from collections import Counter
from unicodedata import normalize
from urllib.parse import unquote

import pytest

from api.client.s3 import S3Client
from api.migration.exporting import stores
from api.migration.importing import attempts
from cluster.limits import MIB
from tests.api.migration.exporting.proxy import proxy, refusal
from tests.api.migration.importing.between_clusters import blocking
from tests.http_response import HttpResponse
from tests.migration import exporting
from tests.migration.export_oracle import contents, list_buckets, read_bucket
from tests.migration.exporting import HOLD, WITH_LOCK, export, run_command, set_policy, statement
from tests.migration.filling import put, upload
from tests.seeded import random_bytes
from trilith._backoff import Backoff
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.exhaustive

DEFAULT_ENCRYPTION = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


def stored(store, bucket="box"):
    return contents(read_bucket(store, bucket))


@pytest.mark.parametrize("words", [(), ("--delete", "--yes", "--make-equal=box")])
@blocking
def test_amazon_gets_checksums_for_locked_parts_and_keeps_its_default_protections(here, there, words):
    def amazon(request):
        if request.method == "PUT" and "partNumber" in request.query and "content-md5" not in request.headers:
            return refusal(400, "InvalidRequest")
        if "encryption" in request.query:
            return HttpResponse(200, {}, DEFAULT_ENCRYPTION if request.method == "GET" else b"")
        response = request.forward()
        if (request.method, request.path, request.query) == ("PUT", "/box", {}):
            exporting.block_public_access(there, "box")
        return response

    put(here, "/box", headers=WITH_LOCK)
    upload(here, "/box/parts", [b"part"], HOLD)
    with proxy(there, amazon) as target:
        assert [export(here, target, *words)["sent"] for _ in range(2)] == [1, 0]
    found = read_bucket(there, "box")
    assert found.objects["parts"][0].lock == ("hold",)
    assert ("the public access block", "RestrictPublicBuckets") in found.protections


@blocking
def test_a_store_that_always_has_versioning_gets_the_current_objects(here, there):
    def backblaze(request):
        if b"Suspended" in request.body:
            return refusal(501, "NotImplemented")
        response = request.forward()
        if (request.method, request.path, request.query) == ("PUT", "/box", {}):
            exporting.set_versioning(there, "box")
        return response

    put(here, "/box")
    for key in ("replaced", "deleted"):
        put(here, f"/box/{key}", b"1")
    with proxy(there, backblaze) as target:
        assert [export(here, target)["sent"] for _ in range(2)] == [2, 0]
        put(here, "/box/replaced", b"2")
        here.must("DELETE", "/box/deleted")
        assert (export(here, target, code=8)["only_at_target"], there.must("GET", "/box/replaced").body) == (2, b"2")
        assert export(here, target, "--delete", "--yes")["sent"] == 0
    assert stored(there) == {("replaced", b"2")}


@blocking
def test_cloudflare_gets_current_objects_without_tags_in_parts_of_equal_size(here, there):
    def cloudflare(request):
        if (
            request.query.keys() & {"versioning", "versions", "versionId", "tagging"}
            or "x-amz-tagging" in request.headers
        ):
            return refusal(501, "NotImplemented")
        if request.method == "POST" and "uploadId" in request.query:
            sizes = there.must("GET", request.path, request.query).texts("Part", "Size")
            return len({*sizes[:-1]}) > 1 and refusal(400, "InvalidPart")
        return None

    parts = [random_bytes(size) for size in (5 * MIB, 6 * MIB, 1)]
    put(here, "/box")
    exporting.set_versioning(here, "box")
    put(here, "/box/parts", b"older")
    upload(here, "/box/parts", parts, {"x-amz-tagging": "a=b"})
    with proxy(there, cloudflare) as target:
        for sent in (1, 0):
            report = export(here, target, code=8)
            assert (report["sent"], report["present"], report["in_cluster"], report["errors"]) == (sent, 1, 2, {})
            assert "the tags of objects, which the target does not support (1 object)" in report["left_out"]
    assert stored(there) == {("parts", b"".join(parts))}
    assert not there.must("GET", "/box", {"uploads": ""}).texts("Upload")


@blocking
def test_a_store_that_lists_generations_gets_the_current_objects_once(here, there):
    def google(request):
        response = request.forward()
        if "versions" not in request.query:
            return response
        body = re.sub(rb"\bVersionId>", b"Generation>", response.body)
        return response._replace(body=body.replace(b"ListVersionsResult", b"ListBucketResult"))

    for store in (here, there):
        put(store, "/box")
        exporting.set_versioning(store, "box")
    with proxy(there, google) as target:
        for body in (b"1", b"2"):
            put(here, "/box/key", body)
            assert [export(here, target, "--delete", "--yes", code=8)["sent"] for _ in range(2)] == [1, 0]
    assert stored(there) == {("key", b"1"), ("key", b"2")}


@blocking
def test_a_bucket_whose_name_is_taken_is_exported_under_another_name(here, there):
    def global_names(request):
        return (request.method, request.path) == ("PUT", "/box") and refusal(409, "BucketAlreadyExists")

    put(here, "/box")
    put(here, "/box/page", b"page")
    set_policy(here, "box", statement("Allow", "s3:GetObject", "box/*"))
    with proxy(there, global_names) as target:
        assert "--rename box=NAME" in export(here, target, code=8)["errors"]["box"]
        assert [export(here, target, "--rename", "box=our-box")["sent"] for _ in range(2)] == [1, 0]
        assert export(here, target, "--delete", "--yes", code=8)["deleted"] == 0  # the owner has forgotten --rename
    assert (list_buckets(there), read_bucket(there, "our-box").public) == ({"our-box"}, {("page", b"page")})


@blocking
def test_the_export_goes_on_after_a_key_and_a_bucket_that_fail_and_counts_them(here, there, monkeypatch):
    def fail(request):
        is_broken = request.path == "/first/a" or request.path.startswith("/second")
        return is_broken and refusal(500, "InternalError")._replace(headers={"retry-after": "0"})

    monkeypatch.setattr(attempts, "_BACKOFF", Backoff(0.001, 0.001))
    for name in ("first", "second", "third"):
        for path in (f"/{name}", f"/{name}/a", f"/{name}/b"):
            put(here, path)
    with proxy(there, fail) as target:
        report = export(here, target, code=8)
    assert (report["present"], report["in_cluster"], [*report["errors"]]) == (3, 6, ["first/a", "second"])


@blocking
def test_an_export_says_once_that_it_retries(here, there, monkeypatch):
    def fail(request):
        is_upload = request.method == "PUT" and request.path in ("/box/a", "/box/b")
        return is_upload and refusal(503, "SlowDown")._replace(headers={"retry-after": "0"})

    monkeypatch.setattr(attempts, "_notices", attempts._RetryNotices())
    monkeypatch.setattr(attempts, "_NOTICE_INTERVAL_S", math.inf)
    for path in ("/box", "/box/a", "/box/b"):
        put(here, path)
    with proxy(there, fail) as target:
        done = run_command(here, "export", "s3", target.url, target=target)
        assert done.stderr.count("retrying after an error") == 1, done.output


@blocking
def test_a_plan_for_an_unknown_store_says_what_it_cannot_show(here, there):
    put(here, "/box")
    with proxy(there) as target:
        assert "only the export itself" in run_command(here, "export", "s3", target.url, "--plan", target=target).stderr


def lifecycle(name, action):
    rule = f"<Rule><ID>{name}</ID><Filter/><Status>Enabled</Status>{action}</Rule>"
    return f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()


EXPIRY = lifecycle("logs", "<Expiration><Days>30</Days></Expiration>")
ABORT = "<AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload>"


def rule_ids(store):
    return store.must("GET", "/box", {"lifecycle": ""}).texts("Rule", "ID")


@blocking
def test_settings_that_show_late_are_waited_for(here, there, monkeypatch):
    shown, stale_reads = {}, Counter()

    def amazon(request):
        if len(names := request.query.keys() & {"versioning", "lifecycle"}) != 1:
            return None
        [name] = names
        if request.method != "GET":
            stale_reads[name] = 4
            return None
        stale_reads[name] -= 1
        if stale_reads[name] not in (3, 2, 0):  # one server has the new value before the others
            shown[name, stale_reads[name] < 0] = request.forward()
            return None
        return shown[name, True]

    monkeypatch.setattr(stores, "SETTING_DELAY_S_MAX", 10.0)
    put(here, "/box")
    exporting.set_versioning(here, "box")
    here.must("PUT", "/box", {"lifecycle": ""}, EXPIRY)
    for body in (b"1", b"2", b"3"):
        put(here, "/box/key", body)
    with proxy(there, amazon) as target:
        assert export(here, target)["sent"] == 3
    assert rule_ids(there) == ["logs"]


@blocking
def test_rules_that_the_target_does_not_show_are_reported_and_not_removed(here, there):
    def hides(request):
        return request.method == "GET" and "lifecycle" in request.query and refusal(404, "NoSuchLifecycleConfiguration")

    put(here, "/box")
    here.must("PUT", "/box", {"lifecycle": ""}, EXPIRY)
    with proxy(there, hides) as target:
        assert "does not show it" in str(export(here, target, code=8)["left_out"])
    assert rule_ids(there) == ["logs"]


@pytest.mark.parametrize(("rule", "is_new"), [("Default Multipart Abort Rule", False), ("another store", True)])
@blocking
def test_the_default_rule_of_a_new_bucket_is_not_foreign(here, there, rule, is_new):
    def with_default(request):
        response = request.forward()
        if (request.method, request.path, request.query) == ("PUT", "/box", {}):
            there.must("PUT", "/box", {"lifecycle": ""}, lifecycle(rule, ABORT))
        return response

    put(here, "/box")
    with proxy(there, with_default) as target:
        if not is_new:
            put(target, "/box")
        export(here, target)
        here.must("PUT", "/box", {"lifecycle": ""}, EXPIRY)
        export(here, target)
    assert rule_ids(there) == ["logs"]


@pytest.mark.parametrize("sign", [{"etag": 'W/"1"'}, {"x-goog-stored-content-encoding": "gzip"}])
@blocking
def test_a_compressed_object_is_read_as_it_is_stored(here, there, sign):
    def transcoding(request):
        response = request.forward()
        if response.headers.get("content-encoding") != "gzip" or "accept-encoding" in request.headers:
            return response
        headers = {name: value for name, value in response.headers.items() if name != "content-encoding"}
        return HttpResponse(200, headers | sign, response.body and gzip.decompress(response.body))

    packed = gzip.compress(b"<p>hello</p>" * 100)
    put(here, "/box")
    put(here, "/box/page", packed, {"content-encoding": "gzip"})
    put(there, "/old")
    put(there, "/old/page", packed, {"content-encoding": "gzip"})
    with proxy(there, transcoding) as target:
        assert [export(here, target, "box")["sent"] for _ in range(2)] == [1, 0]
        with S3Client(ConnectionSettings(target.url, *target.key)) as client:
            assert client.call("GET", "/old/page").body() == packed


@blocking
def test_a_key_never_overwrites_the_same_name_in_another_unicode_form(here, there):
    def merging(request):
        if (path := normalize("NFC", unquote(request.path))) == unquote(request.path):
            return None
        return there.send(request.method, path, request.query, request.body)

    composed, decomposed = (normalize(form, "/box/café") for form in ("NFC", "NFD"))
    for store in (here, there):
        put(store, "/box")
    put(there, composed, b"theirs")
    put(here, decomposed, b"ours")
    with proxy(there, merging) as target:
        assert "another Unicode form" in str(export(here, target, code=8)["errors"])
    assert stored(there) == {("café", b"theirs")}
    with proxy(there) as target:
        assert export(here, target, code=8)["sent"] == 1


@blocking
def test_a_key_is_sent_although_its_other_unicode_form_is_too_long(here, there):
    key = "\ud55c" * 120  # 360 bytes, and 1,080 if decomposed
    put(here, "/box")
    put(here, f"/box/{key}", b"1")
    with proxy(there) as target:
        export(here, target)
    assert stored(there) == {(key, b"1")}


@pytest.mark.parametrize("knows_missing_buckets", [False, True])
@blocking
def test_a_bucket_is_created_in_the_region_that_the_target_names(here, there, knows_missing_buckets):
    def regional(request):
        is_creation = (request.method, request.path, request.query) == ("PUT", "/box", {})
        is_elsewhere = "/eu-north-1/" not in request.headers.get("authorization", "/eu-north-1/")
        if is_elsewhere and (is_creation or (knows_missing_buckets and request.path == "/box")):
            return refusal(400, "AuthorizationHeaderMalformed")._replace(headers={"x-amz-bucket-region": "eu-north-1"})
        return (
            is_creation and b">eu-north-1<" not in request.body and refusal(400, "IllegalLocationConstraintException")
        )

    put(here, "/box")
    put(here, "/box/key", b"1")
    with proxy(there, regional) as target:
        assert export(here, target)["sent"] == 1
