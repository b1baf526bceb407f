"""MinIO, then Trilith with changes of every kind, then MinIO again by `trilith export s3` (docs/move/minio.md)."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from api.operator.minio.admin.encryption import encrypt
from tests.clients.environments import program
from tests.driver import TRILITH, trilith
from tests.folders import DISK, short_folder
from tests.migration.facts import differences, read_facts
from tests.migration.filling import admin, configure, fill, put, upload
from tests.migration.importing import run_import
from tests.migration.killed import FROZEN, kill_all
from tests.migration.stores import ENCODING, KEY_NAME, ROOT, VARIABLES, Service, Store, damage
from tests.polling import block_until
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

RELEASES = ("minio", "minio@2023.08")
SSE, LOCK = "x-amz-server-side-encryption", "x-amz-object-lock"
BYPASS = {"x-amz-bypass-governance-retention": "true"}
MIB = 1024 * 1024
REVOKED = ("viewer", "app", "limited key", "key off", "stopped with a new secret", "wrong secret")


class Site(NamedTuple):
    """A running Trilith, the folder of its cluster, and the keys of all users that it has or had."""

    store: Store
    folder: object
    keys: dict

    def line(self, url, *words, program=TRILITH):
        variables = {"TARGET_ACCESS_KEY_ID": ROOT[0], "TARGET_SECRET_ACCESS_KEY": ROOT[1]}
        environ = os.environ | variables | {"XDG_STATE_HOME": str(self.folder.parent)}
        return {"args": [*program, "export", "s3", url, *words, "--dir", self.folder], "env": environ, "text": True}

    def export(self, target, *words, code=0):
        done = subprocess.run(**self.line(target.url, *words, "--json"), capture_output=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return json.loads(done.stdout)

    def trilith(self, *words):
        return trilith(*words, "--dir", self.folder)


def minio(stack, folder, release="minio", variables=ENCODING):
    store = stack.enter_context(Service([program(release)], [folder], VARIABLES | variables)).ready()
    block_until(lambda: store.send("GET", "/minio/admin/v3/list-canned-policies").status == 200)
    return store


def started(stack, folder, keys):
    return Site(stack.enter_context(Service(TRILITH, [folder], VARIABLES | ENCODING, "--apis=1")).ready(), folder, keys)


@pytest.fixture
def top():
    with short_folder(DISK) as folder:
        yield folder


@pytest.fixture
def stack(top):
    with ExitStack() as stack:
        yield stack


def comparable(store, keys):
    """The facts, without the dashes that MinIO writes in ids, and without the spelling of policies."""
    facts = read_facts(store, {name: key for name, key in keys.items() if name not in REVOKED})
    for name in REVOKED:  # one request for each, because Trilith delays its answers to wrong keys
        facts[f"{name} may read"] = store._replace(key=keys[name]).send("GET", "/plain/a0").status != 403
    for name, value in facts.items():
        if name.endswith((" Version", " DeleteMarker")):
            facts[name] = [[one[0].replace("-", ""), *one[1:]] for one in value]
        elif name.endswith("?policy") and isinstance(value, dict):
            facts[name] = sorted(re.findall(r'"([^"]+)"', json.dumps(value["Statement"])))
    return facts


def call(store, method, name, /, **query):
    store.must(method, f"/minio/admin/v3/{name}", query)


def change_objects(store):
    put(store, "/plain/a0", b"replaced", {"content-type": "application/json", "x-amz-meta-owner": "sales"})
    put(store, "/plain/a-b", "a-b", {"x-amz-meta-only": "the metadata is new"})
    put(store, "/plain/new ü", b"new", {"x-amz-tagging": "k=v", "cache-control": "no-store"})
    put(store, "/plain/new-folder/")
    upload(store, "/plain/new-parts", [random_bytes(5 * MIB), b"end"], {"x-amz-meta-parts": "two"})
    store.must("DELETE", "/plain/sizes/5000")
    store.must("DELETE", "/plain/copy", {"tagging": ""})
    configure(store, "plain/log.txt", "tagging", "Tagging", "<TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet>")
    for bucket in ("versions", "suspended"):
        put(store, f"/{bucket}/null-marker", b"over a marker")
        store.must("DELETE", f"/{bucket}/null-first")
        for number in range(3):
            put(store, f"/{bucket}/new", f"number {number}")
    for key in ("null-between", "null-marker"):
        store.must("DELETE", f"/versions/{key}", {"versionId": "null"})
    marker = store.send("HEAD", "/versions/deleted").headers["x-amz-version-id"]
    store.must("DELETE", "/versions/deleted", {"versionId": marker})
    put(store, "/secret/new", b"by default")
    put(store, "/secret/new-kms", b"kms", {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": KEY_NAME})
    upload(
        store, "/secret/kms-parts", [random_bytes(5 * MIB), b"end"], {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": KEY_NAME}
    )


def upload_with_checksum(store):
    summed = {"x-amz-checksum-algorithm": "SHA256"}
    query = {"uploadId": store.must("POST", "/plain/summed", {"uploads": ""}, b"", summed).value("UploadId")}
    digest = b64encode(hashlib.sha256(b"part").digest()).decode()
    part = store.must("PUT", "/plain/summed", query | {"partNumber": 1}, b"part", {"x-amz-checksum-sha256": digest})
    listed = f"<PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag><ChecksumSHA256>{digest}</ChecksumSHA256>"
    store.must(
        "POST", "/plain/summed", query, f"<CompleteMultipartUpload><Part>{listed}</Part></CompleteMultipartUpload>"
    )


def change_locks(store):
    def retain(key, until):
        body = f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        store.must("PUT", f"/locked/{key}", {"retention": ""}, body, BYPASS)

    configure(store, "locked/held", "legal-hold", "LegalHold", "<Status>OFF</Status>")
    configure(store, "locked/COMPLIANCE", "legal-hold", "LegalHold", "<Status>ON</Status>")
    retain("free", "2098-01-01T00:00:00Z")
    retain("GOVERNANCE", "2090-01-01T00:00:00Z")
    version = store.must("HEAD", "/locked/by-default").headers["x-amz-version-id"]
    store.must("DELETE", "/locked/by-default", {"versionId": version}, headers=BYPASS)
    put(
        store,
        "/locked/new",
        b"new",
        {f"{LOCK}-mode": "COMPLIANCE", f"{LOCK}-retain-until-date": "2097-01-01T00:00:00Z"},
    )


def change_buckets(store):
    store.must("DELETE", "/run/supervisor.lock")
    store.must("DELETE", "/run")
    put(store, "/fresh")
    configure(store, "fresh", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    put(store, "/fresh/key", b"fresh")
    store.must("DELETE", "/public", {"policy": ""})
    store.must("DELETE", "/plain", {"tagging": ""})
    rule = "<ID>new</ID><Status>Enabled</Status><Filter><Prefix>log</Prefix></Filter>"
    rule += "<Expiration><Days>20000</Days></Expiration>"
    configure(store, "plain", "lifecycle", "LifecycleConfiguration", f"<Rule>{rule}</Rule>")
    configure(store, "empty", "tagging", "Tagging", "<TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet>")
    admin(store, "set-bucket-quota", {"bucket": "public"}, {"quota": 200 * MIB, "quotatype": "hard"})


def change_users(store, keys):
    def add_user(name, secret):
        admin(store, "add-user", {"accessKey": name}, {"secretKey": secret, "status": "enabled"}, sealed=True)

    def add_key(name, user):
        admin(
            store,
            "add-service-account",
            None,
            {"targetUser": user, "accessKey": name, "secretKey": "of-a-key"},
            sealed=True,
        )
        keys[f"key {name}"] = name, "of-a-key"

    call(store, "DELETE", "remove-user", accessKey="viewer")
    call(store, "DELETE", "delete-service-account", accessKey=keys["limited key"][0])
    for name in ("newcomer", "app", "stopped"):
        add_user(name, "a-new-secret")
        keys[f"{name} with a new secret"] = name, "a-new-secret"
    for name, policy in (("newcomer", "most"), ("ann", "home"), ("stopped", "readwrite")):
        call(store, "PUT", "set-user-or-group-policy", policyName=policy, userOrGroup=name, isGroup="false")
    for name, user in (("of-newcomer", "newcomer"), ("of-stopped", "stopped"), ("off", "app"), ("of-root", ROOT[0])):
        add_key(name, user)
    store.must(
        "POST",
        "/minio/admin/v3/update-service-account",
        {"accessKey": "off"},
        encrypt(ROOT[1], b'{"newStatus": "off"}'),
    )
    call(store, "PUT", "set-user-status", accessKey="stopped", status="disabled")
    call(store, "PUT", "set-user-status", accessKey="left", status="enabled")
    admin(store, "update-group-members", None, {"group": "team", "members": ["member"], "isRemove": True})
    admin(store, "update-group-members", None, {"group": "team", "members": ["ann"], "isRemove": False})
    call(store, "DELETE", "remove-canned-policy", name="odd")
    rule = {"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": ["arn:aws:s3:::plain/*"]}
    admin(store, "add-canned-policy", {"name": "most"}, {"Version": "2012-10-17", "Statement": [rule]})


def interrupt(site, target, pattern, count):
    """Kill an export just before the request that is the `count`th to match."""
    log, killed = site.folder.parent / "log", [sys.executable, "-m", "tests.migration.killed", pattern, str(count)]
    line = site.line(target.url, "--delete", "--bypass", "--yes", program=killed)
    with log.open("w") as file, subprocess.Popen(**line, stderr=file, stdout=file) as process:
        block_until(lambda: process.poll() is not None or FROZEN in log.read_text())
        assert process.poll() is None, log.read_text()
        kill_all(process.pid)


def changes_of(report):
    return {name: report[name] for name in ("sent", "retagged", "deleted", "identities_set", "identities_removed")}


@pytest.mark.sample("minio", rest="soak")
@pytest.mark.parametrize("release", RELEASES)
def test_minio_gets_the_last_state_on_its_old_volume_and_on_an_empty_one(top, stack, release):
    with ExitStack() as first:
        keys = fill(minio(first, top / "data", release))
    shutil.copytree(top / "data", top / "old")
    site = started(stack, top / "data", keys)
    for change in (change_objects, change_locks, change_buckets):
        change(site.store)
    change_users(site.store, keys)
    if release == "minio":
        upload_with_checksum(site.store)
    last = comparable(site.store, keys)

    old = minio(stack, top / "old", release)
    before = comparable(old, keys)
    assert len(differences(last, before)) > 50
    declined = subprocess.run(**site.line(old.url, "--delete"), input="n\n", capture_output=True, check=False)
    assert declined.returncode == 1
    assert all(name in declined.stdout for name in ("user viewer", "bucket run", "plain/sizes/5000", "policy odd"))
    assert comparable(old, keys) == before

    interrupt(site, old, r"PUT /(fresh|plain)/", 1)
    assert old._replace(key=None).send("GET", "/public/page").status == 403
    for revoked in ("viewer", "app", "limited key"):
        assert old._replace(key=keys[revoked]).send("GET", "/plain/a0").status == 403
    interrupt(site, old, r"PUT /plain/new-parts\?partNumber=2", 1)
    interrupt(site, old, r"PUT /minio/admin/v3/set-user-or-group-policy", 2)
    assert site.export(old, "--delete", "--bypass", "--yes")["sent"] == 0
    assert differences(last, comparable(old, keys)) == {}

    empty = minio(stack, top / "empty", release)
    interrupt(site, empty, r"PUT /versions/", 3)
    report = site.export(empty)
    assert 0 < report["sent"] < report["equal"]
    assert differences(last, comparable(empty, keys)) == {}

    version = site.store.must("HEAD", "/versions/new").headers["x-amz-version-id"]
    for target in (old, empty):
        assert target.must("GET", "/versions/new", {"versionId": version}).body == b"number 2"
        assert not any(changes_of(site.export(target, "--delete", "--yes")).values())


def test_without_delete_the_target_keeps_what_only_it_has_and_does_not_publish_it(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    put(site.store, "/box")
    put(site.store, "/box/both", b"older")
    site.trilith("bucket", "set", "box", "--access", "public-read")
    for path in ("/box", "/box/both", "/box/theirs", "/other"):
        put(target, path, b"newer" * (path.count("/") - 1))
    admin(target, "add-user", {"accessKey": "theirs"}, {"secretKey": "their-secret", "status": "enabled"}, sealed=True)
    put(target, "/vault", headers={"x-amz-bucket-object-lock-enabled": "true"})
    put(
        target, "/vault/kept", b"x", {f"{LOCK}-mode": "COMPLIANCE", f"{LOCK}-retain-until-date": "2097-01-01T00:00:00Z"}
    )

    report = site.export(target, code=8)
    assert (report["only_at_target"], [*report["errors"]]) == (1, ["box/both"])
    assert [line.partition(":")[0] for line in report["left_out"]] == ["other", "vault", "box", "user theirs"]
    assert target.must("GET", "/box/both").body == b"newer"
    assert target._replace(key=None).send("GET", "/box/theirs").status == 403

    report = site.export(target, "--delete", "--yes", code=8)
    assert (changes_of(report), [*report["kept"]]) == (
        dict.fromkeys(changes_of(report), 0),
        ["box/theirs version null"],
    )
    assert target._replace(key=("theirs", "their-secret")).send("GET", "/box").value("Code") == "AccessDenied"

    named = [f"--make-equal={name}" for name in ("box", "other", "vault")]
    report = site.export(target, "--delete", *named, "--make-users-equal", "--bypass", "--yes", code=8)
    assert ([name.partition(" ")[0] for name in report["errors"]], report["identities_removed"]) == (["vault/kept"], 1)
    assert target._replace(key=None).must("GET", "/box/both").body == b"older"
    assert [target.send("HEAD", path).status for path in ("/box/theirs", "/other", "/vault/kept")] == [
        404,
        404,
        200,
    ]


@pytest.mark.parametrize("count", [1, 6])
def test_delete_spares_the_objects_that_the_takeover_has_left_out(top, stack, count):
    with ExitStack() as first:
        put(old := minio(first, top / "data"), "/box")
        for key in ("deleted", *range(count)):
            put(old, f"/box/{key}", random_bytes(200_000))
    for key in range(count):
        damage(top / "data", f"box/{key}")
    variables = VARIABLES | ENCODING | {"TRILITH_ACCEPT_LOSSES": str(count)}
    site = Site(stack.enter_context(Service(TRILITH, [top / "data"], variables, "--apis=1")).ready(), top / "data", {})
    site.store.must("DELETE", "/box/deleted")
    report = site.export(target := minio(stack, top / "data"), "--delete", "--yes", code=8)
    assert (report["deleted"], [*report["kept"]]) == (1, [f"box/{key} version null" for key in range(count)])
    assert [target.send("HEAD", f"/box/{key}").status for key in ("deleted", 0)] == [404, 200]


def test_a_rollback_spares_what_minio_has_received_after_the_takeover(top, stack):
    def add(store, name):
        for path in (f"/{name}", f"/box/{name}"):
            put(store, path)
        admin(store, "add-user", {"accessKey": name}, {"secretKey": "their-secret", "status": "enabled"}, sealed=True)

    with ExitStack() as first:
        put(old := minio(first, top / "data"), "/box")
        add(old, "early")
    site = started(stack, top / "data", {})
    for path in ("/early", "/box/early"):
        site.store.must("DELETE", path)
    call(site.store, "DELETE", "remove-user", accessKey="early")
    add(target := minio(stack, top / "data"), "late")
    site.export(target, "--delete", "--yes", code=8)
    for name, status in (("early", 404), ("late", 200)):
        user = target.send("GET", "/minio/admin/v3/user-info", {"accessKey": name})
        assert {user.status, *(target.send("HEAD", path).status for path in (f"/{name}", f"/box/{name}"))} == {status}


def test_a_rollback_after_an_import_deletes_what_the_import_has_copied(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    for path in ("/box", "/box/deleted", "/box/replaced", "/gone", "/gone/key"):
        put(target, path, b"old" * (path.count("/") - 1))
    run_import(top / "data", "s3", target.url)
    put(target, "/box/late", b"late")
    put(site.store, "/box/replaced", b"new")
    for path in ("/box/deleted", "/gone/key", "/gone"):
        site.store.must("DELETE", path)
    assert [*site.export(target, "--delete", "--yes", code=8)["kept"]] == ["box/late version null"]
    assert [target.send("HEAD", path).status for path in ("/box/deleted", "/gone", "/box/late")] == [404, 404, 200]
    assert target.must("GET", "/box/replaced").body == b"new"


def test_encrypted_objects_arrive_in_plain_text_only_on_request(top, stack):
    site, bare = started(stack, top / "data", {}), minio(stack, top / "bare", variables={})
    put(site.store, "/box")
    put(site.store, "/box/plain", b"plain")
    put(site.store, "/box/small", b"secret", {SSE: "AES256"})
    upload(site.store, "/box/parts", [b"secret"], {SSE: "aws:kms"})

    errors = site.export(bare, code=8)["errors"]
    assert {name: why.partition(":")[0] for name, why in errors.items()} == dict.fromkeys(
        ("box/small", "box/parts"), "CannotEncrypt"
    )
    assert not any(b"secret" in file.read_bytes() for file in (top / "bare" / "box").rglob("*") if file.is_file())
    for sent in (2, 0):
        report = site.export(bare, "--unencrypted", code=8)
        assert (report["sent"], report["errors"]) == (sent, {})
        assert report["left_out"] == ["the encryption of objects, as --unencrypted allows (2 objects)"]

    able = minio(stack, top / "able")
    site.export(able)
    site.trilith("kms", "add", "payroll")
    put(site.store, "/box/payroll", b"secret", {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "payroll"})
    assert site.export(able, code=8)["errors"]["box/payroll"].startswith("RestrictedKey")
    site.trilith("kms", "set", "payroll", "--for", "*")
    site.trilith("bucket", "set", "box", "--encrypt", "--existing")
    block_until(lambda: SSE in site.store.must("HEAD", "/box/plain").headers)
    report = site.export(able, code=8)
    assert report["left_out"] == ["the key payroll, so the target encrypts with a key of its own (1 object)"]
    assert all(SSE in able.must("HEAD", f"/box/{key}").headers for key in ("plain", "small", "parts", "payroll"))


def test_keys_that_minio_cannot_have_are_named_and_its_hidden_keys_are_sent_once(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    site.trilith("settings", "set", "s3.like_minio=false")
    put(site.store, "/box")
    configure(site.store, "box", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    for key in ("a", "/a", "b//c", "a/inner", "a/inner", "a/gone"):
        put(site.store, f"/box/{key}", key)
    site.store.must("DELETE", "/box/a/gone")
    put(site.store, "/box/moved", headers={"x-amz-website-redirect-location": "/a"})
    for sent in (6, 0):
        report = site.export(target, code=8)
        assert (report["sent"], sorted(report["errors"])) == (sent, ["box//a", "box/b//c"])
        assert "x-amz-website-redirect-location" in report["left_out"][-1]
    assert target.must("GET", "/box/a").body == b"a"


def test_the_plan_names_what_minio_would_hide_or_expose(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    for store, path in ((site.store, "/box/dir"), (target, "/box/dir/child")):
        for one in ("/box", "/docs", path):
            put(store, one)
    put(site.store, "/docs/page")
    configure(site.store, "docs", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    site.trilith("bucket", "set", "docs", "--access", "public-read")
    public = _aws(("Allow", "s3:GetObject s3:ListBucket", "docs docs/*", EVERYBODY))
    target.must("PUT", "/docs", {"policy": ""}, public)
    plan, report = site.export(target, "--plan", code=8), site.export(target, code=8)
    assert ([one["objects"] for one in plan["buckets"]], report["sent"]) == ([0, 0], 0)
    assert [*plan["failed"]["first"]] == [*report["errors"]] == ["box/dir", "docs"]
    assert "older versions" in report["errors"]["docs"]
    assert site.export(target, "box", "--delete", "--make-equal=box", "--plan")["buckets"][0]["objects"] == 1


@pytest.mark.soak
def test_a_checksum_that_an_old_release_drops_is_named(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target", "minio@2023.08")
    put(site.store, "/plain")
    upload_with_checksum(site.store)
    [line] = site.export(target, code=8)["left_out"]
    assert "x-amz-checksum-sha256" in line


def _aws(*statements):
    rules = [
        {"Effect": effect, "Action": actions.split(), "Resource": [f"arn:aws:s3:::{one}" for one in places.split()]}
        | more
        for effect, actions, places, more in ((*one, {})[:4] for one in statements)
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": rules})


EVERYBODY = {"Principal": "*"}
POLICIES = {
    "objects": _aws(("Allow", "s3:*", "flat/* deep/*")),
    "current": _aws(("Allow", "s3:GetObject s3:DeleteObject s3:ListBucket", "flat flat/* deep deep/*")),
    "former": _aws(("Allow", "s3:GetObjectVersion", "deep/*")),
    "no-past": _aws(("Allow", "s3:*", "*"), ("Deny", "s3:*Version s3:ListBucketVersions", "deep deep/*")),
    "no-logs": _aws(("Allow", "s3:*", "*"), ("Deny", "s3:ListBucket", "*at")),
    "office": _aws(("Allow", "s3:*", "*", {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}})),
    "tagged": _aws(
        ("Allow", "s3:*", "*"),
        ("Deny", "s3:GetObject", "*", {"Condition": {"Null": {"s3:ExistingObjectTag/a": "true"}}}),
    ),
    "home": _aws(("Allow", "s3:GetObject", "flat/${aws:username}/*")),
    "others": json.dumps({"Statement": {"Effect": "Allow", "NotAction": "s3:PutObject", "Resource": "*"}}),
}
DECLARED = f"""
[bucket.flat]
policy = '{_aws(("Deny", "s3:GetObject", "flat/closed", EVERYBODY), ("Allow", "s3:GetObject", "flat/*", EVERYBODY))}'
[bucket.deep]
versioning = true
policy = '{_aws(("Allow", "s3:GetObject s3:ListBucket", "deep deep/*", EVERYBODY))}'
[bucket.own]
owner = "tenant"
[user.tenant]
account = "tenant"
[user.all]
policies = ["readwrite"]
[user.bounded]
policies = ["readwrite"]
boundary = "readonly"
[user.simple]
rights = {{ flat = ["read", "write", "list", "delete"], deep = ["read", "list", "delete"] }}
[user.whole]
rights = {{ flat = ["all"] }}
[user.prefixed]
rights = {{ "flat/home/" = ["read", "list"] }}
[key.narrow]
user = "all"
secret = "secret-of-narrow"
rights = {{ deep = ["read"] }}
"""
USERS = ("tenant", "all", "bounded", "simple", "whole", "prefixed", *POLICIES)


def allowed(store, version):
    """The requests that a store does not deny. None of them changes anything."""
    absent = "0" * 31 + "1"
    requests = {"groups": ("GET", "/minio/admin/v3/groups")}
    for bucket in ("flat", "deep", "own"):
        requests |= {f"read {bucket}/{key}": ("GET", f"/{bucket}/{key}") for key in ("key", "closed", "home/key")}
        requests |= {f"{what} {bucket}": ("GET", f"/{bucket}", {what: ""}) for what in ("versioning", "policy")}
        requests[f"list {bucket}"] = "GET", f"/{bucket}", {"list-type": "2"}
        requests[f"list {bucket}/home/"] = "GET", f"/{bucket}", {"list-type": "2", "prefix": "home/"}
        requests[f"write {bucket}"] = "PUT", f"/{bucket}/new", {"partNumber": "1", "uploadId": absent}, b"x"
    requests["delete flat"] = "DELETE", "/flat/absent"
    requests["versions"] = "GET", "/deep", {"versions": ""}
    requests["read a version"] = "GET", "/deep/key", {"versionId": version}
    requests["delete a version"] = "DELETE", "/deep/absent", {"versionId": absent}
    return {name for name, request in requests.items() if store.send(*request).status not in (401, 403)}


@pytest.mark.sample("minio", rest="soak")
@pytest.mark.parametrize("release", RELEASES)
def test_nobody_may_do_more_in_minio_and_who_may_do_less_is_named(top, stack, release):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target", release)
    declared = DECLARED + "".join(f'[key.key-{name}]\nuser = "{name}"\nsecret = "secret-of-{name}"\n' for name in USERS)
    for name, text in POLICIES.items():
        declared += f"[policy.{name}]\ndocument = '{text}'\n[user.{name}]\npolicies = ['{name}']\n"
    (top / "site.toml").write_text(declared)
    site.trilith("apply", top / "site.toml")
    for bucket in ("flat", "deep", "own"):
        for key in ("key", "closed", "home/key"):
            put(site.store, f"/{bucket}/{key}", b"x")
    version = put(site.store, "/deep/key", b"y")

    report = site.export(target, code=8)
    assert [*report["errors"]] == ["flat/closed"]  # the Deny covers the root key too
    keys = {name: (f"key-{name}", f"secret-of-{name}") for name in USERS}
    narrower = set()
    for name, key in (keys | {"narrow": ("narrow", "secret-of-narrow"), "anonymous": None}).items():
        here, there = (allowed(store._replace(key=key), version) for store in (site.store, target))
        assert there <= here, name
        by_bucket_policies = allowed(site.store._replace(key=None), version) if key else set()
        narrower |= {name} if here - there - by_bucket_policies else set()
    assert narrower == {"anonymous", "bounded", "former", "others", "tagged"}
    named = " ".join(report["left_out"])
    assert all(f" {name}:" in named for name in (*narrower - {"anonymous"}, "current", "office", "no-past"))
    assert "deep: in the policy: s3:ListBucket" in named
    assert not any(name in named for name in ("simple", "whole", "objects", "home", "narrow"))
    assert not any(changes_of(site.export(target, code=8)).values())


def test_a_delete_marker_that_an_object_replaces_does_not_count_as_deleted(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    put(site.store, "/docs")
    configure(site.store, "docs", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    put(site.store, "/docs/page", b"draft")
    configure(site.store, "docs", "versioning", "VersioningConfiguration", "<Status>Suspended</Status>")
    site.store.must("DELETE", "/docs/page")
    site.export(target)
    put(site.store, "/docs/page", b"page")
    report = site.export(target)
    assert (report["sent"], report["deleted"], target.must("GET", "/docs/page").body) == (1, 0, b"page")


def test_a_public_bucket_does_not_open_the_versions_that_only_the_target_keeps(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    put(target, "/docs")
    configure(target, "docs", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    put(site.store, "/docs")
    site.trilith("bucket", "set", "docs", "--access", "public-read")
    current = _aws(("Allow", "s3:GetObject s3:ListBucket", "docs docs/*"))
    declared = f"[policy.current]\ndocument = '{current}'\n[user.ann]\npolicies = ['current']\n"
    (top / "site.toml").write_text(declared + "[key.of-ann]\nuser = 'ann'\nsecret = 'secret-of-ann'\n")
    site.trilith("apply", top / "site.toml")
    for body in (b"draft", b"page"):
        put(site.store, "/docs/page", body)
        assert subprocess.run(**site.line(target.url), capture_output=True, check=False).returncode == 8
    older = target.must("GET", "/docs", {"versions": ""}).texts("Version", "VersionId")[1]
    for reader in (target._replace(key=key) for key in (None, ("of-ann", "secret-of-ann"))):
        assert reader.send("GET", "/docs/page").body == b"page"
        assert reader.send("GET", "/docs/page", {"versionId": older}).status == 403
        assert reader.send("GET", "/docs", {"versions": ""}).status == 403


def test_a_public_bucket_with_versions_arrives_without_its_listing_and_the_export_says_how_to_go_on(top, stack):
    site, target = started(stack, top / "data", {}), minio(stack, top / "target")
    put(site.store, "/docs")
    configure(site.store, "docs", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
    put(site.store, "/docs/page", b"page")
    site.trilith("bucket", "set", "docs", "--access", "public-read")
    done = subprocess.run(**site.line(target.url), capture_output=True, check=False)
    assert done.returncode == 8
    assert "allow s3:ListBucket in MinIO after the last export\nall objects were copied; you can" in done.stdout
    assert [target._replace(key=None).send("GET", path).status for path in ("/docs/page", "/docs")] == [200, 403]
