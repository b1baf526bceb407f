"""A lightweight webhook server for tests, which can simulate an outage or reject events."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import httptools
import msgspec
import trio

from chaos.harness.http_client import Connection


@dataclass(slots=True)
class WebhookRequest:
    """An HTTP request that the webhook received. Header names are in lower case."""

    path: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    @property
    def json(self) -> Any:
        return msgspec.json.decode(self.body)


class Webhook:
    """A webhook server that responds to each request with the status that `respond` returns.

    While `is_down` is true, it closes each connection without responding.
    """

    def __init__(self, respond: Callable[[WebhookRequest], int], host: str = "127.0.0.1") -> None:
        self._host = host
        self.respond = respond
        self.is_down = False
        self.connections = 0
        self.url = ""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve on a free port until cancelled. Reports itself as started once `url` is set."""
        listeners = await trio.open_tcp_listeners(0, host=self._host)
        self.url = f"http://{self._host}:{listeners[0].socket.getsockname()[1]}/events"
        task_status.started()
        await trio.serve_listeners(self._serve, listeners)

    async def _serve(self, stream: trio.SocketStream) -> None:
        self.connections += 1
        requests = _RequestCollector()
        parser = httptools.HttpRequestParser(requests)
        with suppress(trio.BrokenResourceError):
            while (data := await stream.receive_some()) and not self.is_down:
                parser.feed_data(data)
                while requests.complete:
                    status = self.respond(requests.complete.pop(0))
                    await stream.send_all(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % status)


class _RequestCollector:
    """Collects complete HTTP requests from the callbacks of the httptools parser."""

    def __init__(self) -> None:
        self.complete: list[WebhookRequest] = []
        self._current = WebhookRequest()

    def on_url(self, url: bytes) -> None:
        self._current.path += url.decode()

    def on_header(self, name: bytes, value: bytes) -> None:
        self._current.headers[name.decode().lower()] = value.decode()

    def on_body(self, body: bytes) -> None:
        self._current.body += body

    def on_message_complete(self) -> None:
        self.complete.append(self._current)
        self._current = WebhookRequest()


async def subscribe_to_bucket_events(operator: Connection, bucket: str, webhook: Webhook) -> None:
    """Configure a bucket to send its ObjectCreated events to a webhook, through a target that is named after the
    bucket."""
    rule = {"id": "new", "target": bucket, "events": ["s3:ObjectCreated:*"]}
    for path, body in (("/targets", {"name": bucket, "url": webhook.url}), (f"/notifications/{bucket}", rule)):
        response = await operator.request("POST", path, body=msgspec.json.encode(body))
        if response.status >= 300:
            raise RuntimeError(f"POST {path} returned {response.status}: {response.body!r}")
    operator.close_nowait()
