"""The table of S3 operations. Routing (`api.protocols.s3.protocol.routing`), access control and the reference page
are derived from it. Source: Amazon S3 API reference, 'Actions'."""

from functools import partial

from api.core.encryption.headers import (
    BUCKET_KEY,
    CONTEXT,
    CUSTOMER,
    CUSTOMER_FIELDS,
    KEY_ID,
    SOURCE_CUSTOMER,
    SSE,
)
from api.protocols.s3.protocol.checksums import HEADERS
from api.protocols.s3.protocol.operation import Operation, Target
from api.protocols.s3.protocol.unimplemented import UNIMPLEMENTED
from trilith._protocol.content_check import CHECK_CONTENT

__all__ = ["BY_NAME", "OPERATIONS", "Operation"]

_LISTING = ("prefix", "delimiter", "encoding-type", "max-keys")
_RESPONSE_HEADERS = (
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
)

_DIGESTS = ("content-md5", *HEADERS.values(), "x-amz-sdk-checksum-algorithm")
"""Headers with digests of the body."""

_CONDITIONS = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")

_ACL = (
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
)
"""Headers with an access control list."""

_CUSTOMER_KEY = tuple(CUSTOMER + name for name in CUSTOMER_FIELDS)
_ENCRYPTION = (SSE, KEY_ID, CONTEXT, BUCKET_KEY, *_CUSTOMER_KEY)

_METADATA = (
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    *_ACL,
    *_ENCRYPTION,
    "x-amz-meta-*",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-website-redirect-location",
)
"""Headers that are stored with a new object."""

_SOURCE = (
    "x-amz-copy-source",
    *(f"x-amz-copy-source-{name}" for name in _CONDITIONS),
    *(SOURCE_CUSTOMER + name for name in CUSTOMER_FIELDS),
    "x-amz-source-expected-bucket-owner",
)
"""Headers about the source of a copy."""

_BYPASS = "x-amz-bypass-governance-retention"
_REPLICA = "x-trilith-replica"

_ACL_ERRORS = (
    "AccessControlListNotSupported",
    "AccessDenied",
    "InvalidArgument",
    "InvalidRequest",
    "MalformedACLError",
    "MissingSecurityHeader",
    "UnexpectedContent",
    "UnresolvableGrantByEmailAddress",
)
_METADATA_ERRORS = (
    "AccessControlListNotSupported",
    "InvalidArgument",
    "InvalidEncryptionAlgorithmError",
    "InvalidRedirectLocation",
    "InvalidRequest",
    "InvalidStorageClass",
    "InvalidTag",
    "KeyTooLongError",
    "MetadataTooLarge",
)
_VERSION_ERRORS = ("InvalidArgument", "MethodNotAllowed", "NoSuchKey", "NoSuchVersion")
_LOCK_ERRORS = ("InvalidRequest", "NoSuchObjectLockConfiguration", *_VERSION_ERRORS)
_DOCUMENT_ERRORS = ("BadDigest", "InvalidDigest", "MalformedXML", "MaxMessageLengthExceeded", "MissingRequestBodyError")


def _define_operation(
    target: Target,
    name: str,
    method: str,
    *query: str,
    headers: tuple[str, ...] = (),
    values: tuple[tuple[str, str], ...] = (),
    parameters: tuple[str, ...] = (),
    understood: tuple[str, ...] = (),
    errors: tuple[str, ...] = (),
) -> Operation:
    errors = ("NoSuchBucket", *errors)
    return Operation(name, method, target, query, headers, values, parameters, understood, errors)


_bucket = partial(_define_operation, "bucket")
_object = partial(_define_operation, "object")
_listing = partial(_bucket, understood=("x-amz-optional-object-attributes",), errors=("InvalidArgument",))

