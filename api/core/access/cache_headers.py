"""Sets the headers that control whether HTTP caches may share the response to a read among clients.

A read is **public** if it is anonymous, and if its permissions do not depend on the client's address, its headers or
the time. Only then does every client get the same response. Sources: RFC 9111; RFC 9213 for CDN-Cache-Control.

* A public read gets the object's `Cache-Control`, or else the bucket's default. Errors and redirects get no lifetime.
* Any other read gets `CDN-Cache-Control: private`. Without an Authorization header, its `Cache-Control` is private too.
  With one, it keeps the object's value, and varies by that header if the object has a lifetime.
* Every S3 read without an Authorization header varies by `Origin`, even if the request had none.
* A 304 or a 206 has the same validators and lifetime as the whole object, so a cache never combines two versions.
* To let a CDN store the response to a presigned URL, its signer adds `response-cache-control`. The CDN may then serve
  the response until that lifetime is over, even after the URL has expired.
* A cache gets a changed default of the bucket at its next revalidation.
* Every object has a strong `ETag` and a `Last-Modified` header.
"""

from collections.abc import Mapping

from api.core.access.call import Call
from api.runtime.http.cache_control import make_private
from metaraft.protocol.queries.edges import cache_tag
from metaraft.protocol.queries.objects import ObjectFound

type HeaderList = list[tuple[str, str]]

HEADERS_REPEATED_IN_304 = frozenset({"cache-control", "cdn-cache-control", "expires", "vary"})
"""The headers that a 304 response repeats in addition to the validators (RFC 9110 15.4.5)."""


def with_cache_headers(headers: HeaderList, found: ObjectFound, request: Mapping[str, str], call: Call) -> HeaderList:
    """Return an object's response headers with the cache control headers added. `request` has the headers of the
    request."""
    own = dict(headers).get("cache-control")
    if "authorization" in request:
        # Tools copy Cache-Control as part of the object's metadata, so return it exactly as it is stored.
        varies = [("vary", "Authorization")] if own is not None or "expires" in found.version.headers else []
        return [*headers, ("cdn-cache-control", "private"), *varies]
    default = "" if "expires" in found.version.headers else found.bucket.cache_control
    encryption = found.version.encryption
    # An SSE-C response depends on the key in a request header.
    if is_public(call) and (encryption is None or encryption.mode != "customer"):
        return [*headers, ("cache-control", default)] if own is None and default else headers
    # Only the signer of a presigned URL can have chosen a value other than the object's, which is then kept.
    if own == found.version.headers.get("cache-control") or call.principal.kind == "anonymous":
        others = [header for header in headers if header[0] != "cache-control"]
        headers = [*others, ("cache-control", make_private(own or default))]
    return [*headers, ("cdn-cache-control", "private")]


def is_public(call: Call) -> bool:
    """Return whether the call would be allowed for everybody, at any time."""
    return call.principal.kind == "anonymous" and not call.is_conditional


def record_edge_cache_tags(found: ObjectFound, key: str, call: Call) -> None:
    """Record the cache tags under which an edge may cache the response, if the response is cacheable.

    An edge relies on the change feed to invalidate its cache. So it does not cache objects that are encrypted or about
    to be encrypted, because the feed does not report the encryption of an existing object. Nor does it cache reads of a
    snapshot alias, because the feed does not report the alias's removal.
    """
    bucket = found.bucket
    if found.alias:
        return
    if bucket.edge_responses and is_public(call) and found.version.encryption is None and not bucket.encrypts_existing:
        call.notes.cache_tags = cache_tag(bucket.name), cache_tag(bucket.name, key)
