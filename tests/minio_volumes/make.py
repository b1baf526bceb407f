"""Fills a real MinIO, and records what it shows. `python -m tests.minio_volumes.make` writes the archives again."""

import contextlib
import hashlib
import json
import subprocess
import tarfile
import tempfile
import zlib
from base64 import b64encode
from pathlib import Path

from blake3 import blake3

from api.client.s3 import S3Client, encode_header_for_forwarding, s3_path
from api.client.s3_writes import begin_upload, complete_upload, md5_header, part_element, put_object_subresource
from cluster.limits import MIB
from cluster.ports import free_loopback_ports
from tests.clients.environments import program
from tests.minio_volumes.volumes import FOLDER, ROOT, SECRET, VARIABLES, access_of_keys, shown_version
from trilith._client.settings import ConnectionSettings

ARCHIVES = {
    "one-drive": ("minio", ["d1"], {}),
    "four-drives": ("minio@2023.08", ["d{1...4}"], {"GODEBUG": "cpu.aes=off"}),  # without AES it takes ChaCha20
}

SSE = "x-amz-server-side-encryption"
_S3 = {SSE: "AES256"}
_KMS = {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "old-key"}
_TEXT = b"".join(b"line %d of a log\n" % (number % 97) for number in range(997))


def write_volume(minio, drives, variables, folder):
    """Let a MinIO write the drives in a folder, and add `facts.json`."""
    with running_minio(minio, drives, variables | {"MINIO_ROOT_USER": "former-root"}, folder) as (_, mc):
        mc("admin user svcacct add old former-root --access-key of-former-root --secret-key", SECRET)
    with running_minio(minio, drives, variables, folder) as (access, mc), S3Client(access) as client:
        writer = _Writer(client)
        for fill in (_plain, _versions, _encrypted, _settings):
            fill(writer, mc)
        _users(mc, folder)
        versions = [[*one, shown_version(client, *one)] for one in writer.versions]
        (folder / "facts.json").write_text(json.dumps({"versions": versions, "access": access_of_keys(access)}))
        mc("admin cluster iam export old")


@contextlib.contextmanager
def running_minio(minio, drives, variables, folder):
    """The root key of a MinIO, and a function that runs `mc`, for which this MinIO is `old`."""
    address, variables = f"127.0.0.1:{free_loopback_ports(1)[0]}", VARIABLES | variables
    root = variables["MINIO_ROOT_USER"]
    environ = variables | {
        "HOME": str(folder / "home"),
        "PATH": "/usr/bin:/bin",
        "MC_HOST_old": f"http://{root}:{SECRET}@{address}",
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_CI_CD": "on",  # allows drives on the root file system
        "MINIO_COMPRESSION_ENABLE": "on",
        "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on",
        "MINIO_COMPRESSION_EXTENSIONS": ".log",
        "MINIO_COMPRESSION_MIME_TYPES": "text/x-log",
    }
    options = {"cwd": folder, "env": environ, "text": True, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}

    def mc(words, *more):
        done = subprocess.run([program("mc"), *words.split(), *more], check=False, timeout=120, **options)
        assert not done.returncode, done.stdout

    with subprocess.Popen([minio, "server", "--address", address, *drives], **options) as server:
        try:
            assert any("API:" in line and address in line for line in server.stdout)
            yield ConnectionSettings(f"http://{address}", root, SECRET), mc
        finally:
            server.kill()


