"""Answers public reads from cached responses, as a shared cache (RFC 9111) with stale-if-error (RFC 5861).

The origin marks the responses that may be cached (`api.core.access.cache_headers`). A cached response is used only if
all its data is cached. While the edge receives no evictions from the origin, a cached response is used only in place of
an error.

The `EvictionPoller` receives the origin's evictions through a long poll, and tracks whether the cached responses are
current.

A response is fresh for its `s-maxage`, or else its `max-age`, or else until `Expires`. Responses with `private`,
`no-cache`, `no-store` or no lifetime are not cached, and neither are errors and redirects. `must-revalidate` and
`proxy-revalidate` turn stale-if-error off. Cached responses are only in memory, so a restart loses them.

Signed requests always go to the origin, and so does a request with `Cache-Control: no-cache`, which a browser sends on
a forced reload.
"""

import math
import time
from copy import replace
from typing import NamedTuple

import trio

from api.edge.cache.cache import Cache
from api.edge.cache.forwarder import Forwarder, OriginAnswer
from api.edge.public.response_cache import CachedResponse, CachedResponses, estimate_memory_bytes
from api.edge.public.warming import WARM_BYTES_MAX, WARM_HEADER
from api.edge.upstream.hosts import Upstream
from api.protocols.origin.calls import EVICTIONS, Evictions
from api.protocols.origin.protocol import DOWNLOAD_TICKET_S, TAGS, decode, encode
from api.runtime.http.cache_control import (
    parse_cache_directives,
    parse_seconds,
    request_forbids_caching,
    shared_cache_lifetime,
)
from api.runtime.http.conditions import (
    CONDITION_HEADERS,
    evaluate_read_conditions,
    if_range_allows_range,
    parse_conditions,
    parse_date_ms,
)
from api.runtime.http.messages import Request, Response
from api.runtime.http.ranges import content_range, parse_range
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import MIB
from cluster.memory import memory_budget

CACHED_BYTES_MAX = 64 * MIB
"""The memory limit for cached responses, which is enough for about 15,000 of them."""

SERVE_STALE_AFTER_S = 3.0
"""How long a request waits for the origin before it is answered with a stale cached response, if one is allowed."""

_FRESH_S_MAX = DOWNLOAD_TICKET_S // 2
"""The maximum age at which a cached response is served as fresh. It is half the lifetime of the response's download
ticket (the edge's permission to fetch the chunks from the origin), which leaves the other half for the download."""

_RANGE_AND_CONDITION_HEADERS = frozenset({"range", "if-range", *CONDITION_HEADERS})
_CHECKSUM_MODE = "x-amz-checksum-mode"
_PER_REQUEST_HEADERS = ("x-amz-request-id", "x-amz-id-2")
_HEADERS_KEPT_IN_304 = frozenset({"cache-control", "etag", "expires", "last-modified", "vary", "x-amz-version-id"})

CURRENT_AFTER_POLL_S = 3.0
"""How long the edge's cached responses count as up to date after it started its last successful poll of the origin for
cache evictions.

The origin answers a poll within a second, so this allows for two polls.
"""

_POLL_INTERVAL_MIN_S = 0.1
"""The minimum interval between two polls for cache evictions, so that the changes of a busy bucket arrive in
batches."""

_RETRY_S = 0.5


class EvictionPoller:
    """Polls the origin for evictions, and applies them to `cached` while `run` is running."""

    def __init__(self, upstream: Upstream, cached: CachedResponses) -> None:
        self._upstream = upstream
        self._cached = cached
        self._cursor = Evictions("", 0, None)
        self._current_until = -math.inf

    @property
    def are_evictions_up_to_date(self) -> bool:
        """Whether the edge has received the origin's cache evictions for all object changes, except those of the last
        few seconds."""
        return trio.current_time() < self._current_until

    async def run(self) -> None:
        """Poll the origin until cancelled. After a failure, polling resumes at the same cursor, so no change is
        missed."""
        while True:
            began = trio.current_time()
            try:
                message = await self._upstream.call(
                    EVICTIONS, encode(self._cursor.revision), wait_s=2 * CURRENT_AFTER_POLL_S
                )
                found = decode(message, Evictions)
            except TrilithError as error:
                self._current_until = -math.inf
                if error.code in ("EdgeRefused", "InvalidEdgeToken"):
                    self._cached.evict(None)
                await trio.sleep(_RETRY_S)
                continue
            if found.cluster_id != self._cursor.cluster_id:  # a new cluster id means that a backup was restored
                self._cached.evict(None)
            elif found.tags != ():
                self._cached.evict(found.tags)
            self._cursor, self._current_until = found, began + CURRENT_AFTER_POLL_S
            await trio.sleep_until(began + _POLL_INTERVAL_MIN_S)


