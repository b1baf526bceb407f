"""The status section for the expiry of this host's TLS certificates."""

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

lazy from cryptography import x509

from api.operator.status.report import Certificate, SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from api.runtime.http.timestamps import iso_time
from cluster.config import Config
from cluster.local.public import CERTIFICATE, has_own_client_facing_ca

WARNING_S = 14 * 86400
"""How long before a certificate expires the status starts to warn. The Prometheus alert uses the same time."""

_EXPIRY: MetricDefinition[Certificate] = (
    "trilith_certificate_expiry_timestamp_seconds",
    "When the certificate expires, Unix time.",
    lambda one: one.expires_s,
)


def read(survey: StatusInputs, report: SectionReport) -> None:
    """Report the certificates that have expired or expire soon."""
    # Report each certificate file once, because API processes may share a file.
    for one in {one.file: one for one in reversed(survey.certificates)}.values():
        left_s, at_ms = one.expires_s - time.time(), int(1000 * one.expires_s)
        if left_s <= 0:
            report.add("degraded", f"the certificate {one.file} has expired", *one.renewal, since_ms=at_ms)
        elif left_s < WARNING_S:
            report.add("advice", f"the certificate {one.file} expires at {iso_time(at_ms)}", *one.renewal)
    report.add_metrics([_EXPIRY], survey.certificates, certificate="name")


def load_certificates(config: Config) -> list[Certificate]:
    """Read this host's certificates. Blocks; call it in a thread.

    Certificates whose name ends in `https` are for clients, and the others are for nodes.
    """
    folder = config.path(config.identity.tls)
    renewal = ["set", "CERTIFICATE", "KEY"]
    with suppress(OSError, ValueError):  # a damaged CA cannot renew the certificate
        if has_own_client_facing_ca(folder):
            renewal = ["renew"]
    found = [
        *_load_certificate("public https", folder / CERTIFICATE, "certificate", *renewal),
        *_load_certificate("ca", folder / "ca.pem"),
    ]
    for api in config.api:
        if api.tls_cert:
            found += _load_certificate(f"{api.name} https", config.path(api.tls_cert))
    for node in config.nodes:
        found += _load_certificate(node.name, folder / f"{node.name}.pem", "process", "cert", node.name, "--renew")
    return found


def _load_certificate(name: str, file: Path, *renewal: str) -> Iterator[Certificate]:
    try:
        pem = file.read_bytes()
        yield Certificate(name, file, x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp(), renewal)
    except OSError, ValueError:
        return  # the file is not on this host, or is being replaced
