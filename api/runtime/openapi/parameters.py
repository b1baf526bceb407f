"""The type and the meaning of parameters, by name. A parameter that is not here is described as plain text."""

PARAMETERS: dict[str, tuple[str, str]] = {
    # in paths and queries
    "access_key": ("string", "An access key."),
    "action": ("string", "An action of S3, such as `s3:GetObject`."),
    "after": ("string", "The page begins after this name."),
    "at": ("string", "The label of a snapshot, or a time in ISO 8601 with a zone."),
    "bucket": ("string", "The name of a bucket."),
    "bypass": ("boolean", "Override a retention in the mode governance."),
    "coded": ("string", "An erasure coding, such as `4+2` or `auto`."),
    "copies": ("integer", "A number of replicas."),
    "created_after": ("string", "Only objects that were stored after this time in ISO 8601."),
    "created_before": ("string", "Only objects that were stored before this time in ISO 8601."),
    "cursor": ("string", "The cursor from the previous page."),
    "days": ("integer", "A number of days from now."),
    "delimiter": ("string", "Group keys by this separator, and return the groups in `prefixes`."),
    "details": ("boolean", "Include the rights and the keys of each user."),
    "encrypt": ("boolean", "Plan to encrypt the existing objects."),
    "force": ("boolean", "Also remove what depends on it."),
    "from": ("string", "The earlier point: the label of a snapshot, or a time in ISO 8601 with a zone."),
    "host": ("string", "The address of a host."),
    "id": ("string", "The id of a rule."),
    "in_use": ("boolean", "Remove the key even if objects use it. They become unreadable."),
    "folder": ("string", "A prefix of keys that ends with a slash, or nothing for the whole bucket."),
    "link": ("string", "The id of a link."),
    "audit": ("boolean", "Read the audit log instead of the logs of the processes."),
    "job": ("integer", "The id of a job."),
    "key": ("string", "The key of an object: 1 to 1,024 bytes of UTF-8. It may contain slashes."),
    "kind": ("string", "`trust` checks the trust policy of a role."),
    "label": ("string", "The label of a snapshot."),
    "larger": ("integer", "Only objects with more bytes than this."),
    "level": ("string", "Only lines of at least this level: `info`, `warning` or `error`."),
    "limit": ("integer", "The number of entries on a page, from 1 to 1,000."),
    "match": ("string", "A shell pattern for the last part of a key, such as `*.jpg`."),
    "meta": ("string", "Only objects with this user metadata, in the form of `tags`."),
    "metadata": ("string", "With any value: return the object's description as JSON instead of its bytes."),
    "ms_min": ("integer", "Only requests that took at least this many milliseconds."),
    "part": ("integer", "The number of a part, from 1 to 10,000."),
    "path": ("string", "A shell pattern for the whole key."),
    "prefix": ("string", "Only keys that begin with this text."),
    "process": ("string", "The name of a process, such as `chunk-2`."),
    "requests": ("boolean", "Include the line of each request."),
    "resource": ("string", "`BUCKET` or `BUCKET/KEY`."),
    "since": ("string", "A cursor, a time in ISO 8601, or `start`. The default is now."),
    "smaller": ("integer", "Only objects with fewer bytes than this."),
    "tags": ("string", "Only objects with these tags, as a query string: `a=1&b=2`. The value `*` matches any."),
    "status": ("string", "Only responses with these statuses, such as `403,5xx`."),
    "text": ("string", "Only lines that contain this text."),
    "to": ("string", "The later point. The default is the present."),
    "type": ("string", "Only objects of this content type, such as `image/png` or `image/*`."),
    "upload": ("string", "The id of a multipart upload."),
    "user": ("string", "The name of a user."),
    "version": ("string", "The id of a version. The default is the current version."),
    "wait": ("integer", "How many seconds to wait for a change, at most 50."),
    "written_after": ("string", "Only lines from this time in ISO 8601 on."),
    # headers
    "Content-MD5": ("string", "The MD5 of the body in Base64. On a mismatch nothing is stored."),
    "Idempotency-Key": ("string", "A unique value. A retry with the same value does not write again."),
    "If-Match": ("string", "Only if the present ETag, or the present tag of the rules, is this one."),
    "If-None-Match": ("string", "Only if the present ETag is another one; `*`: only if the key has no object."),
    "Range": ("string", "One range of bytes, such as `bytes=0-1023`."),
    "Repr-Digest": ("string", "The SHA-256 of the body as in RFC 9530. On a mismatch nothing is stored."),
    "X-Copy-Source": ("string", "`BUCKET/KEY` of an object to copy, in place of a body."),
    "X-Copy-Source-Range": ("string", "The range of the source to copy, such as `bytes=0-1023`."),
    "X-Copy-Source-Version": ("string", "The version of the source to copy."),
    "trilith-check-content": ("boolean", "Mark the objects that the disks cannot serve now as `unreadable`."),
    "x-amz-confirm-remove-self-bucket-access": ("boolean", "Accept a policy that locks the caller out."),
    "x-amz-server-side-encryption": ("string", "`AES256` or `aws:kms`."),
    "x-amz-server-side-encryption-aws-kms-key-id": ("string", "The named key for `aws:kms`."),
    "x-amz-storage-class": ("string", "The name of a storage class."),
}

REQUIRED = frozenset({"action", "at", "from", "id", "key"})
"""Query parameters that every route that has them needs."""

NEW_OBJECT = ("x-amz-storage-class", "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id")
"""The headers of a request that begins an object."""

CONTENT = ("Content-MD5", "Repr-Digest", "X-Copy-Source", "X-Copy-Source-Version")
"""The headers of a request that stores bytes."""

CONDITIONS = ("If-Match", "If-None-Match")
