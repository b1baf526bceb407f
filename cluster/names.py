"""Looks up the names of hosts, also with a slow name service.

A lookup may take longer than the timeout of a connection, for example while the first name server is down. So after a
slow lookup, the next caller gets the same answer at once, and a thread repeats the lookup. An old address does no
harm, because nodes know each other by their certificates.
"""

import socket
import threading
import time

SLOW_S = 0.5
"""A lookup that takes this long is slow (a quarter of the timeout of a connection)."""

AGAIN_S = 1.0
"""Shortest time between two lookups of a name in the background."""

_answers: dict[str, tuple[float, list[str] | None]] = {}  # when the lookup began, and its answer if it was slow
_repeated_at: dict[str, float] = {}


def addresses_of(name: str) -> list[str]:
    """The addresses of a name; none if it does not resolve. Blocking, unless the last lookup was slow."""
    _, known = _answers.get(name, (0.0, None))
    if known is None:
        return _look_up(name)
    if (now := time.monotonic()) >= _repeated_at.get(name, 0.0) + AGAIN_S:
        _repeated_at[name] = now
        threading.Thread(target=_look_up, args=(name,), daemon=True).start()
    return known


def is_slow(name: str) -> bool:
    """Whether the last lookup of a name was slow."""
    return name in _answers and _answers[name][1] is not None


def _look_up(name: str) -> list[str]:
    began = time.monotonic()
    try:
        found = [str(place[0]) for *_, place in socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        found = []
    if name not in _answers or _answers[name][0] <= began:
        _answers[name] = began, found if time.monotonic() - began >= SLOW_S else None
    return found
