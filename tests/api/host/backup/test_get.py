"""Single objects, folders and buckets come out of a full backup: as files, and back into the cluster."""

import hashlib
import json
import os
import shutil
import tarfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.cli.slow_requests import post_long_running_request
from api.client.encryption import customer_key_headers
from api.client.s3 import S3Client, s3_path
from api.client.s3_writes import begin_upload, complete_upload, md5_header, part_element, put_object_subresource
from api.host.backup import version_writer
from api.host.backup.metadata_rows import open_backup_rows
from api.host.backup.objects import open_backup_run
from api.host.backup.opening import open_destination
from api.host.backup.passwords import BackupSecrets
from api.host.backup.to_bucket import plan_key_restore
from api.operator.admin.schema import BackupGet, BackupListing, BackupLs, Extracted
from cluster.errors import Refused
from cluster.limits import MIB
from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.compression import Compression
from metaraft.protocol.encryption import BucketEncryption
from metaraft.protocol.locks import BucketLock, DefaultRetention
from metaraft.protocol.model import ErasureCoded, Replicated, VersionSelector
from metaraft.protocol.queries.objects import ListedVersion
from tests.api.cli.served import invoke
from tests.api.host.backup.site import blocking, body_of, flip, running_site
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS
from tests.seeded import random_bytes
from trilith._client.names import Name

STORED = Path(__file__).parents[3] / "stored"
SSE = {"x-amz-server-side-encryption": "AES256"}
KMS = {"x-amz-server-side-encryption": "aws:kms"}


@asynccontextmanager
async def with_s3(folder):
    async with running_site(folder / "backup") as site, served(site.cluster) as access:
        with S3Client(access) as s3:
            yield site, s3


async def get(site, *words, code=0):
    return json.loads((await site.command("backup", "get", site.folder, *words, "--json", code=code)).stdout)


def files_in(folder):
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def upload(s3, path, parts, headers):
    own_key = {name: value for name, value in headers.items() if "customer" in name}
    upload_id, elements = begin_upload(s3, path, headers), []
    for number, part in enumerate(parts, 3):
        (
            response := s3.send_bytes("PUT", path, part, {"uploadId": upload_id, "partNumber": str(number)}, own_key)
        ).body()
        elements.append(part_element(number, response.headers["etag"].strip('"')))
    complete_upload(s3, path, upload_id, elements, own_key)


def history(s3, bucket, own_key=None):
    """All that a client sees of each version."""
    listed, found = s3.get_xml(f"/{bucket}", {"versions": ""}), []
    for one in (*listed.all("Version"), *listed.all("DeleteMarker")):
        found.append([one.value(name) for name in ("Key", "VersionId", "IsLatest", "LastModified", "ETag")])
        if one.value("ETag"):
            headers = {"x-amz-checksum-mode": "ENABLED", **(own_key if "own" in one.value("Key") else {})}
            query = {"versionId": one.value("VersionId")}
            response = s3.call("GET", s3_path(bucket, one.value("Key")), query=query, headers=headers)
            shown = {
                name: value
                for name, value in response.headers.items()
                if name.lower() != "date" and "-id" not in name.lower()
            }
            found[-1] += [hashlib.sha256(response.body()).hexdigest(), shown]
    return found