class _Writer:
    """Stores objects. `versions` has the bucket, key and id of each version, the oldest first."""

    def __init__(self, client):
        self.client = client
        self.versions = []

    def put(self, bucket, key, body, headers=None):
        headers = md5_header(hashlib.md5(body).digest()) | (headers or {})
        return self._note(bucket, key, self.client.send_bytes("PUT", s3_path(bucket, key), body, {}, headers))

    def upload(self, bucket, key, parts, headers=None):
        path, headers, elements = s3_path(bucket, key), headers or {}, []
        upload = begin_upload(self.client, path, headers)
        for number, body in parts.items():
            checksum = _crc32(body) if "x-amz-checksum-algorithm" in headers else {}
            response = self.client.send_bytes(
                "PUT", path, body, {"uploadId": upload, "partNumber": str(number)}, checksum
            )
            response.body()
            element = "".join(f"<ChecksumCRC32>{value}</ChecksumCRC32>" for value in checksum.values())
            elements.append(part_element(number, response.headers["ETag"].strip('"'), element))
        response, _ = complete_upload(self.client, path, upload, elements, {})
        self.versions.append((bucket, key, response.headers.get("x-amz-version-id", "null")))

    def delete(self, bucket, key):
        self._note(bucket, key, self.client.call("DELETE", s3_path(bucket, key)))

    def _note(self, bucket, key, response):
        response.body()
        self.versions.append((bucket, key, response.headers.get("x-amz-version-id") or "null"))


def _crc32(body):
    return {"x-amz-checksum-crc32": b64encode(zlib.crc32(body).to_bytes(4)).decode()}