class _CacheKey(NamedTuple):
    """The cache key of a public read: all parts of the request that the full response depends on."""

    scheme: str
    host: str
    path: bytes
    query: bytes
    origin: str | None
    checksum_mode: str


class PublicReads:
    """Serves anonymous reads from cached responses, and passes all other requests to `forwarder`.

    `follower.run` must be running. `local` counts the responses that were served without contacting the origin.
    """

    def __init__(self, forwarder: Forwarder, upstream: Upstream, cache: Cache) -> None:
        self._forwarder = forwarder
        self._cache = cache
        self.cached = CachedResponses(memory_budget.bytes_for_budget_share(1 / 8, CACHED_BYTES_MAX, 4 * MIB))
        self.follower = EvictionPoller(upstream, self.cached)
        self.local = 0

    async def handle(self, request: Request) -> Response:
        """Handle any client request, from the response cache if possible. Raises the errors of
        `Forwarder.query_origin`."""
        if WARM_HEADER in request.headers and request.method == "GET":
            return await _warm_cache(self._forwarder, await self._forwarder.query_origin(request))
        if (key := _cache_key(request)) is not None:
            return self._try_serve_fresh_response(request, key) or await self._forward(request, key)
        response = await self._forwarder.handle(request)
        if request.method not in ("GET", "HEAD", "OPTIONS") and response.status < 400:
            self.cached.evict([_cache_tag_of_url(request)])  # so that the client reads its own write (RFC 9111 4.4)
        return response

    def _try_serve_fresh_response(self, request: Request, key: _CacheKey) -> Response | None:
        cached = self.cached.get(key)
        if cached is None or not self.follower.are_evictions_up_to_date:
            return None
        asked = parse_cache_directives(request.headers.get("cache-control", ""))
        age_max_s = parse_seconds(asked["max-age"]) if "max-age" in asked else math.inf
        if "no-cache" in asked or _age_s(cached) >= min(cached.lifetime.fresh_s, age_max_s, _FRESH_S_MAX):
            return None
        return self._maybe_respond_from_cache(request, cached, "hit")

    def _find_usable_stale_response(self, key: _CacheKey) -> CachedResponse | None:
        cached = self.cached.get(key)
        return cached if cached is not None and _age_s(cached) < cached.lifetime.bridging_s else None

    def _try_serve_stale_response(self, request: Request, key: _CacheKey) -> Response | None:
        cached = self._find_usable_stale_response(key)
        return None if cached is None else self._maybe_respond_from_cache(request, cached, "hit; detail=stale-if-error")

    async def _forward(self, request: Request, key: _CacheKey) -> Response:
        answer = None
        try:
            with trio.move_on_after(math.inf if self._find_usable_stale_response(key) is None else SERVE_STALE_AFTER_S):
                answer = await self._forward_and_cache(request, key)
        except Unavailable as error:
            if error.code == "EdgeRefused" or (stale := self._try_serve_stale_response(request, key)) is None:
                raise
            return stale
        has_failed = answer is None or (answer.response.status >= 500 and answer.response.stream is None)
        if has_failed and (stale := self._try_serve_stale_response(request, key)) is not None:
            return stale
        answer = answer or await self._forward_and_cache(request, key)
        if not _is_unconditional_full_get(request) and _is_cacheable(answer):
            await self._cache_full_response(request, key)
        return self._forwarder.build_response(answer)

    async def _forward_and_cache(self, request: Request, key: _CacheKey) -> OriginAnswer:
        """Forward a request to the origin, and replace the cached response with the new answer if that is cacheable."""
        since = trio.current_time()
        with self.cached.track_evictions() as fill:
            answer = await self._forwarder.query_origin(request)
            response = answer.response
            if response.status < 500 and response.status not in (412, 416):
                self.cached.drop(key)
            if response.status == 200 and _is_unconditional_full_get(request) and _is_cacheable(answer):
                lifetime = shared_cache_lifetime(dict(response.headers), time.time())
                tags = (*map(int, answer.edge_headers[TAGS].split()), _cache_tag_of_url(request))
                size = estimate_memory_bytes(answer, sum(len(part or "") for part in key))
                if lifetime is not None:
                    self.cached.add_response_unless_evicted(
                        key, CachedResponse(answer, tags, lifetime, since, size), fill
                    )
        return answer

    async def _cache_full_response(self, request: Request, key: _CacheKey) -> None:
        """Fetch and cache the full response, so that later range and conditional requests can be answered locally.

        This is cheap, because the origin sends only chunk references.
        """
        headers = {name: value for name, value in request.headers.items() if name not in _RANGE_AND_CONDITION_HEADERS}
        with trio.move_on_after(SERVE_STALE_AFTER_S):
            try:
                full = await self._forward_and_cache(replace(request, method="GET", headers=headers), key)
                if full.response.stream is not None:
                    async with full.response.stream():
                        pass  # entering and leaving the stream closes its connection
            except TrilithError:
                return

    def _maybe_respond_from_cache(self, request: Request, cached: CachedResponse, status: str) -> Response | None:
        """Build a response from the cache, or return None if data is missing, a precondition fails or the range is
        invalid."""
        full, references = cached.answer.response, cached.answer.references
        headers = [header for header in full.headers if header[0] not in _PER_REQUEST_HEADERS]
        fields, size, span = dict(headers), full.length or 0, None
        version = fields["etag"].strip('"'), parse_date_ms(fields["last-modified"]) or 0
        verdict = evaluate_read_conditions(parse_conditions(request.headers), *version)
        if verdict == "failed":
            return None
        if verdict == "go" and if_range_allows_range(request.headers.get("if-range"), *version):
            try:
                span = parse_range(request.headers.get("range"), size)
            except Refused:
                return None
        if span is not None:
            headers = [one for one in headers if span == (0, size) or not one[0].startswith("x-amz-checksum-")]
            headers.append(("content-range", content_range(span, size)))
        headers.append(("x-amz-request-id", request.request_id))
        if verdict == "not_modified":
            repeated = (
                one for one in headers if one[0] in _HEADERS_KEPT_IN_304 or one[0].startswith("access-control-")
            )
            answer = OriginAnswer(Response(304, tuple(repeated)), None, {})
        elif request.method == "HEAD":
            answer = OriginAnswer(Response(206 if span else 200, tuple(headers), length=size), None, {})
        elif references is None or self._cache.cached_coverage_of_body(references, span) == "hit":
            answer = OriginAnswer(Response(206 if span else 200, tuple(headers), full.body, None, size), references, {})
        else:
            return None
        self.local += 1
        request.notes.operation, age_s = request.method, int(_age_s(cached))
        return self._forwarder.build_response(
            answer, span, status=f"{status}; ttl={cached.lifetime.fresh_s - age_s}", age_s=age_s
        )