async def test_coded_compressed_and_encrypted_objects_come_back_equal(tmp_path, monkeypatch):
    monkeypatch.setattr(version_writer, "RENEWALS_WHEN_FULL", 10**9)
    (key_file := tmp_path / "key").write_bytes(bytes(32))
    own_key, bodies, noise = customer_key_headers(key_file), {}, random_bytes(70_001)

    def fill():
        for kind, asked in {"plain": {}, "sse": SSE, "kms": KMS, "own": own_key}.items():
            headers = asked | {"x-amz-meta-kind": kind, "x-amz-tagging": "a=b", "cache-control": "no-store"}
            for body in (b"", b"short", noise, noise + bytes(MIB)):
                s3.send_bytes("PUT", f"/all/{kind}/{len(body)}", body, {}, headers).body()
                bodies[f"{kind}/{len(body)}"] = body
            parts = [bytes(5 * MIB)] * (kind == "sse") + [noise]
            upload(s3, f"/all/{kind}/parts", parts, headers)
            bodies[f"{kind}/parts"] = b"".join(parts)
        for method in ("PUT", "DELETE", "PUT", "DELETE"):
            s3.send_bytes(method, "/all/gone", b"", {}).body()

    async with with_s3(tmp_path) as (site, s3):
        await site.commit(CreateBucket("all", ACCESS, ErasureCoded(2, 1), compression=Compression(True, True)))
        await site.commit(SetVersioning("all", "enabled"))
        await site.commit(CreateBucket("sealed", ACCESS, Replicated(3), encryption=BucketEncryption("s3")))
        await blocking(fill)
        await site.add()
        assert (await get(site, "all", "--into", "copy"))["restored"] == len(bodies)
        assert await blocking(history, s3, "copy", own_key) == await blocking(history, s3, "all", own_key)
        assert (await get(site, "all", "--into", "copy"))["versions"] == 0
        await get(site, "all/plain/", "--into", "sealed")
        sealed = await blocking(history, s3, "sealed")
        assert len(sealed) == 5
        for key, *_, digest, headers in sealed:
            assert (digest, "AES256" in headers.values()) == (hashlib.sha256(bodies[key]).hexdigest(), True)
        shutil.copy(site.base / "cluster.key", tmp_path)
    words = ("backup", "get", site.folder, "all", tmp_path / "out")
    said = (await blocking(invoke, *words, code=8)).stderr
    assert (said.count("--cluster-key-file"), said.count("--customer-key")) == (10, 5)
    await blocking(invoke, *words, "--cluster-key-file", tmp_path / "cluster.key", "--customer-key", key_file)
    assert files_in(tmp_path / "out") == bodies


@pytest.mark.parametrize("is_versioned", [pytest.param(False, marks=pytest.mark.exhaustive), True])
async def test_deleted_and_lost_objects_return_and_newer_ones_stay_unless_told(tmp_path, is_versioned):
    async with with_s3(tmp_path) as (site, s3):
        if is_versioned:
            await site.commit(SetVersioning("default", "enabled"))
        await site.put("a", "a1", "lost", "newer")
        before, first = await blocking(history, s3, "default"), (await site.add()).run.name
        await site.delete("a", "a1")
        await site.lose("lost")
        await site.add()
        await get(site, "default/a", "--into", "default", code=3)
        options = ("--into", "default", "--run", first)
        assert (await get(site, "default/a", *options))["restored"] == 1
        assert (await get(site, "default", *options))["restored"] == 2
        assert await blocking(history, s3, "default") == before
        await site.cluster.put("/objects/newer", b"edited")
        assert (await get(site, "default", *options))["newer_keys"] == ["newer"]
        assert (await site.cluster.get("/objects/newer")).body == b"edited"
        assert [(await get(site, "default", *options, "--overwrite"))["versions"] for _ in range(2)] == [1, 0]
        await site.assert_readable("newer")


async def test_no_previous_version_goes_above_a_later_one_even_if_the_current_one_fails(tmp_path):
    async with with_s3(tmp_path) as (site, s3):
        await site.commit(SetVersioning("default", "enabled"))
        await site.cluster.put("/objects/a", b"first")
        first = (await blocking(history, s3, "default"))[0][1]
        await site.put("a", "gone")
        await site.delete("gone")
        await site.add()
        await blocking(lambda: s3.send_bytes("DELETE", "/default/a", b"", {"versionId": first}).body())
        options, before = ("--into", "default", "--overwrite"), await blocking(history, s3, "default")
        assert (await get(site, "default", *options))["left_out"] == 1
        assert await blocking(history, s3, "default") == before
        await site.put("gone")
        assert [(await get(site, "default", *options))["versions"] for _ in range(2)] == [1, 0]
        await site.cluster.put("/objects/a", b"edited")
        for pack in site.files("packs"):
            pack.unlink()
        await get(site, "default/a", *options, code=8)
        assert (await site.cluster.get("/objects/a")).body == b"edited"
        assert "an earlier version is the current" in str(await get(site, "default/a", "--into", "new", code=8))


async def test_a_served_key_changes_only_to_finish_an_interrupted_restore(tmp_path, monkeypatch):
    def refuse_markers(self, key, version, *rest, write=version_writer.VersionWriter.write):
        if not version.etag:
            raise Refused("Broken", "as if it were killed here")
        return write(self, key, version, *rest)

    async with with_s3(tmp_path) as (site, s3):
        await site.commit(SetVersioning("default", "enabled"))
        await site.put("a")
        await site.delete("a")
        await site.add()
        saved = await blocking(history, s3, "default")
        await site.commit(DeleteObject("default", "a", which=VersionSelector.from_version_id(saved[1][1])))
        assert (await get(site, "default", "--into", "default", code=8))["newer_keys"] == ["a"]
        await site.assert_readable("a")
        with monkeypatch.context() as patch:
            patch.setattr(version_writer.VersionWriter, "write", refuse_markers)
            await get(site, "default/a", "--into", "new", code=8)
        await get(site, "default/a", "--into", "new")
        assert await blocking(history, s3, "new") == saved
        await site.commit(DeleteObject("new", "a", which=VersionSelector.from_version_id(saved[1][1])))
        assert (await get(site, "default/a", "--into", "new", code=8))["newer"] == 1


