"""docs/move/import-export.md with a real MinIO: `mc` fills it, and reads both stores. conda-forge has both programs."""

import json
import shutil
from functools import partial

import pytest

from tests.clients.files import large_file
from tests.clients.minio_server import SECRET, minio
from tests.clients.programs import Client, Programs
from tests.clients.scenarios.steps import MIB, new_name

__all__ = ["minio"]  # a fixture


pytestmark = [
    pytest.mark.clients,
    pytest.mark.skipif(not (shutil.which("minio") and shutil.which("mc")), reason="needs minio and mc on PATH"),
]


def test_buckets_and_users_of_minio_are_imported(programs: Programs, minio: str) -> None:
    mc = Client(programs, "mc", "--config-dir", programs.home / "mc")
    endpoint, bucket = programs.store.access.endpoint, new_name("import")
    importing = partial(programs.trilith, "import")
    old, new = f"old/{bucket}", f"new/{bucket}"
    large_file(mc.folder / "large", 17 * MIB)
    (mc.folder / "text").write_text("text" * 5000)
    mc("mb", "--with-versioning", old)
    mc("cp", "--enc-s3", old, "large", old)
    mc("cp", "text", f"{old}/ü +.txt")
    mc("rm", f"{old}/ü +.txt")
    mc("cp", "--attr", "Content-Disposition=ü;a=b", "--tags", "c=d", "text", f"{old}/ü +.txt")
    mc("ilm", "rule", "add", "--expire-days", "30", old)
    statement = {"Sid": "a b", "Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{bucket}/*"]}
    (mc.folder / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    mc("admin", "policy", "create", "old", bucket, "policy")
    mc("admin", "user", "add", "old", "moved-user", SECRET)
    mc("admin", "policy", "attach", "old", bucket, "--user", "moved-user")
    mc("admin", "user", "svcacct", "add", "old", "moved-user", "--access-key", "moved-key", "--secret-key", SECRET)
    mc("admin", "cluster", "iam", "export", "old")

    operator = programs.store.roles.access(operator=True).endpoint
    importing("iam", "old-iam-info.zip", "--endpoint", endpoint, "--operator-endpoint", operator)
    assert "lifecycle rules" not in importing("s3", minio, "--endpoint", endpoint, "--plan")
    assert importing("s3", minio, "--endpoint", endpoint).startswith("4 objects copied")
    assert importing("s3", minio, "--endpoint", endpoint).startswith("0 objects copied")

    def described(place: str) -> list[object]:
        versions = map(json.loads, mc("ls", "--versions", "--json", place).splitlines())
        metadata = json.loads(mc("stat", "--json", f"{place}/ü +.txt"))["metadata"]
        tags = json.loads(mc("tag", "list", "--json", f"{place}/ü +.txt"))["tagset"]
        return [metadata, tags, *((each["key"], each["size"], each["etag"]) for each in versions)]

    programs.environ["MC_HOST_new"] = endpoint.replace("//", f"//moved-key:{SECRET}@")
    assert described(new) == described(old)
    mc("mirror", new, "back")
    for name, key in (("large", "large"), ("text", "ü +.txt")):
        assert (mc.folder / "back" / key).read_bytes() == (mc.folder / name).read_bytes()


def test_encrypted_objects_and_the_default_of_their_bucket_are_imported(programs: Programs, minio: str) -> None:
    mc = Client(programs, "mc", "--config-dir", programs.home / "mc")
    trilith, access = programs.trilith, programs.store.access
    programs.environ["MC_HOST_new"] = access.endpoint.replace("//", f"//{access.access_key}:{access.secret_key}@")
    bucket = new_name("encrypted")
    old, new = f"old/{bucket}", f"new/{bucket}"
    large_file(mc.folder / "large", 17 * MIB)
    (mc.folder / "text").write_text("text")
    mc("mb", old)
    mc("encrypt", "set", "sse-kms", "key", old)
    mc("cp", "large", "text", old)
    mc("cp", "--enc-s3", old, "text", f"{old}/s3")
    trilith("kms", "add", "key", "--endpoint", programs.store.roles.access(operator=True).endpoint)
    assert trilith("import", "s3", minio, bucket, "--endpoint", access.endpoint).startswith("3 objects copied")
    assert trilith("import", "s3", minio, bucket, "--endpoint", access.endpoint).startswith("0 objects copied")
    assert "encryption SSE-KMS, key " in trilith("bucket", "show", bucket, "--endpoint", access.endpoint)
    mc("mirror", new, "back")
    for name, key, mode in (("large", "large", "aws:kms"), ("text", "text", "aws:kms"), ("text", "s3", "AES256")):
        assert (mc.folder / "back" / key).read_bytes() == (mc.folder / name).read_bytes()
        assert json.loads(mc("stat", "--json", f"{new}/{key}"))["metadata"]["X-Amz-Server-Side-Encryption"] == mode


def test_mc_sets_the_lifecycle_rules_of_minio_and_an_import_copies_them(programs: Programs, minio: str) -> None:
    mc = Client(programs, "mc", "--config-dir", programs.home / "mc")
    trilith, access = programs.trilith, programs.store.access
    programs.environ["MC_HOST_new"] = access.endpoint.replace("//", f"//{access.access_key}:{access.secret_key}@")
    own, imported, from_file = (new_name("ilm") for _ in range(3))
    places = (f"new/{own}", f"old/{imported}")
    for place in places:
        mc("mb", place)
        for options in (
            "--expire-days 30",
            "--prefix logs/ --expire-delete-marker --noncurrent-expire-days 7 --noncurrent-expire-newer 3",
            "--prefix tmp/ --tags a=1 --size-gt 1KiB --size-lt 1MiB --expire-days 1",
            "--tags b=2 --noncurrent-expire-newer 2",
        ):
            mc("ilm", "rule", "add", *options.split(), place)

    def rules(place: str) -> list[object]:
        return [rule | {"ID": ""} for rule in json.loads(mc("ilm", "rule", "export", place))["Rules"]]

    expected = rules(f"old/{imported}")
    (mc.folder / "rules.json").write_text(mc("ilm", "rule", "export", f"old/{imported}"))
    mc("mb", f"new/{from_file}")
    trilith("lifecycle", "set", from_file, "rules.json", "--endpoint", access.endpoint)
    mc("ilm", "rule", "add", "--prefix", "all/", "--expire-days", "9", "--expire-all-object-versions", places[1])
    assert "ExpiredObjectAllVersions" in trilith("import", "s3", minio, "--endpoint", access.endpoint, "--plan")
    trilith("import", "s3", minio, "--endpoint", access.endpoint, refused="ExpiredObjectAllVersions")
    assert rules(f"new/{own}") == rules(f"new/{from_file}") == rules(f"new/{imported}")[:-1] == expected


def test_mc_locks_as_in_minio_and_an_import_copies_the_locks(programs: Programs, minio: str) -> None:
    mc = Client(programs, "mc", "--config-dir", programs.home / "mc")
    trilith, access = programs.trilith, programs.store.access
    programs.environ["MC_HOST_new"] = access.endpoint.replace("//", f"//{access.access_key}:{access.secret_key}@")
    own, imported = new_name("lock"), new_name("lock")
    large_file(mc.folder / "large", 17 * MIB)
    (mc.folder / "text").write_text("text")
    keys = ("free", "held", "large", "by-default")
    for place in (f"new/{own}", f"old/{imported}"):
        mc("mb", "--with-lock", place)
        for key in keys[:3]:
            mc("cp", "large" if key == "large" else "text", f"{place}/{key}")
        mc("legalhold", "set", f"{place}/held")
        mc("retention", "set", "compliance", "2d", f"{place}/large")
        mc("retention", "set", "--default", "governance", "30d", place)
        mc("cp", "text", f"{place}/by-default")

    def locks(place: str, *names: str) -> list[object]:
        default = json.loads(mc("retention", "info", "--default", "--json", place))
        found = [json.loads(mc("stat", "--json", f"{place}/{key}"))["metadata"] for key in keys]
        wanted = [f"X-Amz-Object-Lock-{name}" for name in ("Mode", "Legal-Hold", *names)]
        return [default["mode"], default["validity"], *([each.get(name) for name in wanted] for each in found)]

    assert trilith("import", "s3", minio, "--endpoint", access.endpoint).startswith("4 objects copied")
    assert locks(f"new/{own}") == locks(f"old/{imported}")
    assert locks(f"new/{own}")[2:] == [[None, None], [None, "ON"], ["COMPLIANCE", None], ["GOVERNANCE", None]]
    mc("retention", "set", "compliance", "9d", f"old/{imported}/large")
    trilith("import", "s3", minio, "--endpoint", access.endpoint, "--tags")
    assert locks(f"new/{imported}", "Retain-Until-Date") == locks(f"old/{imported}", "Retain-Until-Date")
    assert "ON" in mc("legalhold", "info", f"new/{own}/held")
    mc("rm", "--versions", "--force", f"new/{own}/large", refused="object lock")
    mc("rm", "--versions", "--force", "--bypass", f"new/{own}/by-default")
