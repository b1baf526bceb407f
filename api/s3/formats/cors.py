"""CORS: the rules of a bucket, and the response headers that they allow. Pure.

The first rule that matches the origin, the method and every announced header of a request applies; without one nothing
is allowed. Only an origin that a rule spells out may send credentials: unlike in S3, no pattern allows them, because
`https://*` or `https://*.com` is every site. Source: S3, 'Using cross-origin resource sharing' and 'Elements of a CORS
configuration'; Fetch, 'CORS protocol'.
"""

import re
from collections.abc import Iterable, Sequence

import msgspec

from api.s3.protocol import xml
from cluster.errors import Refused
from cluster.limits import KIB

RULES_MAX = 100
CONFIGURATION_BYTES_MAX = 64 * KIB
"""Size of the XML (S3: 64 KB)."""

METHODS = ("GET", "PUT", "POST", "DELETE", "HEAD")
ID_CHARACTERS_MAX = 255
REQUESTED_HEADERS_MAX = 100
"""In one preflight; a request cannot have more headers."""

VARY = ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method")

_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
_AGE = re.compile(r"[0-9]{1,9}")
_ELEMENTS = ("ID", "AllowedMethod", "AllowedOrigin", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds")


class CorsRule(msgspec.Struct, frozen=True, array_like=True):
    """One rule, as it is stored. Each of `origins` and `headers` is a pattern with at most one `*`."""

    methods: tuple[str, ...]
    origins: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    id: str | None = None


type CorsRules = tuple[CorsRule, ...]


# ---- the XML document


def parse_configuration(document: xml.Node) -> CorsRules:
    """The rules of a `CORSConfiguration`. Raises Refused (MalformedXML, InvalidRequest)."""
    xml.check_children(document, "CORSRule")
    if not 1 <= len(document.children) <= RULES_MAX:
        raise xml.malformed(f"there must be 1 to {RULES_MAX} rules, there are {len(document.children)}")
    return tuple(_rule(node) for node in document.children)


def _rule(node: xml.Node) -> CorsRule:
    xml.check_children(node, *_ELEMENTS)
    named = {name: tuple(child.text for child in node.all(name)) for name in _ELEMENTS}
    if not named["AllowedMethod"] or not named["AllowedOrigin"]:
        raise xml.malformed("a CORSRule must have an AllowedMethod and an AllowedOrigin")
    for method in named["AllowedMethod"]:
        if method not in METHODS:
            raise _invalid(
                f"Found unsupported HTTP method in CORS config. Unsupported method is {method[:40]!r};"
                f" {', '.join(METHODS)} are supported"
            )
    for name in ("AllowedOrigin", "AllowedHeader", "ExposeHeader"):
        for text in named[name]:
            _check_text(name, text)
    identifier, age = xml.optional_child(node, "ID"), xml.optional_child(node, "MaxAgeSeconds")
    if identifier is not None and len(identifier.text) > ID_CHARACTERS_MAX:
        raise xml.malformed(f"an ID has at most {ID_CHARACTERS_MAX} characters")
    if age is not None and _AGE.fullmatch(age.text.strip()) is None:
        raise xml.malformed(f"MaxAgeSeconds is a number of seconds, not {age.text[:40]!r}")
    return CorsRule(
        methods=named["AllowedMethod"],
        origins=named["AllowedOrigin"],
        headers=named["AllowedHeader"],
        exposed=named["ExposeHeader"],
        max_age_s=None if age is None else int(age.text),
        id=None if identifier is None else identifier.text,
    )


def _check_text(element: str, text: str) -> None:
    if element == "ExposeHeader" and "*" in text:
        reason = "contains wildcard. We currently do not support wildcard for ExposeHeader."
        raise _invalid(f'ExposeHeader "{text[:80]}" {reason}')
    if text.count("*") > 1:
        raise _invalid(f'{element} "{text[:80]}" can not have more than one wildcard.')
    if element == "AllowedOrigin" and not text:
        raise _invalid("AllowedOrigin can not be empty.")
    if element != "AllowedOrigin" and _TOKEN.fullmatch(text) is None:
        raise _invalid(f'{element} "{text[:80]}" contains invalid character.')


def write_configuration(rules: CorsRules) -> bytes:
    """The `CORSConfiguration` document of these rules."""
    return xml.document("CORSConfiguration", [_rule_element(rule) for rule in rules])


def _rule_element(rule: CorsRule) -> str:
    return xml.group(
        "CORSRule",
        xml.optional("ID", rule.id),
        *[xml.element("AllowedMethod", method) for method in rule.methods],
        *[xml.element("AllowedOrigin", origin) for origin in rule.origins],
        *[xml.element("AllowedHeader", header) for header in rule.headers],
        xml.optional("MaxAgeSeconds", rule.max_age_s),
        *[xml.element("ExposeHeader", header) for header in rule.exposed],
    )


def _invalid(message: str) -> Refused:
    return Refused("InvalidRequest", message)


# ---- matching


class CorsRequest(msgspec.Struct, frozen=True):
    """What a browser requests: the origin of the page, the method, and in a preflight the headers to be sent."""

    origin: str
    method: str
    headers: tuple[str, ...] = ()


def requested_headers(value: str | None) -> tuple[str, ...]:
    """The distinct names in Access-Control-Request-Headers, in lower case."""
    names = (name.strip().lower() for name in (value or "").split(","))
    return tuple(dict.fromkeys(name for name in names if name))


def cors_headers(rules: Iterable[CorsRule], request: CorsRequest) -> tuple[tuple[str, str], ...] | None:
    """The response headers of the first rule that allows the request, None if no rule does."""
    if not request.origin.isascii() or len(request.headers) > REQUESTED_HEADERS_MAX:
        return None
    if any(_TOKEN.fullmatch(name) is None for name in request.headers):
        return None  # invalid as a header name, which the response would repeat
    for rule in rules:
        if request.method not in rule.methods:
            continue
        origin = next((pattern for pattern in rule.origins if matches(pattern, request.origin)), None)
        if origin is not None and _allows_headers(rule.headers, request.headers):
            return _headers(rule, request, origin)
    return None


def matches(pattern: str, text: str) -> bool:
    """Whether a text matches a pattern, in which one `*` stands for any number of characters."""
    before, star, after = pattern.partition("*")
    if not star:
        return pattern == text
    return len(text) >= len(before) + len(after) and text.startswith(before) and text.endswith(after)


def _allows_headers(patterns: Sequence[str], names: Sequence[str]) -> bool:
    lower = [pattern.lower() for pattern in patterns]
    exact = {pattern for pattern in lower if "*" not in pattern}
    wildcards = [pattern for pattern in lower if "*" in pattern]
    return all(name in exact or any(matches(pattern, name) for pattern in wildcards) for name in names)


def _headers(rule: CorsRule, request: CorsRequest, pattern: str) -> tuple[tuple[str, str], ...]:
    any_origin = pattern == "*"
    found = [
        ("access-control-allow-origin", "*" if any_origin else request.origin),
        ("access-control-allow-methods", ", ".join(rule.methods)),
    ]
    if request.headers:
        found.append(("access-control-allow-headers", ", ".join(request.headers)))
    if rule.exposed:
        found.append(("access-control-expose-headers", ", ".join(rule.exposed)))
    if rule.max_age_s is not None:
        found.append(("access-control-max-age", str(rule.max_age_s)))
    # Any page can have the origin `null`, in a sandboxed frame.
    if not any_origin and request.origin in rule.origins and request.origin != "null" and "*" not in request.origin:
        found.append(("access-control-allow-credentials", "true"))
    return (*found, VARY)
