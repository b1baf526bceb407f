"""Reloads the TLS certificate when its files change, so that a renewal needs no restart."""

import os
import ssl
from pathlib import Path

lazy from cryptography import x509

from api.runtime.server.connection_limits import tls_context
from cluster.errors import Refused
from cluster.log import get_logger

_log = get_logger("http")

type _FileVersion = tuple[int, ...] | None


class ReloadingCertificate:
    """A TLS certificate and key that are reloaded from their files. Open connections keep the certificate that they
    started with.

    Each handshake checks whether the files have changed, following all symbolic links again. The previous pair stays in
    use while the certificate and the key do not match, which happens when only one file has been replaced so far.

    Next to a certificate named `public.crt`, each subdirectory may have a pair for additional DNS names, as in MinIO's
    certificate directory. The constructor raises Refused (BadKeys) if the main pair is invalid.
    """

    def __init__(self, certificate: str, key: str) -> None:
        self._main = _Pair(certificate, key)
        self.context = self._main.load()
        """The TLS context for listeners. Its SNI callback switches each connection to the latest certificate."""
        self.context.sni_callback = self._select_certificate
        self._folder = Path(certificate).parent if Path(certificate).name == "public.crt" else None
        self._folder_version: _FileVersion = None
        self._additional: dict[Path, _Pair] = {}
        self._reload_additional_pairs()

    def _select_certificate(
        self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _context: ssl.SSLContext
    ) -> None:
        self._main.reload_if_changed()
        self._reload_additional_pairs()
        name = (name or "").lower()
        by_name = {one: pair for pair in self._additional.values() for one in pair.names}
        pair = by_name.get(name) or by_name.get(f"*.{name.partition('.')[2]}") or self._main
        connection.context = pair.context or self.context

    def _reload_additional_pairs(self) -> None:
        if self._folder is not None and (version := _file_version(self._folder)) != self._folder_version:
            self._folder_version = version
            self._additional = {
                one: self._additional.get(one) or _Pair(f"{one}/public.crt", f"{one}/private.key", reads_names=True)
                for one in sorted(self._folder.glob("[!.]*/"))
            }
        for pair in self._additional.values():
            pair.reload_if_changed()


class _Pair:
    """The files of a certificate and its key, with the TLS context and DNS names of their last valid content."""

    def __init__(self, certificate: str, key: str, *, reads_names: bool = False) -> None:
        self._files, self._reads_names = (certificate, key), reads_names
        self._versions: list[_FileVersion] = [None, None]
        self.context: ssl.SSLContext | None = None
        self.names: list[str] = []

    def load(self) -> ssl.SSLContext:
        """Read the files. Raises Refused (BadKeys) if they cannot be used."""
        self._versions = [*map(_file_version, self._files)]
        context = tls_context(*self._files)
        self.names = _read_dns_names(self._files[0]) if self._reads_names else []
        self.context = context
        return context

    def reload_if_changed(self) -> None:
        if [*map(_file_version, self._files)] == self._versions:
            return
        is_renewal = self.context is not None
        try:
            self.load()
        except Refused as error:
            if is_renewal:
                _log.warning("certificate_not_renewed", reason=error.message)
            else:
                _log.warning("certificate_not_used", file=self._files[0], reason=error.message)
        else:
            if is_renewal:
                _log.info("certificate_renewed", file=self._files[0])


def _read_dns_names(file: str) -> list[str]:
    try:
        extensions = x509.load_pem_x509_certificate(Path(file).read_bytes()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound) as error:
        raise Refused("BadKeys", f"the DNS names of {file} cannot be read: {error}") from error
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def _file_version(file: str | Path) -> _FileVersion:
    try:
        found = os.stat(file)
    except OSError:
        return None
    # The ctime reveals a copy that has kept its dates, and an unreadable key whose permissions have been corrected.
    return found.st_dev, found.st_ino, found.st_mtime_ns, found.st_ctime_ns, found.st_size
