"""Resolves host names, and tolerates a slow name service.

A lookup may take longer than the connect timeout, for example while the first name server is down. So after a slow
lookup, the next caller immediately gets the cached answer, and a thread repeats the lookup. An outdated address does no
harm, because nodes authenticate each other by their certificates.
"""

import socket
import threading
import time

SLOW_S = 0.5
"""The duration from which a name lookup counts as slow: a quarter of the connect timeout."""

REFRESH_INTERVAL_S = 1.0
"""The minimum interval between two background lookups of the same name."""

# By host name: when its last lookup began, and the answer if that lookup was slow.
_answers: dict[str, tuple[float, list[str] | None]] = {}
_repeated_at: dict[str, float] = {}


def resolve_host(name: str) -> list[str]:
    """Return the IP addresses of a host name, or an empty list if it does not resolve.

    Blocks, unless the last lookup was slow, in which case the cached answer is returned.
    """
    _, known = _answers.get(name, (0.0, None))
    if known is None:
        return _resolve_and_cache_name(name)
    if (now := time.monotonic()) >= _repeated_at.get(name, 0.0) + REFRESH_INTERVAL_S:
        _repeated_at[name] = now
        threading.Thread(target=_resolve_and_cache_name, args=(name,), daemon=True).start()
    return known


def was_lookup_slow(name: str) -> bool:
    """Return whether the last lookup of a host name was slow."""
    return name in _answers and _answers[name][1] is not None


def _resolve_and_cache_name(name: str) -> list[str]:
    began = time.monotonic()
    try:
        found = [str(socket_address[0]) for *_, socket_address in socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)]
    except OSError, UnicodeError:
        found = []
    if name not in _answers or _answers[name][0] <= began:
        _answers[name] = began, found if time.monotonic() - began >= SLOW_S else None
    return found
