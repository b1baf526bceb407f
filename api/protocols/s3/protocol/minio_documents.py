"""Normalizes XML documents that MinIO accepts into the equivalent Amazon S3 documents. Does no I/O.

MinIO skips all unknown elements. This module keeps them, so that the handler refuses them, because an unknown element
may be a mistyped condition.
"""

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.minio_values import normalize_etag, normalize_number

_OTHER_ROOTS = {
    "Delete": ("DeleteRequest", "DeleteObjects", "DeleteObjectsRequest"),
    "CompleteMultipartUpload": ("CompleteMultipartUploadRequest",),
    "LifecycleConfiguration": ("BucketLifecycleConfiguration",),
}

_NUMBERS = frozenset(
    {"PartNumber", "Days", "Years", "NoncurrentDays", "DaysAfterInitiation", "NewerNoncurrentVersions"}
)
_FLAGS = frozenset({"Quiet", "ExpiredObjectDeleteMarker", "BucketKeyEnabled", "ExcludeFolders"})
_FLAG_VALUES = {"1": "true", "t": "true", "0": "false", "f": "false"}

_IGNORED_LISTING_ELEMENTS = frozenset({"Owner", "StorageClass", "LastModified", "IsLatest"})
"""The elements of a listing entry that DeleteObjects ignores. Scripts pass listing entries unchanged to DeleteObjects,
where these elements have no meaning."""


def parse_xml_like_minio(body: bytes, root: str, other_roots: tuple[str, ...]) -> xml.Node:
    """Parse an XML document as leniently as MinIO, and normalize it. Whitespace may precede the declaration, and the
    NUL terminator of a C string may follow the root."""
    if b"\0" not in body[:4]:  # do not strip UTF-16, whose characters contain NUL bytes
        body = body.lstrip().rstrip(b"\0")
    document = xml.parse(body, root, *other_roots, *_OTHER_ROOTS.get(root, ()), has_namespaces=False)
    _normalize_element(document)
    return document


def _normalize_element(node: xml.Node) -> None:
    if node.name in _NUMBERS:
        node.text = normalize_number(node.text.strip())
    elif node.name in _FLAGS:
        node.text = _FLAG_VALUES.get(text := node.text.strip().lower(), text)
    elif node.name == "ETag":
        node.text = normalize_etag(node.text)
    elif node.name == "LocationConstraint":
        node.text = node.text.strip()
    elif node.name in ("MFADelete", "MfaDelete"):
        node.name, node.text = "MfaDelete", node.text or "Disabled"
    elif node.name == "Object":
        node.children = [child for child in node.children if child.name not in _IGNORED_LISTING_ELEMENTS]
    elif node.name == "Tagging" and node.find("TagSet") is None:
        node.children.append(xml.Node("TagSet"))
    elif node.name == "Tag" and node.children and node.find("Value") is None:
        node.children.append(xml.Node("Value"))
    for child in node.children:
        _normalize_element(child)
