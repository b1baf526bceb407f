"""The TLS context for an outside service whose authorities and client certificate are stored as text."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from cluster.errors import Refused
from cluster.outside_tls import outside_context
from cluster.rpc.shared_memory import create_memory_file


def tls_context(ca: str, certificate: str) -> ssl.SSLContext:
    """A client context from PEM texts, either of which may be empty. It may read files, so it blocks.

    `ca` replaces the system's authorities. `certificate` is followed by its key. Raises Refused (InvalidArgument).
    """
    try:
        with _in_memory(ca) as path:
            context = outside_context(path if ca else None)
    except OSError:
        raise Refused("InvalidArgument", "the target's authority is not a certificate in PEM format") from None
    if certificate:
        try:
            with _in_memory(certificate) as path:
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
