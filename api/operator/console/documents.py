"""JSON for the XML documents of S3 and IAM, because a browser under trusted types parses no XML. Pure.

An element with others inside is an object, one with text alone a string. Elements that can be repeated are arrays, also
if there is one; `member`, the only content of IAM's lists, disappears.
"""

from api.protocols.s3.protocol import xml
from cluster.errors import Refused

type Json = str | int | float | bool | list["Json"] | dict[str, "Json"] | None

_REPEATED = frozenset(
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
    """The content of an element."""
    if not node.children:
        return node.text
    if all(child.name == "member" for child in node.children):
        return [to_json(child) for child in node.children]
    found: dict[str, Json] = {}
    for child in node.children:
        value = to_json(child)
        if child.name in _REPEATED:
            items = found.setdefault(child.name, [])
            assert isinstance(items, list), "it is made here"
            items.append(value)
        else:
            found[child.name] = value
    return found


def to_xml(name: str, value: Json) -> str:
    """The element of a value, or several for an array. Raises Refused (MalformedJSON) for a name that is not one."""
    if not (name.isascii() and name.isalnum()):
        raise Refused("MalformedJSON", f"{name[:80]!r} is not the name of an element")
    match value:
        case None:
            return ""
        case bool():
            return xml.flag(name, value)
        case dict():
            return xml.group(name, *(to_xml(inner, item) for inner, item in value.items()))
        case list():
            return "".join(to_xml(name, item) for item in value)
        case str() | int():
            return xml.element(name, value)
        case _:
            return xml.element(name, str(value))
