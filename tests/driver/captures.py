"""Records the packets between two hosts of a `Site` with real processes."""

import socket
import threading
from contextlib import contextmanager, suppress

_ALL_PROTOCOLS = 3
_SO_RCVBUFFORCE = 33
_IPV4_ADDRESSES = slice(26, 34)  # in an Ethernet frame


@contextmanager
def captured_packets(server, peer):
    """Yield a bytearray, which has all frames between the two hosts at the end of the context."""
    captured, has_ended = bytearray(), threading.Event()
    own, other = socket.inet_aton(server.address), socket.inet_aton(peer.address)
    with server.entered():
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL_PROTOCOLS))

    def record():
        while True:
            is_last = has_ended.is_set()
            with suppress(TimeoutError):
                while True:
                    if (frame := tap.recv(1 << 17))[_IPV4_ADDRESSES] in (own + other, other + own):
                        captured.extend(frame)
            if is_last:
                return

    with tap:
        tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 64 << 20)
        tap.bind(("lan", _ALL_PROTOCOLS))
        tap.settimeout(0.02)
        (thread := threading.Thread(target=record)).start()
        try:
            yield captured
        finally:
            has_ended.set()
            thread.join()


def has_content(captured, body):
    """Whether the capture has any of several samples of the body. Packets may split some of them."""
    return any(body[start : start + 24] in captured for start in range(0, len(body) - 24, len(body) // 20))
