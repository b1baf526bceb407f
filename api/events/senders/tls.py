"""The TLS context for a destination."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from api.events.senders import Destination
from cluster.errors import Refused
from cluster.outside_tls import outside_context
from cluster.rpc.shared_memory import create_memory_file


def tls_context(destination: Destination) -> ssl.SSLContext:
    """A context with the destination's authorities and client certificate. It may read files, so it blocks."""
    try:
        with _in_memory(destination.ca) as path:
            context = outside_context(path if destination.ca else None)
    except OSError:
        raise Refused("InvalidArgument", "the target's authority is not a certificate in PEM format") from None
    if destination.certificate:
        try:
            with _in_memory(destination.certificate) as path:
                context.load_cert_chain(path, password=b"")  # without a password, OpenSSL would ask the terminal
        except OSError:
            message = "the client's certificate must be in PEM format, followed by its key without a passphrase"
            raise Refused("InvalidArgument", message) from None
    return context


@contextmanager
def _in_memory(text: str) -> Iterator[str]:
    """A path to the text. `ssl` reads a key only from a file, and no disk should get it."""
    with open(create_memory_file(), "wb") as file:
        file.write(text.encode())
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"
