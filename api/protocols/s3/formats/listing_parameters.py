"""Parses the query parameters of listings: limit, prefix, delimiter, encoding and markers. Does no I/O.

Source: S3 API reference, ListObjectsV2, ListObjectVersions, ListMultipartUploads.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from urllib.parse import quote

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import invalid_argument
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX, LIST_LIMIT_MAX

_INTEGER_MAX = (1 << 31) - 1
_REVISION = re.compile(r"[0-9]{0,20}")
_SAFE = re.compile(r"[A-Za-z0-9_.~/-]*")

_PADDED = re.compile(r"(.*)~([0-9]{0,20})\.+", re.DOTALL)
_PADDED_BYTES = KEY_BYTES_MAX + 32
"""The length of a padded marker, which is longer than any key.

XML parsers refuse NUL characters. So in a response without URL encoding, the NUL in a marker is replaced with `~`, and
the marker is padded with dots to this length, which distinguishes it from a key.
"""


@dataclass(frozen=True, slots=True)
class ListParameters:
    """The parameters that all listings have. `text` encodes keys, prefixes and markers as the client requested."""

    prefix: str
    delimiter: str
    limit: int
    encoding: str | None
    text: Callable[[str], str]

    def element(self, name: str, text: str | None) -> str:
        """Return an XML element with the text encoded as the client requested, or '' if `text` is None."""
        return "" if text is None else f"<{name}>{self.text(text)}</{name}>"

    def marker_element(self, name: str, text: str | None) -> str:
        """Return an XML element for a listing marker, which may contain a NUL. `parse_marker` reads the marker back."""
        if text is not None and "\0" in text and self.encoding is None:
            text = text.replace("\0", "~") + "." * (_PADDED_BYTES - len(text.encode()))
        return self.element(name, text)

    def with_xml_safe_text(self) -> ListParameters:
        """Return a copy that replaces the characters that XML cannot contain (`xml.replace_invalid_characters`), unless
        URL encoding is requested.

        This is for listings of uploads and parts, which SDKs request without an encoding.
        """
        return (
            self if self.encoding else replace(self, text=lambda text: xml.escape(xml.replace_invalid_characters(text)))
        )


def parse_list_parameters(query: Mapping[str, str], limit_name: str) -> ListParameters:
    """Parse the query parameters that all listings share. Raises Refused (InvalidArgument) for an invalid value."""
    prefix = parse_key_fragment(query, "prefix")
    if len(prefix.encode()) > KEY_BYTES_MAX:
        raise _too_long_error("prefix", prefix)
    encoding = query.get("encoding-type")
    if encoding not in (None, "url"):
        raise invalid_argument("encoding-type", encoding or "", "Invalid Encoding Method specified in Request")
    return ListParameters(
        prefix=prefix,
        delimiter=parse_key_fragment(query, "delimiter"),
        limit=parse_page_size(query, limit_name),
        encoding=encoding,
        text=xml.escape if encoding is None else url_encode,
    )


def url_encode(text: str) -> str:
    """Encode text for `encoding-type=url`: slashes are unchanged, a space is `%20`, which all clients can decode."""
    return text if _SAFE.fullmatch(text) else quote(text)


def parse_page_size(query: Mapping[str, str], name: str) -> int:
    """Parse the page size in the parameter `name`, capped at LIST_LIMIT_MAX. Raises Refused (InvalidArgument) if it is
    invalid."""
    return min(parse_integer(query, name, LIST_LIMIT_MAX), LIST_LIMIT_MAX)


def parse_integer(
    fields: Mapping[str, str], name: str, default: int, minimum: int = 0, maximum: int = _INTEGER_MAX
) -> int:
    """Parse the query parameter or header `name` as an integer, or return `default` if it is absent.

    Raises Refused (InvalidArgument) if it is not an integer between `minimum` and `maximum`.
    """
    text = fields.get(name)
    if text is None:
        return default
    if not (text.isascii() and text.isdigit() and len(text) <= len(str(maximum)) and minimum <= int(text) <= maximum):
        raise invalid_argument(name, text, f"Argument {name} must be an integer between {minimum} and {maximum}")
    return int(text)


def parse_marker(query: Mapping[str, str], name: str) -> str:
    """Parse the marker after which a listing starts. It is a key, optionally followed by a NUL and a revision as in
    some markers that Trilith returns.

    Raises Refused (InvalidArgument) if it is too long or has a NUL elsewhere.
    """
    text = query.get(name, "")
    if len(text.encode()) == _PADDED_BYTES and (padded := _PADDED.fullmatch(text)):
        text = "\0".join(padded.groups())
    key, _, revision = text.partition("\0")
    if len(key.encode()) > KEY_BYTES_MAX + (key == text):
        raise _too_long_error(name, text)
    if not _REVISION.fullmatch(revision):
        raise _nul_character_error(name, text)
    return text


def parse_key_fragment(query: Mapping[str, str], name: str) -> str:
    """Return a query parameter that holds part of a key, such as a prefix, or '' if it is absent. Raises Refused
    (InvalidArgument) if it contains a NUL."""
    text = query.get(name, "")
    if "\0" in text:
        raise _nul_character_error(name, text)
    return text


def _nul_character_error(name: str, value: str) -> Refused:
    return invalid_argument(name, value, f"{name} has a NUL character, which is not allowed in keys")


def _too_long_error(name: str, value: str) -> Refused:
    size = len(value.encode())
    return invalid_argument(name, value, f"{name} has {size} bytes; keys have at most {KEY_BYTES_MAX}")
