"""An example request for each operation of the table, and the objects and uploads that the requests need."""

from dataclasses import dataclass, field, replace

from api.protocols.s3.protocol.operations import OPERATIONS, Operation
from cluster.limits import Limits
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from tests.api.protocols.s3.browser_forms import CONTENT_TYPE, body, signed
from tests.api.protocols.s3.local_dialect import Caller, completion, md5

LIMITS = Limits(disk_reserve_bytes=0, put_bytes_max=100_000, part_bytes_min=1000)
TAGS = "<Tagging><TagSet><Tag><Key>{}</Key><Value>1</Value></Tag></TagSet></Tagging>"
WEBSITE = "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument></WebsiteConfiguration>"
CORS = (
    "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>"
    "</CORSConfiguration>"
)
LIFECYCLE = (
    "<LifecycleConfiguration><Rule><Filter/><Status>Enabled</Status><Expiration><Days>30</Days></Expiration></Rule>"
    "</LifecycleConfiguration>"
)
ENCRYPTION = (
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)
REPLICATION = (
    "<ReplicationConfiguration><Role/><Rule><Prefix>far/</Prefix><Status>Enabled</Status>"
    "<Destination><Bucket>arn:aws:s3:::far</Bucket></Destination></Rule></ReplicationConfiguration>"
)
INVENTORY = (
    "<InventoryConfiguration><Id>1</Id><IsEnabled>true</IsEnabled><Destination><S3BucketDestination>"
    "<Bucket>arn:aws:s3:::bucket</Bucket><Format>CSV</Format></S3BucketDestination></Destination>"
    "<Schedule><Frequency>Daily</Frequency></Schedule><IncludedObjectVersions>Current</IncludedObjectVersions>"
    "<OptionalFields><Field>Size</Field></OptionalFields></InventoryConfiguration>"
)
DELETE = "<Delete><Object><Key>key</Key></Object></Delete>"
PART = "/bucket/key?partNumber=1&uploadId=UPLOAD"
WHOLE = "/bucket/key?uploadId=UPLOAD"


@dataclass(frozen=True)
class Example:
    """A request. ETAG, LOCKED, PREVIOUS, MARKER, UPLOAD and OTHER in target, body and headers are placeholders."""

    method: str
    target: str
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    length: int | None = -1

    def filled(self, words: dict[str, str]) -> Example:
        """The request with its placeholders replaced."""

        def filled(text: str) -> str:
            for word, value in words.items():
                text = text.replace(word, value)
            return text

        headers = {name: filled(value) for name, value in self.headers.items()}
        return replace(self, target=filled(self.target), body=filled(self.body), headers=headers)


async def prepare(s3: Caller) -> dict[str, str]:
    """Create a locked object `key`, an encrypted and deleted one `gone`, uploads of both, an archived object
    `cold`, and another bucket.

    Returns the values of the placeholders."""
    await s3.versioning()
    words = {"LOCKED": (await s3.put("key", "content")).headers["x-amz-version-id"]}
    for name in ("PutObjectLockConfiguration", "PutObjectRetention", "PutObjectLegalHold"):
        ask = EXAMPLES[name]
        assert (await s3.call(ask.method, ask.target, ask.body)).status == 200
    previous = await s3.call("PUT", "/bucket/gone", "content", {"x-amz-server-side-encryption": "AES256"})
    words["PREVIOUS"] = previous.headers["x-amz-version-id"]
    words["MARKER"] = (await s3.delete("gone")).headers["x-amz-version-id"]
    words["UPLOAD"], words["OTHER"] = await s3.begin("key"), await s3.begin("gone")
    for number in (1, 2):
        words["ETAG"] = (await s3.put(f"key?partNumber={number}&uploadId={words['UPLOAD']}", "x")).headers["etag"]
    await s3.put(f"gone?partNumber=1&uploadId={words['OTHER']}", "x")
    s3.do.meta.state.do(AddClass("GLACIER_IR", Replicated(3), archive=True))
    await s3.put("cold", "content", {"x-amz-storage-class": "GLACIER_IR"})
    assert (await s3.call("PUT", "/spare")).status == 200
    return words


async def configure(s3: Caller) -> None:
    """Give the bucket each setting that has no default."""
    for name in (
        "PutBucketTagging",
        "PutBucketCors",
        "PutBucketLifecycleConfiguration",
        "PutBucketReplication",
        "PutBucketInventoryConfiguration",
        "PutBucketWebsite",
        "PutBucketPolicy",
        "PutBucketEncryption",
    ):
        ask = EXAMPLES[name]
        assert (await s3.call(ask.method, ask.target, ask.body)).status in (200, 204)


def target(operation: Operation) -> str:
    """The shortest target that selects an operation."""
    path = {"service": "/", "bucket": "/bucket", "object": "/bucket/key"}[operation.target]
    query = dict.fromkeys(operation.query, "1") | dict(operation.values)
    return f"{path}?{'&'.join(f'{name}={value}' for name, value in query.items())}" if query else path


POLICY = (
    '{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject",'
    ' "Resource": "arn:aws:s3:::bucket/secret"}]}'
)
OWNERSHIP = "<OwnershipControls><Rule><ObjectOwnership>{}</ObjectOwnership></Rule></OwnershipControls>"
NO_BLOCK = "<PublicAccessBlockConfiguration><BlockPublicAcls>false</BlockPublicAcls></PublicAccessBlockConfiguration>"

