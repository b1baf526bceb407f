"""Tags of buckets and objects: parses and writes the `Tagging` document, parses the `x-amz-tagging` header. Pure.

Source: S3, 'Categorizing your objects using tags' and 'Tag naming and usage conventions'. Any violation is InvalidTag,
also too many tags (for which S3's own code differs between operations).
"""

import unicodedata
from collections.abc import Mapping

from api.http.messages import parse_query
from api.s3.protocol import xml
from api.s3.protocol.errors import invalid_argument
from cluster.errors import Refused

OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256

_PUNCTUATION = frozenset("+-=._:/@")
_CATEGORIES = frozenset("LZN")
"""Letters, separators (spaces) and numbers of any script."""

_RESERVED = "aws:"


def parse_tagging(document: xml.Node, *, most: int) -> dict[str, str]:
    """The tags of a `Tagging` document, at most `most`. Raises Refused (MalformedXML, InvalidTag)."""
    xml.check_children(document, "TagSet")
    return parse_tags(xml.required_child(document, "TagSet"), most=most)


def parse_tags(tag_set: xml.Node, *, most: int) -> dict[str, str]:
    """The tags in an element with `Tag` children, at most `most`. Raises Refused (MalformedXML, InvalidTag)."""
    xml.check_children(tag_set, "Tag")
    tags: dict[str, str] = {}
    for tag in tag_set.children:
        xml.check_children(tag, "Key", "Value")
        key, value = xml.required_child(tag, "Key").text, xml.required_child(tag, "Value").text
        if key in tags:
            raise Refused("InvalidTag", f"Cannot provide multiple Tags with the same key: {key[:80]!r}")
        tags[key] = value
    return check_tags(tags, most)


def parse_tagging_header(value: str) -> dict[str, str]:
    """The tags of `x-amz-tagging`, which is a query string. Raises Refused (InvalidArgument, InvalidTag)."""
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
    """The `Tagging` document of these tags."""
    return xml.document("Tagging", [xml.group("TagSet", *tag_elements(tags))])


def tag_elements(tags: Mapping[str, str]) -> list[str]:
    """A `Tag` element for each tag."""
    return [xml.group("Tag", xml.element("Key", key), xml.element("Value", value)) for key, value in tags.items()]


def check_tags(tags: dict[str, str], most: int) -> dict[str, str]:
    """The tags, if S3 allows them and there are at most `most`. Raises Refused (InvalidTag)."""
    if len(tags) > most:
        raise Refused("InvalidTag", f"There are {len(tags)} tags; at most {most} are allowed")
    for key, value in tags.items():
        if not 0 < len(key) <= KEY_CHARACTERS_MAX or not _allowed(key):
            raise _invalid("key", key, f"1 to {KEY_CHARACTERS_MAX}")
        if len(value) > VALUE_CHARACTERS_MAX or not _allowed(value):
            raise _invalid("value", value, f"0 to {VALUE_CHARACTERS_MAX}")
        if key.lower().startswith(_RESERVED):
            raise Refused("InvalidTag", f"System tags cannot be added/updated by requester: {key[:80]!r}")
    return tags


def _allowed(text: str) -> bool:
    return all(character in _PUNCTUATION or unicodedata.category(character)[0] in _CATEGORIES for character in text)


def _invalid(what: str, text: str, length: str) -> Refused:
    return Refused(
        "InvalidTag",
        f"The tag {what} {text[:80]!r} ({len(text)} characters) is not allowed: it must have {length} letters, digits,"
        f" spaces and the characters + - = . _ : / @",
        detail={"TagKey" if what == "key" else "TagValue": text[:256]},
    )
