"""The XML format of the setting that specifies who pays for requests to a bucket. Source: S3 API reference,
PutBucketRequestPayment."""

from api.core.operations.settings.payer import PAYER
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.xml_setting import XmlSetting

_ROOT = "RequestPaymentConfiguration"


def _parse_payer(document: xml.Node) -> str:
    xml.check_child_names(document, "Payer")
    payer = xml.required_child(document, "Payer").text
    if payer not in ("BucketOwner", "Requester"):
        raise xml.malformed_error(f"Payer must be BucketOwner or Requester, not {payer[:40]!r}")
    return payer


def _write_payer(payer: str) -> bytes:
    return xml.document(_ROOT, [xml.element("Payer", payer)])


SETTING = XmlSetting(
    PAYER, query="requestPayment", root=_ROOT, parse=_parse_payer, write=_write_payer, default="BucketOwner"
)
