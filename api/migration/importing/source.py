"""The S3 client for the source of an import. It discovers each bucket's region, supports proxies, and backs off when
throttled."""

import contextlib
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from api.client.s3 import S3Client
from cluster.errors import Refused, TrilithError
from cluster.outside_proxy import environment_proxy_for_url
from trilith._client.http import Response, http_status_of
from trilith._client.settings import ConnectionSettings, require_endpoint
from trilith._protocol.presigning import DEFAULT_REGION

THROTTLED_ATTEMPTS = 30
"""The number of attempts for a request that the source throttles. Without Retry-After, these attempts last more than
four minutes."""

_REDIRECTS_MAX = 3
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
        self, access: ConnectionSettings, region: str = DEFAULT_REGION, places: dict[str, BucketEndpoint] | None = None
    ) -> None:
        """Create a client for the source. Raises Refused (BadProxy) if the proxy in the environment is invalid."""
        super().__init__(access, region=region)
        self._default_location = self._location = BucketEndpoint(access.endpoint, region)
        self._bucket_endpoints = {} if places is None else places
        self._proxy = environment_proxy_for_url(access.endpoint)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request to the endpoint of its bucket, following redirects. Errors are tagged with the store that
        caused them (see `is_from_source`)."""
        bucket = path.split("/")[1]
        for redirects in range(_REDIRECTS_MAX + 1):
            self._switch_endpoint(self._bucket_endpoints.get(bucket, self._default_location))
            try:
                return super().call(method, path, **options)
            except TrilithError as error:
                error.detail = {**(error.detail or {}), "store": self.side}
                location = (
                    self._redirect_location(bucket, error.detail) if isinstance(error, Refused) else self._location
                )
                if location == self._location or redirects == _REDIRECTS_MAX:
                    raise
                self._bucket_endpoints[bucket] = location
        raise AssertionError("unreachable: the last attempt must return or raise")

    def region_of(self, bucket: str) -> str:
        """Return the region that the store has named for a bucket, or else the configured region."""
        return self._bucket_endpoints.get(bucket, self._default_location).region

    def max_attempts_for(self, error: TrilithError) -> int:
        """Return the maximum number of attempts after this error. Throttling gets more attempts than other errors."""
        is_throttled = http_status_of(error) == "429" or error.code == "SlowDown"
        is_throttled |= http_status_of(error) == "503" and (error.retry_after_s is not None or error.code == "Http503")
        return THROTTLED_ATTEMPTS if is_throttled else super().max_attempts_for(error)

    def _switch_endpoint(self, location: BucketEndpoint) -> None:
        if location != self._location:
            self.close()
            self._access = replace(self._access, endpoint=location.endpoint)
            self._location, self._region, self._proxy = (
                location,
                location.region,
                environment_proxy_for_url(location.endpoint),
            )

    def _redirect_location(self, bucket: str, detail: Mapping[str, str]) -> BucketEndpoint:
        """Return the endpoint and region to which an error response redirects. The URL scheme is kept, and redirects
        outside the source's domain are ignored."""
        endpoint, region = self._location
        if detail.get("status") not in ("301", "302", "307", "308", "400"):
            return self._location
        with contextlib.suppress(Refused):
            host = detail.get("endpoint", "").removeprefix(f"{bucket}.")
            named = require_endpoint(f"{urlsplit(endpoint).scheme}://{host}")
            if _is_same_domain(
                urlsplit(named).hostname or "", urlsplit(self._default_location.endpoint).hostname or ""
            ):
                endpoint = named
        return BucketEndpoint(endpoint, detail.get("region", region))


def is_from_source(error: TrilithError) -> bool:
    """Return whether the source caused an error. A broken body is attributed to the source, because only its responses
    are large enough to break."""
    return error.code == "BrokenBody" or (error.detail or {}).get("store") == "source"


def _is_same_domain(host: str, home: str) -> bool:
    """Return whether `host` is `home` or in the same domain, such as s3.eu-west-1.amazonaws.com for
    s3.amazonaws.com."""
    is_name = home[-1].isalpha() and ":" not in home
    labels = 3 if re.search(r"\.\w{2,3}\.\w{2}$", home) else 2  # three labels for a domain such as example.co.uk
    return host == home or (is_name and host.split(".")[-labels:] == home.split(".")[-labels:])
