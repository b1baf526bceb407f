"""Handlers and XML format for a bucket's default encryption. Source: S3 API reference, PutBucketEncryption.

`BlockedEncryptionTypes` refuses new SSE-C objects. An S3 Bucket Key changes only the value of `aws:s3:arn` that
policies see in the encryption context.
"""

from dataclasses import dataclass

from api.core.encryption.headers import ALGORITHMS, parse_algorithm
from api.core.operations.buckets import Buckets
from api.core.operations.rewrites import Rewrites
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.request import Handler, S3Request
from api.protocols.s3.protocol.responses import empty_response, no_content_response, xml_response
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.encryption import BucketEncryption

_ROOT = "ServerSideEncryptionConfiguration"
_DEFAULT = "ApplyServerSideEncryptionByDefault"
_BLOCKED = "BlockedEncryptionTypes"


@dataclass(frozen=True, slots=True)
class EncryptionHandlers:
    """Handlers for the default encryption of a bucket."""

    buckets: Buckets
    rewrites: Rewrites

    def handlers_by_operation(self) -> dict[str, Handler]:
        """Return the handlers, keyed by S3 operation name."""
        return {"GetBucketEncryption": self.get, "PutBucketEncryption": self.put, "DeleteBucketEncryption": self.delete}

    async def get(self, request: S3Request) -> Response:
        encryption = (await self.buckets.find(request.bucket, request.call)).bucket.encryption
        if encryption is None:
            message = "The server side encryption configuration was not found"
            raise Refused("ServerSideEncryptionConfigurationNotFoundError", message, detail={"bucket": request.bucket})
        return xml_response(_write_configuration(encryption))

    async def put(self, request: S3Request) -> Response:
        await self.rewrites.set_encryption(
            request.bucket, _parse_configuration(await read_document(request, _ROOT)), request.call
        )
        return empty_response()

    async def delete(self, request: S3Request) -> Response:
        await self.buckets.set_encryption(request.bucket, None, request.call)
        return no_content_response()


def _parse_configuration(document: xml.Node) -> BucketEncryption:
    xml.check_child_names(document, "Rule")
    rule = xml.required_child(document, "Rule")
    xml.check_child_names(rule, _DEFAULT, "BucketKeyEnabled", _BLOCKED)
    if all(rule.find(name) is None for name in (_DEFAULT, "BucketKeyEnabled", _BLOCKED)):
        raise xml.malformed_error("the Rule element is empty")
    flag = xml.optional_child(rule, "BucketKeyEnabled")
    if flag is not None and flag.text not in ("true", "false"):
        raise xml.malformed_error(f"BucketKeyEnabled must be true or false, not {flag.text[:40]!r}")
    bucket_key, blocks = (
        flag is not None and flag.text == "true",
        _parse_blocks_customer_keys(xml.optional_child(rule, _BLOCKED)),
    )
    default = xml.optional_child(rule, _DEFAULT)
    if default is None:
        return BucketEncryption(None, "", bucket_key, blocks)
    xml.check_child_names(default, "SSEAlgorithm", "KMSMasterKeyID")
    algorithm, key_id = xml.required_child(default, "SSEAlgorithm").text, default.value("KMSMasterKeyID") or ""
    if not algorithm.startswith("aws:kms") and algorithm != "AES256":
        raise xml.malformed_error(f"SSEAlgorithm must be AES256 or aws:kms, not {algorithm[:40]!r}")
    if parse_algorithm(algorithm) == "kms":
        return BucketEncryption("kms", key_id, bucket_key, blocks)
    if key_id:
        message = "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms"
        raise invalid_argument(_DEFAULT, key_id, message)
    return BucketEncryption("s3", "", bucket_key, blocks)


def _parse_blocks_customer_keys(blocked: xml.Node | None) -> bool | None:
    if blocked is None:
        return None
    xml.check_child_names(blocked, "EncryptionType")
    types = {node.text for node in blocked.all("EncryptionType")}
    if types not in (set(), {"NONE"}, {"SSE-C"}):
        raise xml.malformed_error("EncryptionType must be either SSE-C or NONE")
    return "SSE-C" in types if types else None


def _write_configuration(encryption: BucketEncryption) -> bytes:
    rule = []
    if encryption.mode is not None:
        algorithm = xml.element("SSEAlgorithm", ALGORITHMS[encryption.mode])
        rule.append(xml.group(_DEFAULT, algorithm, xml.optional_element("KMSMasterKeyID", encryption.key or None)))
    rule.append(xml.boolean_element("BucketKeyEnabled", encryption.bucket_key))
    if (blocks := encryption.blocks_customer_keys) is not None:
        rule.append(xml.group(_BLOCKED, xml.element("EncryptionType", "SSE-C" if blocks else "NONE")))
    return xml.document(_ROOT, [xml.group("Rule", *rule)])
