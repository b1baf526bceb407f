"""Requests that SDKs build from earlier responses: downloads by parts, copies of all properties, and exported rules."""

from base64 import b64encode
from hashlib import sha256

import pytest

from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.minio.boxes import box
from tests.api.protocols.s3.signed_client import code
from tests.seeded import random_bytes


async def test_the_parts_of_an_object_have_no_gaps():
    async with box(like_minio=False) as root:
        upload = (await root("POST", "/box/a?uploads")).tree.value("UploadId")
        parts, listed = {2: random_bytes(5 << 20), 7: b"end"}, ""
        for number, body in parts.items():
            etag = (await root("PUT", f"/box/a?partNumber={number}&uploadId={upload}", body)).headers["etag"]
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        completion = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        assert code(await root("POST", f"/box/a?uploadId={upload}", completion)) == ""
        checksums = []
        for number, body in enumerate(parts.values(), 1):
            found = await root("GET", f"/box/a?partNumber={number}", headers={"x-amz-checksum-mode": "ENABLED"})
            assert (found.headers["x-amz-mp-parts-count"], sha256(found.body).digest()) == ("2", sha256(body).digest())
            checksums.append(found.headers["x-amz-checksum-crc64nvme"])
        for number in (3, 7):
            assert code(await root("GET", f"/box/a?partNumber={number}")) == "InvalidPartNumber"
        for marker, size in enumerate((5 << 20, 3)):
            page = {"x-amz-object-attributes": "ObjectParts", "x-amz-max-parts": "1"}
            found = await root("GET", "/box/a?attributes", headers=page | {"x-amz-part-number-marker": str(marker)})
            part = found.tree.find("ObjectParts").find("Part")
            assert (part.value("PartNumber"), part.value("Size")) == (str(marker + 1), str(size))
            assert part.value("ChecksumCRC64NVME") == checksums[marker]


async def test_the_metadata_that_head_returns_is_accepted_back():
    def word(text):
        return f"=?UTF-8?B?{b64encode(text.encode()).decode()}?="

    async with box(like_minio=False) as root:
        for sent in (word("ж" * 1020), word("plain"), word("ä\n"), word(" ä"), "=?UTF-8?Q?=C3=A4?=", "=?UTF-8?B?5A=?="):
            assert code(await root("PUT", "/box/a", headers={"x-amz-meta-note": sent})) == ""
            assert (await root("HEAD", "/box/a")).headers["x-amz-meta-note"] == sent
            assert code(await root("POST", "/box/b?uploads", headers={"x-amz-meta-note": sent})) == ""
        assert code(await root("PUT", "/box/a", headers={"x-amz-meta-note": word("ж" * 1023)})) == "MetadataTooLarge"


async def test_what_is_never_stored_reads_as_not_set():
    async with box("a", like_minio=False) as root:
        listed = (await root("GET", "/box/a?annotation&max-annotation-results=5")).tree
        assert (listed.value("Key"), listed.value("AnnotationCount"), listed.find("Annotations").children) == (
            "a",
            "0",
            [],
        )
        assert code(await root("GET", "/box/a?annotation&annotationName=note")) == "NoSuchAnnotation"
        assert code(await root("GET", "/box/b?annotation")) == "NoSuchKey"
        assert (await root.cluster.call("GET", "/box/a?annotation", key=None)).status == 403
        assert (await root("GET", "/box?abac")).tree.value("Status") == "Disabled"
        assert (await root("GET", "/box?default-storage-class")).tree.value("DefaultStorageClass") == "STANDARD"


async def put_rule(root, parts):
    rule = f"<Rule><ID>one</ID><Status>Enabled</Status>{parts}</Rule>"
    body = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
    return code(await root("PUT", "/box?lifecycle", body, {"content-md5": md5(body)}))


@pytest.mark.parametrize("like_minio", [False, True])
async def test_an_empty_part_of_a_lifecycle_rule_is_not_set_and_never_widens_it(like_minio):
    folder, tag = "<Prefix>tmp/</Prefix>", "<Tag><Key>k</Key><Value></Value></Tag>"
    expiry = "<Expiration><Days>3</Days></Expiration>"
    empty_actions = "<Transition/><NoncurrentVersionExpiration/><AbortIncompleteMultipartUpload/>"
    async with box(like_minio=like_minio) as root:
        for given, stored in (
            (f"<Filter><And/>{folder}<Tag/></Filter>{empty_actions}", f"<Filter>{folder}</Filter>"),
            (f"<Filter><And><Prefix/><Tag/></And>{folder}</Filter>", f"<Filter>{folder}</Filter>"),
            (f"<Filter><Prefix/>{tag}</Filter>", f"<Filter>{tag}</Filter>"),
            (f"<Filter><Prefix/><And>{folder}{tag}</And></Filter>", f"<Filter><And>{folder}{tag}</And></Filter>"),
            (f"<Prefix/><Filter>{folder}</Filter>", f"<Filter>{folder}</Filter>"),
            (f"{folder}<Filter><And/><Prefix/><Tag/></Filter>", folder),
        ):
            assert await put_rule(root, f"{given}<Expiration><Date/><Days>3</Days></Expiration>") == "", given
            shown = (await root("GET", "/box?lifecycle")).body.decode()
            assert f"<ID>one</ID>{stored}<Status>Enabled</Status>{expiry}</Rule>" in shown
        for refused in (
            f"<Filter><Tag><Key/><Value/></Tag></Filter>{expiry}",
            f"<Filter><And>{folder}<Tag><Value>v</Value></Tag></And></Filter>{expiry}",
            f"<Filter><ObjectSizeGreaterThan/></Filter>{expiry}",
            "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions/>"
            "</NoncurrentVersionExpiration>",
            "<Expiration><Days/></Expiration>",
        ):
            assert await put_rule(root, refused) in ("InvalidRequest", "MalformedXML"), refused


@pytest.mark.parametrize("like_minio", [False, True])
async def test_a_rule_cleans_up_by_tag_only_like_minio(like_minio):
    tagged = "<Filter><Tag><Key>keep</Key><Value>no</Value></Tag></Filter>"
    markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
    uploads = (
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    async with box(like_minio=like_minio) as root:
        for action in (markers, uploads):
            assert await put_rule(root, tagged + action) == ("" if like_minio else "InvalidRequest")
        for tags, is_aborted in (("keep=no", like_minio), ("keep=yes", False)):
            begun = await root("POST", "/box/a?uploads", headers={"x-amz-tagging": tags})
            assert ("x-amz-abort-date" in begun.headers) == is_aborted
