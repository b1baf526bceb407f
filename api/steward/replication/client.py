"""The blocking client of an S3 target."""

import ssl
import threading
from functools import lru_cache
from typing import Any

from api.client.endpoint import Access
from api.client.http import Response
from api.client.s3 import S3Client, path_of
from api.core.events.senders import Destination
from api.protocols.s3.auth.signer import DEFAULT_REGION
from api.runtime.outbound.tls import tls_context
from cluster.outside_proxy import proxy_for
from metaraft.protocol.targets import TARGETS_MAX, Target

_making_context = threading.Lock()


class TargetClient(S3Client):
    """Calls the bucket of a target. Each path is a `path_of` that bucket, also for a target with a virtual host."""

    def __init__(self, target: Target, destination: Destination) -> None:
        url = destination.url.replace("://", f"://{target.bucket}.", 1) if target.virtual_host else destination.url
        access = Access(url, destination.user, destination.secret, session_token=destination.session_token)
        super().__init__(access, region=target.region or DEFAULT_REGION)
        self._target = target
        self._destination = destination
        self._proxy = proxy_for(url)

    def call(self, method: str, path: str, **options: Any) -> Response:
        """As `Client.call`."""
        if self._target.virtual_host:
            path = path.removeprefix(path_of(self._target.bucket)) or "/"
        return super().call(method, path, **options)

    def tls_context(self) -> ssl.SSLContext:
        """All connections to a target share one context, because reading the system's authorities is slow."""
        with _making_context:
            return _context(self._destination, self._target.revision)


@lru_cache(TARGETS_MAX)
def _context(destination: Destination, _revision: int) -> ssl.SSLContext:
    """Each change of a target reads the system's authorities again."""
    return tls_context(destination.ca, destination.certificate)
