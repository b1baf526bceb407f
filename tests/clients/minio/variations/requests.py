"""The usual requests of clients. Each shows its effect, so that an ignored value differs from an obeyed one."""

from tests.clients.minio.variations.sending import CONTENT, ETAG, Sent

BODY = r"(?s)\n\n(.+)"
KEYS = "<Key>(.*?)<"
NAMESPACE = ' xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'

GET = Sent("GET", "/{bucket}/a", shows=BODY)
HEAD = Sent("HEAD", "/{bucket}/a")
READ_NEW = Sent("GET", "/{bucket}/new")
PUT = Sent("PUT", "/{bucket}/new", body=b"new", then=READ_NEW, shows=BODY)
COPY = Sent("PUT", "/{bucket}/new", {"x-amz-copy-source": "/{bucket}/a"}, then=READ_NEW, shows=BODY)
LIST = Sent("GET", "/{bucket}", bucket="filled", shows=KEYS)
LIST_2 = LIST.but(query="list-type=2")
VERSIONS = LIST.but(query="versions")
DELETE = Sent("DELETE", "/{bucket}/a", then=LIST, shows=KEYS)
UPLOADS = Sent("GET", "/{bucket}?uploads", shows=KEYS)
BEGIN = Sent("POST", "/{bucket}/new?uploads")
PARTS = Sent("GET", "/{bucket}/u?uploadId={upload}", shows="<PartNumber>(.*?)<")
PART = Sent("PUT", "/{bucket}/u?uploadId={upload}&partNumber=2", body=CONTENT, then=PARTS, shows=PARTS.shows)
PART_COPY = PART.but(COPY.headers, body=b"", shows="<Size>(.*?)<")
ABORT = Sent("DELETE", "/{bucket}/u?uploadId={upload}")


def document(method, target, root, inner, shows, **fields):
    body = f"<{root}{NAMESPACE}>{inner}</{root}>".encode()
    return Sent(method, target, body=body, shows=shows, **{"then": Sent("GET", target), **fields})


_TAGS = "<TagSet><Tag><Key>color</Key><Value>red</Value></Tag></TagSet>"
_RULE = "<Rule><ID>old</ID><Filter><Prefix>a</Prefix></Filter><Status>Enabled</Status>{}</Rule>"
_LOCK = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>2</Days></DefaultRetention></Rule>"
_SSE = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"
UNTIL = "2100-01-02T00:00:00Z"

DOCUMENTS = {
    "DeleteObjects": document(
        "POST", "/{bucket}?delete", "Delete", "<Quiet>true</Quiet><Object><Key>a</Key></Object>", KEYS, then=LIST
    ),
    "CompleteMultipartUpload": document(
        "POST",
        "/{bucket}/u?uploadId={upload}",
        "CompleteMultipartUpload",
        f'<Part><PartNumber>1</PartNumber><ETag>"{ETAG}"</ETag></Part>',
        KEYS,
        then=LIST,
    ),
    "CreateBucket": document(
        "PUT", "/{bucket}-2", "CreateBucketConfiguration", "<LocationConstraint>us-east-1</LocationConstraint>", ""
    ),
    "PutObjectTagging": document("PUT", "/{bucket}/a?tagging", "Tagging", _TAGS, KEYS),
    "PutBucketTagging": document("PUT", "/{bucket}?tagging", "Tagging", _TAGS, KEYS),
    "PutBucketVersioning": document(
        "PUT", "/{bucket}?versioning", "VersioningConfiguration", "<Status>Enabled</Status>", "<Status>(.*?)<"
    ),
    "PutBucketLifecycle": document(
        "PUT",
        "/{bucket}?lifecycle",
        "LifecycleConfiguration",
        _RULE.format("<Expiration><Days>2</Days></Expiration>"),
        r"<(?:Days|Date|Prefix|Status)>([^<T]+)",
    ),
    "PutBucketEncryption": document(
        "PUT", "/{bucket}?encryption", "ServerSideEncryptionConfiguration", f"<Rule>{_SSE}</Rule>", "AES256"
    ),
    "PutObjectLockConfiguration": document(
        "PUT",
        "/{bucket}?object-lock",
        "ObjectLockConfiguration",
        f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{_LOCK}",
        "<(?:Mode|Days)>(.*?)<",
        bucket="locked",
    ),
    "PutObjectRetention": document(
        "PUT",
        "/{bucket}/a?retention",
        "Retention",
        f"<Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate>",
        "<(?:Mode|RetainUntilDate)>([^<]{1,16})",
        bucket="locked",
    ),
    "PutObjectLegalHold": document(
        "PUT", "/{bucket}/a?legal-hold", "LegalHold", "<Status>ON</Status>", "<Status>(.*?)<", bucket="locked"
    ),
    "PutBucketNotification": document("PUT", "/{bucket}?notification", "NotificationConfiguration", "", ""),
}

LOCKED_PUT = PUT.but(
    {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL},
    bucket="locked",
    shows=r"(?i)object-lock-[a-z-]+: (\S{1,16})",
)

OPERATIONS = {
    "GetObject": GET,
    "HeadObject": HEAD,
    "PutObject": PUT,
    "CopyObject": COPY,
    "DeleteObject": DELETE,
    "ListObjects": LIST,
    "ListObjectsV2": LIST_2,
    "ListObjectVersions": VERSIONS,
    "ListMultipartUploads": UPLOADS,
    "CreateMultipartUpload": BEGIN,
    "UploadPart": PART,
    "UploadPartCopy": PART_COPY,
    "ListParts": PARTS,
    "AbortMultipartUpload": ABORT,
    "HeadBucket": Sent("HEAD", "/{bucket}"),
    "DeleteBucket": Sent("DELETE", "/{bucket}"),
    "GetBucketLocation": Sent("GET", "/{bucket}?location"),
    "GetBucketVersioning": Sent("GET", "/{bucket}?versioning"),
    "GetBucketPolicy": Sent("GET", "/{bucket}?policy"),
    "GetObjectTagging": Sent("GET", "/{bucket}/a?tagging"),
    **{name: DOCUMENTS[name] for name in ("DeleteObjects", "CompleteMultipartUpload", "PutObjectTagging")},
}
