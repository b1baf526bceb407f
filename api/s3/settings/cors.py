"""CORS: the configuration of a bucket, preflight requests, and CORS headers of other responses.

Preflight requests are anonymous, so they must not disclose which buckets exist: a missing bucket looks like one without
a configuration. Source: S3 API reference, PutBucketCors and 'OPTIONS object'.
"""

from dataclasses import dataclass

from api.access.call import Call
from api.http.messages import Request, Response
from api.operations.buckets import Buckets
from api.operations.settings.setting import Setting
from api.s3.formats.cors import (
    CONFIGURATION_BYTES_MAX,
    METHODS,
    VARY,
    CorsRequest,
    CorsRule,
    CorsRules,
    cors_headers,
    parse_configuration,
    requested_headers,
    write_configuration,
)
from api.s3.protocol.documents import read_document
from api.s3.protocol.request import Handler, S3Request
from api.s3.protocol.responses import empty_response, no_content, xml_response
from cluster.errors import Refused

_RULES: Setting[CorsRules] = Setting("cors", tuple[CorsRule, ...])

_METHOD = "access-control-request-method"
_HEADERS = "access-control-request-headers"

_NOT_ALLOWED = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, request method /"
    " Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's CORS spec."
)


@dataclass(frozen=True, slots=True)
class CorsHandlers:
    """Handlers for CORS configurations, and the rules applied to other requests."""

    buckets: Buckets

    def table(self) -> dict[str, Handler]:
        return {"GetBucketCors": self.get, "PutBucketCors": self.put, "DeleteBucketCors": self.delete}

    async def get(self, request: S3Request) -> Response:
        """The configuration. Raises Refused (NoSuchCORSConfiguration)."""
        rules = await _RULES.get(self.buckets, request.bucket, request.call)
        if rules is None:
            message = "The CORS configuration does not exist"
            raise Refused("NoSuchCORSConfiguration", message, detail={"bucket": request.bucket})
        return xml_response(write_configuration(rules))

    async def put(self, request: S3Request) -> Response:
        """Replace the configuration. Raises Refused (MalformedXML, InvalidRequest)."""
        document = await read_document(request, "CORSConfiguration", most=CONFIGURATION_BYTES_MAX)
        await _RULES.put(self.buckets, request.bucket, parse_configuration(document), request.call)
        return empty_response()

    async def delete(self, request: S3Request) -> Response:
        """Delete the configuration."""
        await _RULES.put(self.buckets, request.bucket, None, request.call)
        return no_content()

    # ---- other requests

    async def preflight(self, request: Request, bucket: str, call: Call) -> Response:
        """The response to an OPTIONS request; `bucket` can be ''. Raises Refused (BadRequest, AccessForbidden)."""
        origin, method = request.headers.get("origin"), request.headers.get(_METHOD)
        if not origin:
            raise Refused("BadRequest", "Insufficient information. Origin request header needed.")
        if method not in METHODS:
            shown = "null" if method is None else method[:40]
            raise Refused("BadRequest", f"Invalid Access-Control-Request-Method: {shown}")
        rules = await self._rules(bucket, call)
        detail = {"Method": method}
        if not rules:
            message = "CORSResponse: CORS is not enabled for this bucket."
            raise Refused("AccessForbidden", message, detail=detail)
        headers = cors_headers(rules, CorsRequest(origin, method, requested_headers(request.headers.get(_HEADERS))))
        if headers is None:
            raise Refused("AccessForbidden", _NOT_ALLOWED, detail=detail)
        return empty_response(*headers)

    async def headers(self, request: Request, bucket: str, call: Call) -> tuple[tuple[str, str], ...]:
        """The headers to add to the response to a request with an Origin. If the bucket has rules, they include Vary
        for caches, even if no rule allows this origin."""
        rules = await self._rules(bucket, call)
        if not rules:
            return ()
        method = request.headers.get(_METHOD, request.method)  # as in S3; browsers do not send it here
        return cors_headers(rules, CorsRequest(request.headers["origin"], method)) or (VARY,)

    async def _rules(self, bucket: str, call: Call) -> CorsRules | None:
        if not bucket:
            return None
        try:
            return await _RULES.get(self.buckets, bucket, call)
        except Refused as error:
            if error.code != "NoSuchBucket":
                raise
            return None
