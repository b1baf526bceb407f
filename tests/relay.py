"""A TCP relay on loopback that records what its clients send and receive."""

from contextlib import suppress
from functools import partial

import trio

_TLS_HANDSHAKE = b"\x16"


class Relay:
    """Passes connections to a port. `captured` has the bytes between the relay and its clients, after any `tls`.

    With `tls` it terminates TLS. While `refuses_tls` is set, it responds to TLS as a plain HTTP server does.
    """

    def __init__(self, target_port, tls=None, *, refuses_tls=False):
        self._target_port, self._tls, self.refuses_tls = target_port, tls, refuses_tls
        self.captured = bytearray()

    async def start(self, nursery):
        listeners = await nursery.start(partial(trio.serve_tcp, self._serve, 0, host="127.0.0.1"))
        self.url = f"{'https' if self._tls else 'http'}://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        return self

    async def _serve(self, client):
        if self._tls:
            client = trio.SSLStream(client, self._tls, server_side=True, https_compatible=True)
        with suppress(trio.BrokenResourceError):
            first = await client.receive_some()
            if self.refuses_tls and first.startswith(_TLS_HANDSHAKE):
                await client.send_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")
                return
            self.captured += first
            async with await trio.open_tcp_stream("127.0.0.1", self._target_port) as target:
                await target.send_all(first)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._copy, client, target, nursery.cancel_scope)
                    nursery.start_soon(self._copy, target, client, nursery.cancel_scope)

    async def _copy(self, source, target, scope):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                self.captured += data
                await target.send_all(data)
        scope.cancel()