async def test_an_object_that_a_lifecycle_rule_would_delete_again_is_not_reported_as_restored(tmp_path):
    def expire(when):
        rule = f"<Status>Enabled</Status><Filter><Prefix>tmp/</Prefix></Filter><Expiration>{when}</Expiration>"
        rules = f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>".encode()
        put_object_subresource(s3, "/default", {"lifecycle": ""}, rules)

    async with with_s3(tmp_path) as (site, s3):
        await site.put("a", "tmp/b")
        await site.add()
        await site.delete("a", "tmp/b")
        await blocking(expire, "<Date>2020-01-01T00:00:00Z</Date>")
        done = await get(site, "default", "--into", "default", code=8)
        assert (done["restored"], [(one["key"], one["code"]) for one in done["failures"]]) == (
            1,
            [("tmp/b", "WouldExpire")],
        )
        await blocking(expire, "<Days>9</Days>")
        assert (await get(site, "default/t", "--into", "default", code=1))["error"]["code"] == "PartialName"
        assert (await get(site, "default/t", "--partial-name", "--into", "default"))["restored"] == 1


async def test_a_private_object_goes_into_a_public_bucket_only_if_allowed(tmp_path):
    def publish(bucket, prefix):
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        policy = {"Statement": allow | {"Resource": f"arn:aws:s3:::{bucket}/{prefix}*"}}
        s3.send_bytes("PUT", f"/{bucket}", json.dumps(policy).encode(), {"policy": ""}).body()

    async with with_s3(tmp_path) as (site, s3):
        await site.commit(SetVersioning("default", "enabled"))
        await site.put("open", "wages")
        await blocking(publish, "default", "open")
        await site.add()
        await site.delete("wages")
        await site.cluster.done("PUT", "/buckets/site")
        for bucket in ("site", "default"):
            await blocking(publish, bucket, "")
            failures = (await get(site, "default", "--into", bucket, code=8))["failures"]
            assert [(one["key"], one["code"]) for one in failures] == [("wages", "WouldBePublic")]
            assert (await site.cluster.get(f"/buckets/{bucket}/objects/wages")).status == 404
            assert (await get(site, "default", "--into", bucket, "--allow-public"))["restored"] == 1


async def test_a_bucket_with_versioning_loses_no_null_version(tmp_path):
    async with with_s3(tmp_path) as (site, s3):
        await site.cluster.done("PUT", "/buckets/other")
        await site.cluster.put("/buckets/other/objects/a", b"only here")
        await site.put("a")
        await site.add()
        await site.cluster.put("/objects/a", b"edited")
        for bucket in ("default", "other"):
            await site.commit(SetVersioning(bucket, "enabled"))
        await site.commit(DeleteObject("other", "a"))
        await get(site, "default", "--into", "other", code=8)
        for bucket, body in (("default", b"edited"), ("other", b"only here")):
            assert [(await get(site, "default", "--into", bucket, "--overwrite"))["versions"] for _ in range(2)] == [
                1,
                0,
            ]
            assert (await site.cluster.get(f"/buckets/{bucket}/objects/a")).body == body_of("a")
            assert hashlib.sha256(body).hexdigest() in str(await blocking(history, s3, bucket))


async def test_a_deleted_bucket_comes_back_without_its_links(tmp_path):
    async with with_s3(tmp_path) as (site, _):
        await site.cluster.done("PUT", "/buckets/shared")
        await site.cluster.put("/buckets/shared/objects/a", b"a")
        link = await site.cluster.done("POST", "/buckets/shared/links", {"key": "a", "expires_s": 0})
        await site.add()
        for path in ("/buckets/shared/objects/a", "/buckets/shared"):
            await site.cluster.call("DELETE", path)
        assert (await get(site, "shared", "--into", "shared"))["restored"] == 1
        assert (await site.cluster.call("GET", link["path"], key=None)).status == 403