def _cache_key(request: Request) -> _CacheKey | None:
    """Return the cache key of a request, or None if the request is not a plain anonymous read."""
    headers = request.headers
    if request.method not in ("GET", "HEAD") or request.length != 0 or "authorization" in headers:
        return None
    if request_forbids_caching(headers):
        return None
    if any(name.startswith(("x-amz-", "access-control-")) and name != _CHECKSUM_MODE for name in headers):
        return None
    host, mode = headers.get("host", ""), headers.get(_CHECKSUM_MODE, "")
    return _CacheKey(request.scheme, host, request.path, request.query, headers.get("origin"), mode)


def _cache_tag_of_url(request: Request) -> int:
    return hash((request.headers.get("host"), request.path))


def _is_unconditional_full_get(request: Request) -> bool:
    return request.method == "GET" and _RANGE_AND_CONDITION_HEADERS.isdisjoint(request.headers)


def _is_cacheable(answer: OriginAnswer) -> bool:
    response = answer.response
    is_marked = TAGS in answer.edge_headers and response.stream is None
    return is_marked and shared_cache_lifetime(dict(response.headers), time.time()) is not None


def _age_s(cached: CachedResponse) -> float:
    return trio.current_time() - cached.since


async def _warm_cache(forwarder: Forwarder, answer: OriginAnswer) -> Response:
    """Answer a cache-warming request: fetch the body into the cache, and respond with 204.

    A public read gets the normal response instead. Otherwise anybody could saturate the link to the origin at no cost
    to themselves.
    """
    response = forwarder.build_response(answer)
    if ("cdn-cache-control", "private") not in response.headers:
        return response
    if answer.references is None or answer.references.size > WARM_BYTES_MAX or response.stream is None:
        return response
    async with response.stream() as pieces:
        async for _ in pieces:
            pass
    status = (header for header in response.headers if header[0] == "cache-status")
    return Response(204, (*status, ("cache-control", "no-store")))
