"""Builds the canonical request of Signature Version 4: the method, path, query, headers and payload hash as one string
(S3 API Reference, 'Signature Calculations for the Authorization Header'). Does no I/O.

A path is decoded once and encoded once. It is never normalised, because `a//b` and `a/../b` are valid keys. Some
clients sign the path or query exactly as they send it, without encoding all characters that S3 encodes. These forms are
accepted too. This is safe because `api.runtime.http.messages` parses every accepted form to the same key and parameters
as the request itself, so no signature is valid for two different requests.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from operator import itemgetter
from urllib.parse import quote_from_bytes, unquote_to_bytes

from api.runtime.http.messages import Request

SIGNATURE_PARAMETER = b"X-Amz-Signature"
"""The only query parameter that a signature does not cover."""

_SPACES = re.compile(r"[ \t]+")
_UNRESERVED = rb"[A-Za-z0-9_.~-]"
_ESCAPE = rb"%(?!2[DE]|3[0-9]|[46][1-9A-F]|[57][0-9A]|5F|7E)[0-9A-F]{2}"  # of any byte that is not unreserved
_PARAMETER = rb"%b++(?:=(?:%b++|%b)*+)?" % (_UNRESERVED, _UNRESERVED, _ESCAPE)
_CANONICALLY_ENCODED_PATH = re.compile(rb"(?:%b++|/|(?!%%2F)%b)++" % (_UNRESERVED, _ESCAPE))
_CANONICALLY_ENCODED_QUERY = re.compile(rb"%b(?:&%b)*+" % (_PARAMETER, _PARAMETER))
_VISIBLE = bytes(range(0x21, 0x7F)).decode()  # `quote_from_bytes` is slow if `safe` is bytes


def canonical_paths(path: bytes) -> tuple[str, ...]:
    """Return the encodings of a path that a client may have signed, starting with the one that AWS documents."""
    return _canonical_and_sent_forms(
        quote_from_bytes(unquote_to_bytes(path), safe="/-_.~") or "/", path_or_query_as_sent(path) or "/"
    )


def canonical_queries(query: bytes) -> tuple[str, ...]:
    """Return the encodings of a query that a client may have signed, starting with the one that AWS documents."""
    if not query:
        return ("",)
    if _CANONICALLY_ENCODED_QUERY.fullmatch(query):  # as all SDKs send it, so that only its order may change
        values = dict([item.partition("=")[::2] for item in query.decode().split("&")])
        if len(values) == query.count(b"&") + 1:
            values.pop(SIGNATURE_PARAMETER.decode(), None)
            return (_join_parameters(sorted(values.items())),)
    items = [item.partition(b"=") for item in query.split(b"&") if item]
    covered = [(name, value) for name, _, value in items if _decode_query_component(name) != SIGNATURE_PARAMETER]
    pairs = [(_canonicalize_query_component(name), _canonicalize_query_component(value)) for name, value in covered]
    sent = b"&".join([b"%s=%s" % item for item in sorted(covered)])
    forms = _canonical_and_sent_forms(_join_parameters(sorted(pairs)), path_or_query_as_sent(sent))
    if len(dict(pairs)) == len(pairs):
        return forms
    # Also accept a query that is sorted only by name, because MinIO's Go client does not sort the values of a repeated
    # parameter.
    return (*forms, _join_parameters(sorted(pairs, key=itemgetter(0))))


def canonical_headers(headers: Mapping[str, str], signed: Sequence[str]) -> str:
    """Return the signed headers in canonical form, one per line. A missing header is left out, so that the signature
    cannot match."""
    names = tuple(signed)
    try:
        text = _header_lines_template(names) % tuple(map(headers.__getitem__, names))
    except KeyError:
        return canonical_headers(headers, [name for name in names if name in headers])
    if " " not in text and "\t" not in text:
        return text
    return _header_lines_template(names) % tuple([normalize_whitespace(headers[name]) for name in names])


@lru_cache(maxsize=32)  # a client signs the same headers in most requests
def _header_lines_template(names: tuple[str, ...]) -> str:
    return "".join([f"{name.replace('%', '%%')}:%s\n" for name in names])


def canonical_requests(request: Request, signed_headers: Sequence[str], payload_hash: str) -> list[str]:
    """Return all canonical forms of a request. The signature must match one of them."""
    headers = canonical_headers(request.headers, signed_headers)
    end = f"{headers}\n{';'.join(signed_headers)}\n{payload_hash}"
    is_canonical = _CANONICALLY_ENCODED_PATH.fullmatch(request.path)  # as all SDKs send it
    paths = (request.path.decode(),) if is_canonical else canonical_paths(request.path)
    queries = canonical_queries(request.query) if request.query else ("",)
    return [f"{request.method}\n{path}\n{query}\n{end}" for path in paths for query in queries]


def normalize_whitespace(value: str) -> str:
    """Return a header value without surrounding whitespace, and with each run of spaces and tabs reduced to one
    space."""
    value = value.strip(" \t")
    return _SPACES.sub(" ", value) if "  " in value or "\t" in value else value


def path_or_query_as_sent(raw: bytes) -> str:
    """Return a path or query as the client sent it. Only bytes outside visible ASCII are percent-encoded, as in
    `api.runtime.server`."""
    return quote_from_bytes(raw, safe=_VISIBLE)


def _join_parameters(pairs: list[tuple[str, str]]) -> str:
    return "&".join(map("=".join, pairs))


def _canonical_and_sent_forms(encoded: str, sent: str) -> tuple[str, ...]:
    return (encoded,) if sent == encoded else (encoded, sent)


def _decode_query_component(raw: bytes) -> bytes:
    return unquote_to_bytes(raw.replace(b"+", b" "))


def _canonicalize_query_component(raw: bytes) -> str:
    return quote_from_bytes(_decode_query_component(raw), safe="-_.~")
