"""Applies the CORS rules of a bucket: responds to preflight requests, and adds CORS headers to other responses.

The first rule that matches the origin, the method and every requested header applies. If no rule matches, nothing is
allowed. Only an origin that a rule lists literally may send credentials. Unlike in S3, a wildcard pattern never allows
credentials, because `https://*` or `https://*.com` matches every site.

Preflight requests are anonymous, so they must not disclose which buckets exist: a missing bucket is treated like a
bucket without rules. Source: S3, 'Using cross-origin resource sharing' and 'OPTIONS object'; Fetch, 'CORS protocol'.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from api.core.access.call import Call
from api.core.operations.buckets import Buckets
from api.core.operations.settings.cors import CORS, CorsRule, CorsRules
from api.protocols.s3.protocol.responses import empty_response
from api.protocols.s3.settings.cors import DEFAULT_EXPOSED_HEADERS, HEADER_NAME, METHODS
from api.runtime.http.messages import Request, Response
from cluster.config import S3Config
from cluster.errors import Refused, suppress_refused

REQUESTED_HEADERS_MAX = 100
"""The maximum number of header names in a preflight request. An actual request cannot have more headers than this."""

VARY = ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method")

_METHOD = "access-control-request-method"
_HEADERS = "access-control-request-headers"

_NOT_ALLOWED = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, request method /"
    " Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's CORS spec."
)


@dataclass(frozen=True, slots=True)
class CorsHandlers:
    """Applies a bucket's CORS rules to requests that have an Origin header. `default` has the rules for buckets without
    their own."""

    buckets: Buckets
    default: CorsRules = ()

    async def preflight(self, request: Request, bucket: str, call: Call) -> Response:
        """Respond to a CORS preflight (OPTIONS) request. `bucket` may be ''.

        Raises Refused: BadRequest if the origin or the method is missing or invalid, AccessForbidden if no rule allows
        the request.
        """
        origin, method = request.headers.get("origin"), request.headers.get(_METHOD)
        if not origin:
            raise Refused("BadRequest", "Insufficient information. Origin request header needed.")
        if method not in METHODS:
            shown = "null" if method is None else method[:40]
            raise Refused("BadRequest", f"Invalid Access-Control-Request-Method: {shown}")
        rules = await self._read_rules(bucket, call)
        detail = {"Method": method}
        if not rules:
            message = "CORSResponse: CORS is not enabled for this bucket."
            raise Refused("AccessForbidden", message, detail=detail)
        headers = cors_headers(
            rules, CorsRequest(origin, method, parse_requested_headers(request.headers.get(_HEADERS)))
        )
        if headers is None:
            raise Refused("AccessForbidden", _NOT_ALLOWED, detail=detail)
        return empty_response(*headers)

    async def response_headers(self, request: Request, bucket: str, call: Call) -> tuple[tuple[str, str], ...]:
        """Return the CORS headers for the response to a request that has an Origin header.

        If the bucket has rules, the result includes Vary for the sake of caches, even if no rule allows this origin.
        """
        rules = await self._read_rules(bucket, call)
        if not rules:
            return ()
        # S3 honours Access-Control-Request-Method even outside preflight requests, where browsers do not send it.
        method = request.headers.get(_METHOD, request.method)
        return cors_headers(rules, CorsRequest(request.headers["origin"], method)) or (VARY,)

    async def _read_rules(self, bucket: str, call: Call) -> CorsRules:
        if not bucket:
            return self.default
        with suppress_refused("NoSuchBucket"):
            return await CORS.get(self.buckets, bucket, call) or self.default
        return self.default


def default_cors_rules(section: S3Config) -> CorsRules:
    """Return the CORS rules for buckets that have none of their own.

    The common exposed headers are listed by name, because browsers do not treat `*` as a wildcard in requests with
    credentials.
    """
    origins = section.cors_origins or (("*",) if section.like_minio else ())
    return (CorsRule(tuple(METHODS), origins, ("*",), (*DEFAULT_EXPOSED_HEADERS, "*")),) if origins else ()


# ---- matching rules


class CorsRequest(msgspec.Struct, frozen=True):
    """The parts of a request that CORS rules match: the page's origin, the method and, in a preflight, the names of the
    headers to be sent."""

    origin: str
    method: str
    headers: tuple[str, ...] = ()


def parse_requested_headers(value: str | None) -> tuple[str, ...]:
    """Return the distinct names in Access-Control-Request-Headers, in lower case."""
    names = (name.strip().lower() for name in (value or "").split(","))
    return tuple(dict.fromkeys(name for name in names if name))


def cors_headers(rules: Iterable[CorsRule], request: CorsRequest) -> tuple[tuple[str, str], ...] | None:
    """Return the response headers of the first rule that allows the request, or None if no rule does."""
    if not request.origin.isascii() or len(request.headers) > REQUESTED_HEADERS_MAX:
        return None
    if any(HEADER_NAME.fullmatch(name) is None for name in request.headers):
        return None  # the CORS response would echo the invalid header name
    for rule in rules:
        if request.method not in rule.methods:
            continue
        origin = next((pattern for pattern in rule.origins if matches_wildcard(pattern, request.origin)), None)
        if origin is not None and _patterns_allow_headers(rule.headers, request.headers):
            return _build_response_headers(rule, request, origin)
    return None


def matches_wildcard(pattern: str, text: str) -> bool:
    """Return whether `text` matches `pattern`, in which one `*` stands for any number of characters."""
    before, star, after = pattern.partition("*")
    if not star:
        return pattern == text
    return len(text) >= len(before) + len(after) and text.startswith(before) and text.endswith(after)


def _patterns_allow_headers(patterns: Sequence[str], names: Sequence[str]) -> bool:
    lower = [pattern.lower() for pattern in patterns]
    exact = {pattern for pattern in lower if "*" not in pattern}
    wildcards = [pattern for pattern in lower if "*" in pattern]
    return all(name in exact or any(matches_wildcard(pattern, name) for pattern in wildcards) for name in names)


def _build_response_headers(rule: CorsRule, request: CorsRequest, pattern: str) -> tuple[tuple[str, str], ...]:
    any_origin = pattern == "*"
    found = [
        ("access-control-allow-origin", "*" if any_origin else request.origin),
        ("access-control-allow-methods", ", ".join(rule.methods)),
    ]
    if request.headers:
        found.append(("access-control-allow-headers", ", ".join(request.headers)))
    if exposed := ", ".join(filter(None, rule.exposed)):
        found.append(("access-control-expose-headers", exposed))
    if rule.max_age_s is not None:
        found.append(("access-control-max-age", str(rule.max_age_s)))
    # Never allow credentials for the origin `null`, because any page can get that origin by using a sandboxed frame.
    if not any_origin and request.origin in rule.origins and request.origin != "null" and "*" not in request.origin:
        found.append(("access-control-allow-credentials", "true"))
    return (*found, VARY)
