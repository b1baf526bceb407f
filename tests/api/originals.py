"""The headers of a write that keeps the id and the date of an original."""

from api.protocols.s3.formats.originals import original_attributes_header
from metaraft.protocol.originals import OriginalAttributes

UUID = "0b1f7e5c-93f4-4a4e-8d57-1f0e2a6c9b11"
DATE_MS, DATE = 1_600_000_000_123, "2020-09-13T12:26:40.123Z"
KMS = {"x-amz-server-side-encryption": "aws:kms"}


def given(version_id, etag=""):
    return original_attributes_header(OriginalAttributes(version_id, DATE_MS, etag))
