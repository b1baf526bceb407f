"""A parser for upload forms (`multipart/form-data`) without I/O: bytes in, events out (RFC 7578, RFC 2046 5.1).

S3 adds these rules ('Browser-based uploads using POST'): fields come before the file, and their names are
case-insensitive; the one file is the part named `file`, whether or not other parts have a filename; parts after it are
ignored. The sizes before and after the file are limited. A line that starts with the boundary and continues is refused,
because parsers interpret it differently; so are parts with a transfer encoding, which would not be decoded.

The data of the file is passed on as slices of the input. The result does not depend on how the input is split.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal
lazy from email.errors import HeaderParseError
lazy from email.header import decode_header
lazy from email.utils import decode_params, unquote

from cluster.errors import Refused
from cluster.limits import KIB, MIB

FILE = "file"
"""Name of the part with the data of the object."""

HEAD_BYTES_MAX = 8 * KIB
"""The maximum size of the boundary line and the headers of one part."""

BEFORE_FILE_BYTES_MAX = 20 * KIB
"""The maximum size of the form before the first byte of the file. S3 allows 20 KB of form data and boundaries."""

AFTER_FILE_BYTES_MAX = MIB
"""The maximum size of the form after the file. These bytes are ignored; the limit is enough for the other fields of a
web page."""

FIELDS_MAX = 100

_BOUNDARY = re.compile(r"[0-9A-Za-z'()+_,./:=? -]{0,69}[0-9A-Za-z'()+_,./:=?-]")
_PARAMETER = re.compile(r';[ \t]*([!#$%&\'*+.^_`|~0-9A-Za-z-]+)[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|([^ \t;"]*))[ \t]*')
_NAME = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_ENCODED_WORDS = re.compile(r"(?:=\?[\w-]+\?[BbQq]\?[!->@-~]*\?=[ \t]*)+", re.ASCII)
_PLAIN_ENCODINGS = frozenset({"7bit", "8bit", "binary"})


@dataclass(frozen=True, slots=True)
class FieldRead:
    """Parser event: a form field before the file has been read. `name` is in lower case."""

    name: str
    value: str


@dataclass(frozen=True, slots=True)
class FileBegan:
    """Parser event: the file's data starts. `filename` is the name after the last slash or backslash, or '' if the part
    has none."""

    filename: str


@dataclass(frozen=True, slots=True)
class FileData:
    """Parser event: a non-empty piece of the file's data."""

    data: bytes


@dataclass(frozen=True, slots=True)
class FileEnded:
    """Parser event: the file's data is complete."""


type Event = FieldRead | FileBegan | FileData | FileEnded


def is_multipart_form(content_type: str) -> bool:
    """Return whether a Content-Type is `multipart/form-data`."""
    return content_type.partition(";")[0].strip().lower() == "multipart/form-data"


def parse_boundary(content_type: str) -> bytes:
    """Return the multipart boundary in a Content-Type. Raises Refused (MalformedPOSTRequest) if it is missing or
    invalid."""
    _, parameters = _parse_header_value(content_type)
    boundary = parameters.get("boundary", "")
    if not _BOUNDARY.fullmatch(boundary):
        raise _malformed_form_error(
            f"the boundary {boundary[:80]!r} is invalid; it must have 1 to 70 of the characters that RFC 2046 allows"
        )
    return boundary.encode()


