"""Makes `cluster-4.tar.xz`, `contents-4.json`, `full-backup-of-cluster-4.tar.xz`, and the files of `volumes.py`.

The program of commit fbce56c2 wrote them all. As root in a checkout of that commit, with this folder in place of its
`tests/stored`:

    unshare --mount .venv/bin/python -m tests.stored.make_4 /tmp/four

A member keeps a mirror only on another drive than its own, so the script mounts a tmpfs for each drive. The cluster has
what `make_3.py` writes, without the unfinished work, and also packs, compressed objects, an inventory and rate limits.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from chaos.harness.local_cluster import NO_STATE, LocalCluster
from cluster.config import FILE_NAME
from cluster.local.endpoints import ENDPOINTS_FILE
from cluster.ports import free_ports
from tests.patience import be_patient
from tests.polling import block_until
from tests.stored import make, volumes
from tests.stored.contents import formatted, read_contents
from tests.stored.make_3 import LARGE, PARTS, SHORT, Filling

HERE = Path(__file__).parent


def make_cluster(folder: Path, backup: Path) -> None:
    """Store a cluster, and its full backup with the two key files that a restore takes."""
    cluster = LocalCluster(folder)
    cluster.command("init", str(folder), "--members=1", "--apis=1", "--transport=tcp", "--port=0", "--admin-port=0")
    for name in ("chunk-1", "chunk-3"):  # `fill_2` deletes the folder of chunk-2
        disk = (folder / name).rename(folder.with_name(name))
        _mount_drive(folder / name)
        shutil.copytree(disk, folder / name, dirs_exist_ok=True)
    plain = (folder / FILE_NAME).read_text()
    be_patient(folder)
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
        filling.run(f"backup add {backup} --full")
        filling.run("process stop steward-1")
        (HERE / "contents-4.json").write_text(formatted(read_contents(str(folder), level=4)))
        _wait_for_mirrors(folder)
    (folder / FILE_NAME).write_text(plain)
    make.pack(str(folder), str(HERE / "cluster-4.tar.xz"))
    for name in ("cluster.key", "credentials.json"):
        shutil.copy(folder / name, backup)
    make.pack(str(backup), str(HERE / "full-backup-of-cluster-4.tar.xz"))


def _fill_level_4(filling: Filling) -> None:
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


def make_volume(count: int, parent: Path) -> None:
    """Store the volume of a `trilith server` with `count` folders."""
    folders, name = [parent / f"d{number}" for number in range(1, count + 1)], volumes.NAMES[count]
    for folder in folders:
        _mount_drive(folder)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    line = [Path(sys.executable).with_name("trilith"), "server", *folders, "--address", address]
    with subprocess.Popen(line, env=os.environ | NO_STATE | volumes.VARIABLES) as server:
        try:
            block_until((folders[0] / ENDPOINTS_FILE).exists)
            _fill_volume(str(folders[0]))
            (HERE / f"{name}.json").write_text(formatted(volumes.read_volume(f"http://{address}")))
            make.trilith(str(folders[0]), "settings", "set", f"s3.domains={volumes.DOMAIN}")
            block_until(lambda: volumes.serves_domain(f"http://{address}"), retried=(OSError,))  # the API restarts
            volumes.verify_volume(count, f"http://{address}")
            if count > 1:
                _wait_for_mirrors(folders[0])
        finally:
            server.terminate()
    assert server.returncode == 0
    names = [folder.name for folder in folders]
    subprocess.run(
        ["tar", "--sparse", "--sort=name", "-C", parent, "-cJf", HERE / f"{name}.tar.xz", *names], check=True
    )


def _fill_volume(folder: str) -> None:
    s3, iam = make.client(folder, "s3"), make.client(folder, "iam")
    for bucket in ("photos", "versions", "open"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for key, data in volumes.OBJECTS.items():
        if key == "encrypted":
            s3.put_object(Bucket="photos", Key=key, Body=data, ServerSideEncryption="AES256")
        else:
            s3.put_object(Bucket="photos", Key=key, Body=data, Tagging="colour=blue", Metadata={"kind": key})
            s3.put_object(Bucket="versions", Key="k", Body=data)
    s3.put_object(Bucket="versions", Key="gone", Body=b"gone")
    s3.delete_object(Bucket="versions", Key="gone")
    s3.put_object(Bucket="open", Key="k", Body=b"public")
    make.Cluster(folder).json("PUT", "/buckets/open/access", {"access": "public-read"})
    read = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [read]})
    policy = iam.create_policy(PolicyName="read-photos", PolicyDocument=document)["Policy"]
    iam.create_user(UserName="reader")
    iam.attach_user_policy(UserName="reader", PolicyArn=policy["Arn"])
    given = {"access_key": volumes.READER[0], "secret_key": volumes.READER[1]}
    make.Cluster(folder, "operator").json("POST", "/users/reader/keys", given)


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
    for folder_count in volumes.NAMES:
        make_volume(folder_count, base / f"volume-{folder_count}")
    make_cluster(base / "cluster", base / "backup")
