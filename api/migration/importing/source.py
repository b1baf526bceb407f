"""The S3 client for the source of an import. It discovers each bucket's region, supports proxies, and backs off when
throttled."""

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
"""The number of attempts for a request that the source throttles. Without Retry-After, these attempts last more than
four minutes."""

_MOVES_MAX = 3
"""The maximum number of redirects per request. A store may first correct the signature's region, and then redirect to
another endpoint."""


class SourceStore(NamedTuple):
    """A store to import from. `name` identifies the store in the import record. `connect` creates a client for one
    thread."""

    name: str
    connect: Callable[[], S3Client]


class BucketEndpoint(NamedTuple):
    """The endpoint that serves a bucket, and the region with which requests for the bucket are signed."""

    endpoint: str
    region: str


class SourceClient(S3Client):
    """An S3 client for the source of an import. Clients that are given the same `places` dictionary share the bucket
    endpoints that they discover."""

    retry_after_s_max = 600.0
    side = "source"
    """The value of `store` in the details of this client's errors. It shows which store caused an error."""

    def __init__(
        self, access: Access, region: str = DEFAULT_REGION, places: dict[str, BucketEndpoint] | None = None
    ) -> None:
        """Create a client for the source. Raises Refused (BadProxy) if the proxy in the environment is invalid."""
        super().__init__(access, region=region)
        self._home = self._place = BucketEndpoint(access.endpoint, region)
        self._places = {} if places is None else places
        self._proxy = environment_proxy_for(access.endpoint)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request to the endpoint of its bucket, following redirects. Errors are tagged with the store that
        caused them (see `is_from_source`)."""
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
        raise AssertionError("unreachable: the last attempt must return or raise")

    def attempts_for(self, error: TrilithError) -> int:
        """Return the maximum number of attempts after this error. Throttling gets more attempts than other errors."""
        is_throttled = status_of(error) == "429" or error.code == "SlowDown"
        is_throttled |= status_of(error) == "503" and (error.retry_after_s is not None or error.code == "Http503")
        return THROTTLED_ATTEMPTS if is_throttled else super().attempts_for(error)

    def _move(self, place: BucketEndpoint) -> None:
        if place != self._place:
            self.close()
            self._access = replace(self._access, endpoint=place.endpoint)
            self._place, self._region, self._proxy = place, place.region, environment_proxy_for(place.endpoint)

    def _named_place(self, bucket: str, detail: Mapping[str, str]) -> BucketEndpoint:
        """Return the endpoint and region to which an error response redirects. The URL scheme is kept, and redirects
        outside the source's domain are ignored."""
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
    """Return whether the source caused an error. A broken body is attributed to the source, because only its responses
    are large enough to break."""
    return error.code == "BrokenBody" or (error.detail or {}).get("store") == "source"


def _is_related(host: str, home: str) -> bool:
    """Return whether `host` is `home` or in the same domain, such as s3.eu-west-1.amazonaws.com for
    s3.amazonaws.com."""
    is_name = home[-1].isalpha() and ":" not in home
    labels = 3 if re.search(r"\.\w{2,3}\.\w{2}$", home) else 2  # three labels for a domain such as example.co.uk
    return host == home or (is_name and host.split(".")[-labels:] == home.split(".")[-labels:])
