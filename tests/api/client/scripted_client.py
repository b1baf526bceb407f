"""The commands' HTTP client at a server with a script."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.api.client.http_script import Script, Step, scripted
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings


@contextmanager
def client_for(*steps: Step, pause: Callable[[float], None] = lambda _: None) -> Iterator[tuple[Script, HttpClient]]:
    """The server, and a client that calls `pause` instead of waiting before a retry."""
    with (
        scripted(*steps) as script,
        HttpClient(ConnectionSettings(script.endpoint, "AK", "SK"), timeout_s=60, pause=pause) as client,
    ):
        yield script, client