async def test_a_version_keeps_its_own_lock_or_the_loss_is_reported(tmp_path, monkeypatch):
    async with with_s3(tmp_path) as (site, s3):
        await site.commit(CreateBucket("vault", "", Replicated(3), lock=BucketLock()))
        for key, hold in (("free", "OFF"), ("held", "ON")):
            headers = {"x-amz-object-lock-legal-hold": hold} | md5_header(hashlib.md5(b"x").digest())
            await blocking((await blocking(s3.send_bytes, "PUT", f"/vault/{key}", b"x", {}, headers)).body)
        await site.add()
        await site.commit(CreateBucket("strict", "", Replicated(3), lock=BucketLock(DefaultRetention("COMPLIANCE", 7))))
        with monkeypatch.context() as patch:  # as if the first attempt were killed after each write
            patch.setattr(version_writer.VersionWriter, "_remove_expired_retention", lambda *_: None)
            await get(site, "vault/free", "--into", "strict")
        assert (await get(site, "vault", "--into", "strict"))["notes"] == []
        assert await blocking(history, s3, "strict") == await blocking(history, s3, "vault")
        assert (
            "so 1 of the versions were restored without" in (await get(site, "vault", "--into", "default"))["notes"][0]
        )


@pytest.mark.exhaustive
async def test_a_damaged_file_is_replaced_although_it_has_the_saved_date(tmp_path):
    async with with_s3(tmp_path) as (site, _):
        await site.put("a")
        await site.add()
        await get(site, "default/a", folder := tmp_path / "out")
        before, date_ns = files_in(folder), (folder / "a").stat().st_mtime_ns
        flip(folder / "a")
        os.utime(folder / "a", ns=(date_ns, date_ns))
        assert [(await get(site, "default/a", folder))["restored"] for _ in range(2)] == [1, 0]
        assert files_in(folder) == before


async def test_the_write_of_a_client_during_the_command_stays(tmp_path, monkeypatch):
    def write_first(*arguments, write=version_writer.VersionWriter.write):
        s3.send_bytes("PUT", "/default/a", b"meanwhile", {}).body()
        return write(*arguments)

    async with with_s3(tmp_path) as (site, s3):
        await site.put("a")
        await site.add()
        await site.delete("a")
        monkeypatch.setattr(version_writer.VersionWriter, "write", write_first)
        assert (await get(site, "default", "--into", "default", code=8))["newer"] == 1


@given(st.lists(st.tuples(st.booleans(), st.booleans()), min_size=1, max_size=7), st.integers(1, 7), st.booleans())
def test_a_plan_ends_on_the_saved_version_and_hides_nothing_newer_unless_told(kinds, count, overwrite):
    made = [
        ListedVersion("k", at, False, False, is_marker, at, 0, "", "") for at, (is_marker, _) in enumerate(kinds, 1)
    ]
    saved, live = made[:count], [one for one, (_, is_left) in zip(made, kinds, strict=True) if is_left]
    plan = plan_key_restore(saved[::-1], live[::-1], overwrite=overwrite)
    has_newer = any(not one.delete_marker and one not in saved for one in live)
    serves_other = bool(live) and not live[-1].delete_marker and live[-1] != saved[-1]
    assert (plan is None) == (not overwrite and (has_newer or serves_other))
    assert (plan_key_restore(saved[::-1], live[::-1], overwrite=overwrite, began=0) is None) == (
        not overwrite and has_newer
    )
    if plan is not None:
        after = [one for one in live if one not in plan.markers] + plan.writes + saved[-1:] * plan.again
        assert after[-1] == saved[-1] or (after[-1].delete_marker and saved[-1].delete_marker)
        assert all(one.delete_marker and one not in saved for one in plan.markers)
        assert sum(one not in after for one in saved) == plan.left_out
        assert overwrite or not plan.again
        kept = [one for one in live if one in saved or not one.delete_marker]
        assert all(one == saved[-1] or all(one.revision > other.revision for other in kept) for one in plan.writes)


