"""The TLS context of a client. It accepts any certificate that curl accepts."""

import contextlib
import os
import ssl
import sys
from collections.abc import Iterable

_BUNDLE_VARIABLES = ("CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE")
"""The environment variables that specify additional CA bundles. OpenSSL itself reads SSL_CERT_FILE and SSL_CERT_DIR."""

_SYSTEM_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Alpine, Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora, RHEL
    "/etc/ssl/ca-bundle.pem",  # SUSE
)
"""The locations of the system's CA bundle. A Python from conda or uv has its own OpenSSL, which may not find it."""


def verifying_tls_context(ca_file: str | None, more_bundles: Iterable[str]) -> ssl.SSLContext:
    """Return a TLS client context that verifies the server's certificate and name. Blocks, because it reads files.

    With `ca_file`, only the CAs in that file are trusted. Otherwise the CAs come from the system, the usual environment
    variables and `more_bundles`. Raises OSError if `ca_file` cannot be used.
    """
    context = ssl.create_default_context(cafile=ca_file or None)
    # By default Python requires key identifiers and key usages, which many private CAs omit.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # a trusted certificate need not be a root
    if not ca_file:
        bundles = {os.environ.get(name, "") for name in _BUNDLE_VARIABLES} | {*more_bundles}
        if not os.environ.get("SSL_CERT_FILE"):
            bundles.update(["/etc/ssl/cert.pem"] if sys.platform == "darwin" else _SYSTEM_BUNDLES)
        for bundle in filter(None, bundles):
            with contextlib.suppress(OSError):  # skip an unusable bundle, as OpenSSL does for SSL_CERT_FILE
                context.load_verify_locations(bundle)
    return context
