"""Builds requests as values."""

from collections.abc import AsyncIterator, Iterable, Mapping

import trio

from api.runtime.http.messages import Request, parse_headers

ACCESS_KEY = "AKIAIOSFODNN7EXAMPLE"
SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
"""AWS's example credentials."""


class Pieces:
    """A body that arrives in pieces. It is no generator, because trio warns of one that a refusal leaves unfinished."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._has_begun = False

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._has_begun:
            await trio.lowlevel.checkpoint()
        self._has_begun = True
        for piece in self._pieces:
            return piece
        raise StopAsyncIteration


def message(
    method: str,
    target: str,
    headers: Mapping[str, str] | Iterable[tuple[str, str]] = (),
    body: Iterable[bytes] = (),
    length: int | None = None,
) -> Request:
    """A request for `path?query`. Header names may have any case; pairs can repeat a name."""
    path, _, query = target.partition("?")
    pairs = headers.items() if isinstance(headers, Mapping) else headers
    raw = [(name.lower().encode(), value.strip().encode()) for name, value in pairs]
    return Request(
        method=method,
        path=path.encode(),
        query=query.encode(),
        headers=parse_headers(raw),
        body=Pieces(body),
        length=length,
        client="127.0.0.1",
        request_id="r",
        deadline=0.0,
    )
