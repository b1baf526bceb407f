"""Table of the S3 operations that are not implemented yet.

A bucket cannot have a configuration that is not supported, so GET returns S3's error for a missing one, and DELETE
succeeds without doing anything. All other operations are refused with NotImplemented.
"""

from api.protocols.s3.protocol.operation import Operation, Target


def _unconfigured(
    noun: str, query: str, *, error: str = "", document: str = "", delete: str | None = None, listed: str = ""
) -> list[Operation]:
    """Return the operations for a bucket configuration that is not supported.

    GET returns the error code `error`, or an empty document with the root `document`. `delete` is the name of the
    DELETE operation if that is not `Delete{noun}`, or "" if there is none. For configurations that have an `id`,
    `listed` is the root of the empty document that `List{noun}s` (a GET without an id) returns.
    """
    which = ("id",) if listed else ()
    found = [
        _none(f"Get{noun}", "GET", query, *which, none=error or document, errors=(error,) if error else ()),
        Operation(f"Put{noun}", "PUT", "bucket", (query,), parameters=which, support="not implemented"),
    ]
    if delete != "":
        found.append(_none(delete or f"Delete{noun}", "DELETE", query, parameters=which))
    if listed:
        found.append(_none(f"List{noun}s", "GET", query, none=listed, parameters=("continuation-token",)))
    return found


def _none(
    name: str, method: str, *query: str, none: str = "", parameters: tuple[str, ...] = (), errors: tuple[str, ...] = ()
) -> Operation:
    errors = ("NoSuchBucket", *errors)
    return Operation(
        name, method, "bucket", query, (), (), parameters, errors=errors, support="none configured", none=none
    )


def _unsupported(name: str, method: str, target: Target, *query: str) -> Operation:
    return Operation(name, method, target, query, support="not implemented")


UNIMPLEMENTED: tuple[Operation, ...] = (
    # ---- bucket configurations
    *_unconfigured("BucketLogging", "logging", document="BucketLoggingStatus", delete=""),
    *_unconfigured("BucketAccelerateConfiguration", "accelerate", document="AccelerateConfiguration", delete=""),
    *_unconfigured(
        "BucketAnalyticsConfiguration",
        "analytics",
        error="NoSuchConfiguration",
        listed="ListBucketAnalyticsConfigurationResult",
    ),
    *_unconfigured(
        "BucketIntelligentTieringConfiguration",
        "intelligent-tiering",
        error="NoSuchConfiguration",
        listed="ListBucketIntelligentTieringConfigurationsOutput",
    ),
    *_unconfigured(
        "BucketMetricsConfiguration", "metrics", error="NoSuchConfiguration", listed="ListMetricsConfigurationsResult"
    ),
    _unsupported("GetBucketDefaultStorageClass", "GET", "bucket", "default-storage-class"),
    _unsupported("PutBucketDefaultStorageClass", "PUT", "bucket", "default-storage-class"),
    _unsupported("GetBucketAbac", "GET", "bucket", "abac"),
    _unsupported("PutBucketAbac", "PUT", "bucket", "abac"),
    _unsupported("CreateBucketMetadataConfiguration", "POST", "bucket", "metadataConfiguration"),
    _unsupported("GetBucketMetadataConfiguration", "GET", "bucket", "metadataConfiguration"),
    _unsupported("DeleteBucketMetadataConfiguration", "DELETE", "bucket", "metadataConfiguration"),
    _unsupported("CreateBucketMetadataTableConfiguration", "POST", "bucket", "metadataTable"),
    _unsupported("GetBucketMetadataTableConfiguration", "GET", "bucket", "metadataTable"),
    _unsupported("DeleteBucketMetadataTableConfiguration", "DELETE", "bucket", "metadataTable"),
    _unsupported("UpdateBucketMetadataAnnotationTableConfiguration", "PUT", "bucket", "metadataAnnotationTable"),
    _unsupported("UpdateBucketMetadataInventoryTableConfiguration", "PUT", "bucket", "metadataInventoryTable"),
    _unsupported("UpdateBucketMetadataJournalTableConfiguration", "PUT", "bucket", "metadataJournalTable"),
    # ---- other operations
    _unsupported("CreateSession", "GET", "bucket", "session"),
    _unsupported("GetObjectAnnotation", "GET", "object", "annotation", "annotationName"),
    _unsupported("ListObjectAnnotations", "GET", "object", "annotation"),
    _unsupported("PutObjectAnnotation", "PUT", "object", "annotation"),
    _unsupported("DeleteObjectAnnotation", "DELETE", "object", "annotation"),
    _unsupported("GetObjectTorrent", "GET", "object", "torrent"),
    _unsupported("GetPart", "GET", "object", "part"),
    _unsupported("SelectObjectContent", "POST", "object", "select"),
)