def _repeated(size, pattern=None):
    """Content that keeps the archives small. No shard is a multiple of the pattern, so the shards differ."""
    pattern = pattern or blake3(b"%d" % size).digest(251)
    return (pattern * (size // len(pattern) + 1))[:size]


def _plain(writer, mc):
    mc("mb old/plain old/empty")
    for key in ("a", "a/b", "a-b", "a.b/c", "folder/inside", "ü <&> +%?#", "part.1", "deep/" * 20 + "key"):
        writer.put("plain", key, key.encode())
    writer.put("plain", "folder/", b"")
    writer.put("plain", "nothing", b"")
    writer.put("plain", "blocks", _repeated(MIB + 1001))
    writer.put("plain", "file", _repeated(300_001))
    writer.put("plain", "file/below", b"beside a folder of data")
    writer.put("plain", "small.log", _TEXT)
    headers = {
        "content-type": "text/html",
        "content-language": "de",
        "content-encoding": "identity",
        "content-disposition": 'attachment; filename="a b"',
        "cache-control": "max-age=60",
        "expires": "Fri, 01 Jan 2100 00:00:00 GMT",
        "x-amz-meta-colour": "Dark Red",
        "x-amz-tagging": "a=1&b%20c=d%2Be",
    }
    writer.put("plain", "headers", b"<p>", headers | dict([encode_header_for_forwarding("x-amz-meta-town", "Köln")]))
    writer.put("plain", "crc32", b"summed", _crc32(b"summed"))
    writer.put("plain", "sha256", b"x", {"x-amz-checksum-sha256": b64encode(hashlib.sha256(b"x").digest()).decode()})
    writer.upload("plain", "parts", {1: _repeated(5 * MIB + 3), 2: b"end"}, {"x-amz-checksum-algorithm": "CRC32"})
    begin_upload(writer.client, "/plain/unfinished", {})


def _versions(writer, mc):
    mc("mb old/versions")
    writer.put("versions", "first-null", b"before versioning")
    mc("version enable old/versions")
    for key in ("first-null", "middle-null", "null-marker", "deleted"):
        writer.put("versions", key, b"one")
    writer.delete("versions", "deleted")
    writer.put("versions", "deleted/hidden", b"not in MinIO's listing")
    mc("version suspend old/versions")
    writer.put("versions", "middle-null", b"two")
    writer.delete("versions", "null-marker")
    mc("version enable old/versions")
    writer.put("versions", "middle-null", _repeated(40_000))
    mc("tag set old/versions/middle-null later=yes")
    writer.put("versions", "middle-null", b"", {"x-amz-copy-source": "/plain/headers"})
    mc("mb --with-lock old/locked")
    until = {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z"}
    writer.put("locked", "retained", b"kept", until)
    writer.put("locked", "held", b"held")
    writer.put("locked", "free", b"older than the default retention")
    mc("legalhold set old/locked/held")
    mc("retention set --default governance 30d old/locked")


def _encrypted(writer, mc):
    mc("mb old/secret")
    writer.put("secret", 'ü <&>\u2028"\t', b"escaped", _S3)
    writer.put("secret", "folder/", b"", _S3)
    writer.put("secret", "nothing", b"", _S3)
    writer.put("secret", "crc32", b"summed", _S3 | _crc32(b"summed"))
    writer.put("secret", "packages", _repeated(65_600), _S3)
    writer.put("secret", "kms", b"named key", _KMS)
    writer.put("secret", "context", b"context", _KMS | {f"{SSE}-context": b64encode(b'{"z":"<","a":"b"}').decode()})
    writer.put("secret", "small.log", _TEXT, _S3)
    writer.upload("secret", "parts.log", {2: _repeated(5 * MIB, b"line\n"), 7: _TEXT}, _S3)
    writer.upload("secret", "kms-part", {1: b"one part"}, _KMS)


def _settings(writer, mc):
    mc("encrypt set sse-kms old-key old/secret")
    mc("quota set old/plain --size 1GiB")
    mc("tag set old/plain team=red")
    mc("anonymous set download old/plain/folder")
    rule = b"<ID>old</ID><Status>Enabled</Status><Filter><Prefix>tmp/</Prefix></Filter>"
    rule += b"<Expiration><Days>30</Days></Expiration>"
    document = b"<LifecycleConfiguration><Rule>%s</Rule></LifecycleConfiguration>" % rule
    put_object_subresource(writer.client, "/plain", {"lifecycle": ""}, document)
    mc("admin config set old api cors_allow_origin=https://app.example")
    mc("admin config set old notify_webhook:unused enable=off endpoint=http://127.0.0.1:1/")
    mc("mb old/removed")
    mc("rb old/removed")


def _users(mc, folder):
    policies = {
        "lister": [{"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::plain"]}],
        "auditor": [{"Effect": "Allow", "Action": ["admin:ListGroups"]}],
        "no-admin": [{"Effect": "Deny", "Action": ["admin:*"]}],
    }
    for name, statements in policies.items():
        (folder / name).write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        mc(f"admin policy create old {name} {name}")
    attached = {"admin": "consoleAdmin", "limited": "consoleAdmin no-admin", "auditor": "auditor", "member": ""}
    for user, names in (attached | {"writer": "readwrite", "disabled": "readwrite", "paused": "lister"}).items():
        mc("admin user add old", user, SECRET)
        if names:
            mc(f"admin policy attach old {names} --user {user}")
    for group, user in (("staff", "member"), ("off", "paused")):
        mc("admin group add old", group, user)
        mc("admin policy attach old readonly --group", group)
    for key, parent in {
        "of-root": ROOT,
        "narrow-of-root": f"{ROOT} --policy lister",
        "of-writer": "writer --name app --description nightly",
        "narrow-of-writer": "writer --policy lister",
        "off-of-writer": "writer",
        "of-member": "member",
        "of-disabled": "disabled",
    }.items():
        mc(f"admin user svcacct add old {parent} --access-key {key} --secret-key {SECRET}")
    mc("admin user svcacct disable old off-of-writer")
    mc("admin user disable old disabled")
    mc("admin group disable old off")


def _main():
    for name, (minio, drives, variables) in ARCHIVES.items():
        with tempfile.TemporaryDirectory() as temporary, tarfile.open(FOLDER / f"{name}.tar.xz", "w:xz") as archive:
            write_volume(program(minio), drives, variables, folder := Path(temporary))
            for path in sorted([*folder.glob("d[0-9]*"), folder / "facts.json", folder / "old-iam-info.zip"]):
                archive.add(path, path.name, filter=lambda one: None if "/.minio.sys/tmp/" in one.name else one)


if __name__ == "__main__":
    _main()
