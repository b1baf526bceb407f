"""A proxy that makes a cluster look like another store. Signed and anonymous requests pass unchanged."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, urlsplit

from tests.http_response import HttpResponse


class Request(NamedTuple):
    """`forward` sends the request to the cluster, and returns the response."""

    method: str
    path: str
    query: dict
    headers: dict
    body: bytes
    forward: object


def refusal(status, code):
    return HttpResponse(status, {}, f"<Error><Code>{code}</Code><Message>refused</Message></Error>".encode())


@contextmanager
def proxy(store, quirk=lambda _: None, *, hides_trilith=True):
    """Yield `store` with the URL of the proxy. If `quirk` returns a response to a request, that response is sent."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def respond(self):
            url, headers = urlsplit(self.path), {name.lower(): value for name, value in self.headers.items()}
            body = self.rfile.read(int(headers.get("content-length", 0)))

            def forward():
                return store.fetch(self.path, self.command, body, headers)

            request = Request(self.command, url.path, dict(parse_qsl(url.query, True)), headers, body, forward)
            is_hidden = hides_trilith and url.path.startswith(("/.well-known/", "/minio/"))
            response = refusal(404, "NoSuchBucket") if is_hidden else quirk(request) or forward()
            self.send_response_only(response.status)
            length = {} if self.command == "HEAD" else {"content-length": len(response.body)}
            for name, value in ({"content-length": 0} | response.headers | length).items():
                if name not in ("transfer-encoding", "connection") and not (hides_trilith and "trilith" in name):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else response.body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond  # noqa: N815 - named by http.server

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield store._replace(url=f"http://127.0.0.1:{server.server_port}")
        finally:
            server.shutdown()
            thread.join()
