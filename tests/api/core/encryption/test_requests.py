"""What requests get for missing, wrong and contradicting keys, and how versions, URLs and retries behave."""

import hashlib
import json
import zlib

import pytest

from cluster.config import S3Config
from tests.api.core.encryption.modes import (
    CUSTOMER,
    CUSTOMER_KEY,
    ENCRYPTED,
    KMS,
    MODES,
    OTHER_CUSTOMER,
    PLAIN,
    S3,
    SSE,
    b64,
    customer,
    name_of,
    running_store,
)
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import Client, two_users
from tests.api.whole_cluster import ACCESS

DATA = b"some content " * 500
KEY, MD5, ALGORITHM = (f"{SSE}-customer-{name}" for name in ("key", "key-md5", "algorithm"))
ATTRIBUTES = {"x-amz-object-attributes": "Checksum,ObjectParts"}

modes = pytest.mark.parametrize("mode", ENCRYPTED, ids=name_of)


def without(headers, name):
    return {each: value for each, value in headers.items() if each != name}


def crc32(data):
    return b64(zlib.crc32(data).to_bytes(4))


def has_key(answer):
    return any(CUSTOMER.write[name].rstrip("=").encode() in answer.body for name in (KEY, MD5))


INVALID = [
    ({SSE: "AES128"}, "InvalidArgument"),
    ({SSE: "aws:kms:dsse"}, "NotImplemented"),
    ({SSE: "AES256", f"{SSE}-aws-kms-key-id": "one"}, "InvalidArgument"),
    ({f"{SSE}-aws-kms-key-id": "one"}, "InvalidArgument"),
    ({SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "missing"}, "KMS.NotFoundException"),
    ({SSE: "aws:kms", f"{SSE}-bucket-key-enabled": "yes"}, "InvalidArgument"),
    ({SSE: "AES256", f"{SSE}-context": b64(b'{"a": "b"}')}, "InvalidArgument"),
    *(
        ({SSE: "aws:kms", f"{SSE}-context": b64(text)}, "InvalidArgument")
        for text in (b"[]", b'{"a": 1}', b'{"a": "b", "a": "c"}', b'{"a": "\\ud800"}', b"\xff", b"[" * 2000)
    ),
    ({SSE: "aws:kms", f"{SSE}-context": b64(json.dumps({"a": "b" * 2048}).encode())}, "InvalidArgument"),
    (CUSTOMER.write | S3.write, "InvalidArgument"),
    (CUSTOMER.write | {ALGORITHM: "DES"}, "InvalidEncryptionAlgorithmError"),
    (CUSTOMER.write | {MD5: OTHER_CUSTOMER.write[MD5]}, "InvalidArgument"),
    (CUSTOMER.write | {KEY: "no base64"}, "InvalidArgument"),
    (customer(CUSTOMER_KEY[:16]), "InvalidArgument"),
    *((without(CUSTOMER.write, name), "InvalidArgument") for name in (KEY, MD5, ALGORITHM)),
]


async def test_an_invalid_request_for_encryption_stores_nothing():
    async with running_store() as store:
        await store.put("k", DATA, PLAIN)
        for headers, code in INVALID:
            form = browser_forms.body(browser_forms.signed("bucket", {"key": "new", **headers}), DATA)
            for answer in (
                await store("PUT", "/bucket/new", DATA, headers),
                await store("PUT", "/bucket/new", headers={"x-amz-copy-source": "bucket/k", **headers}),
                await store("POST", "/bucket/new?uploads", headers=headers),
                await store.cluster.call(
                    "POST", "/bucket", form, {"content-type": browser_forms.CONTENT_TYPE}, key=None
                ),
            ):
                assert (answer.code, has_key(answer)) == (code, False), headers
            assert (await store.cluster.call("PUT", "/buckets/bucket/objects/new", DATA, headers)).status >= 400
        assert (await store("GET", "/bucket")).texts("Contents") == ["k"]
        assert (await store("GET", "/bucket?uploads")).texts("Upload") == []


