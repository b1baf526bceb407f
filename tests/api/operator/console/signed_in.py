"""A browser that is signed in to the console of a cluster in memory."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse


class Browser:
    """Sends requests as the console's pages do. `cookie` is that of its session."""

    def __init__(self, cluster: WholeCluster, host: str = "console.example:9001") -> None:
        self._cluster = cluster
        self._host = host
        self.cookie = ""

    async def call(self, method: str, path: str, body: Any = None, **headers: str) -> HttpResponse:
        """A request below `/console/api`. A body other than bytes is sent as JSON."""
        raw = body if body is None or isinstance(body, bytes) else msgspec.json.encode(body)
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        given = {"host": self._host, "x-console": "1", "cookie": f"other=1; {self.cookie}", **named}
        return await self.visit(method, f"/console/api{path}", raw, **given)

    async def visit(self, method: str, path: str, body: bytes | None = None, **headers: str) -> HttpResponse:
        """Any request to the operator port. Each response protects the console's origin."""
        sent = {"host": self._host, **headers}
        answer = await self._cluster.call(method, path, body, sent, key=None, app=self._cluster.apps.operator)
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'; script-src 'self'; style-src 'self'" in policy
        assert "unsafe" not in policy
        ancestors = "self" if path == "/console/zip" else "none"  # the console downloads in a hidden frame
        assert f"frame-ancestors '{ancestors}'" in policy
        assert answer.headers["x-content-type-options"] == "nosniff"
        assert "www-authenticate" not in answer.headers
        assert "access-control-allow-origin" not in answer.headers
        return answer

    async def sign_in(self, access_key: str = ACCESS, secret_key: str = SECRET) -> HttpResponse:
        """Sign in, and keep the cookie."""
        answer = await self.call("POST", "/session", {"access_key": access_key, "secret_key": secret_key})
        if answer.status == 200:
            self.cookie = answer.headers["set-cookie"].partition(";")[0]
        return answer


@asynccontextmanager
async def signed_in(**options: Any) -> AsyncIterator[tuple[WholeCluster, Browser]]:
    """A cluster, and a browser that has signed in with the root key."""
    async with running_cluster(**options) as cluster:
        browser = Browser(cluster)
        await browser.sign_in()
        yield cluster, browser
