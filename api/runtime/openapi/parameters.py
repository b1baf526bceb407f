"""The types and descriptions of OpenAPI parameters, by name. A parameter that is not listed is a string without a
description."""

PARAMETERS: dict[str, tuple[str, str]] = {
    # path and query parameters
    "access_key": ("string", "An access key."),
    "action": ("string", "An S3 action, such as `s3:GetObject`."),
    "after": ("string", "Return only entries that sort after this name."),
    "at": ("string", "The label of a snapshot, or an ISO 8601 time with a time zone."),
    "bucket": ("string", "The name of a bucket."),
    "bypass": ("boolean", "Bypass an Object Lock retention in governance mode."),
    "coded": ("string", "An erasure coding scheme, such as `4+2` or `auto`."),
    "contains": ("string", "Words that the name contains, in any letter case and with or without accents."),
    "copies": ("integer", "The number of replicas to store."),
    "created_after": ("string", "Only objects that were created after this ISO 8601 time."),
    "created_before": ("string", "Only objects that were created before this ISO 8601 time."),
    "cursor": ("string", "The cursor from the previous page."),
    "days": ("integer", "A number of days from now."),
    "delimiter": ("string", "Group keys by this separator, and return the groups in `prefixes`."),
    "details": ("boolean", "Include the permissions and the access keys of each user."),
    "encrypt": ("boolean", "Include the encryption of the existing objects in the plan."),
    "force": ("boolean", "Also remove everything that depends on the resource."),
    "from": (
        "string",
        "The start of the period to compare: the label of a snapshot, or an ISO 8601 time with a time zone.",
    ),
    "host": ("string", "The address of a host."),
    "id": ("string", "The id of a rule."),
    "in_use": ("boolean", "Remove the encryption key even if objects use it. These objects become unreadable."),
    "unfence": ("boolean", "Serve clients again, although this standby has begun to replace the cluster."),
    "public": ("boolean", "Also let everybody read the objects of the bucket."),
    "folder": ("string", "A key prefix that ends with a slash. Leave it empty for the entire bucket."),
    "folders": ("boolean", "Report the objects in subfolders only as their folder."),
    "link": ("string", "The id of a shared link."),
    "audit": ("boolean", "Read the audit log instead of the logs of the processes."),
    "job": ("integer", "The id of a job."),
    "key": ("string", "The key of an object: 1 to 1,024 bytes of UTF-8. It may contain slashes."),
    "kind": ("string", "Set to `trust` to validate the document as the trust policy of a role."),
    "label": ("string", "The label of a snapshot."),
    "larger": ("integer", "Only objects that are larger than this number of bytes."),
    "level": ("string", "Only lines of at least this level: `info`, `warning` or `error`."),
    "limit": ("integer", "The number of entries on a page, from 1 to 1,000."),
    "match": ("string", "A glob pattern for the part of the key after the last slash, such as `*.jpg`."),
    "meta": ("string", "Only objects with this user metadata, in the same format as `tags`."),
    "metadata": (
        "string",
        "If this parameter is set to any value, return the object's metadata as JSON instead of its content.",
    ),
    "ms_min": ("integer", "Only requests that took at least this many milliseconds."),
    "part": ("integer", "The number of a part, from 1 to 10,000."),
    "path": ("string", "A glob pattern for the entire key."),
    "prefix": ("string", "Only keys that begin with this text."),
    "process": ("string", "The name of a process, such as `chunk-2`."),
    "requests": ("boolean", "Include the log line of each HTTP request."),
    "resource": ("string", "`BUCKET` or `BUCKET/KEY`."),
    "since": ("string", "Where to start: a cursor, an ISO 8601 time, or `start`. The default is the current time."),
    "smaller": ("integer", "Only objects that are smaller than this number of bytes."),
    "tags": (
        "string",
        "Only objects with these tags, written as a query string: `a=1&b=2`. The value `*` matches any value.",
    ),
    "status": ("string", "Only responses with these statuses, such as `403,5xx`."),
    "text": ("string", "Only lines that contain this text."),
    "to": ("string", "The end of the period to compare. The default is the current time."),
    "type": ("string", "Only objects of this content type, such as `image/png` or `image/*`."),
    "upload": ("string", "The id of a multipart upload."),
    "user": ("string", "The name of a user."),
    "version": ("string", "The id of a version. The default is the current version."),
    "wait": ("integer", "How many seconds to wait for a change, at most 50."),
    "written_after": ("string", "Only log lines that were written at or after this ISO 8601 time."),
    # request headers
    "Content-Encoding": ("string", "The encoding of the content, which is stored and returned with the object."),
    "Content-MD5": ("string", "The MD5 of the body in Base64. On a mismatch nothing is stored."),
    "Idempotency-Key": (
        "string",
        "A unique value for this request. A retry with the same value does not repeat the write.",
    ),
    "If-Match": ("string", "Proceed only if the current ETag of the object, or of the rules, equals this value."),
    "If-None-Match": (
        "string",
        "Proceed only if the current ETag differs from this value. With `*`, "
        "proceed only if the object does not exist.",
    ),
    "Range": ("string", "One range of bytes, such as `bytes=0-1023`."),
    "Repr-Digest": ("string", "The SHA-256 of the body as in RFC 9530. On a mismatch nothing is stored."),
    "X-Content-Type": ("string", "The content type of the object. It takes precedence over `Content-Type`."),
    "X-Copy-Source": ("string", "The object to copy, as `BUCKET/KEY`. Send this header instead of a body."),
    "X-Copy-Source-If-Match": ("string", "Copy only if the ETag of the source equals this value."),
    "X-Copy-Source-Range": ("string", "The range of the source to copy, such as `bytes=0-1023`."),
    "X-Copy-Source-Version": ("string", "The version of the source to copy."),
    "X-Metadata": ("string", "The user metadata of the object, written as a query string: `a=1&b=2`."),
    "X-Metadata-Directive": (
        "string",
        "With `REPLACE`, a copy gets the metadata of the request instead of the source.",
    ),
    "trilith-check-content": (
        "boolean",
        "Mark objects as `unreadable` if their data cannot currently be read from the disks.",
    ),
    "x-amz-confirm-remove-self-bucket-access": ("boolean", "Accept a policy that locks the caller out."),
    "x-amz-server-side-encryption": ("string", "`AES256` or `aws:kms`."),
    "x-amz-server-side-encryption-aws-kms-key-id": ("string", "The name of the encryption key to use with `aws:kms`."),
    "x-amz-storage-class": ("string", "The name of a storage class."),
}

REQUIRED_PARAMETERS = frozenset({"action", "at", "from", "id", "key"})
"""The query parameters that are required on every route that accepts them."""

NEW_OBJECT_HEADERS = (
    *("x-amz-storage-class", "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"),
    *("Content-Encoding", "X-Content-Type", "X-Metadata", "x-amz-meta-*"),
)
"""The headers of a request that creates an object or starts a multipart upload."""

DIGEST_HEADERS = (
    "Content-MD5",
    "Repr-Digest",
    "digest*",
    "content-digest*",
    "x-crc64nvme*",
    "x-amz-checksum-*",
    "x-amz-sdk-checksum-algorithm*",
)
"""The headers with a digest of the request body."""

CONTENT_HEADERS = (
    *(*DIGEST_HEADERS, "X-Copy-Source", "X-Copy-Source-Version"),
    *("X-Copy-Source-If-Match", "x-copy-source-if-*", "x-amz-copy-source-server-side-encryption-customer-*"),
)
"""The headers of a request that uploads or copies content."""

CONDITIONS = ("If-Match", "If-None-Match", "if-*modified-since")