@pytest.mark.parametrize("size", [0, 10, 300_000])
@pytest.mark.exhaustive
async def test_a_read_needs_the_clients_key_and_fails_before_the_first_byte(size):
    async with running_store() as store:
        await store.put("k", bytes(size), CUSTOMER)
        await store.put("plain", bytes(size), PLAIN)
        await store.put("s3", bytes(size), S3)
        upload = await store.begin("new", PLAIN)
        for key, mode, status in (
            ("k", PLAIN, 400),
            ("k", OTHER_CUSTOMER, 403),
            ("plain", CUSTOMER, 400),
            ("s3", CUSTOMER, 400),
        ):
            source = {"x-amz-copy-source": f"bucket/{key}", **mode.source}
            for answer in (
                await store("GET", f"/bucket/{key}", headers=mode.read),
                await store("HEAD", f"/bucket/{key}", headers=mode.read),
                await store("GET", f"/bucket/{key}?attributes", headers=mode.read | ATTRIBUTES),
                await store("PUT", "/bucket/new", headers=source),
                await store("PUT", "/bucket/new", headers=source | {"amz-sdk-invocation-id": f"{key} {status}"}),
                await store("PUT", f"{upload}&partNumber=1", headers=source),
                await store.cluster.call("GET", f"/buckets/bucket/objects/{key}", headers=mode.read),
            ):
                assert answer.status == status, (key, mode.name, answer)
        assert (await store("GET", "/bucket/s3", headers=S3.write)).code == "InvalidArgument"
        assert (await store("GET", "/bucket/k?tagging")).status == 200
        assert (await store("DELETE", "/bucket/k")).status == 204


async def test_a_part_is_encrypted_like_its_upload():
    async with running_store() as store:
        for mode, others in ((CUSTOMER, (PLAIN, OTHER_CUSTOMER, S3)), (S3, (CUSTOMER, KMS)), (PLAIN, (CUSTOMER, S3))):
            upload = await store.begin("k", mode)
            for other in others:
                assert (await store("PUT", f"{upload}&partNumber=1", DATA, other.write)).code == "InvalidRequest"
            etag = await store.part(upload, 1, DATA, mode)
            mode.check(await store.complete(upload, [etag], mode.write))  # minio-go repeats all headers
            assert (await store.get("k", mode)).body == DATA


@pytest.mark.exhaustive
async def test_each_write_accepts_and_confirms_a_named_key_with_its_context_and_a_bucket_key():
    bucket_key = {f"{SSE}-bucket-key-enabled": "true"}
    headers, source = KMS.write | bucket_key, {"x-amz-copy-source": "bucket/put"}
    expected = {SSE: "aws:kms", **bucket_key}
    async with running_store() as store:

        def confirmed(answer):
            assert expected.items() <= answer.headers.items(), answer
            assert answer.headers[f"{SSE}-aws-kms-key-id"].endswith(":key/one")
            return answer

        confirmed(await store("PUT", "/bucket/put", DATA, headers))
        confirmed(await store("PUT", "/bucket/copy", headers=headers | source))
        created = confirmed(await store("POST", "/bucket/parts?uploads", headers=headers))
        upload = f"/bucket/parts?uploadId={created.value('UploadId')}"
        sent = confirmed(await store("PUT", f"{upload}&partNumber=1", DATA, headers))
        copied = confirmed(await store("PUT", f"{upload}&partNumber=2", headers=headers | source))
        confirmed(await store.complete(upload, [sent.headers["etag"], copied.value("ETag")], headers))
        for key, data in (("put", DATA), ("copy", DATA), ("parts", DATA * 2)):
            assert confirmed(await store("GET", f"/bucket/{key}")).body == data


async def test_an_upload_is_completed_without_the_clients_key_unless_it_has_a_checksum():
    async with running_store() as store:
        upload = await store.begin("k", CUSTOMER)
        etags = [await store.part(upload, number, DATA, CUSTOMER) for number in (1, 2)]
        assert (await store.complete(upload, etags, OTHER_CUSTOMER.read)).code == "InvalidRequest"
        assert (await store.complete(upload, etags, {"x-amz-checksum-crc32": crc32(DATA * 2)})).code == "InvalidRequest"
        assert b"Checksum" not in (await store.complete(upload, etags, {})).body
        answer = await store.get("k", CUSTOMER, **{"x-amz-checksum-mode": "ENABLED"})
        assert (answer.body, [name for name in answer.headers if "checksum" in name]) == (DATA * 2, [])
        upload = await store.begin("k", CUSTOMER, **{"x-amz-checksum-algorithm": "CRC32"})
        etags = [await store.part(upload, 1, DATA, CUSTOMER)]
        assert (await store.complete(upload, etags, {})).code == "InvalidRequest"