OPERATIONS: tuple[Operation, ...] = (
    Operation(
        "ListBuckets",
        "GET",
        "service",
        parameters=("prefix", "max-buckets", "continuation-token", "bucket-region"),
        errors=("InvalidArgument",),
    ),
    # ---- buckets
    Operation(
        "CreateBucket",
        "PUT",
        "bucket",
        understood=(
            *_DIGESTS,
            *_ACL,
            "x-amz-bucket-object-lock-enabled",
            "x-amz-object-ownership",
            "x-minio-force-create",
        ),
        errors=(
            "BucketAlreadyExists",
            "BucketAlreadyOwnedByYou",
            "IllegalLocationConstraintException",
            "InvalidArgument",
            "InvalidBucketAclWithBlockPublicAccessError",
            "InvalidBucketAclWithObjectOwnership",
            "InvalidBucketName",
            "InvalidLocationConstraint",
            "MalformedXML",
            "TooManyBuckets",
        ),
    ),
    _bucket("HeadBucket", "HEAD", understood=("x-trilith-keeps-originals",)),
    _bucket("DeleteBucket", "DELETE", errors=("BucketNotEmpty",)),
    _bucket("GetBucketLocation", "GET", "location"),
    _bucket("GetBucketVersioning", "GET", "versioning"),
    _bucket(
        "PutBucketVersioning",
        "PUT",
        "versioning",
        understood=_DIGESTS,
        errors=("IllegalVersioningConfigurationException", "InvalidBucketState", "InvalidRequest", *_DOCUMENT_ERRORS),
    ),
    _bucket("GetBucketTagging", "GET", "tagging", errors=("NoSuchTagSet",)),
    _bucket(
        "PutBucketTagging",
        "PUT",
        "tagging",
        understood=(*_DIGESTS, "if-match"),
        errors=("InvalidTag", "PreconditionFailed", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketTagging", "DELETE", "tagging", understood=("if-match",), errors=("PreconditionFailed",)),
    _bucket("GetBucketCors", "GET", "cors", errors=("NoSuchCORSConfiguration",)),
    _bucket(
        "PutBucketCors",
        "PUT",
        "cors",
        understood=(*_DIGESTS, "if-match"),
        errors=("InvalidRequest", "PreconditionFailed", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketCors", "DELETE", "cors", understood=("if-match",), errors=("PreconditionFailed",)),
    _bucket("GetBucketEncryption", "GET", "encryption", errors=("ServerSideEncryptionConfigurationNotFoundError",)),
    _bucket(
        "PutBucketEncryption", "PUT", "encryption", understood=_DIGESTS, errors=("InvalidArgument", *_DOCUMENT_ERRORS)
    ),
    _bucket("DeleteBucketEncryption", "DELETE", "encryption"),
    _bucket("GetBucketWebsite", "GET", "website", errors=("NoSuchWebsiteConfiguration",)),
    _bucket(
        "PutBucketWebsite",
        "PUT",
        "website",
        understood=_DIGESTS,
        errors=("InvalidArgument", "InvalidRequest", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketWebsite", "DELETE", "website"),
    _bucket("GetBucketLifecycleConfiguration", "GET", "lifecycle", errors=("NoSuchLifecycleConfiguration",)),
    _bucket(
        "PutBucketLifecycleConfiguration",
        "PUT",
        "lifecycle",
        understood=(*_DIGESTS, "x-amz-transition-default-minimum-object-size"),
        errors=("InvalidArgument", "InvalidRequest", "InvalidStorageClass", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketLifecycle", "DELETE", "lifecycle"),
    _bucket("GetBucketReplication", "GET", "replication", errors=("ReplicationConfigurationNotFoundError",)),
    _bucket(
        "PutBucketReplication",
        "PUT",
        "replication",
        understood=_DIGESTS,
        errors=("InvalidArgument", "InvalidRequest", "NotImplemented", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketReplication", "DELETE", "replication"),
    _bucket("GetBucketInventoryConfiguration", "GET", "inventory", "id", errors=("NoSuchConfiguration",)),
    _bucket(
        "PutBucketInventoryConfiguration",
        "PUT",
        "inventory",
        parameters=("id",),
        understood=_DIGESTS,
        errors=("InvalidArgument", "TooManyConfigurations", "NotImplemented", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketInventoryConfiguration", "DELETE", "inventory", parameters=("id",)),
    _bucket("ListBucketInventoryConfigurations", "GET", "inventory", parameters=("continuation-token",)),
    _bucket("GetBucketNotificationConfiguration", "GET", "notification"),
    _bucket(
        "PutBucketNotificationConfiguration",
        "PUT",
        "notification",
        understood=(*_DIGESTS, "x-amz-skip-destination-validation"),
        errors=("InvalidArgument", "NotImplemented", *_DOCUMENT_ERRORS),
    ),
    _bucket("GetBucketRequestPayment", "GET", "requestPayment"),
    _bucket("PutBucketRequestPayment", "PUT", "requestPayment", understood=_DIGESTS, errors=_DOCUMENT_ERRORS),
    # ---- access to buckets
    _bucket("GetBucketPolicy", "GET", "policy", errors=("NoSuchBucketPolicy",)),
    _bucket(
        "PutBucketPolicy",
        "PUT",
        "policy",
        understood=(*_DIGESTS, "x-amz-confirm-remove-self-bucket-access"),
        errors=("AccessDenied", "BadDigest", "InvalidDigest", "MalformedPolicy", "MaxMessageLengthExceeded"),
    ),
    _bucket("DeleteBucketPolicy", "DELETE", "policy"),
    _bucket("GetBucketPolicyStatus", "GET", "policyStatus", errors=("NoSuchBucketPolicy",)),
    _bucket("GetBucketAcl", "GET", "acl"),
    _bucket("PutBucketAcl", "PUT", "acl", understood=(*_DIGESTS, *_ACL), errors=_ACL_ERRORS),
    _bucket("GetBucketOwnershipControls", "GET", "ownershipControls", errors=("OwnershipControlsNotFoundError",)),
    _bucket(
        "PutBucketOwnershipControls",
        "PUT",
        "ownershipControls",
        understood=_DIGESTS,
        errors=("InvalidBucketAclWithObjectOwnership", *_DOCUMENT_ERRORS),
    ),
    _bucket("DeleteBucketOwnershipControls", "DELETE", "ownershipControls"),
    _bucket("GetPublicAccessBlock", "GET", "publicAccessBlock", errors=("NoSuchPublicAccessBlockConfiguration",)),
    _bucket("PutPublicAccessBlock", "PUT", "publicAccessBlock", understood=_DIGESTS, errors=_DOCUMENT_ERRORS),
    _bucket("DeletePublicAccessBlock", "DELETE", "publicAccessBlock"),
    # ---- listings
    _listing("ListObjects", "GET", parameters=(*_LISTING, "marker")),
    _listing(
        "ListObjectsV2",
        "GET",
        values=(("list-type", "2"),),
        parameters=(*_LISTING, "continuation-token", "start-after", "fetch-owner"),
    ),
    _listing(
        "ListObjectVersions",
        "GET",
        "versions",
        parameters=(*_LISTING, "key-marker", "version-id-marker"),
        understood=("x-amz-optional-object-attributes", *CHECK_CONTENT),
    ),
    _bucket(
        "ListMultipartUploads",
        "GET",
        "uploads",
        parameters=("prefix", "delimiter", "encoding-type", "max-uploads", "key-marker", "upload-id-marker"),
        errors=("InvalidArgument",),
    ),
    # ---- objects
    _object(
        "PutObject",
        "PUT",
        understood=(_REPLICA, *_METADATA, *_DIGESTS, *_CONDITIONS),
        errors=(
            "BadDigest",
            "EntityTooLarge",
            "IncompleteBody",
            "InvalidDigest",
            "MissingContentLength",
            "NoSuchKey",
            "PreconditionFailed",
            "XAmzContentSHA256Mismatch",
            *_METADATA_ERRORS,
        ),
    ),
    _object(
        "CopyObject",
        "PUT",
        headers=("x-amz-copy-source",),
        understood=(
            *_SOURCE,
            *_METADATA,
            *_CONDITIONS,
            "x-amz-checksum-algorithm",
            "x-amz-metadata-directive",
            "x-amz-tagging-directive",
        ),
        errors=("NoSuchKey", "NoSuchVersion", "PreconditionFailed", *_METADATA_ERRORS),
    ),
    *(
        _object(
            name,
            method,
            parameters=("versionId", "partNumber", *_RESPONSE_HEADERS),
            understood=(*_CONDITIONS, "if-range", "range", "x-amz-checksum-mode", *_CUSTOMER_KEY, *own),
            errors=("InvalidPartNumber", "InvalidRange", "InvalidRequest", "PreconditionFailed", *_VERSION_ERRORS),
        )
        for name, method, own in (("GetObject", "GET", ()), ("HeadObject", "HEAD", (*CHECK_CONTENT,)))
    ),
    _object(
        "DeleteObject",
        "DELETE",
        parameters=("versionId",),
        understood=(_REPLICA, *_CONDITIONS, "x-amz-if-match-last-modified-time", "x-amz-if-match-size", _BYPASS),
        errors=("AccessDenied", "InvalidArgument", "NoSuchKey", "PreconditionFailed"),
    ),
    _bucket(
        "DeleteObjects", "POST", "delete", understood=(*_DIGESTS, _BYPASS), errors=("InvalidRequest", *_DOCUMENT_ERRORS)
    ),
    _object(
        "GetObjectAttributes",
        "GET",
        "attributes",
        parameters=("versionId",),
        understood=("x-amz-max-parts", "x-amz-object-attributes", "x-amz-part-number-marker", *_CUSTOMER_KEY),
        errors=("InvalidRequest", *_VERSION_ERRORS),
    ),
    _object("GetObjectTagging", "GET", "tagging", parameters=("versionId",), errors=_VERSION_ERRORS),
    _object(
        "PutObjectTagging",
        "PUT",
        "tagging",
        parameters=("versionId",),
        understood=(_REPLICA, *_DIGESTS),
        errors=("InvalidTag", *_DOCUMENT_ERRORS, *_VERSION_ERRORS),
    ),
    _object("DeleteObjectTagging", "DELETE", "tagging", parameters=("versionId",), errors=_VERSION_ERRORS),
    _object(
        "UpdateObjectEncryption",
        "PUT",
        "encryption",
        parameters=("versionId",),
        understood=_DIGESTS,
        errors=(
            "InvalidRequest",
            "KMS.NotFoundException",
            *_DOCUMENT_ERRORS,
            *_VERSION_ERRORS,
        ),
    ),
    _object(
        "RenameObject",
        "PUT",
        "renameObject",
        understood=(
            *_CONDITIONS,
            "x-amz-client-token",
            "x-amz-rename-source",
            *(f"x-amz-rename-source-{name}" for name in _CONDITIONS),
        ),
        errors=("IdempotencyParameterMismatch", "InvalidArgument", "NoSuchKey", "PreconditionFailed"),
    ),
    _object(
        "RestoreObject",
        "POST",
        "restore",
        parameters=("versionId",),
        understood=_DIGESTS,
        errors=("InvalidObjectState", "NotImplemented", *_DOCUMENT_ERRORS, *_VERSION_ERRORS),
    ),
    _object("GetObjectAcl", "GET", "acl", parameters=("versionId",), errors=_VERSION_ERRORS),
    _object(
        "PutObjectAcl",
        "PUT",
        "acl",
        parameters=("versionId",),
        understood=(*_DIGESTS, *_ACL),
        errors=tuple(dict.fromkeys((*_ACL_ERRORS, *_VERSION_ERRORS))),
    ),
    Operation(
        "PostObject",
        "POST",
        "bucket",
        understood=("content-type",),
        errors=(
            "AccessDenied",
            "BadDigest",
            "EntityTooLarge",
            "EntityTooSmall",
            "IncorrectNumberOfFilesInPostRequest",
            "InvalidDigest",
            "InvalidPolicyDocument",
            "MalformedPOSTRequest",
            "MaxPostPreDataLengthExceededError",
            "NoSuchBucket",
            "PreconditionFailed",
            *_METADATA_ERRORS,
        ),
    ),
    # ---- object lock
    _bucket("GetObjectLockConfiguration", "GET", "object-lock", errors=("ObjectLockConfigurationNotFoundError",)),
    _bucket(
        "PutObjectLockConfiguration",
        "PUT",
        "object-lock",
        understood=_DIGESTS,
        errors=("InvalidBucketState", "InvalidRetentionPeriod", *_DOCUMENT_ERRORS),
    ),
    _object("GetObjectRetention", "GET", "retention", parameters=("versionId",), errors=_LOCK_ERRORS),
    _object(
        "PutObjectRetention",
        "PUT",
        "retention",
        parameters=("versionId",),
        understood=(_REPLICA, *_DIGESTS, _BYPASS),
        errors=("AccessDenied", "InvalidRequest", *_DOCUMENT_ERRORS, *_VERSION_ERRORS),
    ),
    _object("GetObjectLegalHold", "GET", "legal-hold", parameters=("versionId",), errors=_LOCK_ERRORS),
    _object(
        "PutObjectLegalHold",
        "PUT",
        "legal-hold",
        parameters=("versionId",),
        understood=(_REPLICA, *_DIGESTS),
        errors=("InvalidRequest", *_DOCUMENT_ERRORS, *_VERSION_ERRORS),
    ),
    # ---- multipart uploads
    _object(
        "CreateMultipartUpload",
        "POST",
        "uploads",
        understood=(_REPLICA, *_METADATA, "x-amz-checksum-algorithm", "x-amz-checksum-type"),
        errors=_METADATA_ERRORS,
    ),
    _object(
        "UploadPart",
        "PUT",
        "partNumber",
        "uploadId",
        understood=(*_DIGESTS, *_ENCRYPTION),
        errors=(
            "BadDigest",
            "EntityTooLarge",
            "InvalidArgument",
            "InvalidDigest",
            "InvalidRequest",
            "MissingContentLength",
            "NoSuchUpload",
        ),
    ),
    _object(
        "UploadPartCopy",
        "PUT",
        "partNumber",
        "uploadId",
        headers=("x-amz-copy-source",),
        understood=(*_SOURCE, "x-amz-copy-source-range", *_ENCRYPTION),
        errors=(
            "InvalidArgument",
            "InvalidRange",
            "InvalidRequest",
            "NoSuchKey",
            "NoSuchUpload",
            "NoSuchVersion",
            "PreconditionFailed",
        ),
    ),
    _object(
        "CompleteMultipartUpload",
        "POST",
        "uploadId",
        understood=(
            _REPLICA,
            *_CONDITIONS,
            *(name for name in _DIGESTS if name != "x-amz-sdk-checksum-algorithm"),
            "x-amz-checksum-type",
            "x-amz-mp-object-size",
            *_ENCRYPTION,
        ),
        errors=(
            "EntityTooSmall",
            "InvalidArgument",
            "InvalidPart",
            "InvalidPartOrder",
            "InvalidRequest",
            "NoSuchKey",
            "NoSuchUpload",
            "PreconditionFailed",
            *_DOCUMENT_ERRORS,
        ),
    ),
    _object(
        "AbortMultipartUpload",
        "DELETE",
        "uploadId",
        understood=("x-amz-if-match-initiated-time",),
        errors=("InvalidArgument", "NoSuchUpload", "PreconditionFailed"),
    ),
    _object(
        "ListParts",
        "GET",
        "uploadId",
        parameters=("max-parts", "part-number-marker", "encoding-type"),
        understood=_CUSTOMER_KEY,
        errors=("NoSuchUpload", "InvalidArgument"),
    ),
    *UNIMPLEMENTED,
)

BY_NAME: dict[str, Operation] = {operation.name: operation for operation in OPERATIONS}