class FormParser:
    """An incremental parser for the `multipart/form-data` body of one request."""

    def __init__(self, boundary: bytes) -> None:
        self._delimiter = b"\r\n--" + boundary
        self._state: Literal["content", "head", "ended"] = "content"
        self._matched = 2  # bytes of the boundary delimiter matched so far; the body starts as if after a line break
        self._part: Literal["preamble", "field", "file", "other"] = "preamble"
        self._name = ""
        self._value = bytearray()
        self._head = bytearray()
        self._fields = 0
        self._left = BEFORE_FILE_BYTES_MAX
        self._file_seen = False

    def feed(self, data: bytes) -> list[Event]:
        """Parse the next bytes and return the events that they complete.

        Raises Refused (MalformedPOSTRequest, MaxPostPreDataLengthExceededError, MaxMessageLengthExceeded,
        IncorrectNumberOfFilesInPostRequest). After an error the parser must not be used again.
        """
        events: list[Event] = []
        at = 0
        while at < len(data):
            if self._state == "content":
                at = self._read_content(data, at, events)
            elif self._state == "head":
                at = self._read_part_headers(data, at, events)
            else:
                self._count_non_file_bytes(len(data) - at)
                at = len(data)
        return events

    def end(self) -> None:
        """Check that the form is complete at the end of the body. Raises Refused (IncompleteBody,
        MalformedPOSTRequest)."""
        if self._state == "ended":
            return
        if self._part == "preamble" and self._state == "content":
            raise _malformed_form_error("the body does not contain the boundary that the Content-Type specifies")
        raise Refused("IncompleteBody", "the form's closing boundary is missing")

    def _read_content(self, data: bytes, at: int, events: list[Event]) -> int:
        delimiter = self._delimiter
        if self._matched:
            missing = delimiter[self._matched :]
            got = data[at : at + len(missing)]
            if missing.startswith(got):
                self._matched += len(got)
                if len(got) == len(missing):
                    self._end_part(events)
                return at + len(got)
            # The partial match was not a delimiter. No delimiter can start inside the matched bytes, because a
            # delimiter has a CR only as its first byte.
            self._process_content(delimiter[: self._matched], events)
            self._matched = 0
        found = data.find(delimiter, at)
        if found >= 0:
            self._process_content(data[at:found], events)
            self._end_part(events)
            return found + len(delimiter)
        begun = data.rfind(b"\r", max(at, len(data) - len(delimiter) + 1))
        if begun >= 0 and delimiter.startswith(data[begun:]):
            self._matched = len(data) - begun
        self._process_content(data[at : len(data) - self._matched], events)
        return len(data)

    def _process_content(self, data: bytes, events: list[Event]) -> None:
        """Process content of the current part: emit it if it belongs to the file, otherwise count it and collect it for
        a field."""
        if self._part != "file":
            self._count_non_file_bytes(len(data))
        elif data:
            events.append(FileData(data))
        if self._part == "field":
            self._value += data

    def _end_part(self, events: list[Event]) -> None:
        if self._part == "field":
            events.append(FieldRead(self._name, _decode_utf8(bytes(self._value), f"field {self._name[:80]!r}")))
        elif self._part == "file":
            events.append(FileEnded())
            self._left = AFTER_FILE_BYTES_MAX
        self._count_non_file_bytes(len(self._delimiter))
        self._matched = 0
        self._head.clear()
        self._state = "head"

    def _read_part_headers(self, data: bytes, at: int, events: list[Event]) -> int:
        had = len(self._head)
        most = min(HEAD_BYTES_MAX, self._left)
        self._head += data[at : at + most - had]
        if self._head.startswith(b"--"):
            self._count_non_file_bytes(2)
            if not self._file_seen:
                raise _wrong_file_count_error(0)
            self._state = "ended"
            return at + 2 - had
        after = self._head.lstrip(b" \t")[:2]
        if self._head != b"-" and not b"\r\n".startswith(after):
            raise _malformed_form_error("a boundary line has unexpected text after the boundary")
        end = self._head.find(b"\r\n\r\n", max(0, had - 3))
        if end < 0:
            if len(self._head) >= most:
                self._count_non_file_bytes(most + 1)  # raises first if the form's overall size limit is the lower limit
                raise _malformed_form_error(f"the headers of a part are larger than {HEAD_BYTES_MAX} bytes")
            return at + len(self._head) - had
        self._count_non_file_bytes(end + 4)
        self._begin_part(bytes(self._head[:end]), events)
        return at + end + 4 - had

    def _begin_part(self, head: bytes, events: list[Event]) -> None:
        """Parse the headers of a new part, and prepare to read its content."""
        name, parameters = _parse_part_headers(head.partition(b"\r\n")[2])
        self._state = "content"
        if name == FILE:
            if self._file_seen:
                raise _wrong_file_count_error(2)
            self._file_seen = True
            self._part = "file"
            events.append(FileBegan(re.split(r"[/\\]", _decode_filename(parameters))[-1]))
        elif self._file_seen:
            self._part = "other"
        else:
            self._fields += 1
            if self._fields > FIELDS_MAX:
                raise _malformed_form_error(f"the form has more than {FIELDS_MAX} fields")
            self._part, self._name = "field", name
            self._value.clear()

    def _count_non_file_bytes(self, count: int) -> None:
        """Count the form's bytes that are not part of the uploaded file, and enforce their size limit."""
        self._left -= count
        if self._left >= 0:
            return
        if self._file_seen:
            raise Refused(
                "MaxMessageLengthExceeded",
                f"the form has more than {AFTER_FILE_BYTES_MAX} bytes after the file",
                limit={"after_file_bytes_max": AFTER_FILE_BYTES_MAX},
            )
        raise Refused(
            "MaxPostPreDataLengthExceededError",
            f"Your POST request fields preceding the upload file were too large: over {BEFORE_FILE_BYTES_MAX} bytes",
            limit={"before_file_bytes_max": BEFORE_FILE_BYTES_MAX},
        )


