"""How a bucket setting appears in S3. Each file of `api.protocols.s3.settings` declares one, as `SETTING`."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Literal

from api.core.operations.settings.setting import Setting
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.documents import DOCUMENT_BYTES_MAX


@dataclass(frozen=True, slots=True)
class XmlSetting[T]:
    """The XML form of the setting `stored`, served at `/BUCKET?query`.

    PUT takes a document with the element `root` and at most `bytes_max` bytes, and responds with `put_status`. `parse`
    validates that document and raises Refused. `write` returns the whole document for a GET.

    If the setting is missing or empty, GET responds with `default`. Without a default it fails with `absent_code`.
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