@modes
@pytest.mark.exhaustive
async def test_checksums_of_parts_are_shown_and_compared(mode):
    async with running_store() as store:
        upload = await store.begin("k", mode, **{"x-amz-checksum-algorithm": "CRC32"})
        etags = [await store.part(upload, number, DATA[number:], mode) for number in (1, 2)]
        expected = [crc32(DATA[1:]), crc32(DATA[2:])]
        assert (await store("GET", upload, headers=mode.read)).texts("Part", "ChecksumCRC32") == expected
        assert (await store("GET", upload)).texts("Part", "ChecksumCRC32") == (["", ""] if mode.read else expected)
        wrong = mode.read | {"x-amz-checksum-crc32": "AAAAAA==-2"}
        assert (await store.complete(upload, etags, wrong)).code == "BadDigest"
        first, again = [mode.check(await store.complete(upload, etags, mode.read)) for _ in range(2)]
        composite = crc32(b"".join(zlib.crc32(DATA[number:]).to_bytes(4) for number in (1, 2)))
        assert (first.value("ChecksumCRC32"), again.body) == (f"{composite}-2", first.body)
        answer = await store("GET", "/bucket/k?attributes", headers=mode.read | ATTRIBUTES)
        assert answer.value("Checksum", "ChecksumCRC32") == composite
        assert [part.value("ChecksumCRC32") for part in answer.tree.find("ObjectParts").all("Part")] == expected
        assert (await store("GET", "/bucket")).texts("Contents", "ChecksumAlgorithm") == ["CRC32"]
        for algorithm, digest in (("SHA256", hashlib.sha256(DATA[1:] + DATA[2:]).digest()),) * 2:
            copied = await store.copy("k", mode, "k", mode, **{"x-amz-checksum-algorithm": algorithm})
            read = await store.get("k", mode, **{"x-amz-checksum-mode": "ENABLED"})
            assert copied.value("ChecksumSHA256") == read.headers["x-amz-checksum-sha256"] == b64(digest)
        assert (await store("PUT", "/bucket/k", DATA, mode.write | {"content-md5": b64(bytes(16))})).code == "BadDigest"


async def test_each_version_keeps_its_own_encryption():
    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    async with running_store() as store:
        assert (await store("PUT", "/bucket?versioning", enabled)).status == 200
        ids = [(await store.put("k", mode.name.encode(), mode)).headers["x-amz-version-id"] for mode in MODES]
        for mode, version_id in zip(MODES, ids, strict=True):
            assert (await store.get(f"k?versionId={version_id}", mode)).body == mode.name.encode()
            await store.copy(f"k?versionId={version_id}", mode, "k", OTHER_CUSTOMER)
            assert (await store.get("k", OTHER_CUSTOMER)).body == mode.name.encode()


@modes
async def test_a_presigned_url_carries_the_headers(mode):
    async with running_store() as store:
        mode.check(await store.cluster.call("PUT", store.presign("PUT", "/bucket/k", mode.write), DATA, key=None))
        answer = await store.cluster.call("GET", store.presign("GET", "/bucket/k", mode.read), key=None)
        assert mode.check(answer).body == DATA


@modes
async def test_a_retry_gets_the_response_of_the_first_attempt(mode):
    async with running_store() as store:
        call, headers = store.cluster.call, mode.write | {"idempotency-key": "once"}
        first, again = [mode.check(await call("PUT", "/buckets/bucket/objects/k", DATA, headers)) for _ in range(2)]
        assert (first.json, first.json["sha256"]) == (again.json, hashlib.sha256(DATA).hexdigest())
        other = await call("PUT", "/buckets/bucket/objects/k", b"other", headers)
        assert other.json["revision"] > first.json["revision"]
        once = {"amz-sdk-invocation-id": "once"}
        first, again = [await store.copy("k", mode, "k", OTHER_CUSTOMER, **once) for _ in range(2)]
        assert first.value("ETag") == again.value("ETag")
        assert (await store.get("k", OTHER_CUSTOMER)).body == b"other"


