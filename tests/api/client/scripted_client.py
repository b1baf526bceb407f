"""The commands' HTTP client at a server with a script."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from api.client.endpoint import ConnectionSettings
from api.client.http import Client
from tests.api.client.http_script import Script, Step, scripted


@contextmanager
def client_for(*steps: Step, pause: Callable[[float], None] = lambda _: None) -> Iterator[tuple[Script, Client]]:
    """The server, and a client that calls `pause` instead of waiting before a retry."""
    with (
        scripted(*steps) as script,
        Client(ConnectionSettings(script.endpoint, "AK", "SK"), timeout_s=60, pause=pause) as client,
    ):
        yield script, client
