"""Handles UpdateObjectEncryption, which moves an encrypted object to another KMS key. Source: S3 API reference."""

from dataclasses import dataclass

from api.core.operations.objects import Objects
from api.core.operations.rewrites import Rewrites
from api.protocols.s3.formats.headers import version_headers
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.lookup import requested_version, with_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.protocols.s3.protocol.responses import empty_response
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName


@dataclass(frozen=True, slots=True)
class ObjectEncryptionHandler:
    """The handler of UpdateObjectEncryption."""

    objects: Objects
    rewrites: Rewrites

    async def put(self, request: S3Request) -> Response:
        name = ObjectName(request.bucket, request.key, requested_version(request.query))
        key_id, bucket_key = _parse_object_encryption(await read_document(request, "ObjectEncryption"))
        await self.rewrites.authorize_encryption_key_change(name.bucket, request.call)
        with with_s3_error_details(name.key):
            version_id = await self.objects.change_named_key(name, key_id, request.call, bucket_key=bucket_key)
        return empty_response(*version_headers(version_id))


def _parse_object_encryption(document: xml.Node) -> tuple[str, bool]:
    """Parse an `ObjectEncryption` document. Return the KMS key id, and whether a bucket key is enabled.

    Raises Refused (InvalidRequest, MalformedXML) if it is invalid.
    """
    if [child.name for child in document.children] != ["SSE-KMS"]:
        raise Refused("InvalidRequest", "the new encryption type of an object must be SSE-KMS")
    (kms,) = document.children
    xml.check_child_names(kms, "KMSKeyArn", "BucketKeyEnabled")
    key_id, flag = kms.value("KMSKeyArn"), kms.value("BucketKeyEnabled")
    if not key_id:
        raise Refused("InvalidRequest", "SSE-KMS needs a KMSKeyArn")
    if flag not in (None, "true", "false"):
        raise Refused("InvalidRequest", "BucketKeyEnabled must be true or false")
    return key_id, flag == "true"
