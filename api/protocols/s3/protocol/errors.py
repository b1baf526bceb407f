"""Maps Trilith's errors to S3's error codes and HTTP statuses, and writes error responses as XML.

Source: S3 API reference, 'Error responses' and 'List of error codes'. Responses use Trilith's own message, because it
states what was wrong and what is allowed, which S3's fixed messages do not. MESSAGES lists the exceptions.
"""

from api.protocols.s3.protocol import xml
from api.runtime.http.messages import Response
from cluster.errors import Kind, Refused, TrilithError

STATUS: dict[str, int] = {
    "AccessControlListNotSupported": 400,
    "AccessDenied": 403,
    "AccessForbidden": 403,
    "AuthorizationHeaderMalformed": 400,
    "AuthorizationQueryParametersError": 400,
    "BadDigest": 400,
    "BadRequest": 400,
    "BucketAlreadyExists": 409,
    "BucketAlreadyOwnedByYou": 409,
    "BucketNotEmpty": 409,
    "QuotaExceeded": 403,
    "ConditionalRequestConflict": 409,
    "EntityTooLarge": 400,
    "EntityTooSmall": 400,
    "ExpectationFailed": 417,
    "ExpiredToken": 403,
    "IdempotencyParameterMismatch": 400,
    "IllegalLocationConstraintException": 400,
    "IllegalVersioningConfigurationException": 400,
    "IncompleteBody": 400,
    "IncorrectNumberOfFilesInPostRequest": 400,
    "InsufficientStorage": 507,
    "InternalError": 500,
    "InvalidAccessKeyId": 403,
    "InvalidArgument": 400,
    "InvalidBucketAclWithBlockPublicAccessError": 400,
    "InvalidBucketAclWithObjectOwnership": 400,
    "InvalidBucketName": 400,
    "InvalidBucketState": 409,
    "InvalidChunkSizeError": 403,
    "InvalidDigest": 400,
    "InvalidEdgeToken": 403,
    "InvalidLocationConstraint": 400,
    "InvalidEncryptionAlgorithmError": 400,
    "InvalidObjectState": 403,
    "InvalidPart": 400,
    "InvalidPartNumber": 416,
    "InvalidPartOrder": 400,
    "InvalidPolicyDocument": 400,
    "InvalidRange": 416,
    "InvalidRedirectLocation": 400,
    "InvalidRequest": 400,
    "InvalidRetentionPeriod": 400,
    "InvalidSecurity": 403,
    "InvalidStorageClass": 400,
    "InvalidTag": 400,
    "InvalidToken": 403,
    "InvalidURI": 400,
    "KMS.DisabledException": 400,
    "KMS.KMSInvalidStateException": 400,
    "KMS.NotFoundException": 400,
    "KeyTooLongError": 400,
    "MalformedACLError": 400,
    "MalformedPOSTRequest": 400,
    "MalformedPolicy": 400,
    "MalformedTrailerError": 400,
    "MalformedXML": 400,
    "MaxMessageLengthExceeded": 400,
    "MaxPostPreDataLengthExceededError": 400,
    "MetadataTooLarge": 400,
    "MethodNotAllowed": 405,
    "MissingContentLength": 411,
    "MissingRequestBodyError": 400,
    "MissingSecurityHeader": 400,
    "NoSuchBucket": 404,
    "NoSuchBucketPolicy": 404,
    "NoSuchCORSConfiguration": 404,
    "NoSuchConfiguration": 404,
    "NoSuchAnnotation": 404,
    "MetadataConfigurationNotFound": 404,
    "MetadataTableConfigurationNotFound": 404,
    "NoSuchKey": 404,
    "NoSuchLifecycleConfiguration": 404,
    "NoSuchObjectLockConfiguration": 404,
    "NoSuchPublicAccessBlockConfiguration": 404,
    "NoSuchTagSet": 404,
    "NoSuchUpload": 404,
    "NoSuchVersion": 404,
    "NoSuchWebsiteConfiguration": 404,
    "NotImplemented": 501,
    "ObjectLockConfigurationNotFoundError": 404,
    "OutcomeUnknown": 503,
    "OwnershipControlsNotFoundError": 404,
    "PreconditionFailed": 412,
    "ReplicaSuperseded": 409,
    "VersionIdTaken": 409,
    "ReplicationConfigurationNotFoundError": 404,
    "RequestHeaderSectionTooLarge": 400,
    "RequestTimeTooSkewed": 403,
    "RequestTimeout": 400,
    "ServerSideEncryptionConfigurationNotFoundError": 404,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "SlowDown": 503,
    "TooManyBuckets": 400,
    "TooManyConfigurations": 400,
    "UnexpectedContent": 400,
    "UnresolvableGrantByEmailAddress": 400,
    "UserKeyMustBeSpecified": 400,
    "XAmzContentChecksumMismatch": 400,
    "XAmzContentSHA256Mismatch": 400,
}
"""The HTTP status for each S3 error code."""

