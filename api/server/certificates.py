"""Reloads the TLS certificate when its files change, so that a renewal needs no restart."""

import os
import ssl

from api.server.connection_limits import tls_context
from cluster.errors import Refused
from cluster.log import get_logger

_log = get_logger("http")


class Certificate:
    """A certificate and its key in files. Open connections keep the certificate they began with.

    Each handshake checks the files. While certificate and key do not match, because only one was replaced so far, the
    former pair stays in use. Raises Refused (BadKeys) if the first pair is unusable.
    """

    def __init__(self, certificate: str, key: str) -> None:
        self._files = certificate, key
        self._seen = self._versions()
        self.context = self._context = tls_context(certificate, key)
        """The context for listeners. Its callback gives each connection the newest certificate."""
        self.context.sni_callback = self._choose

    def _choose(self, connection: ssl.SSLObject | ssl.SSLSocket, _name: str | None, _context: ssl.SSLContext) -> None:
        seen = self._versions()
        if seen != self._seen:
            self._seen = seen
            try:
                self._context = tls_context(*self._files)
            except Refused as error:
                _log.warning("certificate_not_renewed", reason=error.message)
            else:
                _log.info("certificate_renewed", file=self._files[0])
        connection.context = self._context

    def _versions(self) -> list[tuple[int, int, int] | None]:
        return [_version(file) for file in self._files if file]


def _version(file: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(file)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size
