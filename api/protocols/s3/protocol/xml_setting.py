"""Describes how the S3 API serves a bucket setting. Each module of `api.protocols.s3.settings` declares one such
description as `SETTING`."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Literal

from api.core.operations.settings.setting import Setting
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import DOCUMENT_BYTES_MAX


@dataclass(frozen=True, slots=True)
class XmlSetting[T]:
    """Describes how the bucket setting `stored` is served as XML at `/BUCKET?query`.

    PUT accepts a document with the root element `root` and at most `bytes_max` bytes, and responds with `put_status`.
    `parse` validates that document, and raises Refused if it is invalid. `write` returns the complete document for a
    GET.

    If the setting is missing or empty, GET responds with `default`. Without a default, it fails with `absent_code`.
    """

    stored: Setting[T]
    _: KW_ONLY
    query: str
    root: str
    parse: Callable[[xml.Node], T]
    write: Callable[[T], bytes]
    bytes_max: int = DOCUMENT_BYTES_MAX
    put_status: Literal[200, 204] = 200
    default: T | None = None
    absent_code: str = ""
    absent_message: str = ""
