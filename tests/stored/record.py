"""Records the release whose program runs it: a cluster with its contents, set hashes and full backup, and the volumes.

The releases from number 4 on were recorded so. Enter the release in `releases.py`, and add a function that writes what
its level adds. Then, as root in a checkout of its commit, with this folder in place of its `tests/stored`:

    unshare --mount .venv/bin/python -m tests.stored.record /tmp/six

A member keeps a mirror only on another drive than its own, so the script mounts a tmpfs for each drive. The cluster has
what `make_3.py` writes, without the unfinished work, and the additions of each later level.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import trio

from chaos.harness.local_cluster import NO_USER_STATE_ENV, LocalCluster
from cluster.config import FILE_NAME
from cluster.limits import MIB
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.ports import free_loopback_ports
from metaraft.rows.schema import Kind
from tests.driver import Http
from tests.long_timeouts import use_long_timeouts
from tests.polling import TIMEOUT_S, block_until
from tests.stored import make, set_hashes, volumes
from tests.stored.contents import formatted, read_contents
from tests.stored.make_3 import LARGE, PARTS, SHORT, Filling
from tests.stored.releases import RELEASES
from trilith import __version__
from trilith._client.settings import ConnectionSettings

HERE = Path(__file__).parent

NUMBER = 1 + [release.version for release in RELEASES].index(__version__)
LEVEL = RELEASES[NUMBER - 1].level


def make_cluster(folder: Path, backup: Path) -> None:
    """Store a cluster, and its full backup with the two key files that a restore takes."""
    cluster = LocalCluster(folder)
    cluster.run_command("init", str(folder), "--members=1", "--apis=1", "--transport=tcp", "--port=0", "--admin-port=0")
    for name in ("chunk-1", "chunk-3"):  # `fill_2` deletes the folder of chunk-2
        disk = (folder / name).rename(folder.with_name(name))
        _mount_drive(folder / name)
        shutil.copytree(disk, folder / name, dirs_exist_ok=True)
    plain = (folder / FILE_NAME).read_text()
    use_long_timeouts(folder)
    backup.mkdir()
    with cluster:
        make.fill_2(str(folder))
        filling = Filling(cluster)
        filling.encryption()
        filling.locks()
        filling.classes()
        filling.snapshots()
        filling.settings()
        filling.targets()
        filling.bucket("renaming")
        _fill_level_4(filling)
        if LEVEL >= 5:
            _fill_level_5(filling)
        if LEVEL >= 6:
            _fill_level_6(filling)
        if LEVEL >= 7:
            _fill_level_7(filling)
        (password := folder.with_name("password")).write_text("chosen-for-the-backups")
        filling.run(f"backup add {backup} --password-file {password}")
        password.unlink()
        filling.run("process stop steward-1")
        if LEVEL >= 5:
            _commit_level_5(filling)
        if LEVEL >= 6:
            _commit_level_6(filling)
        (HERE / f"contents-{NUMBER}.json").write_text(formatted(read_contents(str(folder), LEVEL)))
        _wait_for_mirrors(folder)
    (folder / FILE_NAME).write_text(plain)
    make.pack(str(folder), str(HERE / f"cluster-{NUMBER}.tar.xz"))
    set_hashes.record(f"cluster-{NUMBER}")
    for name in ("cluster.key", "credentials.json"):
        shutil.copy(folder / name, backup)
    make.pack(str(backup), str(HERE / f"full-backup-of-cluster-{NUMBER}.tar.xz"))


def _fill_level_4(filling: Filling) -> None:
    """Packs, compressed objects, an inventory and rate limits."""
    filling.bucket("compressed", compression={"compress": True, "encrypted": True})
    filling.put("compressed", "short")
    filling.put("compressed", "several frames", LARGE)
    filling.put("compressed", "encrypted", LARGE, ServerSideEncryption="AES256")
    filling.upload("compressed", "assembled", PARTS)
    filling.upload("compressed", make.UNFINISHED, (SHORT,))
    filling.bucket("reports", limits={"requests_per_s": 5000})
    filling.operator("PUT", "/users/ann/limits", {"requests_per_s": 6000})
    filling.run("inventory add compressed reports")
    filling.run("inventory run compressed")
    filling.run("replication verify replicating")


def _fill_level_5(filling: Filling) -> None:
    """Versions with given ids, dates and ETags, their replicas, a policy of MinIO, a Redis target and a capacity."""
    root, send = filling.cluster.access(), make.Cluster(filling.folder).s3
    filling.bucket("originals", versioning={"versioning": "enabled"}, feed={"feed": True})
    filling.bucket("originals-replica", versioning={"versioning": "enabled"})
    login = {"user": root.access_key, "secret": root.secret_key}
    filling.operator("POST", "/targets", {"name": "third", "url": f"s3+{root.endpoint}/originals-replica", **login})
    filling.run("replication add originals third")

    def given(key: str, etag: str = "") -> dict[str, str]:
        return {"x-trilith-original": f"id={make.GIVEN_IDS[key]}&date=1600000000123&etag={etag}"}

    filling.put("originals", "inline", b"older")
    send("PUT", "/originals/inline", b"given", headers=given("inline") | {"x-trilith-quiet": "true"})
    send("PUT", "/originals/chunk", SHORT, headers=given("chunk", "an-etag-of-another-store"))
    send("PUT", "/originals/null", b"null", headers=given("null"))
    filling.put("originals", "marker")
    send("DELETE", "/originals/marker", headers=given("marker"))
    upload = {"Bucket": "originals", "Key": "assembled"}
    upload["UploadId"] = filling.s3.create_multipart_upload(**upload)["UploadId"]
    etags = [filling.s3.upload_part(**upload, PartNumber=number, Body=SHORT)["ETag"] for number in (1, 2)]
    parts = "".join(f"<Part><PartNumber>{n}</PartNumber><ETag>{etag}</ETag></Part>" for n, etag in enumerate(etags, 1))
    completion = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    send("POST", f"/originals/assembled?uploadId={upload['UploadId']}", completion, headers=given("assembled"))
    filling.put("originals", "chunk", b"newer")
    filling.rest("POST", "/buckets/originals/snapshots", {"label": "monday"})
    filling.run("replication list originals --wait")

    read = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::originals/*"]}
    document = json.dumps({"Version": "2012-10-17", "Dialect": "MinIO", "Statement": [read]})
    make.client(filling.folder, "iam").create_policy(PolicyName="of-minio", PolicyDocument=document)
    filling.operator("POST", "/targets", {"name": "redis", "url": "redis://127.0.0.1:1?list=events"})
    filling.operator("POST", "/disks/chunk-3/set", {"capacity": 3 << 30})


def _commit_level_5(filling: Filling) -> None:
    """What otherwise needs an issuer, or disks that share a drive."""
    from api.core.access.external import encode_external_user, web_user_from_claims  # these are the names of dc667c00
    from api.host.session import run_with_cluster
    from metaraft.protocol.commands.disks import ChangeDisk
    from metaraft.protocol.iam.commands import ChangeAccessKey

    key = filling.operator("POST", "/users", {"name": "external"})["access_key"]
    user = web_user_from_claims([("iss", "https://issuer.example"), ("aud", "files"), ("sub", "eve")], ["of-minio"])
    disk = bytes.fromhex(filling.cluster.config.chunkd[0].disk_id)
    commands = ChangeAccessKey(key, external=encode_external_user(user)), ChangeDisk(disk, drive=disk)

    async def commit(meta, _nodes) -> None:
        for command in commands:
            await meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    run_with_cluster(filling.cluster.config, commit)


def _fill_level_6(filling: Filling) -> None:
    """A bucket whose scheme the owner has chosen, with a public folder and revocable links."""
    filling.bucket("linked", {"copies": 2})
    for key in ("public/k", "folder/k", "k"):
        filling.put("linked", key, key.encode())
    filling.rest("PUT", "/buckets/linked/public?folder=public/", {"listing": True})
    filling.rest("POST", "/buckets/linked/links", {"key": "k", "expires_s": 0})
    filling.rest("POST", "/buckets/linked/links", {"key": "folder/", "expires_s": 30000 * 86400})


def _commit_level_6(filling: Filling) -> None:
    """A lifecycle scan that is divided into ranges, of which one is complete, and a replica scan of a single disk.

    The steward starts these only in a large cluster, and would not stop in the middle.
    """
    from api.core.operations.lifecycle.scan import _ScanPosition, split_scan_into_key_ranges
    from api.host.session import run_with_cluster  # these are the names of 1619e5d6
    from api.steward.lifecycle import Expiration, RulesCache
    from metaraft.protocol.calls import MetaCalls
    from metaraft.protocol.commands.lifecycle import ApplyExpiries, ScanStep
    from metaraft.protocol.commands.steward import ReportRepair
    from metaraft.protocol.model import RepairScan
    from metaraft.protocol.queries.lifecycle import GetLifecycle
    from metaraft.protocol.slices import Share

    filling.bucket("expiring")
    for key in make.EXPIRING:
        filling.put("expiring", key, b"")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
    filling.s3.put_bucket_lifecycle_configuration(Bucket="expiring", LifecycleConfiguration={"Rules": [rule]})
    config = filling.cluster.config

    async def commit(meta, nodes) -> None:
        calls, start = MetaCalls(meta, config.timings), msgspec.msgpack.encode(_ScanPosition())
        found = await calls.read(GetLifecycle("expiring"))
        rules = await RulesCache(config.timings.lifecycle_day_s).get(calls.read, "expiring", found.bucket.lifecycle)
        step = ScanStep(
            meta.state_time_ms, 0, start, ranges=await split_scan_into_key_ranges(calls.read, "expiring", rules, start)
        )
        await calls.commit(ApplyExpiries("expiring", found.bucket.lifecycle, (), step))
        await Expiration(meta, config.timings).run_due_scans(Share(0), until=0)
        ranges = (await calls.read(GetLifecycle("expiring"))).scan.ranges
        assert ranges.count(None) == 1 < len(ranges), ranges

        repair = (await nodes.space.read()).repair
        assert repair.count_ms, repair
        scan = RepairScan("counting", disks=(bytes.fromhex(config.chunkd[0].disk_id),))
        await calls.commit(ReportRepair(msgspec.structs.replace(repair, scan=scan)))

    run_with_cluster(config, commit)


def _fill_level_7(filling: Filling) -> None:
    """The token of a standby, and a user and a lifecycle rule above the limits of the lower levels."""
    for line in ("add waiting", "set waiting --bandwidth 10MiB", "add removed", "remove removed"):
        filling.run(f"standby {line}")
    iam = make.client(filling.folder, "iam")
    iam.create_user(UserName="joiner")
    for number in range(11):
        iam.create_group(GroupName=f"team-{number}")
        iam.add_user_to_group(GroupName=f"team-{number}", UserName="joiner")
    filling.bucket("keeping", versioning={"versioning": "enabled"})
    kept = {"NoncurrentDays": 30000, "NewerNoncurrentVersions": 500}
    rule = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": kept}
    filling.s3.put_bucket_lifecycle_configuration(Bucket="keeping", LifecycleConfiguration={"Rules": [rule]})


def make_volume(count: int, parent: Path) -> None:
    """Store the volume of a `trilith server` with `count` folders."""
    folders = [parent / f"d{number}" for number in range(1, count + 1)]
    for folder in folders:
        _mount_drive(folder)
    with _recorded_server(volumes.name_of(count, NUMBER), folders, volumes.VARIABLES) as (url, record):
        volumes.fill_volume(str(folders[0]))
        record()
        _set_domain(folders[0], url)
        volumes.verify_volume(count, url, NUMBER)
        if count > 1:
            _wait_for_mirrors(folders[0])


def make_growing_volume(parent: Path) -> None:
    """Store a volume that was stopped while it grew from one folder to four, with only some objects erasure-coded.

    A low `repair_bytes_per_s` leaves time for the stop. The volume keeps that setting.
    """
    name, folders = f"volume-{NUMBER}-growing", [parent / f"d{number}" for number in range(1, 5)]
    for folder in folders:
        _mount_drive(folder)
    first = str(folders[0])
    with _server(name, folders[:1], volumes.VARIABLES) as (url, record):
        volumes.fill_volume(first)
        for key in ("second", "third"):
            make.client(first, "s3").put_object(Bucket="photos", Key=key, Body=key.encode() + volumes.OBJECTS["file"])
        record()
        make.trilith(first, "settings", "set", f"limits.repair_bytes_per_s={MIB}")
        _set_domain(folders[0], url)
    with _recorded_server(name, folders, volumes.VARIABLES) as (url, _):
        http = Http(ConnectionSettings(url, *volumes.ROOT))
        block_until(
            lambda: http("GET", "/buckets/photos/copies").json.get("rewriting"),
            lambda progress: progress and progress["done"],
            retried=(OSError,),
        )
    assert json.loads((folders[0] / "layout.json").read_text())["is_changing"]
    queued = sum(key[0] == Kind.REWRITE for key in set_hashes.rows_of(folders[0]))
    assert 0 < queued < 4, f"{queued} of the 4 large versions wait for their rewrite"


def _set_domain(folder: Path, url: str) -> None:
    make.trilith(str(folder), "settings", "set", f"s3.domains={volumes.DOMAIN}")
    block_until(lambda: volumes.serves_domain(url), retried=(OSError,))  # the API restarts


def take_over(parent: Path) -> None:
    """Store the volume that a real MinIO has written for `tests/minio_volumes`, after its takeover and a write."""
    from tests.minio_volumes.volumes import ROOT, SECRET, VARIABLES, facts_in, unpack

    (drive,), facts = unpack("one-drive", parent), facts_in(parent)
    shutil.rmtree(drive / "secret/parts.log")  # its encrypted copy would add 5 MiB to the archive
    facts["versions"] = [version for version in facts["versions"] if version[:2] != ["secret", "parts.log"]]
    (parent / "facts.json").write_text(json.dumps(facts))
    with _recorded_server(f"volume-{NUMBER}-of-minio", [drive], VARIABLES) as (url, record):
        make.client_at(url, "s3", (ROOT, SECRET)).put_object(Bucket="versions", Key="deleted", Body=SHORT)
        record()


@contextmanager
def _server(name: str, folders: list[Path], variables: dict[str, str]) -> Iterator[tuple]:
    """The URL of a running server, and a function that writes its contents file."""
    url = f"http://127.0.0.1:{free_loopback_ports(1)[0]}"
    root = variables["MINIO_ROOT_USER"], variables["MINIO_ROOT_PASSWORD"]
    line = [Path(sys.executable).with_name("trilith"), "server", *folders, "--address", url.removeprefix("http://")]
    with subprocess.Popen(line, env=os.environ | NO_USER_STATE_ENV | variables) as server:
        try:
            block_until(lambda: any((folders[0] / inner / ENDPOINTS_FILE).exists() for inner in (".", ".trilith")))
            yield url, lambda: (HERE / f"{name}.json").write_text(formatted(volumes.read_volume(url, root)))
        finally:
            server.terminate()
    assert server.returncode == 0


@contextmanager
def _recorded_server(name: str, folders: list[Path], variables: dict[str, str]) -> Iterator[tuple]:
    """Like `_server`. After the server has stopped, pack the parent of its folders."""
    with _server(name, folders, variables) as running:
        yield running
    files = sorted(os.listdir(parent := folders[0].parent))
    subprocess.run(
        ["tar", "--sparse", "--sort=name", "-C", parent, "-cJf", HERE / f"{name}.tar.xz", *files], check=True
    )


def _mount_drive(folder: Path) -> None:
    folder.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=755", "tmpfs", folder], check=True)


def _wait_for_mirrors(folder: Path) -> None:
    block_until(
        lambda: [member["mirror"] for member in LocalCluster(folder).status()["members"]],
        lambda mirrors: all(mirror["state"] == "current" for mirror in mirrors),
    )


if __name__ == "__main__":
    base = Path(sys.argv[1])
    for folder_count in (1, 4):
        make_volume(folder_count, base / f"volume-{folder_count}")
    if NUMBER >= 5:
        take_over(base / "minio")
    if NUMBER >= 6:
        make_growing_volume(base / "growing")
    make_cluster(base / "cluster", base / "backup")