S3_CODES: dict[str, str] = {
    "AccessChanged": "SlowDown",
    "BadBody": "InvalidRequest",
    "BadPartNumber": "InvalidArgument",
    "BadSetting": "InvalidRequest",
    "EncryptionChanged": "SlowDown",
    "InvalidCredentials": "AccessDenied",
    "InvalidHeader": "InvalidArgument",
    "InvalidKey": "InvalidURI",
    "KeyTooLong": "KeyTooLongError",
    "LevelTooLow": "NotImplemented",
    "LogFull": "InsufficientStorage",
    "MalformedTrailer": "MalformedTrailerError",
    "NamedKeyChanged": "SlowDown",
    "NamedKeyDisabled": "KMS.DisabledException",
    "NamedKeyUnusable": "KMS.KMSInvalidStateException",
    "NoObjectLock": "InvalidRequest",
    "NoSpace": "InsufficientStorage",
    "NoVersioning": "InvalidRequest",
    "TargetLacks": "InvalidRequest",
    "NoSuchNamedKey": "KMS.NotFoundException",
    "ObjectLocked": "AccessDenied",
    "Overloaded": "SlowDown",
    "RequestHeadTooLarge": "MetadataTooLarge",
    "RequestTargetTooLong": "RequestHeaderSectionTooLarge",
    "SourceChanged": "SlowDown",
    "TooManyHeaders": "MetadataTooLarge",
    "Unauthorized": "AccessDenied",
    "UploadChanged": "SlowDown",
    "VersionIsDeleteMarker": "InvalidRequest",
    "WrongClusterKey": "ServiceUnavailable",
    "WrongCustomerKey": "AccessDenied",
}
"""The S3 error code for each Trilith error code that differs from it."""

MESSAGES: dict[str, str] = {
    "NoSuchBucket": "The specified bucket does not exist",
    "NoSuchKey": "The specified key does not exist.",
    "NoSuchUpload": (
        "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or"
        " completed."
    ),
    "NoSuchVersion": "The specified version does not exist.",
    "PreconditionFailed": "At least one of the pre-conditions you specified did not hold",
}
"""S3's exact message for each error whose message clients compare. The details go into other XML elements."""

OBJECT_LOCKED_MESSAGE = "Access Denied because object protected by object lock"
"""The start of the AccessDenied message for a locked object. As in S3, it distinguishes object lock from a missing
permission."""

_DEFAULT_CODE_BY_KIND: dict[Kind, str] = {
    "refused": "InvalidRequest",
    "unavailable": "ServiceUnavailable",
    "outcome_unknown": "OutcomeUnknown",
    "corrupt": "InternalError",
}

_RETRY_AFTER_S = 1


def s3_error_code(error: TrilithError) -> str:
    """Return the S3 error code for an error."""
    if error.kind == "outcome_unknown":
        return "OutcomeUnknown"
    code = S3_CODES.get(error.code, error.code)
    return code if code in STATUS else _DEFAULT_CODE_BY_KIND[error.kind]


def error_code_for_logs(error: TrilithError) -> str:
    """Return the error code for logs and metrics. It equals the response's code, except that ObjectLocked is not
    reported as AccessDenied."""
    return error.code if error.code == "ObjectLocked" else s3_error_code(error)


def s3_error_message(error: TrilithError) -> str:
    """Return the message for the S3 response to an error."""
    if error.code == "Unauthorized":  # the original message mentions headers of the REST API
        return "Access Denied"
    if error.code == "ObjectLocked":
        return f"{OBJECT_LOCKED_MESSAGE}: {error.message}"
    if error.code == "NoObjectLock":
        return "Bucket is missing Object Lock Configuration"
    return MESSAGES.get(s3_error_code(error), error.message)


def invalid_argument(name: str, value: str, message: str) -> Refused:
    """Return S3's InvalidArgument error for a header, parameter or form field with an invalid value."""
    return Refused("InvalidArgument", message, detail={"ArgumentName": name, "ArgumentValue": value[:200]})


def error_response(
    error: TrilithError, request_id: str, host_id: str, resource: str, *, head: bool = False
) -> Response:
    """Return the S3 response for an error. With `head`, it has no body. `resource` is the raw path of the request."""
    code = s3_error_code(error)
    status = STATUS[code]
    headers = [("content-type", "application/xml"), ("x-error-code", code)]
    detail = error.detail or {}
    if status == 503:
        wait = _RETRY_AFTER_S if error.retry_after_s is None else max(1, round(error.retry_after_s))
        headers.append(("retry-after", str(wait)))
    headers += [(_DETAIL_HEADERS[name], value) for name, value in detail.items() if name in _DETAIL_HEADERS]
    if head:
        return Response(status, tuple(headers[1:]), error_code=code, length=0)
    named = [(_DETAIL_ELEMENTS.get(name, name), _PREFIXES.get(name, "") + value) for name, value in detail.items()]
    elements = [
        xml.element("Code", code),
        # Quotes stay plain, as in S3, because some clients search the raw response for a message.
        xml.element("Message", xml.replace_invalid_characters(s3_error_message(error))).replace("&quot;", '"'),
        *(xml.element(name, xml.replace_invalid_characters(value)) for name, value in named if name[:1].isupper()),
        xml.element("Resource", resource),
        xml.element("RequestId", request_id),
        xml.element("HostId", host_id),
    ]
    body = xml.document("Error", elements, namespace=False)
    return Response(status, tuple(headers), body, length=len(body), error_code=error_code_for_logs(error))


_DETAIL_HEADERS = {
    "allow": "allow",
    "content_range": "content-range",
    "delete_marker": "x-amz-delete-marker",
    "version_id": "x-amz-version-id",
    "last_modified": "last-modified",
    "bucket_region": "x-amz-bucket-region",
}
"""Maps the error details that are sent as response headers to their header names."""

_DETAIL_ELEMENTS = {
    "bucket": "BucketName",
    "condition": "Condition",
    "etag": "ETag",
    "header": "Header",
    "key": "Key",
    "part_number": "PartNumber",
    "proposed_bytes": "ProposedSize",
    "source_condition": "Condition",
}
"""Maps error details to their XML elements. A detail with a capitalized name, such as `ArgumentName`, becomes an
element without an entry here."""

_PREFIXES = {"source_condition": "x-amz-copy-source-"}