async def test_no_key_writes_outside_the_folder_and_no_damaged_file_gets_its_name(tmp_path):
    out, outside = tmp_path / "in" / "out", tmp_path / "outside"
    out.mkdir(parents=True)
    outside.mkdir()
    (out / "link").symlink_to(outside)
    (out / "file").symlink_to(outside / "file")
    unsafe = {"../up", "a/../../up", f"{outside}/absolute", "link/through", "a//b", "x" * 300, "a"}
    async with with_s3(tmp_path) as (site, s3):
        for key in (*sorted(unsafe), "a/b", "file", "damaged"):
            body = body_of(key) if key == "damaged" else key.encode()
            await blocking(lambda key=key, body=body: s3.send_bytes("PUT", s3_path("default", key), body, {}).body())
        await site.add()
        flip(*site.files("packs"))
        done = await get(site, "default", out, "--overwrite", code=8)
        assert {one["key"] for one in done["failures"]} == unsafe | {"damaged"}
        assert (files_in(out.parent), files_in(outside)) == ({"out/a/b": b"a/b", "out/file": b"file"}, {})
        assert (await site.record()).failed.code == "BackupDamaged"
        assert (await site.command("backup", "get", site.folder, "default/../up", "-")).stdout == "../up"
        (out / "file").write_text("edited")
        os.utime(out / "file", (2**32, 2**32))
        assert (await get(site, "default/file", out, code=8))["newer"] == 1


def test_the_backups_of_earlier_releases_give_up_their_objects(tmp_path):
    for name in ("full-backup-1", "full-backup-of-cluster-4"):
        with tarfile.open(STORED / f"{name}.tar.xz") as archive:
            archive.extractall(tmp_path / name[-1], filter="data")
    for name in ("plain", "encrypted"):
        done = invoke(
            "backup", "get", tmp_path / "1" / name, "default/a", "-", f"--cluster-key-file={tmp_path}/1/cluster.key"
        )
        assert done.stdout_bytes == body_of("a")
    backup = tmp_path / "4"
    assert "compressed" in json.loads(invoke("backup", "ls", backup, "--json").stdout)["buckets"]
    with (
        open_destination(str(backup), tmp_path, secrets=BackupSecrets(backup / "cluster.key")) as destination,
        open_backup_run(destination, None) as saved,
    ):
        destination.fetch_metadata(saved.run, tmp_path / "metadata")
        with open_backup_rows(tmp_path / "metadata") as rows:
            assert [*saved.rows.scan(b"\0", b"\xff")] == [*rows.scan(b"\0", b"\xff")]
            assert all(saved.rows.get(key) == value for key, value in rows.scan(b"\0", b"\xff"))
        recorded, compared = (STORED / "contents-4.json").read_text(), 0
        for bucket in {*saved.buckets()} - {"renaming", "renamed"}:
            for listed in saved.versions(Name(bucket, "")):
                version = saved.version(bucket, listed)
                if version.size and version.encryption_mode != "customer" and not version.is_archived:
                    assert hashlib.sha256(b"".join(saved.read_content(version))).hexdigest() in recorded, listed
                    compared += 1
    assert compared > 30


@pytest.mark.exhaustive
async def test_the_buckets_of_an_earlier_release_go_into_another_cluster(tmp_path):
    async with with_s3(tmp_path) as (site, s3):
        with tarfile.open(STORED / "full-backup-of-cluster-4.tar.xz") as archive:
            archive.extractall(site.folder, filter="data")
        recorded = (STORED / "contents-4.json").read_text()
        for bucket in ("coded", "compressed", "locked", "preserved", "classes", "site"):
            await get(site, bucket, "--into", bucket, "--cluster-key-file", site.folder / "cluster.key")
            listed = await site.command("backup", "ls", site.folder, bucket, "--versions", "--json")
            versions = await blocking(history, s3, bucket)
            assert {(one["key"], one["version_id"]) for one in json.loads(listed.stdout)["entries"]} == {
                (one[0], one[1]) for one in versions
            }
            assert bucket == "classes" or all(one[5] in recorded for one in versions if one[4])


@pytest.mark.exhaustive
async def test_the_operator_port_opens_only_recorded_destinations(tmp_path):
    async with running_site(tmp_path / "backup") as site, served(site.cluster, operator=True) as access:
        await site.put("in/a")
        await site.add()
        await site.delete("in/a")

        async def post(verb, request, result):
            return await blocking(post_long_running_request, access, f"/backups/{verb}", request, result, changes=False)

        listed = await post("ls", BackupLs(str(site.folder), bucket="default"), BackupListing)
        assert [one.key for one in listed.entries] == ["in/"]
        assert (await post("get", BackupGet(str(site.folder), listed.run, "default", "in/"), Extracted)).restored == 1
        await site.assert_readable("in/a")
        site.folder.rename(tmp_path / "other")
        for folder, refusal in (
            (site.folder, "this host has no backup in"),
            (tmp_path / "other", "no record of a full backup"),
        ):
            with pytest.raises(Refused, match=refusal):
                await post("ls", BackupLs(str(folder)), BackupListing)
