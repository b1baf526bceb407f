"""The client for this cluster, with a fast path for small objects."""

import contextlib
import http.client
import io
from collections.abc import Callable

from api.cli.importing.direct import Answer
from api.client.http import Response, Source
from api.client.s3 import S3Client
from cluster.limits import KIB

_SMALL_BYTES = 64 * KIB


class TargetClient(S3Client):
    """Sends a small PUT in one piece, and reads its empty response without `http.client`.

    That saves about a tenth of the import's CPU time for small objects. After any other response, the request is
    sent again in the ordinary way. Both have the same idempotency key, so the request has one effect.
    """

    def _once(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        body: Callable[[], Source] | None,
        size: int | None,
        *,
        is_patient: bool,
    ) -> Response:
        if method == "PUT" and "?" not in target and body is not None and size is not None and size <= _SMALL_BYTES:
            source, content = body(), b""
            while len(content) < size and (piece := source.read(size - len(content))):
                content += piece
            with contextlib.suppress(OSError, http.client.HTTPException):
                if len(content) == size and (response := self._put(target, headers, content)) is not None:
                    return response
            self.close()
            return super()._once(method, target, headers, lambda: io.BytesIO(content), size, is_patient=is_patient)
        return super()._once(method, target, headers, body, size, is_patient=is_patient)

    def _put(self, target: str, headers: dict[str, str], content: bytes) -> Response | None:
        connected = self._connected().sock
        sent = {"host": self.host, "content-length": str(len(content))} | self.sign("PUT", target, headers)
        lines = "".join([f"{name}: {value}\r\n" for name, value in sent.items()])
        if not lines.count("\r") == lines.count("\n") == len(sent):  # the source has put a line break into a header
            return None
        connected.sendall(f"PUT {target} HTTP/1.1\r\n{lines}\r\n".encode("latin-1") + content)
        head = connected.recv(8 * KIB).decode("latin-1")
        if not (head.startswith("HTTP/1.1 200 ") and head.endswith("\r\n\r\n")):
            return None
        fields = (line.partition(":") for line in head.split("\r\n")[1:-2])
        received = {name.lower(): value.strip() for name, _, value in fields}
        if received.get("connection") == "close" or received.get("content-length") != "0":
            self.close()
        return Answer(received)
