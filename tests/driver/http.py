"""An HTTP client that never retries."""

import http.client
import socket
import ssl
from urllib.parse import urlsplit

from chaos.harness.signing import Signer
from tests.http_response import HttpResponse
from tests.polling import TIMEOUT_S


class Http:
    """Sends requests with one access key, each on its own connection; safe to share among threads.

    The requests come from the host `source`, or else from the test's own. With HTTPS, the client checks the
    certificate if the access has a `ca_file`.
    """

    def __init__(self, access, source=None):
        self.access, self._source = access, source
        self._address = urlsplit(access.endpoint).netloc
        self._signer = Signer(access.access_key, access.secret_key, self._address)

    def __call__(self, method, path, body=None, *, key=True, timeout_s=TIMEOUT_S, **headers):
        """Send a native request; names of headers are written with underscores."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        if key:
            sent["Authorization"] = f"Bearer {self.access.access_key}:{self.access.secret_key}"
        return self._send(method, path, body, sent, timeout_s)

    def s3(self, method, target, body=b"", headers=None, *, timeout_s=TIMEOUT_S):
        """Send a signed S3 request."""
        more = "".join(f"{name}: {value}\n" for name, value in (headers or {}).items())
        signed = dict(
            line.split(": ", 1) for line in self._signer.signature_headers(method, target, body, more).splitlines()
        )
        return self._send(method, target, body, {**signed, **(headers or {})}, timeout_s)

    def _send(self, method, path, body, headers, timeout_s):
        if self.access.endpoint.startswith("https:"):
            connection = http.client.HTTPSConnection(self._address, timeout=timeout_s, context=self._context())
        else:
            connection = http.client.HTTPConnection(self._address, timeout=timeout_s, max_response_headers=2000)
        connection._create_connection = self._source.connect if self._source else socket.create_connection
        try:
            connection.request(method, path, body=body, headers=headers)
            response = connection.getresponse()
            names = {name.lower(): value for name, value in response.getheaders()}
            return HttpResponse(response.status, names, response.read())
        finally:
            connection.close()

    def _context(self):
        if self.access.ca_file:
            return ssl.create_default_context(cafile=self.access.ca_file)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context
