"""Numbers, entity tags, ranges and queries as MinIO reads them. Pure."""

import re

from api.protocols.s3.protocol.routing import is_of_application
from api.runtime.http.messages import parse_query

_NUMBER = re.compile(r"\+?([0-9]{1,40})")
_SPAN = re.compile(r"bytes=([0-9]{1,18})-([0-9]{1,18})")


def plain_number(text: str) -> str:
    """A number without a plus and leading zeros. Any other text is unchanged."""
    return str(int(found[1])) if (found := _NUMBER.fullmatch(text)) else text


def plain_tag(text: str) -> str:
    """An entity tag with one pair of quotes, if a client has put quotes around the quoted tag of a response."""
    return text[1:-1] if len(text) > 4 and text[:2] == text[-2:] == '""' else text


def plain_range(text: str) -> str:
    """A range that ends before its start has no byte. A reader at the end of an object must not get all of it."""
    found = _SPAN.fullmatch(text)
    return "bytes=-0" if found and int(found[1]) > int(found[2]) else text


def plain_query(query: bytes) -> bytes:
    """A query without exact repetitions, and without the parameters of an application. Raises as `parse_query`."""

    def is_kept(item: bytes) -> bool:
        return not any(value and is_of_application(name, "GET") for name, value in parse_query(item).items())

    return b"&".join([item for item in dict.fromkeys(query.split(b"&")) if is_kept(item)])
