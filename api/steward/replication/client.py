"""The blocking client of an S3 target."""

import ssl
import threading
from functools import lru_cache
from typing import Any

from api.client.s3 import S3Client, s3_path
from api.core.events.senders import Destination
from api.runtime.outbound.tls import tls_context
from cluster.outside_proxy import configured_proxy_for_url
from metaraft.protocol.targets import TARGETS_MAX, Target
from trilith._client.http import Response
from trilith._client.settings import ConnectionSettings
from trilith._protocol.presigning import DEFAULT_REGION

_context_lock = threading.Lock()


class TargetClient(S3Client):
    """An S3 client for a target's bucket. Paths always include the bucket, even if the target uses virtual-host
    addressing."""

    def __init__(self, target: Target, destination: Destination) -> None:
        url = destination.url.replace("://", f"://{target.bucket}.", 1) if target.virtual_host else destination.url
        access = ConnectionSettings(url, destination.user, destination.secret, session_token=destination.session_token)
        super().__init__(access, region=target.region or DEFAULT_REGION)
        self._target = target
        self._destination = destination
        self._proxy = configured_proxy_for_url(url)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """Send a request like `Client.call`, but remove the bucket from the path if the target uses virtual-host
        addressing."""
        if self._target.virtual_host:
            path = path.removeprefix(s3_path(self._target.bucket)) or "/"
        return super().call(method, path, **options)

    def tls_context(self) -> ssl.SSLContext:
        """Return the TLS context that all connections to this target share, because loading the system's CAs is
        slow."""
        with _context_lock:
            return _cached_tls_context(self._destination, self._target.revision)


@lru_cache(TARGETS_MAX)
def _cached_tls_context(destination: Destination, _revision: int) -> ssl.SSLContext:
    """Return a cached TLS context. The target's revision is part of the cache key, so each change reloads the system's
    CAs."""
    return tls_context(destination.ca, destination.certificate)
