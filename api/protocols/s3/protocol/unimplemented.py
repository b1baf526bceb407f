"""Table of the S3 operations that are not implemented yet.

A bucket or an object cannot have a configuration that is not supported, so a GET returns what S3 returns for a missing
one. The DELETE of a configuration with an id succeeds without doing anything. All other operations are refused with
NotImplemented.
"""

from api.protocols.s3.protocol.operation import Operation, Target


def _configurations_with_ids(noun: str, query: str, listed: str) -> list[Operation]:
    """Return the operations for an unsupported kind of bucket configuration that has an `id`. `listed` is the root of
    the empty document that a GET without an id returns."""
    missing = "NoSuchConfiguration"
    return [
        _unset(f"Get{noun}", query, "id", none=missing, errors=(missing,)),
        Operation(f"Put{noun}", "PUT", "bucket", (query,), parameters=("id",), support="not implemented"),
        _unset(f"Delete{noun}", query, method="DELETE", parameters=("id",)),
        _unset(f"List{noun}s", query, none=listed, parameters=("continuation-token",), IsTruncated="false"),
    ]


def _unset(
    name: str,
    *query: str,
    method: str = "GET",
    target: Target = "bucket",
    none: str = "",
    parameters: tuple[str, ...] = (),
    errors: tuple[str, ...] = (),
    **defaults: str,
) -> Operation:
    return Operation(
        name,
        method,
        target,
        query,
        parameters=parameters,
        errors=("NoSuchBucket", *errors),
        support="none configured",
        none=none,
        defaults=tuple(defaults.items()),
    )


def _not_implemented_operation(name: str, method: str, target: Target, *query: str) -> Operation:
    return Operation(name, method, target, query, support="not implemented")


_NO_METADATA, _NO_METADATA_TABLE = "MetadataConfigurationNotFound", "MetadataTableConfigurationNotFound"

UNIMPLEMENTED: tuple[Operation, ...] = (
    # ---- bucket configurations
    _unset("GetBucketLogging", "logging", none="BucketLoggingStatus"),
    _not_implemented_operation("PutBucketLogging", "PUT", "bucket", "logging"),
    _unset("GetBucketAccelerateConfiguration", "accelerate", none="AccelerateConfiguration"),
    _not_implemented_operation("PutBucketAccelerateConfiguration", "PUT", "bucket", "accelerate"),
    *_configurations_with_ids("BucketAnalyticsConfiguration", "analytics", "ListBucketAnalyticsConfigurationResult"),
    *_configurations_with_ids(
        "BucketIntelligentTieringConfiguration",
        "intelligent-tiering",
        "ListBucketIntelligentTieringConfigurationsOutput",
    ),
    *_configurations_with_ids("BucketMetricsConfiguration", "metrics", "ListMetricsConfigurationsResult"),
    _unset(
        "GetBucketDefaultStorageClass",
        "default-storage-class",
        none="DefaultStorageClassConfiguration",
        DefaultStorageClass="STANDARD",
    ),
    _not_implemented_operation("PutBucketDefaultStorageClass", "PUT", "bucket", "default-storage-class"),
    _unset("GetBucketAbac", "abac", none="AbacStatus", Status="Disabled"),
    _not_implemented_operation("PutBucketAbac", "PUT", "bucket", "abac"),
    _not_implemented_operation("CreateBucketMetadataConfiguration", "POST", "bucket", "metadataConfiguration"),
    _unset("GetBucketMetadataConfiguration", "metadataConfiguration", none=_NO_METADATA, errors=(_NO_METADATA,)),
    _not_implemented_operation("DeleteBucketMetadataConfiguration", "DELETE", "bucket", "metadataConfiguration"),
    _not_implemented_operation("CreateBucketMetadataTableConfiguration", "POST", "bucket", "metadataTable"),
    _unset(
        "GetBucketMetadataTableConfiguration", "metadataTable", none=_NO_METADATA_TABLE, errors=(_NO_METADATA_TABLE,)
    ),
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
    _unset(
        "GetObjectAnnotation",
        "annotation",
        "annotationName",
        target="object",
        none="NoSuchAnnotation",
        parameters=("versionId",),
        errors=("NoSuchKey", "NoSuchAnnotation"),
    ),
    _unset(
        "ListObjectAnnotations",
        "annotation",
        target="object",
        none="ListObjectAnnotationsOutput",
        parameters=("versionId", "annotation-prefix", "max-annotation-results", "continuation-token"),
        errors=("NoSuchKey",),
        Annotations="",
        AnnotationCount="0",
    ),
    _not_implemented_operation("PutObjectAnnotation", "PUT", "object", "annotation"),
    _not_implemented_operation("DeleteObjectAnnotation", "DELETE", "object", "annotation"),
    _not_implemented_operation("GetObjectTorrent", "GET", "object", "torrent"),
    _not_implemented_operation("GetPart", "GET", "object", "part"),
    _not_implemented_operation("SelectObjectContent", "POST", "object", "select"),
)
