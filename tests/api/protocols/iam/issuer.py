"""An OpenID Connect issuer on loopback, with a discovery document and the code flow."""

import base64
import hashlib
import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote_plus, urlencode

from joserfc import jwt
from joserfc.jwk import ECKey

from tests.seeded import random_bytes

KEY = ECKey.generate_key("P-256", {"kid": "one"})


def token_of(issuer: str, **claims: object) -> str:
    """A token of the user ann for the audience `files`, with more or other claims."""
    usual = {"iss": issuer, "sub": "ann", "aud": "files", "exp": int(time.time()) + 3600}
    return jwt.encode({"alg": "ES256", "kid": "one"}, usual | claims, KEY)


class Issuer(ThreadingHTTPServer):
    """`url` is its name, and `discovery` what it publishes. With `bearer`, it answers only requests with that token.

    The code flow is for the client `files`, which is confidential if it has a `secret`. It asks for no password: the
    user is the one that `claims` describe.
    """

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        origin = f"https://localhost:{self.server_port}" if tls else f"http://127.0.0.1:{self.server_port}"
        self.url = f"{origin}/staff/"
        self.discovery = {"issuer": self.url, "jwks_uri": f"{origin}/keys"}
        self.discovery |= {f"{name}_endpoint": f"{origin}/{name}" for name in ("authorization", "token", "end_session")}
        self.bearer = self.secret = ""
        self.secret_in_form = False
        self.claims: dict[str, object] = {"sub": "ann"}
        self.user_info: dict[str, object] | None = {}
        self.discovery["userinfo_endpoint"] = f"{origin}/userinfo"
        self._codes: dict[str, dict[str, str]] = {}

    def authorize(self, url: str) -> dict[str, str]:
        """The parameters with which a browser comes back from this URL."""
        asked = dict(parse_qsl(url.partition("?")[2]))
        assert (asked["client_id"], asked["response_type"], asked["code_challenge_method"]) == ("files", "code", "S256")
        assert "openid" in asked["scope"].split()
        code = random_bytes(16).hex()
        self._codes[code] = asked
        return {"code": code, "state": asked["state"], "iss": self.url}

    def exchange(self, form: dict[str, str], authorization: str | None) -> tuple[int, dict[str, str]]:
        """Status and body of the token endpoint."""
        if self.secret_in_form:
            is_client = authorization is None and form.get("client_secret") == self.secret
        else:
            basic = "Basic " + base64.b64encode(f"files:{quote_plus(self.secret)}".encode()).decode()
            is_client = authorization == (basic if self.secret else None) and "client_secret" not in form
        if not is_client:
            return 401, {"error": "invalid_client"}
        asked = self._codes.pop(form["code"], {})
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form["code_verifier"].encode()).digest()).decode()
        if (asked.get("code_challenge"), asked.get("redirect_uri")) != (challenge.rstrip("="), form["redirect_uri"]):
            return 400, {"error": "invalid_grant"}
        return 200, {
            "access_token": "access",
            "id_token": token_of(self.url, **{"nonce": asked["nonce"]} | self.claims),
        }


class _Handler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        documents = {
            "/staff/.well-known/openid-configuration": self.server.discovery,
            "/keys": {"keys": [KEY.as_dict(private=False)]},
        }
        if self.headers["authorization"] == "Bearer access" and self.server.user_info is not None:
            documents["/userinfo"] = {"sub": self.server.claims.get("sub")} | self.server.user_info
        if self.server.bearer and self.headers["authorization"] != f"Bearer {self.server.bearer}":
            self.send_error(401)
        elif self.path.startswith("/authorization?"):
            page = dict(parse_qsl(self.path.partition("?")[2]))["redirect_uri"]
            self.send_response(302)
            self.send_header("location", f"{page}?{urlencode(self.server.authorize(self.path))}")
            self.end_headers()
        elif self.path not in documents:
            self.send_error(404)
        else:
            self._send(200, documents[self.path])

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        self._send(*self.server.exchange(form, self.headers["authorization"]))

    def _send(self, status: int, document: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())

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