LOCK = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{}</ObjectLockConfiguration>"
RETENTION = "<Retention><Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>"
HOLD = "<LegalHold><Status>{}</Status></LegalHold>"

OBJECT_KEY = "<ObjectEncryption><SSE-KMS><KMSKeyArn>default</KMSKeyArn></SSE-KMS></ObjectEncryption>"

RESTORE = "<RestoreRequest><Days>1</Days></RestoreRequest>"

_DELETE_NEW = DELETE.replace("key", "new")
_COPY = {"x-amz-copy-source": "bucket/key"}

_MORE: dict[str, Example] = {
    "CreateBucket": Example("PUT", "/another", "<CreateBucketConfiguration/>"),
    "DeleteBucket": Example("DELETE", "/spare"),
    "PutBucketVersioning": Example(
        "PUT",
        "/bucket?versioning",
        "<VersioningConfiguration><Status>Enabled</Status><MfaDelete>Disabled</MfaDelete></VersioningConfiguration>",
    ),
    "PutBucketTagging": Example("PUT", "/bucket?tagging", TAGS.format("a")),
    "PutBucketLifecycleConfiguration": Example("PUT", "/bucket?lifecycle", LIFECYCLE),
    "PutBucketReplication": Example("PUT", "/bucket?replication", REPLICATION),
    "PutBucketNotificationConfiguration": Example("PUT", "/bucket?notification", "<NotificationConfiguration/>"),
    "PutBucketInventoryConfiguration": Example("PUT", "/bucket?inventory&id=1", INVENTORY),
    "PutBucketEncryption": Example("PUT", "/bucket?encryption", ENCRYPTION),
    "PutBucketCors": Example("PUT", "/bucket?cors", CORS),
    "PutBucketWebsite": Example("PUT", "/bucket?website", WEBSITE),
    "PutBucketRequestPayment": Example(
        "PUT",
        "/bucket?requestPayment",
        "<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>",
    ),
    "PutBucketPolicy": Example("PUT", "/bucket?policy", POLICY),
    "PutBucketOwnershipControls": Example("PUT", "/bucket?ownershipControls", OWNERSHIP.format("ObjectWriter")),
    "PutPublicAccessBlock": Example("PUT", "/bucket?publicAccessBlock", NO_BLOCK),
    "PutBucketAcl": Example("PUT", "/bucket?acl", headers={"x-amz-acl": "private"}),
    "PutObject": Example("PUT", "/bucket/new", "x"),
    "CopyObject": Example(
        "PUT",
        "/bucket/new",
        headers=_COPY | {"x-amz-metadata-directive": "REPLACE", "x-amz-tagging-directive": "REPLACE"},
    ),
    "RenameObject": Example("PUT", "/bucket/key?renameObject", headers={"x-amz-rename-source": "bucket/key"}),
    "DeleteObject": Example("DELETE", "/bucket/new", headers={"x-amz-bypass-governance-retention": "true"}),
    "DeleteObjects": Example("POST", "/bucket?delete", _DELETE_NEW, {"content-md5": md5(_DELETE_NEW.encode())}),
    "GetObjectAttributes": Example(
        "GET", "/bucket/key?attributes", headers={"x-amz-object-attributes": "ObjectParts,Checksum"}
    ),
    "PutObjectTagging": Example("PUT", "/bucket/key?tagging", TAGS.format("a")),
    "UpdateObjectEncryption": Example("PUT", "/bucket/gone?encryption&versionId=PREVIOUS", OBJECT_KEY),
    "RestoreObject": Example("POST", "/bucket/cold?restore", RESTORE),
    "PutObjectAcl": Example("PUT", "/bucket/key?acl", headers={"x-amz-acl": "private"}),
    "PutObjectLockConfiguration": Example("PUT", "/bucket?object-lock", LOCK.format("")),
    "PutObjectRetention": Example(
        "PUT", "/bucket/key?retention", RETENTION.format("GOVERNANCE", "2100-01-01T00:00:00Z")
    ),
    "PutObjectLegalHold": Example("PUT", "/bucket/key?legal-hold", HOLD.format("OFF")),
    "PostObject": Example(
        "POST",
        "/bucket",
        body(signed("bucket", {"key": "new"}), b"x").decode(),
        {"content-type": CONTENT_TYPE},
    ),
    "CreateMultipartUpload": Example("POST", "/bucket/new?uploads"),
    "UploadPart": Example("PUT", PART, "x"),
    "UploadPartCopy": Example("PUT", PART.replace("=1", "=3"), headers=_COPY),
    "CompleteMultipartUpload": Example("POST", WHOLE, completion((1, "ETAG"))),
    "AbortMultipartUpload": Example("DELETE", "/bucket/gone?uploadId=OTHER"),
    "ListParts": Example("GET", WHOLE),
}

EXAMPLES: dict[str, Example] = {
    operation.name: _MORE.get(operation.name, Example(operation.method, target(operation))) for operation in OPERATIONS
}
"""The example request of each operation; for one that is not implemented, it gets NotImplemented."""