@lru_cache(maxsize=32)  # most forms have the same fields, and only the file's part differs
def _parse_part_headers(lines: bytes) -> tuple[str, Mapping[str, str]]:
    """Parse the headers of a part. Return its field name in lower case, and the parameters of its disposition."""
    headers: dict[str, str] = {}
    for line in lines.split(b"\r\n"):
        name, colon, value = line.partition(b":")
        if not colon or not _NAME.fullmatch(name) or _CONTROL.search(value):
            raise _malformed_form_error(f"the header line {line[:80]!r} of a part is not in the format NAME: VALUE")
        lower = name.decode().lower()
        if lower in headers:
            raise _malformed_form_error(f"the header {lower[:80]!r} of a part is given more than once")
        headers[lower] = _decode_utf8(value, f"header {lower[:80]!r} of a form part").strip()
    if headers.get("content-transfer-encoding", "binary").lower() not in _PLAIN_ENCODINGS:
        raise _malformed_form_error("a part has a Content-Transfer-Encoding, which is not supported")
    kind, parameters = _parse_header_value(headers.get("content-disposition", ""))
    if kind != "form-data" or not parameters.get("name"):
        raise _malformed_form_error('a part has no header Content-Disposition: form-data; name="NAME"')
    return parameters["name"].lower(), parameters


def _decode_filename(parameters: Mapping[str, str]) -> str:
    """Return the name of a file, from the parameters of its Content-Disposition header.

    `filename*` (RFC 2231) takes precedence over `filename`. In `filename`, .NET sends encoded words (RFC 2047), and
    browsers write a quotation mark as `%22` (HTML, 'Multipart form data'). Raises Refused if the name cannot be
    decoded, because a guessed name could overwrite another upload.
    """
    extended = [(name, value) for name, value in parameters.items() if name.startswith("filename*")]
    plain = parameters.get("filename", "")
    try:
        name = _decode_extended_parameter(extended) if extended else ""
        if not name and _ENCODED_WORDS.fullmatch(plain):
            name = "".join(word.decode(charset) for word, charset in decode_header(plain))
        name.encode()  # UTF-7 can produce a lone surrogate
    except ValueError, LookupError, TypeError, HeaderParseError:
        shown = extended[0][1] if extended else plain
        raise _malformed_form_error(f"the encoded file name {shown[:120]!r} cannot be decoded") from None
    return name or plain.replace("%22", '"')


def _decode_extended_parameter(pieces: list[tuple[str, str]]) -> str:
    # A client may leave characters unescaped. In an escaped piece, `decode_params` expects one character for each byte.
    pieces = [(name, value.encode().decode("latin-1") if name.endswith("*") else value) for name, value in pieces]
    match decode_params([("form-data", ""), *pieces])[1:]:
        case [("filename", (charset, _, text))]:
            return unquote(text).encode("latin-1").decode(charset or "utf-8")
        case [("filename", str(text))]:
            return unquote(text)
    raise ValueError("the pieces do not form one parameter")


def _parse_header_value(value: str) -> tuple[str, dict[str, str]]:
    """Split a header value into its main value and its parameters. The main value and the parameter names are returned
    in lower case.

    In quoted parameters only `\\"` is an escape sequence, because browsers do not escape backslashes in filenames.
    """
    kind = value.partition(";")[0]
    parameters: dict[str, str] = {}
    at = len(kind)
    while at < len(value):
        match = _PARAMETER.match(value, at)
        if match is None and not value[at:].strip("; \t"):
            break
        name = "" if match is None else match[1].lower()
        if match is None or name in parameters:
            raise _malformed_form_error(
                f"the header value {value[:120]!r} must have the format TYPE; NAME=VALUE, without repeated names"
            )
        parameters[name] = match[3] if match[2] is None else match[2].replace('\\"', '"')
        at = match.end()
    return kind.strip().lower(), parameters


def _decode_utf8(raw: bytes, what: str) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise _malformed_form_error(f"{what} is not UTF-8") from None


def _malformed_form_error(why: str) -> Refused:
    return Refused(
        "MalformedPOSTRequest", f"The body of your POST request is not well-formed multipart/form-data: {why}"
    )


def _wrong_file_count_error(count: int) -> Refused:
    return Refused(
        "IncorrectNumberOfFilesInPostRequest",
        "POST requires exactly one file upload per request.",
        detail={"ArgumentName": FILE, "ArgumentValue": str(count)},
    )