@modes
async def test_the_rest_api_takes_the_same_headers(mode):
    async with running_store() as store:
        call, objects, sha256 = store.cluster.call, "/buckets/bucket/objects", hashlib.sha256(DATA).hexdigest()
        created = mode.check(await call("POST", "/buckets/bucket/uploads?key=k", b"", mode.write))
        upload = f"/buckets/bucket/uploads/{created.json['upload_id']}"
        assert mode.check(await call("PUT", f"{upload}/parts/1?key=k", DATA, mode.read)).json["sha256"] == sha256
        assert (await call("GET", f"{upload}?key=k", headers=mode.read)).json["parts"][0]["sha256"] == sha256
        mode.check(await call("POST", f"{upload}?key=k", b'{"size": %d}' % len(DATA), mode.read))
        mode.check(await call("PUT", f"{objects}/k", [DATA[:10], DATA[10:]], mode.write))
        assert mode.check(await call("GET", f"{objects}/k", headers=mode.read | {"range": "bytes=7-"})).body == DATA[7:]
        assert "repr-digest" in mode.check(await call("HEAD", f"{objects}/k", headers=mode.read)).headers
        assert (await call("GET", f"{objects}/k?metadata", headers=mode.read)).json["sha256"] == sha256
        facts = (await call("GET", f"{objects}/k?metadata")).json
        described = {"s3": {"mode": "SSE-S3"}, "kms": {"mode": "SSE-KMS", "key": "one"}, "customer": {"mode": "SSE-C"}}
        assert (facts["encryption"], facts["sha256"]) == (described[mode.name], None if mode.read else sha256)
        assert (await call("GET", objects)).json["objects"][0]["sha256"] == (sha256 if mode.has_md5_etag else None)
        PLAIN.check(await call("PUT", f"{objects}/copy", b"", {"x-copy-source": "bucket/k", **mode.source}))
        assert (await store.get("copy", PLAIN)).body == DATA


async def test_a_clients_key_needs_tls_beyond_loopback():
    async with running_store(s3=S3Config(trusted_proxies=("127.0.0.1",))) as store:
        for scheme, status in (("http", 400), ("https", 200)):
            origin = {"x-forwarded-for": "192.0.2.7", "x-forwarded-proto": scheme}
            for method, body in (("PUT", DATA), ("GET", b"")):
                await store.put("k", DATA, CUSTOMER)
                answer = await store(method, "/bucket/k", body, CUSTOMER.write, added=origin)
                assert (answer.status, b"secure connection" in answer.body) == (status, status == 400)


async def test_no_error_repeats_a_clients_key():
    async with running_store() as store:
        forger = Client(store.cluster, ACCESS, "another secret")
        fields = browser_forms.signed("bucket", {"key": "k", **CUSTOMER.write})
        forms = (
            browser_forms.body(fields | {KEY: "another"}, DATA),
            browser_forms.part(KEY, fields[KEY].encode()) + browser_forms.body(fields, DATA),
        )
        version_2 = {"authorization": f"AWS {ACCESS}:AAAA", "date": (await store("GET", "/")).headers.get("date", "")}
        for answer in (
            await forger("PUT", "/bucket/k", DATA, CUSTOMER.write | CUSTOMER.source),
            await store.cluster.call("GET", forger.presign("GET", "/bucket/k", CUSTOMER.write), key=None),
            await store.cluster.call("GET", "/bucket/k", None, CUSTOMER.write | version_2, key=None),
            await store("DELETE", "/bucket/k", headers=CUSTOMER.write),
            *[
                await store.cluster.call(
                    "POST", "/bucket", form, {"content-type": browser_forms.CONTENT_TYPE}, key=None
                )
                for form in forms
            ],
        ):
            assert (answer.status >= 400, has_key(answer)) == (True, False), answer


async def test_a_policy_can_require_a_key_and_still_allows_uploads_in_parts():
    async with two_users() as on:
        arn = (await on.ann("PUT", "/anns/k", DATA, {SSE: "aws:kms"})).headers[f"{SSE}-aws-kms-key-id"]
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::anns/*"}
        deny["Condition"] = {"StringNotEquals": {f"s3:{SSE}-aws-kms-key-id": arn}}
        plain_upload = await on.begin(on.ann, "/anns/k")
        policy = json.dumps({"Version": "2012-10-17", "Statement": [deny]}).encode()
        assert (await on.ann("PUT", "/anns?policy", policy)).status == 204
        required = {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "alias/default"}
        bearer = {"authorization": f"Bearer {on.ann.access}:{on.ann.secret}"}
        for headers, status in (({}, 403), (S3.write, 403), (required, 200)):
            assert (await on.ann("PUT", "/anns/k", DATA, headers)).status == status
            assert (await on.cluster.call("PUT", "/buckets/anns/objects/k", DATA, headers, key=bearer)).status == status
        upload = (await on.ann("POST", "/anns/k?uploads", headers=required)).value("UploadId")
        assert (await on.ann("PUT", f"/anns/k?partNumber=1&uploadId={upload}", DATA)).status == 200
        assert (await on.ann("PUT", f"/anns/k?partNumber=1&uploadId={plain_upload}", DATA, required)).status == 403
