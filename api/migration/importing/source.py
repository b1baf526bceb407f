"""The client for the source of an import. It finds each bucket's region, uses proxies, and waits when throttled."""

import contextlib
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from api.client.endpoint import Access, require_endpoint
from api.client.http import Response, status_of
from api.client.s3 import S3Client
from api.protocols.s3.auth.signer import DEFAULT_REGION
from cluster.errors import Refused, TrilithError
from cluster.outside_proxy import environment_proxy_for

THROTTLED_ATTEMPTS = 30
"""Attempts of a request that the source throttles (more than four minutes without Retry-After)."""

_MOVES_MAX = 3
"""A store may first correct the region of the signature, and then name another endpoint."""


class SourceStore(NamedTuple):
    """A store to import. `name` identifies it in the record. `connect` makes a client for one thread."""

    name: str
    connect: Callable[[], S3Client]


class BucketEndpoint(NamedTuple):
    """Where a bucket is served, and the region for its signatures."""

    endpoint: str
    region: str


class SourceClient(S3Client):
    """Calls the source. Clients that share `places` share what they have found out about buckets."""

    retry_after_s_max = 600.0
    side = "source"
    """Names the store in the details of errors."""

    def __init__(
        self, access: Access, region: str = DEFAULT_REGION, places: dict[str, BucketEndpoint] | None = None
    ) -> None:
        """Raises Refused (BadProxy)."""
        super().__init__(access, region=region)
        self._home = self._place = BucketEndpoint(access.endpoint, region)
        self._places = {} if places is None else places
        self._proxy = environment_proxy_for(access.endpoint)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request to the place of its bucket. `is_from_source` is true for the errors."""
        bucket = path.split("/")[1]
        for moves in range(_MOVES_MAX + 1):
            self._move(self._places.get(bucket, self._home))
            try:
                return super().call(method, path, **options)
            except TrilithError as error:
                error.detail = {**(error.detail or {}), "store": self.side}
                place = self._named_place(bucket, error.detail) if isinstance(error, Refused) else self._place
                if place == self._place or moves == _MOVES_MAX:
                    raise
                self._places[bucket] = place
        raise AssertionError("the last attempt returns or raises")

    def attempts_for(self, error: TrilithError) -> int:
        """Throttling gets more attempts than other errors."""
        is_throttled = status_of(error) == "429" or error.code == "SlowDown"
        is_throttled |= status_of(error) == "503" and (error.retry_after_s is not None or error.code == "Http503")
        return THROTTLED_ATTEMPTS if is_throttled else super().attempts_for(error)

    def _move(self, place: BucketEndpoint) -> None:
        if place != self._place:
            self.close()
            self._access = replace(self._access, endpoint=place.endpoint)
            self._place, self._region, self._proxy = place, place.region, environment_proxy_for(place.endpoint)

    def _named_place(self, bucket: str, detail: Mapping[str, str]) -> BucketEndpoint:
        """The place that a refusal names. The scheme stays, and requests never leave the source's domain."""
        endpoint, region = self._place
        if detail.get("status") not in ("301", "302", "307", "308", "400"):
            return self._place
        with contextlib.suppress(Refused):
            host = detail.get("endpoint", "").removeprefix(f"{bucket}.")
            named = require_endpoint(f"{urlsplit(endpoint).scheme}://{host}")
            if _is_related(urlsplit(named).hostname or "", urlsplit(self._home.endpoint).hostname or ""):
                endpoint = named
        return BucketEndpoint(endpoint, detail.get("region", region))


def is_from_source(error: TrilithError) -> bool:
    """Whether the source caused an error. Only bodies of the source are large enough to break."""
    return error.code == "BrokenBody" or (error.detail or {}).get("store") == "source"


def _is_related(host: str, home: str) -> bool:
    """Whether a host is `home`, or a name in the same domain, as s3.eu-west-1.amazonaws.com is for s3.amazonaws.com."""
    is_name = home[-1].isalpha() and ":" not in home
    labels = 3 if re.search(r"\.\w{2,3}\.\w{2}$", home) else 2  # such as example.co.uk
    return host == home or (is_name and host.split(".")[-labels:] == home.split(".")[-labels:])
