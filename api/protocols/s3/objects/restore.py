"""Handles RestoreObject, which makes an archived object readable. Source: S3 API reference, 'RestoreObject'.

In every tier, the restore is complete when the response is sent. So RestoreAlreadyInProgress never occurs.
"""

from dataclasses import dataclass

from api.core.operations.lifecycles import Lifecycles
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import read_document
from api.protocols.s3.protocol.lookup import requested_version, with_s3_error_details
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.messages import Response
from cluster.errors import Refused
from metaraft.protocol.envelope import ObjectName

_TIERS = ("Standard", "Bulk", "Expedited")
_SELECT_ELEMENTS = ("Type", "SelectParameters", "OutputLocation")


@dataclass(frozen=True, slots=True)
class RestoreHandler:
    """The handler of RestoreObject."""

    lifecycles: Lifecycles

    async def post(self, request: S3Request) -> Response:
        """Handle RestoreObject. Return 202, or 200 if the object was already restored and only its expiry has
        changed."""
        name = ObjectName(request.bucket, request.key, requested_version(request.query))
        days = _parse_restore_days(await read_document(request, "RestoreRequest"))
        with with_s3_error_details(name.key):
            done = await self.lifecycles.restore(name, days, request.call)
        return Response(200 if done.was_readable else 202, length=0)


def _parse_restore_days(document: xml.Node) -> int:
    """Parse a `RestoreRequest` document, and return its number of days.

    Raises Refused: MalformedXML if it is invalid, NotImplemented for a SELECT query or an output location.
    """
    xml.check_child_names(document, "Days", "GlacierJobParameters", "Tier", "Description", *_SELECT_ELEMENTS)
    if any(node.children or node.text.strip() for name in _SELECT_ELEMENTS for node in document.all(name)):
        raise Refused("NotImplemented", "A restore with a SELECT query or an output location is not implemented")
    for node in (document, *document.all("GlacierJobParameters")):
        if (tier := node.value("Tier")) and tier not in _TIERS:
            raise xml.malformed_error(f"Tier must be one of {', '.join(_TIERS)}, not {tier[:40]!r}")
    days = document.value("Days") or ""
    digits = days.removeprefix("-")
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 10):
        raise xml.malformed_error(f"Days must be a number, not {days[:40]!r}")
    return int(days)
