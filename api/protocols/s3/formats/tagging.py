"""Parses and writes the tags of buckets and objects: the `Tagging` document and the `x-amz-tagging` header. Does no
I/O."""

from collections.abc import Mapping

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import invalid_argument
from api.runtime.http.messages import parse_query
from api.runtime.http.tags import OBJECT_TAGS_MAX, check_tags
from cluster.errors import Refused


def parse_tagging(document: xml.Node, *, tags_max: int) -> dict[str, str]:
    """Parse a `Tagging` document with at most `tags_max` tags. Raises Refused (MalformedXML, InvalidTag) if it is
    invalid."""
    xml.check_child_names(document, "TagSet")
    return parse_tags(xml.required_child(document, "TagSet"), tags_max=tags_max)


def parse_tags(tag_set: xml.Node, *, tags_max: int) -> dict[str, str]:
    """Parse an element with at most `tags_max` `Tag` children. Raises Refused (MalformedXML, InvalidTag) if it is
    invalid."""
    xml.check_child_names(tag_set, "Tag")
    tags: dict[str, str] = {}
    for tag in tag_set.children:
        xml.check_child_names(tag, "Key", "Value")
        key, value = xml.required_child(tag, "Key").text, xml.required_child(tag, "Value").text
        if key in tags:
            raise Refused("InvalidTag", f"Cannot provide multiple Tags with the same key: {key[:80]!r}")
        tags[key] = value
    return check_tags(tags, tags_max)


def parse_tagging_header(value: str) -> dict[str, str]:
    """Parse the `x-amz-tagging` header, which has the format of a query string. Raises Refused (InvalidArgument,
    InvalidTag) if it is invalid."""
    try:
        tags = parse_query(value.encode())
    except Refused:
        message = (
            "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query parameters"
            " without tag name duplicates."
        )
        raise invalid_argument("x-amz-tagging", value, message) from None
    return check_tags(tags, OBJECT_TAGS_MAX)


def write_tagging(tags: Mapping[str, str]) -> bytes:
    """Return the `Tagging` XML document for these tags."""
    return xml.document("Tagging", [xml.group("TagSet", *tag_elements(tags))])


def tag_elements(tags: Mapping[str, str]) -> list[str]:
    """Return a `Tag` XML element for each tag."""
    return [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in tags.items()]
