"""Builds the TLS context for an external service from a CA and a client certificate that are stored as PEM text."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

from cluster.errors import Refused
from cluster.outside_tls import outbound_tls_context
from cluster.rpc.shared_memory import create_memory_file


def tls_context(ca: str, certificate: str) -> ssl.SSLContext:
    """Return a client TLS context built from PEM texts, either of which may be empty. Blocks, because it may read
    files.

    `ca` replaces the system's CAs. `certificate` contains the client certificate followed by its key. Raises Refused
    (InvalidArgument) if either text is not valid PEM.
    """
    try:
        with _memory_file_path(ca) as path:
            context = outbound_tls_context(path if ca else None)
    except OSError:
        raise Refused("InvalidArgument", "the target's CA is not a certificate in PEM format") from None
    if certificate:
        try:
            with _memory_file_path(certificate) as path:
                context.load_cert_chain(path, password=b"")  # without a password, OpenSSL would prompt on the terminal
        except OSError:
            message = "the client's certificate must be in PEM format, followed by its key without a passphrase"
            raise Refused("InvalidArgument", message) from None
    return context


@contextmanager
def _memory_file_path(text: str) -> Iterator[str]:
    """Yield the path of an in-memory file that contains the text.

    `ssl` can load a key only from a file, and the key must not be written to a disk.
    """
    with open(create_memory_file(), "wb") as file:
        file.write(text.encode())
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"
