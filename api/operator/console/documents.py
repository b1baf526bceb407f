"""Converts the XML documents of S3 and IAM to and from JSON, because a page that enforces Trusted Types cannot parse
XML. Does no I/O.

An element with children becomes an object, and an element with only text becomes a string. A repeatable element always
becomes an array, even if it occurs once. IAM's lists of `member` elements become plain arrays.
"""

from api.protocols.s3.protocol import xml
from cluster.errors import Refused

type Json = str | int | float | bool | list["Json"] | dict[str, "Json"] | None

_REPEATABLE_ELEMENTS = frozenset(
    {
        "AllowedHeader",
        "AllowedMethod",
        "AllowedOrigin",
        "CORSRule",
        "Deleted",
        "Error",
        "ExposeHeader",
        "Object",
        "Tag",
    }
)


def to_json(node: xml.Node) -> Json:
    """Convert the content of an XML element to a JSON value."""
    if not node.children:
        return node.text
    if all(child.name == "member" for child in node.children):
        return [to_json(child) for child in node.children]
    found: dict[str, Json] = {}
    for child in node.children:
        value = to_json(child)
        if child.name in _REPEATABLE_ELEMENTS:
            items = found.setdefault(child.name, [])
            assert isinstance(items, list), "a repeatable element is always stored as a list"
            items.append(value)
        else:
            found[child.name] = value
    return found


def to_xml(name: str, value: Json) -> str:
    """Convert a JSON value to an XML element called `name`, or an array to one such element per item.

    Raises Refused (MalformedJSON) if a name is not alphanumeric ASCII.
    """
    if not (name.isascii() and name.isalnum()):
        raise Refused("MalformedJSON", f"{name[:80]!r} is not a valid XML element name")
    match value:
        case None:
            return ""
        case bool():
            return xml.boolean_element(name, value)
        case dict():
            return xml.group(name, *(to_xml(inner, item) for inner, item in value.items()))
        case list():
            return "".join(to_xml(name, item) for item in value)
        case str() | int():
            return xml.element(name, value)
        case _:
            return xml.element(name, str(value))
