"""Builds successful S3 responses, with an XML document or without a body."""

from api.runtime.http.messages import Response

_XML = ("content-type", "application/xml")


def xml_response(document: bytes, *headers: tuple[str, str]) -> Response:
    """Return a 200 response with an XML document."""
    return Response(200, (_XML, *headers), document, length=len(document))


def empty_response(*headers: tuple[str, str]) -> Response:
    """Return a 200 response without a body."""
    return Response(200, headers, length=0)


def no_content_response(*headers: tuple[str, str]) -> Response:
    """Return a 204 No Content response."""
    return Response(204, headers)
