"""Successful responses: with an XML document, or empty."""

from api.runtime.http.messages import Response

_XML = ("content-type", "application/xml")


def xml_response(document: bytes, *headers: tuple[str, str]) -> Response:
    """200 with an XML document."""
    return Response(200, (_XML, *headers), document, length=len(document))


def empty_response(*headers: tuple[str, str]) -> Response:
    """200 without a body."""
    return Response(200, headers, length=0)


def no_content(*headers: tuple[str, str]) -> Response:
    """204, after a deletion."""
    return Response(204, headers)
