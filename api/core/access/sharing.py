"""Tells caches whether they may share the response to a read among clients.

A read is **public** if it has no key, and if its permissions do not depend on the client's address, its headers or the
time. Only then does every client get the same response. Sources: RFC 9111; RFC 9213 for CDN-Cache-Control.
"""

from collections.abc import Mapping

from api.core.access.call import Call
from api.runtime.http.cache_control import made_private
from metaraft.protocol.queries.edges import cache_tag
from metaraft.protocol.queries.objects import ObjectFound

type HeaderList = list[tuple[str, str]]

WITH_304 = frozenset({"cache-control", "cdn-cache-control", "expires", "vary"})
"""The headers beside the validators that a 304 repeats (RFC 9110 15.4.5)."""


def with_cache_headers(headers: HeaderList, found: ObjectFound, request: Mapping[str, str], call: Call) -> HeaderList:
    """The headers of an object with those for caches. `request` has the headers of the request."""
    own = dict(headers).get("cache-control")
    if "authorization" in request:
        # Tools copy Cache-Control as the object's metadata, so it stays as it is stored.
        varies = [("vary", "Authorization")] if own is not None or "expires" in found.version.headers else []
        return [*headers, ("cdn-cache-control", "private"), *varies]
    default = "" if "expires" in found.version.headers else found.bucket.cache_control
    encryption = found.version.encryption
    if is_public(call) and (encryption is None or encryption.mode != "customer"):  # that key is in a header
        return [*headers, ("cache-control", default)] if own is None and default else headers
    if own is None or call.principal.kind == "anonymous":  # a link may ask for its own Cache-Control
        others = [header for header in headers if header[0] != "cache-control"]
        headers = [*others, ("cache-control", made_private(own or default))]
    return [*headers, ("cdn-cache-control", "private")]


def is_public(call: Call) -> bool:
    """Whether the call would be allowed for everybody, at any time."""
    return call.principal.kind == "anonymous" and not call.is_conditional


def note_for_edges(found: ObjectFound, key: str, call: Call) -> None:
    """Note the tags under which an edge may keep the response, if it may. Edges keep nothing that is encrypted, or is
    about to be: the feed does not show that change. Nor does it show the end of an alias."""
    bucket = found.bucket
    if found.alias:
        return
    if bucket.edge_responses and is_public(call) and found.version.encryption is None and not bucket.encrypts_existing:
        call.notes.cache_tags = cache_tag(bucket.name), cache_tag(bucket.name, key)
