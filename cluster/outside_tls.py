"""TLS for connections to services outside the cluster, such as another store, an issuer or a webhook.

Connections between nodes do not use this module: they trust only the cluster's own CA (`cluster.identity`).
"""

import ssl

from cluster.outside_proxy import additional_ca_files
from trilith._tls import verifying_tls_context


def outbound_tls_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Return a `verifying_tls_context` that also trusts the CAs in `outbound.ca_folder`, unless `ca_file` is given."""
    return verifying_tls_context(ca_file, additional_ca_files())
