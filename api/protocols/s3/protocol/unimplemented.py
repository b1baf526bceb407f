"""Table of the S3 operations that are not implemented yet.

A bucket cannot have a configuration that is not supported, so GET returns S3's error for a missing one, and DELETE
succeeds without doing anything. All other operations are refused with NotImplemented.
"""

from api.protocols.s3.protocol.operation import Operation, Target


def _unsupported_configuration(
    noun: str, query: str, *, error: str = "", document: str = "", delete: str | None = None, listed: str = ""
) -> list[Operation]:
    """Return the operations for a bucket configuration that is not supported.

    GET returns the error code `error`, or an empty document with the root `document`. `delete` is the name of the
    DELETE operation if that is not `Delete{noun}`, or "" if there is none. For configurations that have an `id`,
    `listed` is the root of the empty document that `List{noun}s` (a GET without an id) returns.
    """
    which = ("id",) if listed else ()
    found = [
        _not_configured_operation(
            f"Get{noun}", "GET", query, *which, none=error or document, errors=(error,) if error else ()
        ),
        Operation(f"Put{noun}", "PUT", "bucket", (query,), parameters=which, support="not implemented"),
    ]
    if delete != "":
        found.append(_not_configured_operation(delete or f"Delete{noun}", "DELETE", query, parameters=which))
    if listed:
        found.append(
            _not_configured_operation(f"List{noun}s", "GET", query, none=listed, parameters=("continuation-token",))
        )
    return found


def _not_configured_operation(
    name: str, method: str, *query: str, none: str = "", parameters: tuple[str, ...] = (), errors: tuple[str, ...] = ()
) -> Operation:
    errors = ("NoSuchBucket", *errors)
    return Operation(
        name, method, "bucket", query, (), (), parameters, errors=errors, support="none configured", none=none
    )


def _not_implemented_operation(name: str, method: str, target: Target, *query: str) -> Operation:
    return Operation(name, method, target, query, support="not implemented")


UNIMPLEMENTED: tuple[Operation, ...] = (
    # ---- bucket configurations
    *_unsupported_configuration("BucketLogging", "logging", document="BucketLoggingStatus", delete=""),
    *_unsupported_configuration(
        "BucketAccelerateConfiguration", "accelerate", document="AccelerateConfiguration", delete=""
    ),
    *_unsupported_configuration(
        "BucketAnalyticsConfiguration",
        "analytics",
        error="NoSuchConfiguration",
        listed="ListBucketAnalyticsConfigurationResult",
    ),
    *_unsupported_configuration(
        "BucketIntelligentTieringConfiguration",
        "intelligent-tiering",
        error="NoSuchConfiguration",
        listed="ListBucketIntelligentTieringConfigurationsOutput",
    ),
    *_unsupported_configuration(
        "BucketMetricsConfiguration", "metrics", error="NoSuchConfiguration", listed="ListMetricsConfigurationsResult"
    ),
    _not_implemented_operation("GetBucketDefaultStorageClass", "GET", "bucket", "default-storage-class"),
    _not_implemented_operation("PutBucketDefaultStorageClass", "PUT", "bucket", "default-storage-class"),
    _not_implemented_operation("GetBucketAbac", "GET", "bucket", "abac"),
    _not_implemented_operation("PutBucketAbac", "PUT", "bucket", "abac"),
    _not_implemented_operation("CreateBucketMetadataConfiguration", "POST", "bucket", "metadataConfiguration"),
    _not_implemented_operation("GetBucketMetadataConfiguration", "GET", "bucket", "metadataConfiguration"),
    _not_implemented_operation("DeleteBucketMetadataConfiguration", "DELETE", "bucket", "metadataConfiguration"),
    _not_implemented_operation("CreateBucketMetadataTableConfiguration", "POST", "bucket", "metadataTable"),
    _not_implemented_operation("GetBucketMetadataTableConfiguration", "GET", "bucket", "metadataTable"),
    _not_implemented_operation("DeleteBucketMetadataTableConfiguration", "DELETE", "bucket", "metadataTable"),
    _not_implemented_operation(
        "UpdateBucketMetadataAnnotationTableConfiguration", "PUT", "bucket", "metadataAnnotationTable"
    ),
    _not_implemented_operation(
        "UpdateBucketMetadataInventoryTableConfiguration", "PUT", "bucket", "metadataInventoryTable"
    ),
    _not_implemented_operation(
        "UpdateBucketMetadataJournalTableConfiguration", "PUT", "bucket", "metadataJournalTable"
    ),
    # ---- other operations
    _not_implemented_operation("CreateSession", "GET", "bucket", "session"),
    _not_implemented_operation("GetObjectAnnotation", "GET", "object", "annotation", "annotationName"),
    _not_implemented_operation("ListObjectAnnotations", "GET", "object", "annotation"),
    _not_implemented_operation("PutObjectAnnotation", "PUT", "object", "annotation"),
    _not_implemented_operation("DeleteObjectAnnotation", "DELETE", "object", "annotation"),
    _not_implemented_operation("GetObjectTorrent", "GET", "object", "torrent"),
    _not_implemented_operation("GetPart", "GET", "object", "part"),
    _not_implemented_operation("SelectObjectContent", "POST", "object", "select"),
)
