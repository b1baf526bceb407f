"""Reloads the TLS certificate when its files change, so that a renewal needs no restart."""

import os
import ssl
from pathlib import Path

from api.runtime.server.connection_limits import tls_context
from cluster.errors import Refused
from cluster.log import get_logger

_log = get_logger("http")


class ReloadingCertificate:
    """A TLS certificate and key that are reloaded from their files. Open connections keep the certificate that they
    started with.

    Each handshake checks whether the files have changed. The previous pair stays in use while the certificate and the
    key do not match, which happens when only one file has been replaced so far. The constructor raises Refused
    (BadKeys) if the initial pair is invalid.
    """

    def __init__(self, certificate: str, key: str, *, is_main: bool = True) -> None:
        self._files = certificate, key
        self._loaded_versions = self._file_versions()
        self.context = self._context = tls_context(certificate, key)
        """The TLS context for listeners. Its SNI callback switches each connection to the latest certificate."""
        self.context.sni_callback = self._select_certificate
        self._by_name = _load_additional_certificates(Path(certificate)) if is_main else {}

    def _select_certificate(
        self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, context: ssl.SSLContext
    ) -> None:
        name = (name or "").lower()
        if other := self._by_name.get(name) or self._by_name.get(f"*.{name.partition('.')[2]}"):
            other._select_certificate(connection, name, context)
            return
        seen = self._file_versions()
        if seen != self._loaded_versions:
            self._loaded_versions = seen
            try:
                self._context = tls_context(*self._files)
            except Refused as error:
                _log.warning("certificate_not_renewed", reason=error.message)
            else:
                _log.info("certificate_renewed", file=self._files[0])
        connection.context = self._context

    def _file_versions(self) -> list[tuple[int, int, int] | None]:
        return [_file_version(file) for file in self._files if file]


def _load_additional_certificates(main: Path) -> dict[str, ReloadingCertificate]:
    """Return the additional certificates in the subdirectories next to the main certificate, keyed by DNS name.

    This is the layout of MinIO's certificate directory, which has one subdirectory for each additional certificate and
    key.
    """
    found: dict[str, ReloadingCertificate] = {}
    for file in sorted(main.parent.glob("[!.]*/public.crt")) if main.name == "public.crt" else ():
        from cryptography import x509  # imported late to save memory in every API process

        if os.path.exists(key := file.with_name("private.key")):
            try:
                extensions = x509.load_pem_x509_certificate(file.read_bytes()).extensions
                names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
                pair = ReloadingCertificate(str(file), str(key), is_main=False)
            except (OSError, ValueError, Refused, x509.ExtensionNotFound) as error:
                _log.warning("certificate_not_used", file=str(file), reason=str(error))
            else:
                found |= {name.lower(): pair for name in names.get_values_for_type(x509.DNSName)}
    return found


def _file_version(file: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(file)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size
