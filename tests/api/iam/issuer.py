"""An OpenID Connect issuer on loopback, with a discovery document."""

import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from joserfc import jwt
from joserfc.jwk import ECKey

KEY = ECKey.generate_key("P-256", {"kid": "one"})


def token_of(issuer: str, **claims: object) -> str:
    """A token of the user ann for the audience `files`, with more or other claims."""
    usual = {"iss": issuer, "sub": "ann", "aud": "files", "exp": int(time.time()) + 3600}
    return jwt.encode({"alg": "ES256", "kid": "one"}, usual | claims, KEY)


class Issuer(HTTPServer):
    """`url` is its name, and `discovery` what it publishes. With `bearer`, it answers only requests with that token."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        origin = f"https://localhost:{self.server_port}" if tls else f"http://127.0.0.1:{self.server_port}"
        self.url = f"{origin}/staff/"
        self.discovery = {"issuer": self.url, "jwks_uri": f"{origin}/keys"}
        self.bearer = ""


class _Handler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        documents = {
            "/staff/.well-known/openid-configuration": self.server.discovery,
            "/keys": {"keys": [KEY.as_dict(private=False)]},
        }
        if self.server.bearer and self.headers["authorization"] != f"Bearer {self.server.bearer}":
            self.send_error(401)
        elif self.path not in documents:
            self.send_error(404)
        else:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(documents[self.path]).encode())

    def log_message(self, *_: object) -> None: ...


@contextmanager
def running_issuer(tls: ssl.SSLContext | None = None) -> Iterator[Issuer]:
    with Issuer(tls) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
