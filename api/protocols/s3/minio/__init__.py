"""MinIO's extensions to the S3 API, and the requests that MinIO interprets differently from S3 (`s3.like_minio`).

docs/reference/s3.md has the differences that applications notice most. With `s3.like_minio`, these also hold:

* An anonymous read may repeat a parameter or carry an application's own bearer token, and a presigned URL may be sent
  with the password for a proxy.
* A host name such as `minio.localhost` selects a bucket only if that bucket exists.
* Bucket names that AWS reserves are accepted, unless they end with `-s3alias`. A missing bucket whose name has capital
  letters or underscores is InvalidBucketName.
* ListParts returns up to 10,000 parts, a reversed range is 416, and PutBucketTagging succeeds with 200.
* The `Location` of a completed upload or a form has slashes instead of `%2F`.
* Stored headers, user metadata and tags may be in the query of an upload.
* The events for `mc watch` have the metadata that the caller may read.
* A lifecycle rule with a tag or a size may remove uploads and delete markers. It removes the uploads with that tag, and
  no marker.
* A bucket policy may have its names in small letters. It may allow `s3:HeadBucket`, `s3:ListAllMyBuckets` and listening
  for events, which grant nothing there.
* `mc admin` works with a user's temporary credentials, and with a signature for a region.

The mode also accepts these deviations from S3's syntax:

* Numbers with a leading `+` or leading zeros, and arbitrarily large limits.
* An application's own query parameters, `response-...` on a write, and empty parameters, which are all ignored.
* Any letter case in `x-amz-acl`, `AES256`, `encoding-type` and the lock mode, and an ETag in two pairs of quotes.
* A signature with an empty region, without `x-amz-content-sha256` if there is no body, or a presigned URL with an
  unsigned `Content-MD5`.
* A `Content-Range` that covers the entire body, `x-amz-sdk-checksum-algorithm` without a checksum, and tags on a copy
  that replaces the metadata.
* XML with leading white space, trailing NUL bytes, undeclared namespace prefixes, or `1` for `true`.
* The XML elements `MFADelete` and `BucketLifecycleConfiguration`, a tag without `Value`, and listing entries in
  DeleteObjects.

docs/reference/minio.md lists what differs from MinIO even in this mode. These are the reasons:

* Trilith does not interpret or transform objects, so it has no S3 Select, Object Lambda or reads inside a zip file.
* A versioned bucket protects every key, so no prefix can be excluded.
* Lifecycle rules mean the same as in S3. `NoncurrentVersionExpiration` replaces MinIO's additional actions.
* An upload without a checksum gets one, so that clients can verify every download.
* A snowball upload fails on a link or an error, so that no file goes missing unnoticed. Its objects get the metadata
  and tags of the request, because the policies were checked against those. They get the date of the upload, because
  setting a date needs a separate permission. Archives in zstd, LZ4 or bzip2 are refused; the SDKs send tar or S2.
* An `x-amz-` header must be signed, because anybody on the network path could add one.
* The source of a copy keeps its query, because a key with `?` must never select another object.
* An anonymous DeleteObjects without permissions gets 403, because a script could mistake 200 for success.
* Cookies are allowed only from origins that are listed exactly, so that other sites cannot use a proxy's login session.
* A secret key has no leading or trailing space, because files and forms would drop it.
* Aborting a missing upload is 404, because the upload may have been completed.
* An unknown XML element is refused, because it may be a mistyped condition. A DOCTYPE is refused, because entities can
  exhaust memory.
* A body without `x-amz-content-sha256` is refused, because the signature then covers an empty body.
* A header in Latin-1 is converted or refused, because a signature must cover the UTF-8 form.
* A listing encodes a space as `%20`, which every client decodes.
* The ARN of a KMS key has Amazon's form, which policies use.
* An event calls the root key `root`, which stays the same when the root user is renamed.
* `REDUCED_REDUNDANCY` is stored as `STANDARD`, which only adds protection.
* An object from a snowball upload gets the content type of its extension, however long its name is.
* There is no site replication, so that only one site changes users and settings.
* Events go to no database, MQTT or NSQ. A webhook can forward them there.
* A listener follows one bucket, because each bucket has its own change feed.
* A copy of an object with tags needs the tagging permissions, because policies may depend on tags.
* Invalid requests get the error codes of Amazon S3, which the SDKs recognize.
"""
