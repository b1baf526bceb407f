"""A request for each error that the table of operations documents for objects and uploads."""

from pathlib import Path

import pytest

from api.protocols.s3.composition import build_object_handlers
from api.protocols.s3.permissions.acls import AclResolver
from api.protocols.s3.permissions.new_objects import NewObjectAuthorizer
from api.protocols.s3.protocol.errors import STATUS
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.protocols.s3.protocol.operations import BY_NAME, Operation
from tests.api.local_metadata import access_over
from tests.api.protocols.s3.example_requests import (
    DELETE,
    HOLD,
    LIMITS,
    LOCK,
    OBJECT_KEY,
    PART,
    RESTORE,
    TAGS,
    WHOLE,
    Example,
    prepare,
)
from tests.api.protocols.s3.local_dialect import DOMAINS, completion, md5, running_dialect
from tests.api.protocols.s3.objects.lock_requests import default

ACL = "<AccessControlPolicy><Owner>{}</Owner><AccessControlList/></AccessControlPolicy>"
NO_DAYS = default("<Mode>GOVERNANCE</Mode><Days>0</Days>")
NO_KEY = OBJECT_KEY.replace("default", "missing")
NO_VERSION = "00000000000000ff"


def metadata_errors(method: str, target: str, **headers: str) -> dict[str, Example]:
    """Errors in the headers of a new object."""

    def example(**more: str) -> Example:
        named = {name.replace("_", "-"): value for name, value in (headers | more).items()}
        return Example(method, target, headers=named)

    long = "x" * 3000
    return {
        "AccessControlListNotSupported": example(x_amz_acl="public-read"),
        "InvalidArgument": example(x_amz_meta_a="\x07"),
        "InvalidEncryptionAlgorithmError": example(x_amz_server_side_encryption_customer_algorithm="DES"),
        "InvalidRedirectLocation": example(x_amz_website_redirect_location="ftp://x"),
        "InvalidStorageClass": example(x_amz_storage_class="GLACIER"),
        "InvalidTag": example(x_amz_tagging="aws:a=1"),
        "KeyTooLongError": Example(method, target.replace("key", "k" * 1025), headers=example().headers),
        "MetadataTooLarge": example(x_amz_meta_a=long),
        "NoSuchBucket": Example(method, target.replace("/bucket", "/missing"), headers=example().headers),
    }


def renaming(source: str, headers: dict[str, str]) -> Example:
    return Example("PUT", "/bucket/new?renameObject", headers={"x-amz-rename-source": source, **headers})


