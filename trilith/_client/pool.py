"""Lends connections to the threads that share one `trilith.Client`."""

import os
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings

_IDLE_MAX = 64


class Pool:
    """A pool of connections to one cluster. It opens another connection whenever all are in use."""

    def __init__(self, access: ConnectionSettings) -> None:
        self.access = access
        self._idle: list[tuple[int, HttpClient]] = []
        self._closes = 0
        weakref.finalize(self, _close_all, self._idle)

    @contextmanager
    def connection(self) -> Iterator[HttpClient]:
        """Lend a connection for the duration of the context."""
        client, closes = self._take(), self._closes
        try:
            yield client
        finally:
            if client.is_reusable() and closes == self._closes and len(self._idle) < _IDLE_MAX:
                self._idle.append((os.getpid(), client))
            else:
                client.close()

    def get[T](self, path: str, shape: type[T], query: dict[str, str] | None = None) -> T:
        """Read a JSON document."""
        with self.connection() as client:
            return client.fetch("GET", path, shape, query=query)

    def send[T](self, method: str, path: str, shape: type[T], value: object = None, **options: Any) -> T:
        """Send `value` as JSON, unless it is None, and decode the response. The options are those of `fetch`."""
        with self.connection() as client:
            return client.fetch(method, path, shape, None if value is None else msgspec.json.encode(value), **options)

    def entries[T](self, path: str, field: str, shape: type[T], query: dict[str, str]) -> Iterator[T]:
        """Yield the entries in the `field` of all pages of a listing. No connection is held between the pages."""
        query = {name: value for name, value in query.items() if value}
        while True:
            page = self.get(path, dict[str, Any], query)
            yield from (msgspec.convert(entry, shape) for entry in page[field])
            if page.get("cursor") is None:
                return
            query["cursor"] = page["cursor"]

    def close(self) -> None:
        """Close the idle connections now, and the others when they are returned."""
        self._closes += 1
        _close_all(self._idle)

    # There is no lock, because a forked child could inherit it while it is held. `pop` and `append` are atomic.
    def _take(self) -> HttpClient:
        while True:
            try:
                pid, client = self._idle.pop()
            except IndexError:
                return HttpClient(self.access)
            if pid == os.getpid() and not client.is_closed_by_server():  # a forked child must not share a socket
                return client
            client.close()


def _close_all(idle: list[tuple[int, HttpClient]]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop()[1].close()