def version_errors(method: str, query: str = "", body: str = "", **headers: str) -> dict[str, Example]:
    """Errors of a request on a version."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    sub = f"{query}&" if query else ""

    def example(path: str, version: str) -> Example:
        return Example(method, f"{path}?{sub}{version}", body, named)

    return {
        "InvalidArgument": example("/bucket/key", "versionId=x"),
        "MethodNotAllowed": example("/bucket/gone", "versionId=MARKER"),
        "NoSuchBucket": example("/missing/key", ""),
        "NoSuchKey": example("/bucket/gone", ""),
        "NoSuchVersion": example("/bucket/key", f"versionId={NO_VERSION}"),
    }


def document_errors(method: str, target: str, body: str) -> dict[str, Example]:
    """Errors in an XML document."""
    return {
        "BadDigest": Example(method, target, body, {"content-md5": md5(b"other")}),
        "InvalidDigest": Example(method, target, body, {"content-md5": "x"}),
        "MalformedXML": Example(method, target, "<x>", {"content-md5": md5(b"<x>")}),
        "MaxMessageLengthExceeded": Example(method, target, "", {"content-md5": md5(b"")}, length=1 << 30),
        "MissingRequestBodyError": Example(method, target, "", {"content-md5": md5(b"")}),
    }


def lock_read_errors(part: str) -> dict[str, Example]:
    return version_errors("GET", part) | {
        "InvalidRequest": Example("GET", f"/spare/key?{part}"),
        "NoSuchObjectLockConfiguration": Example("GET", f"/bucket/gone?{part}&versionId=PREVIOUS"),
    }


def lock_write_errors(part: str, body: str) -> dict[str, Example]:
    without_lock = {"InvalidRequest": Example("PUT", f"/spare/key?{part}", body)}
    return version_errors("PUT", part, body) | document_errors("PUT", f"/bucket/key?{part}", body) | without_lock


def read_errors(method: str) -> dict[str, Example]:
    return version_errors(method) | {
        "InvalidPartNumber": Example(method, "/bucket/key?partNumber=2"),
        "InvalidRange": Example(method, "/bucket/key", headers={"range": "bytes=50-"}),
        "InvalidRequest": Example(method, "/bucket/key?partNumber=1", headers={"range": "bytes=0-1"}),
        "PreconditionFailed": Example(method, "/bucket/key", headers={"if-match": '"x"'}),
    }


def source_errors(target: str) -> dict[str, Example]:
    """Errors in the source of a copy."""

    def example(source: str, **headers: str) -> Example:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return Example("PUT", target, headers={"x-amz-copy-source": source, **named})

    return {
        "InvalidArgument": example("bucket"),
        "NoSuchBucket": example("missing/key"),
        "NoSuchKey": example("bucket/gone"),
        "NoSuchVersion": example(f"bucket/key?versionId={NO_VERSION}"),
        "PreconditionFailed": example("bucket/key", x_amz_copy_source_if_match='"x"'),
    }


SELF = Example("PUT", "/bucket/key", headers={"x-amz-copy-source": "bucket/key"})
COPY = {
    "x_amz_copy_source": "bucket/key",
    "x_amz_metadata_directive": "REPLACE",
    "x_amz_tagging_directive": "REPLACE",
}


def part_copy(upload: str = "UPLOAD", **headers: str) -> Example:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    target = PART.replace("UPLOAD", upload)
    return Example("PUT", target, headers={"x-amz-copy-source": "bucket/key", **named})


NO_UPLOAD = "0" * 32
DIGEST = '"' + "0" * 32 + '"'

EXAMPLES: dict[str, dict[str, Example]] = {
    "PutObject": metadata_errors("PUT", "/bucket/key") | {
        "BadDigest": Example("PUT", "/bucket/key", "x", {"content-md5": md5(b"y")}),
        "EntityTooLarge": Example("PUT", "/bucket/key", "", length=100_001),
        "IncompleteBody": Example("PUT", "/bucket/key", "x", length=2),
        "InvalidDigest": Example("PUT", "/bucket/key", "x", {"content-md5": "x"}),
        "InvalidRequest": Example("PUT", "/bucket/key", "x", {"x-amz-checksum-crc32": "x"}),
        "MissingContentLength": Example("PUT", "/bucket/key", "x", length=None),
        "NoSuchKey": Example("PUT", "/bucket/gone", "x", {"if-match": '"x"'}),
        "PreconditionFailed": Example("PUT", "/bucket/key", "x", {"if-none-match": "*"}),
        "XAmzContentSHA256Mismatch": Example("PUT", "/bucket/key", "x", {"x-amz-content-sha256": "0" * 64}),
    },
    "CopyObject": metadata_errors("PUT", "/bucket/key", **COPY) | source_errors("/bucket/copy") | {
        "InvalidRequest": SELF,
    },
    "GetObject": read_errors("GET"),
    "HeadObject": read_errors("HEAD"),
    "DeleteObject": {
        "AccessDenied": Example("DELETE", "/bucket/key?versionId=LOCKED"),
        "InvalidArgument": Example("DELETE", "/bucket/key?versionId=x"),
        "NoSuchBucket": Example("DELETE", "/missing/key"),
        "NoSuchKey": Example("DELETE", "/bucket/gone", headers={"if-match": "*"}),
        "PreconditionFailed": Example("DELETE", "/bucket/key", headers={"if-match": '"x"'}),
    },
    "DeleteObjects": document_errors("POST", "/bucket?delete", DELETE) | {
        "InvalidRequest": Example("POST", "/bucket?delete", DELETE),
        "NoSuchBucket": Example("POST", "/missing?delete", DELETE, {"content-md5": md5(DELETE.encode())}),
    },
    "GetObjectAttributes": version_errors("GET", "attributes", x_amz_object_attributes="ETag") | {
        "InvalidRequest": Example("GET", "/bucket/key?attributes"),
    },
    "GetObjectTagging": version_errors("GET", "tagging"),
    "PutObjectTagging": version_errors("PUT", "tagging", TAGS.format("a")) | {
        **document_errors("PUT", "/bucket/key?tagging", TAGS.format("a")),
        "InvalidTag": Example("PUT", "/bucket/key?tagging", TAGS.format("")),
    },
    "DeleteObjectTagging": version_errors("DELETE", "tagging"),
    "GetObjectAcl": version_errors("GET", "acl"),
    "PutObjectAcl": version_errors("PUT", "acl", x_amz_acl="private") | {
        "AccessControlListNotSupported": Example("PUT", "/bucket/key?acl", headers={"x-amz-acl": "public-read"}),
        "AccessDenied": Example("PUT", "/bucket/key?acl", ACL.format("<ID>x</ID>")),
        "InvalidRequest": Example(
            "PUT", "/bucket/key?acl", headers={"x-amz-acl": "private", "x-amz-grant-read": "id=x"}
        ),
        "UnexpectedContent": Example("PUT", "/bucket/key?acl", "x", {"x-amz-acl": "private"}),
        "UnresolvableGrantByEmailAddress": Example(
            "PUT", "/bucket/key?acl", headers={"x-amz-grant-read": 'emailAddress="a@b.example"'}
        ),
        "MalformedACLError": Example("PUT", "/bucket/key?acl", "<AccessControlPolicy/>"),
        "MissingSecurityHeader": Example("PUT", "/bucket/key?acl"),
    },
    "CreateMultipartUpload": metadata_errors("POST", "/bucket/key?uploads") | {
        "InvalidRequest": Example("POST", "/bucket/key?uploads", headers={"x-amz-checksum-type": "COMPOSITE"}),
    },
    "UploadPart": {
        "BadDigest": Example("PUT", PART, "x", {"content-md5": md5(b"y")}),
        "EntityTooLarge": Example("PUT", PART, length=100_001),
        "InvalidArgument": Example("PUT", PART.replace("=1", "=0"), "x"),
        "InvalidDigest": Example("PUT", PART, "x", {"content-md5": "x"}),
        "InvalidRequest": Example("PUT", PART, "x", {"x-amz-checksum-crc32": "x"}),
        "MissingContentLength": Example("PUT", PART, "x", length=None),
        "NoSuchBucket": Example("PUT", PART.replace("/bucket", "/missing"), "x"),
        "NoSuchUpload": Example("PUT", PART.replace("UPLOAD", NO_UPLOAD), "x"),
    },
    "UploadPartCopy": source_errors(PART) | {
        "InvalidRange": part_copy(x_amz_copy_source_range="bytes=5-50"),
        "InvalidRequest": Example("PUT", PART, headers={"x-amz-copy-source": "bucket/gone?versionId=MARKER"}),
        "NoSuchUpload": part_copy(NO_UPLOAD),
    },
    "CompleteMultipartUpload": document_errors("POST", WHOLE, completion((1, DIGEST))) | {
        "EntityTooSmall": Example("POST", WHOLE, completion((1, "ETAG"), (2, "ETAG"))),
        "InvalidArgument": Example("POST", WHOLE, completion((1, "ETAG")), {"x-amz-mp-object-size": "x"}),
        "InvalidPart": Example("POST", WHOLE, completion((3, DIGEST))),
        "InvalidPartOrder": Example("POST", WHOLE, completion((2, "ETAG"), (1, "ETAG"))),
        "InvalidRequest": Example("POST", WHOLE, completion((1, "ETAG")), {"x-amz-mp-object-size": "50"}),
        "NoSuchBucket": Example("POST", WHOLE.replace("/bucket", "/missing"), completion((1, DIGEST))),
        "NoSuchKey": Example("POST", "/bucket/gone?uploadId=OTHER", completion((1, "ETAG")), {"if-match": '"x"'}),
        "NoSuchUpload": Example("POST", WHOLE.replace("UPLOAD", NO_UPLOAD), completion((1, DIGEST))),
        "PreconditionFailed": Example("POST", WHOLE, completion((1, "ETAG")), {"if-none-match": "*"}),
    },
    "AbortMultipartUpload": {
        "InvalidArgument": Example("DELETE", WHOLE, headers={"x-amz-if-match-initiated-time": "x"}),
        "NoSuchBucket": Example("DELETE", WHOLE.replace("/bucket", "/missing")),
        "NoSuchUpload": Example("DELETE", WHOLE.replace("UPLOAD", NO_UPLOAD)),
        "PreconditionFailed": Example(
            "DELETE", WHOLE, headers={"x-amz-if-match-initiated-time": "2001-01-01T00:00:00Z"}
        ),
    },
    "GetObjectLockConfiguration": {
        "NoSuchBucket": Example("GET", "/missing?object-lock"),
        "ObjectLockConfigurationNotFoundError": Example("GET", "/spare?object-lock"),
    },
    "PutObjectLockConfiguration": document_errors("PUT", "/bucket?object-lock", LOCK.format("")) | {
        "InvalidBucketState": Example("PUT", "/spare?object-lock", LOCK.format("")),
        "InvalidRetentionPeriod": Example("PUT", "/bucket?object-lock", NO_DAYS),
        "NoSuchBucket": Example("PUT", "/missing?object-lock", LOCK.format("")),
    },
    "GetObjectRetention": lock_read_errors("retention"),
    "GetObjectLegalHold": lock_read_errors("legal-hold"),
    "PutObjectRetention": lock_write_errors("retention", "<Retention/>") | {
        "AccessDenied": Example("PUT", "/bucket/key?retention", "<Retention/>"),
    },
    "UpdateObjectEncryption": version_errors("PUT", "encryption", OBJECT_KEY)
    | document_errors("PUT", "/bucket/key?encryption", OBJECT_KEY)
    | {
        "InvalidRequest": Example("PUT", "/bucket/key?encryption", OBJECT_KEY),
        "KMS.NotFoundException": Example("PUT", "/bucket/gone?encryption&versionId=PREVIOUS", NO_KEY),
    },
    "RenameObject": {
        "PreconditionFailed": renaming("key", {"x-amz-client-token": "used", "x-amz-rename-source-if-none-match": "*"}),
        "IdempotencyParameterMismatch": renaming("key", {"x-amz-client-token": "used"}),
        "InvalidArgument": renaming("bucket/", {}),
        "NoSuchKey": renaming("gone", {}),
        "NoSuchBucket": Example("PUT", "/missing/new?renameObject", headers={"x-amz-rename-source": "key"}),
    },
    "RestoreObject": version_errors("POST", "restore", RESTORE)
    | document_errors("POST", "/bucket/key?restore", RESTORE)
    | {
        "InvalidObjectState": Example("POST", "/bucket/key?restore", RESTORE),
        "NotImplemented": Example("POST", "/bucket/key?restore", RESTORE.replace("Days", "Type")),
    },
    "PutObjectLegalHold": lock_write_errors("legal-hold", HOLD.format("ON")),
    "ListParts": {
        "InvalidArgument": Example("GET", f"{WHOLE}&max-parts=x"),
        "NoSuchBucket": Example("GET", WHOLE.replace("/bucket", "/missing")),
        "NoSuchUpload": Example("GET", WHOLE.replace("UPLOAD", NO_UPLOAD)),
    },
}  # fmt: skip


@pytest.mark.parametrize("name", EXAMPLES)
@pytest.mark.exhaustive
async def test_each_documented_error_occurs(tmp_path: Path, name: str) -> None:
    operation: Operation = BY_NAME[name]
    examples = EXAMPLES[name]
    assert sorted(examples) == sorted(operation.errors)
    async with running_dialect(tmp_path, limits=LIMITS) as s3:
        words = await prepare(s3)
        for code, template in examples.items():
            example = template.filled(words)
            answer = await s3.call(example.method, example.target, example.body, example.headers, length=example.length)
            assert (answer.code, answer.status) == (code, STATUS[code])


async def test_all_operations_on_objects_and_uploads_are_covered(tmp_path: Path) -> None:
    async with running_dialect(tmp_path) as s3:
        acls = AclResolver(access_over(s3.do.meta, s3.do.do.buckets))
        assert (
            EXAMPLES.keys()
            == build_object_handlers(
                s3.do.do, NewObjectAuthorizer(acls), LIMITS, SlowOperationResponder("host-1"), DOMAINS
            ).keys()
        )
